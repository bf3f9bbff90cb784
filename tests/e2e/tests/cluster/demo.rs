//! `plexus demo`. Its addresses are fixed, so each test has a network namespace of its own, which needs root.

use crate::cluster::fixture::Objects;
use admin::{Health, NodeState, Nodes, Status};
use harness::program;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// Moves this thread, and so the processes that it starts, into a new network namespace with loopback only.
fn enter_own_network() {
    let mut holder = Command::new("unshare")
        .args(["--net", "sh", "-c", "ip link set lo up && echo up && cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    assert_eq!(BufReader::new(holder.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "up");
    let namespace = File::open(format!("/proc/{}/ns/net", holder.id())).unwrap();
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    holder.wait().unwrap();
}

fn command(directory: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(program("plexus").unwrap());
    command.args(["demo", "--dir"]).arg(directory).args(flags);
    command
}

/// A running demo, in a process group that is killed when this is dropped.
struct Demo {
    child: Child,
    directory: PathBuf,
}

impl Demo {
    fn start(directory: &Path, flags: &[&str]) -> Demo {
        let mut child = command(directory, flags).process_group(0).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let demo = Demo { child, directory: directory.to_owned() };
        assert_eq!(lines.next().unwrap().unwrap(), "plexus demo is ready");
        std::thread::spawn(move || lines.count());
        demo
    }

    fn file(&self, node: u8, extension: &str) -> PathBuf {
        self.directory.join(format!("node-{node}")).with_extension(extension)
    }

    fn pid(&self, node: u8) -> Pid {
        Pid::from_raw(fs::read_to_string(self.file(node, "pid")).unwrap().trim().parse().unwrap()).unwrap()
    }

    fn json<T: DeserializeOwned>(&self, node: u8, arguments: &[&str]) -> Option<T> {
        let mut command = Command::new(program("plexus").unwrap());
        command.arg("--json").arg("--data").arg(self.file(node, "")).args(arguments);
        serde_json::from_slice(&command.output().unwrap().stdout).ok()
    }

    fn objects(&self) -> Objects {
        let mut objects =
            Objects::create(s3(1), self.json(2, &["s3", "key", "create", "a", "--user", "0"]).unwrap());
        objects.write(s3(3));
        objects
    }

    /// Asserts that the signal ends the demo and its nodes.
    fn stop(&mut self, signal: Signal, nodes: &[Pid]) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
        assert!(self.child.wait().unwrap().success());
        assert!(nodes.iter().all(|pid| test_kill_process(*pid).is_err()));
        assert!(!self.file(1, "pid").exists());
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            let _ = self.child.wait();
        }
        for node in (1..=3).filter(|_| std::thread::panicking()) {
            eprintln!(
                "--- node {node} ---\n{}",
                fs::read_to_string(self.file(node, "log")).unwrap_or_default()
            );
        }
    }
}

fn s3(node: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 10 + node], 9000))
}

#[track_caller]
fn eventually(holds: impl Fn() -> bool) {
    assert!(harness::holds_within(Duration::from_secs(120), Duration::from_millis(200), holds));
}

#[track_caller]
fn refused(directory: &Path, flags: &[&str], reason: &str) {
    let output = command(directory, flags).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && error.lines().count() == 1 && error.contains(reason),
        "{error}"
    );
}

#[test]
#[ignore = "run by the long run slow"]
fn the_demo_survives_a_killed_node_stops_all_and_resumes() {
    enter_own_network();
    let scratch = TempDir::new().unwrap();
    let directory = scratch.path().join("my demo");
    let mut demo = Demo::start(&directory, &[]);
    let addresses =
        demo.json::<Nodes>(3, &["node", "list"]).unwrap().nodes.into_iter().map(|node| node.address);
    assert_eq!(addresses.collect::<Vec<_>>(), ["127.0.0.11", "127.0.0.12", "127.0.0.13"]);
    let mut objects = demo.objects();
    refused(&directory, &[], "another demo is running");

    let killed = demo.pid(1);
    kill_process(killed, Signal::KILL).unwrap();
    objects.verify(s3(2));
    objects.write(s3(3));
    eventually(|| demo.json::<Nodes>(2, &["node", "list"]).unwrap().nodes[0].state == NodeState::Down);
    eventually(|| test_kill_process(killed).is_err());
    let mut by_hand = Command::new(program("plexusd").unwrap())
        .arg("--config")
        .arg(demo.file(1, "toml"))
        .process_group(Pid::from_child(&demo.child).as_raw_nonzero().get())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    eventually(|| demo.pid(1) == Pid::from_child(&by_hand));
    eventually(|| demo.json::<Status>(1, &["status"]).is_some_and(|status| status.health == Health::Healthy));
    demo.stop(Signal::TERM, &[demo.pid(2), demo.pid(3)]);
    eventually(|| std::net::TcpStream::connect(s3(1)).is_err());
    assert!(by_hand.wait().unwrap().success());

    refused(&directory, &["--nodes", "4"], "has 3 nodes, not 4");
    let mut demo = Demo::start(&directory, &[]);
    objects.verify(s3(1));
    demo.stop(Signal::INT, &[1, 2, 3].map(|node| demo.pid(node)));
}

#[test]
fn a_taken_port_or_a_bad_count_is_one_line() {
    enter_own_network();
    let scratch = TempDir::new().unwrap();
    refused(scratch.path(), &["--nodes", "2"], "a demo has 3 to 16 nodes");
    let _taken = TcpListener::bind(s3(2)).unwrap();
    refused(scratch.path(), &[], "node 2 cannot listen on 127.0.0.12:9000");
    assert!(!scratch.path().join("node-1").exists());
}
