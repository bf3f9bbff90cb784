//! `plexus cluster` and `plexus node`: forming a cluster and managing its nodes.

mod recover;

use crate::failure::Failure;
use crate::output::Output;
use crate::text::{table, word};
use admin::{Client, CreateCluster, JoinCluster, NodeReport, Nodes, OwnerReport, OwnersReport, SetOwners};
use clap::Subcommand;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a daemon may take to restart as a cluster node.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// More than the longest token.
const TOKEN_BYTES_MAX: u64 = 16 << 10;

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Make this daemon the first node of a new cluster; it keeps its files
    Create(CreateCluster),
    /// Print a token that lets one node join within an hour
    Token,
    /// Make this daemon, which must hold no files, a node of an existing cluster; or bring back a node that missed a recovery
    Join {
        /// The output of `plexus cluster token` on a node of the cluster
        #[arg(required_unless_present = "token_file")]
        token: Option<String>,
        /// Read the token from a file, which keeps it out of the process list
        #[arg(long, value_name = "FILE", conflicts_with = "token")]
        token_file: Option<PathBuf>,
        #[command(flatten)]
        request: JoinCluster,
    },
    /// Go on with this node's voter when the majority of the voters is lost for good; changes may be lost
    Recover {
        /// Do not ask; with --confirm, accept the damage that the check finds
        #[arg(long)]
        yes: bool,
        /// After a recovery: run fsck, and let the cluster free space again
        #[arg(long)]
        confirm: bool,
    },
    /// Show or set how many nodes own metadata shards and share the metadata work
    Owners {
        /// `all`, or a number from 1 to 128; clients pause briefly when the owners change
        #[arg(value_name = "all|N")]
        owners: Option<String>,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum NodeCommand {
    /// List the nodes and their state
    List,
    /// Check that a node can be spared, and keep it from being replaced while it is down
    Maintenance(crate::outage::MaintenanceOptions),
    /// Move a node's data to the other nodes in the background, and erase its drives
    Drain {
        /// The node's id
        id: u32,
    },
    /// Put a node into another rack or zone; data follow in the background
    Label {
        /// The node's id
        id: u32,
        /// RACK, ZONE/RACK or ZONE/; "" removes the label
        label: String,
    },
    /// Give this node the new address of another, after all nodes have moved
    Locate {
        /// The other node's id
        id: u32,
        /// Its cluster.listen
        #[arg(value_name = "IP[:PORT]")]
        address: String,
    },
    /// Permanently remove a node that is drained, or down; the data of one that is down is rebuilt on other nodes
    Remove {
        /// The node's id
        id: u32,
    },
}

pub(crate) async fn run(command: ClusterCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ClusterCommand::Create(request) => {
            let node = client.cluster_create(&request).await?;
            out.report(&restarted(client, node.id).await?, |node| {
                format!(
                    "created a cluster; this is node {} at {}\n\
                     for each further node, run `plexus cluster token` here and `plexus cluster join TOKEN` there\n",
                    node.id,
                    endpoint(node)
                )
            })?;
        }
        ClusterCommand::Owners { owners: None } => {
            out.report(&client.cluster_owners().await?, owners_text)?
        }
        ClusterCommand::Owners { owners: Some(owners) } => {
            out.report(&client.cluster_owners_set(&SetOwners { owners }).await?, |report| {
                format!(
                    "owners wanted: {}; `plexus cluster owners` shows when the shards have moved\n",
                    report.wanted
                )
            })?;
        }
        ClusterCommand::Recover { yes, confirm: false } => recover::begin(yes, client, out).await?,
        ClusterCommand::Recover { yes, confirm: true } => recover::confirm(yes, client, out).await?,
        ClusterCommand::Token => {
            out.report(&client.cluster_token().await?, |it| format!("{}\n", it.token))?
        }
        ClusterCommand::Join { token, token_file, mut request } => {
            let token = token_file.map_or(Ok(token.unwrap_or_default()), |path| read_token(&path))?;
            request.token = token.trim().to_owned();
            let node = client.cluster_join(&request).await?;
            out.report(&restarted(client, node.id).await?, |node| {
                format!("joined the cluster as node {} at {}\n", node.id, endpoint(node))
            })?;
        }
    }
    Ok(())
}

pub(crate) async fn run_node(command: NodeCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        NodeCommand::List => out.report(&client.nodes().await?, list)?,
        NodeCommand::Maintenance(options) => crate::outage::maintenance(options, client, out).await?,
        NodeCommand::Drain { id } => {
            client.node_drain(id).await?;
            out.done(&format!(
                "node {id} is draining; when `plexus drive list` shows none of its drives, run `plexus node remove {id}`"
            ))?;
        }
        NodeCommand::Label { id, label } => {
            let domain = Some(label).filter(|label| !label.is_empty());
            let has_zone = |label: &Option<String>| label.as_ref().is_some_and(|it| it.contains('/'));
            let loses_zone = !has_zone(&domain)
                && client.nodes().await?.nodes.iter().any(|node| node.id == id && has_zone(&node.domain));
            client.node_label(id, &admin::LabelNode { domain }).await?;
            if loses_zone {
                eprintln!(
                    "plexus: warning: data are not spread over zones while a node with drives has no zone"
                );
            }
            out.done(&format!("the label of node {id} is set; `plexus status` shows the data that move"))?;
        }
        NodeCommand::Locate { id, address } => {
            client.node_locate(id, &admin::LocateNode { address }).await?;
            out.done(&format!(
                "found node {id}; `plexus node list` shows its address once the cluster has an owner"
            ))?;
        }
        NodeCommand::Remove { id } => {
            let warning =
                crate::layout::partial_rebuild_warning(client, |drive| drive.node == Some(id)).await;
            client.node_remove(id).await?;
            if let Some(warning) = warning {
                eprintln!("plexus: warning: {warning}");
            }
            out.done(&format!("removed node {id}"))?;
        }
    }
    Ok(())
}

/// Waits until the daemon, which restarts after a create or join, answers as the cluster node `id`.
pub(crate) async fn restarted(client: &Client, id: u32) -> io::Result<NodeReport> {
    let _progress = crate::progress::spinner("waiting for the daemon to restart");
    let poll = async {
        loop {
            let nodes = client.nodes().await.map(|list| list.nodes).unwrap_or_default();
            if let Some(node) = nodes.into_iter().find(|node| node.id == id && node.port.is_some()) {
                return node;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(RESTART_TIMEOUT, poll).await.map_err(|_| {
        let seconds = RESTART_TIMEOUT.as_secs();
        io::Error::other(format!(
            "the daemon is node {id} now, but has not restarted after {seconds} s; see its log"
        ))
    })
}

pub(crate) fn read_token(path: &Path) -> io::Result<String> {
    let token = File::open(path).and_then(|file| config::text_file::read_text(file, TOKEN_BYTES_MAX));
    token.map_err(|why| io::Error::other(format!("cannot read a token from {}: {why}", path.display())))
}

/// The node's address, with its cluster port if it has one.
fn endpoint(node: &NodeReport) -> String {
    match (node.address.parse(), node.port) {
        (Ok(ip), Some(port)) => SocketAddr::new(ip, port).to_string(),
        _ => node.address.clone(),
    }
}

/// The owners in one line.
pub(crate) fn owners_line(owners: &[OwnerReport]) -> String {
    let each = owners.iter().map(|owner| format!("node {} ({} shards)", owner.node, owner.shards));
    if owners.is_empty() { "none at the moment".to_owned() } else { each.collect::<Vec<_>>().join(", ") }
}

fn owners_text(report: &OwnersReport) -> String {
    format!("wanted  {}\nowners  {}\n", report.wanted, owners_line(&report.owners))
}

fn list(nodes: &Nodes) -> String {
    let has_several_owners = nodes.nodes.iter().filter(|node| node.shards > 0).count() > 1;
    let row = |node: &NodeReport| {
        let roles = [
            (node.owner && has_several_owners, "first"),
            (node.owner || node.shards > 0, "owner"),
            (node.voter, "voter"),
        ];
        let roles: Vec<_> = roles.into_iter().filter_map(|(has, role)| has.then_some(role)).collect();
        let domain = node.domain.clone().unwrap_or_else(|| "-".to_owned());
        let state = word(&node.state) + node.maintenance_until.map_or("", |_| ",maintenance");
        [node.id.to_string(), endpoint(node), state, domain, roles.join(",")]
    };
    if has_several_owners {
        let with_shards = |node: &NodeReport| {
            let [id, address, state, domain, roles] = row(node);
            [id, address, state, domain, node.shards.to_string(), roles]
        };
        let rows: Vec<_> = nodes.nodes.iter().map(with_shards).collect();
        return table(["ID", "ADDRESS", "STATE", "DOMAIN", "SHARDS", "ROLES"], &rows);
    }
    table(["ID", "ADDRESS", "STATE", "DOMAIN", "ROLES"], &nodes.nodes.iter().map(row).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use admin::NodeState;

    #[test]
    fn nodes_are_listed_with_port_and_roles() {
        let owner = NodeReport {
            id: 1,
            address: "::1".to_owned(),
            port: Some(7440),
            state: NodeState::Up,
            domain: Some("rack-a".to_owned()),
            owner: true,
            shards: 16,
            voter: true,
            maintenance_until: None,
        };
        let other = NodeReport {
            id: 2,
            state: NodeState::Down,
            domain: None,
            owner: false,
            shards: 0,
            voter: false,
            ..owner.clone()
        };
        assert_eq!(
            list(&Nodes { nodes: vec![owner, other] }),
            "ID  ADDRESS     STATE  DOMAIN  ROLES\n\
             1   [::1]:7440  up     rack-a  owner,voter\n\
             2   [::1]:7440  down   -\n"
        );
    }

    #[test]
    fn a_token_file_that_is_missing_or_too_large_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        assert!(read_token(&path).unwrap_err().to_string().contains("cannot read a token from"));
        std::fs::write(&path, vec![b'a'; 1 << 20]).unwrap();
        assert!(read_token(&path).unwrap_err().to_string().ends_with("too large"));
    }
}
