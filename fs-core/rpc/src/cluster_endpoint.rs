//! The endpoint file in a cluster node's data directory, from which mounts learn how to reach the owner.
//!
//! The file has the line `plexus-vfs-cluster 1`; the authority's certificate, the mounts' certificate and their
//! key, each as one line of hexadecimal digits; and one line per node with its ID and cluster address. Only
//! its owner can read it. It stays while the daemon is down.
//!
//! Mounts of earlier releases refuse further lines, so the [`Neighbours`] and the [`Anchor`] have files of their own.

use fabric::{Address, Anchor, Credentials, Identity, Neighbours};
use std::fmt::Write;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const NAME: &str = "vfs.cluster";
const FIRST_LINE: &str = "plexus-vfs-cluster 1";
const NEIGHBOURS_NAME: &str = "vfs.neighbours";
const NEIGHBOURS_FIRST_LINE: &str = "plexus-vfs-neighbours 1";
const ANCHOR_NAME: &str = "vfs.anchor";
const ANCHOR_FIRST_LINE: &str = "plexus-vfs-anchor 1";
const BYTES_MAX: u64 = 1 << 20;

/// The nodes of a cluster, and the credentials with which mounts on this node reach them.
#[derive(PartialEq, Eq, Debug)]
pub struct ClusterEndpoint {
    credentials: Credentials,
    nodes: Vec<(u32, SocketAddr)>,
    /// Where this node listens for its mounts.
    socket: PathBuf,
}

impl ClusterEndpoint {
    /// Writes the endpoint file in `data_dir`, unless it is up to date.
    ///
    /// # Errors
    /// Any file system error.
    pub fn write(data_dir: &Path, credentials: &Credentials, nodes: &[(u32, SocketAddr)]) -> io::Result<()> {
        let socket = data_dir.join(crate::NODE_SOCKET);
        let endpoint = ClusterEndpoint { credentials: credentials.clone(), nodes: nodes.to_vec(), socket };
        if ClusterEndpoint::read(data_dir).is_ok_and(|stored| stored.as_ref() == Some(&endpoint)) {
            return Ok(());
        }
        env::durable::replace_secret(&data_dir.join(NAME), endpoint.text().as_bytes())
    }

    /// Writes the file of neighbours in `data_dir`, unless it is up to date.
    ///
    /// # Errors
    /// Any file system error.
    pub fn write_neighbours(data_dir: &Path, neighbours: &Neighbours) -> io::Result<()> {
        let path = data_dir.join(NEIGHBOURS_NAME);
        if read_neighbours(&path).unwrap_or_default() == *neighbours {
            return Ok(());
        }
        let mut text = format!("{NEIGHBOURS_FIRST_LINE}\n");
        text.extend(neighbours.in_zone.iter().map(|node| format!("{node} zone\n")));
        text.extend(neighbours.second_addresses.iter().map(|(node, address)| format!("{node} {address}\n")));
        env::durable::replace_secret(&path, text.as_bytes())
    }

    /// Writes the file with the cluster's newest anchor in `data_dir`, unless it is up to date.
    ///
    /// # Errors
    /// Any file system error.
    pub fn write_anchor(data_dir: &Path, anchor: Option<Anchor>) -> io::Result<()> {
        let path = data_dir.join(ANCHOR_NAME);
        if read_anchor(&path) == anchor {
            return Ok(());
        }
        let Some(Anchor { generation, key }) = anchor else { return std::fs::remove_file(path) };
        let text = format!("{ANCHOR_FIRST_LINE}\n{generation} {}\n", hex::encode(key));
        env::durable::replace_secret(&path, text.as_bytes())
    }

    /// Reads the endpoint file in `data_dir`. Returns `None` for a node that is not in a cluster.
    ///
    /// # Errors
    /// The file cannot be read, or has an unknown format.
    pub fn read(data_dir: &Path) -> io::Result<Option<ClusterEndpoint>> {
        let mut text = String::new();
        match File::open(data_dir.join(NAME)) {
            Ok(file) => file.take(BYTES_MAX).read_to_string(&mut text)?,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let unknown = || io::Error::new(ErrorKind::InvalidData, format!("{NAME} has an unknown format"));
        ClusterEndpoint::parse(&text, data_dir.join(crate::NODE_SOCKET)).map(Some).ok_or_else(unknown)
    }

    /// The mounts' certificate and key.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The addresses of all nodes.
    ///
    /// # Errors
    /// The credentials are unusable.
    pub fn addresses(&self) -> io::Result<Vec<Address>> {
        let identity =
            Identity::new(&self.credentials).map_err(io::Error::other)?.with_socket(self.socket.clone());
        identity.set_neighbours(
            read_neighbours(&self.socket.with_file_name(NEIGHBOURS_NAME)).unwrap_or_default(),
        );
        identity.trust().set(read_anchor(&self.socket.with_file_name(ANCHOR_NAME)));
        let address = |&(node, address)| Address::Node { address, node, identity: identity.clone() };
        Ok(self.nodes.iter().map(address).collect())
    }

    fn text(&self) -> String {
        let Credentials { authority, certificate, key } = &self.credentials;
        let mut text = format!("{FIRST_LINE}\n");
        // Writing to a string does not fail.
        for bytes in [authority, certificate, key] {
            let _ = writeln!(text, "{}", hex::encode(bytes));
        }
        for (node, address) in &self.nodes {
            let _ = writeln!(text, "{node} {address}");
        }
        text
    }

    fn parse(text: &str, socket: PathBuf) -> Option<ClusterEndpoint> {
        let mut lines = text.lines();
        lines.next().filter(|first| *first == FIRST_LINE)?;
        let mut bytes = || hex::decode(lines.next()?).ok();
        let credentials = Credentials { authority: bytes()?, certificate: bytes()?, key: bytes()? };
        let node = |line: &str| {
            let (node, address) = line.split_once(' ')?;
            Some((node.parse().ok()?, address.parse().ok()?))
        };
        Some(ClusterEndpoint { credentials, nodes: lines.map(node).collect::<Option<_>>()?, socket })
    }
}

fn read_anchor(path: &Path) -> Option<Anchor> {
    let text = io::read_to_string(File::open(path).ok()?.take(BYTES_MAX)).ok()?;
    let (generation, key) = text.strip_prefix(ANCHOR_FIRST_LINE)?.strip_prefix('\n')?.split_once(' ')?;
    Some(Anchor {
        generation: generation.parse().ok()?,
        key: hex::decode(key.trim_end()).ok()?.try_into().ok()?,
    })
}

fn read_neighbours(path: &Path) -> Option<Neighbours> {
    let text = io::read_to_string(File::open(path).ok()?.take(BYTES_MAX)).ok()?;
    let (mut lines, mut neighbours) = (text.lines(), Neighbours::default());
    lines.next().filter(|first| *first == NEIGHBOURS_FIRST_LINE)?;
    for line in lines {
        let (node, value) = line.split_once(' ')?;
        if value == "zone" {
            neighbours.in_zone.insert(node.parse().ok()?);
        } else {
            neighbours.second_addresses.insert(node.parse().ok()?, value.parse().ok()?);
        }
    }
    Some(neighbours)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_file_of_neighbours_is_frozen() {
        let dir = tempfile::tempdir().unwrap();
        let neighbours =
            Neighbours { in_zone: [1].into(), second_addresses: [(2, "[::1]:8".parse().unwrap())].into() };
        ClusterEndpoint::write_neighbours(dir.path(), &neighbours).unwrap();
        let path = dir.path().join(NEIGHBOURS_NAME);
        assert_eq!(fs::read_to_string(&path).unwrap(), "plexus-vfs-neighbours 1\n1 zone\n2 [::1]:8\n");
        assert_eq!(read_neighbours(&path), Some(neighbours));
    }

    #[test]
    fn the_file_of_the_anchor_is_frozen() {
        let (dir, anchor) = (tempfile::tempdir().unwrap(), Some(Anchor { generation: 7, key: [0xab; 32] }));
        let path = dir.path().join(ANCHOR_NAME);
        ClusterEndpoint::write_anchor(dir.path(), anchor).unwrap();
        let text = format!("plexus-vfs-anchor 1\n7 {}\n", "ab".repeat(32));
        assert_eq!((fs::read_to_string(&path).unwrap(), read_anchor(&path)), (text, anchor));
        ClusterEndpoint::write_anchor(dir.path(), None).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn the_file_is_private_and_its_format_is_frozen() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(ClusterEndpoint::read(dir.path()).unwrap(), None);
        let credentials = Credentials { authority: vec![1, 0xab], certificate: vec![2], key: vec![3] };
        let nodes = vec![(1, "127.0.0.11:7".parse().unwrap()), (2, "[::1]:8".parse().unwrap())];
        ClusterEndpoint::write(dir.path(), &credentials, &nodes).unwrap();
        let path = dir.path().join(NAME);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let text = "plexus-vfs-cluster 1\n01ab\n02\n03\n1 127.0.0.11:7\n2 [::1]:8\n";
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        let endpoint = ClusterEndpoint { credentials, nodes, socket: dir.path().join("node.sock") };
        assert_eq!(ClusterEndpoint::read(dir.path()).unwrap(), Some(endpoint));
        for (right, wrong) in [(" 1\n", " 2\n"), ("01ab", "01a"), ("01ab", "0é0"), (":7", ""), (text, "")] {
            fs::write(&path, text.replace(right, wrong)).unwrap();
            assert!(ClusterEndpoint::read(dir.path()).is_err(), "{wrong}");
        }
    }
}
