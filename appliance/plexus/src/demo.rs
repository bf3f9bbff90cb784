//! `plexus demo`: a cluster of daemons on this machine's loopback addresses, run in the foreground.
//!
//! [`layout`] writes the nodes' configuration files, [`process`] starts and stops their daemons, and this
//! module forms the cluster through the administration API. Every step first checks what is done already, so
//! a second run resumes after any interruption.

mod layout;
mod process;

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use admin::{ClientError, CreateCluster, JoinCluster, SetOwners};
use layout::{Layout, NodeFiles};
use process::Node;
use serde::Serialize;
use std::fmt::Write as _;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

/// What `--owners all` comes to in a large cluster.
const OWNERS_MAX: usize = 128;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the nodes may take from their start until all of them serve.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the nodes may drain before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs until SIGINT, SIGTERM or SIGHUP, then stops the nodes.
pub(crate) async fn run(
    directory: &Path,
    nodes: Option<i64>,
    owners: Option<String>,
    out: &Output,
) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let layout = Layout::open(directory, nodes)?;
    let mut nodes: Vec<Node> = layout.nodes.iter().cloned().map(Node::new).collect();
    let result = tokio::select! {
        result = serve(&layout, &mut nodes, owners, out) => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    };
    stop(&mut nodes).await;
    result
}

/// Starts the nodes, forms the cluster and then watches the daemons. Returns only on failure.
async fn serve(
    layout: &Layout,
    nodes: &mut [Node],
    owners: Option<String>,
    out: &Output,
) -> Result<(), Failure> {
    for node in nodes.iter_mut() {
        // The daemons of a demo that was killed are still running.
        if !node.adopt().await? {
            node.files.check_ports()?;
        }
    }
    layout.write()?;
    let program = process::daemon_program();
    for node in nodes.iter_mut() {
        if !node.is_running() {
            node.start(&program)?;
        }
    }
    let late = || {
        let (seconds, directory) = (START_TIMEOUT.as_secs(), layout.directory.display());
        io::Error::other(format!("the cluster does not serve after {seconds} s; see the logs in {directory}"))
    };
    tokio::select! {
        formed = timeout(START_TIMEOUT, form(&layout.nodes, owners)) => formed.map_err(|_| late())??,
        error = first_exit(nodes) => return Err(error.into()),
    }
    let report = Report { nodes: layout.nodes.iter().map(NodeEntry::from).collect() };
    out.report(&report, |report| instructions(report, &program))?;
    loop {
        sleep(POLL_INTERVAL).await;
        for node in nodes.iter_mut() {
            node.watch(&program).await;
        }
    }
}

/// Waits until a daemon has exited, and returns the reason.
async fn first_exit(nodes: &mut [Node]) -> io::Error {
    loop {
        for node in nodes.iter_mut() {
            if !node.is_running() {
                return node.exit_error();
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Makes every daemon a node of the first one's cluster, and waits until all of them serve.
async fn form(nodes: &[NodeFiles], owners: Option<String>) -> Result<(), Failure> {
    let Some((first, others)) = nodes.split_first() else { return Ok(()) };
    let is_resumed = is_member(first).await;
    if !is_resumed {
        let request = CreateCluster {
            nodes: u16::try_from(nodes.len()).ok(),
            owners: owners.clone(),
            ..CreateCluster::default()
        };
        let created = first.client().cluster_create(&request).await.map_err(|error| failed(first, &error))?;
        crate::cluster::restarted(&first.client(), created.id).await?;
    }
    for node in others {
        if is_member(node).await {
            continue;
        }
        let token = first.client().cluster_token().await.map_err(|error| failed(first, &error))?.token;
        let request = JoinCluster { token, address: None, domain: None };
        let joined = node.client().cluster_join(&request).await.map_err(|error| failed(node, &error))?;
        crate::cluster::restarted(&node.client(), joined.id).await?;
    }
    for node in nodes {
        while !serves(node).await {
            sleep(POLL_INTERVAL).await;
        }
    }
    match owners.clone() {
        Some(owners) => {
            first
                .client()
                .cluster_owners_set(&SetOwners { owners })
                .await
                .map_err(|error| failed(first, &error))?;
        }
        // Some of its nodes may have been drained.
        None if is_resumed => return Ok(()),
        None => {}
    }
    let count = owners.and_then(|it| it.parse().ok()).unwrap_or(OWNERS_MAX).min(nodes.len());
    while !first.client().status().await.is_ok_and(|it| it.cluster.is_some_and(|it| it.owners.len() == count))
    {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the daemon answers, and returns whether it is a cluster node already.
async fn is_member(node: &NodeFiles) -> bool {
    loop {
        if let Ok(list) = node.client().nodes().await {
            return list.nodes.iter().any(|node| node.port.is_some());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn serves(node: &NodeFiles) -> bool {
    let Ok(status) = node.client().status().await else { return false };
    status.nfs.is_some() && status.cluster.is_some_and(|cluster| cluster.nodes_up == cluster.nodes)
}

fn failed(node: &NodeFiles, error: &ClientError) -> io::Error {
    io::Error::other(format!("node {}: {error}", node.number))
}

async fn stop(nodes: &mut [Node]) {
    for node in nodes.iter_mut() {
        if !node.is_running() {
            // A daemon that was started by hand since the last poll; only its pid file can fail.
            let _ = node.adopt().await;
        }
        node.terminate();
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    for node in nodes.iter_mut() {
        while node.is_running() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        node.finish();
    }
}

/// What `--json` prints once the cluster serves.
#[derive(Serialize)]
struct Report {
    nodes: Vec<NodeEntry>,
}

#[derive(Serialize)]
struct NodeEntry {
    id: u16,
    data: String,
    config: String,
    pid_file: String,
    log: String,
    nfs: Option<SocketAddr>,
    smb: Option<SocketAddr>,
    s3: Option<SocketAddr>,
}

impl From<&NodeFiles> for NodeEntry {
    fn from(node: &NodeFiles) -> NodeEntry {
        let text = |path: &Path| path.display().to_string();
        NodeEntry {
            id: node.number,
            data: text(&node.config.data),
            config: text(&node.config_file()),
            pid_file: text(&node.pid_file()),
            log: text(&node.log_file()),
            nfs: node.config.nfs_listen,
            smb: node.smb(),
            s3: node.config.s3_listen,
        }
    }
}

fn instructions(report: &Report, program: &Path) -> String {
    let mut text = "plexus demo is ready\n".to_owned();
    for node in &report.nodes {
        let ip = node.nfs.map_or("no NFS".to_owned(), |nfs| nfs.ip().to_string());
        let _ = writeln!(text, "  node {}  {ip}, log in {}", node.id, shell_word(&node.log));
    }
    let [first, second, third, ..] = &report.nodes[..] else { return text };
    let plexus = format!("plexus --data {}", shell_word(&first.data));
    text += "Every node serves the same files over every protocol, for example:\n";
    if let Some((ip, port)) = first.nfs.map(|nfs| (nfs.ip(), nfs.port())) {
        let _ = writeln!(text, "  NFS   mount -t nfs4 -o vers=4.2,port={port} {ip}:/default /mnt");
    }
    if let Some(smb) = second.smb {
        let (ip, port) = (smb.ip(), smb.port());
        let _ = writeln!(
            text,
            "  SMB   smbclient //{ip}/default -p {port} -U NAME, after: {plexus} user create NAME --password-stdin"
        );
    }
    if let Some(s3) = third.s3 {
        let _ = writeln!(text, "  S3    http://{s3}, with a key of: {plexus} s3 key create NAME");
    }
    let _ = writeln!(text, "  FUSE  {plexus} mount default /mnt");
    text += "Kill a node, look at the cluster, and start the node again:\n";
    let _ = writeln!(text, "  kill -9 $(cat {})", shell_word(&third.pid_file));
    let _ = writeln!(text, "  {plexus} status");
    let _ =
        writeln!(text, "  {} --config {}", shell_word(&program.to_string_lossy()), shell_word(&third.config));
    text + "Ctrl-C stops all nodes; the same command resumes the cluster with its files.\n"
}

/// `text` as one word of a shell command.
fn shell_word(text: &str) -> String {
    let plain = text.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c));
    printable(&if plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_printed_commands_are_quoted() {
        assert_eq!(shell_word("/a/node-1.pid"), "/a/node-1.pid");
        assert_eq!(shell_word("/a b/it's $x"), r"'/a b/it'\''s $x'");
    }
}
