//! A private network for the nodes of one test: a namespace for each, joined by a bridge in another one.
//!
//! Nothing is changed in the machine's own network namespace. Needs root, `unshare`, `nsenter`, `ip` and `nft`.

use crate::daemon::Network;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// The packets that a partition drops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Partition {
    /// Those to and from the node.
    Both,
    /// Those to the node.
    Inbound,
    /// Those from the node.
    Outbound,
}

/// A network namespace, which lasts as long as a process that waits for the end of its input.
#[derive(Debug)]
struct Namespace(Child);

impl Namespace {
    fn new() -> io::Result<Namespace> {
        let mut holder = Command::new("unshare");
        holder.args(["--net", "sh", "-c", "echo entered; exec cat"]);
        let mut namespace = Namespace(holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let mut line = String::new();
        if let Some(output) = namespace.0.stdout.take() {
            BufReader::new(output).read_line(&mut line)?;
        }
        // Before this line, the process is still in the machine's namespace.
        if line != "entered\n" {
            return Err(io::Error::other("cannot create a network namespace: this test needs root"));
        }
        Ok(namespace)
    }

    fn path(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.0.id()).into()
    }

    fn run(&self, program: &str, arguments: &str) -> io::Result<()> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path().display())).arg(program).args(arguments.split(' '));
        let output = command.output()?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("`{program} {arguments}`: {}", error.trim_end())));
        }
        Ok(())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The network. Nodes are numbered from 1; methods panic if there is no such node.
#[derive(Debug)]
pub struct Lan {
    switch: Namespace,
    nodes: Vec<Namespace>,
}

/// An address of a range that is reserved for documentation (RFC 5737).
fn address(node: usize) -> IpAddr {
    Ipv4Addr::new(192, 0, 2, node as u8).into()
}

impl Lan {
    /// A network of `count` nodes.
    ///
    /// # Errors
    /// If a command fails.
    pub fn new(count: u8) -> io::Result<Lan> {
        let switch = Namespace::new()?;
        switch.run("ip", "link add name switch up type bridge")?;
        // Packets are dropped in the switch, so that the sender gets no error.
        switch.run("nft", "add table bridge faults")?;
        switch.run("nft", "add chain bridge faults passing { type filter hook forward priority 0 ; }")?;
        let mut nodes = Vec::new();
        for number in 1..=usize::from(count) {
            let node = Namespace::new()?;
            let pid = node.0.id();
            switch.run("ip", &format!("link add name port{number} type veth peer name eth0 netns {pid}"))?;
            switch.run("ip", &format!("link set port{number} master switch up"))?;
            node.run("ip", &format!("address add {}/24 dev eth0", address(number)))?;
            node.run("ip", "link set eth0 up")?;
            node.run("ip", "link set lo up")?;
            nodes.push(node);
        }
        Ok(Lan { switch, nodes })
    }

    /// The namespace and address of each node.
    #[must_use]
    pub fn networks(&self) -> Vec<Network> {
        let network = |(number, node): (usize, &Namespace)| Network {
            namespace: Some(node.path()),
            address: address(number),
        };
        (1..).zip(&self.nodes).map(network).collect()
    }

    /// Cuts the nodes `minority` off from the others. They still reach each other.
    ///
    /// # Errors
    /// If a command fails.
    pub fn partition(&self, minority: &[usize], partition: Partition) -> io::Result<()> {
        let drop_packets = |from: usize, to: usize| {
            let (from, to) = (address(from), address(to));
            self.switch
                .run("nft", &format!("add rule bridge faults passing ip saddr {from} ip daddr {to} drop"))
        };
        for &inside in minority {
            for outside in (1..=self.nodes.len()).filter(|node| !minority.contains(node)) {
                if partition != Partition::Outbound {
                    drop_packets(outside, inside)?;
                }
                if partition != Partition::Inbound {
                    drop_packets(inside, outside)?;
                }
            }
        }
        Ok(())
    }

    /// Ends all partitions.
    ///
    /// # Errors
    /// If a command fails.
    pub fn heal(&self) -> io::Result<()> {
        self.switch.run("nft", "flush chain bridge faults passing")
    }

    /// Forwards a port of this machine's loopback to `target` in the namespace of `node`, for as long as the
    /// process runs. Partitions do not affect it. Returns the port.
    ///
    /// # Errors
    /// Those of the system.
    pub fn forward(&self, node: usize, target: SocketAddr) -> io::Result<u16> {
        let (listener, namespace) =
            (TcpListener::bind("127.0.0.1:0")?, File::open(self.nodes[node - 1].path())?);
        let port = listener.local_addr()?.port();
        std::thread::spawn(move || -> io::Result<()> {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            loop {
                let (client, _) = listener.accept()?;
                // The client sees its connection end, as it would without the forwarder.
                let _ = relay(client, target);
            }
        });
        Ok(port)
    }
}

fn relay(client: TcpStream, target: SocketAddr) -> io::Result<()> {
    // From the loopback address, which is all that the default export admits.
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    net::connect(&socket, &target)?;
    let server = TcpStream::from(socket);
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        std::thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    }
    Ok(())
}
