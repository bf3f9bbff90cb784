//! Tells a copy of a server from its original, whose tier objects the copy must not delete.
//!
//! Their stored bytes are the same, so a node records where it runs: which directory, on which machine. A node that
//! finds itself elsewhere has been copied or moved, and only the administrator knows which. In a cluster it passes that
//! on in a document, which holds for all present and later owners. Format: docs/formats/tier.md.

use admin::{ControlError, ErrorKind};
use bytes::Bytes;
use control::documents::Documents;
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::table_file;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

const FILE: &str = disks::copies::LOCATION_FILE;
/// An empty file that is never replaced, so that only a copy of it has another inode.
const ANCHOR: &str = "location.anchor";
const DOCUMENT: &str = "tier-copy";
/// The contents of the document: a version, and whether the cluster is a copy.
const COPY: &[u8] = &[1, 1];
const ADOPTED: &[u8] = &[1, 0];
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Like the data directory, these belong to the process.
static DATA: OnceLock<PathBuf> = OnceLock::new();
static NODE: OnceLock<Arc<ClusterNode>> = OnceLock::new();
static FINDING: Mutex<Option<Finding>> = Mutex::new(None);

/// What the file says about the present location.
#[derive(Clone, Copy, PartialEq)]
enum Finding {
    /// There is no file, or it describes this location with other details.
    Unrecorded,
    Recorded,
    Elsewhere,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Location {
    /// The data directory's path.
    path: String,
    /// The anchor's inode number, and its time of birth in nanoseconds since 1970.
    inode: u64,
    born: Option<u64>,
    /// The firmware's UUID, which only root can read.
    machine: Option<String>,
    /// The permanent addresses of the network adapters.
    adapters: BTreeSet<String>,
}

impl Location {
    fn of(data: &Path) -> io::Result<Location> {
        let line = |path: PathBuf| Some(fs::read_to_string(path).ok()?.trim().to_owned());
        let address = |adapter: PathBuf| {
            let is_permanent =
                adapter.join("device").exists() && line(adapter.join("addr_assign_type"))? == "0";
            line(adapter.join("address")).filter(|_| is_permanent)
        };
        let (anchor, adapters) = (fs::metadata(data.join(ANCHOR))?, fs::read_dir("/sys/class/net"));
        let born = anchor.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(Location {
            path: data.canonicalize()?.display().to_string(),
            inode: anchor.ino(),
            born: born.and_then(|born| born.as_nanos().try_into().ok()),
            machine: line("/sys/class/dmi/id/product_uuid".into()),
            adapters: adapters.into_iter().flatten().flatten().filter_map(|it| address(it.path())).collect(),
        })
    }

    /// What either side does not know is not compared, and adapters may come and go as long as one stays.
    fn is_same_as(&self, other: &Location) -> bool {
        (&self.path, self.inode) == (&other.path, other.inode)
            && self.born.zip(other.born).is_none_or(|(a, b)| a == b)
            && self.machine.as_ref().zip(other.machine.as_ref()).is_none_or(|(a, b)| a == b)
            && (self.adapters.is_empty()
                || other.adapters.is_empty()
                || !self.adapters.is_disjoint(&other.adapters))
    }
}

fn failed(why: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Failed, format!("cannot record the server's location: {why}"))
}

/// A file that cannot be read counts as one from elsewhere.
fn read() -> Finding {
    let Some(data) = DATA.get() else { return Finding::Recorded };
    let text = match fs::read_to_string(data.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Finding::Unrecorded,
        text => text.unwrap_or_default(),
    };
    match (table_file::decode_up_to::<Location>(FILE, 1, &text).as_deref(), Location::of(data)) {
        (Ok([then]), Ok(now)) if *then == now => Finding::Recorded,
        (Ok([then]), Ok(now)) if then.is_same_as(&now) => Finding::Unrecorded,
        _ => Finding::Elsewhere,
    }
}

fn finding() -> Finding {
    *FINDING.lock().get_or_insert_with(read)
}

/// Writes the present location if the finding is `expected`.
fn write_if(expected: Finding) -> Result<(), ControlError> {
    let mut finding = FINDING.lock();
    if let Some(data) = DATA.get().filter(|_| *finding.get_or_insert_with(read) == expected) {
        if !data.join(ANCHOR).try_exists().map_err(failed)? {
            env::durable::replace_secret(&data.join(ANCHOR), &[]).map_err(failed)?;
        }
        let text = table_file::encode_as(FILE, 1, &[Location::of(data).map_err(failed)?])?;
        env::durable::replace_secret(&data.join(FILE), text.as_bytes()).map_err(failed)?;
        *finding = Some(Finding::Recorded);
    }
    Ok(())
}

/// Names the data directory. Call it before a frontend starts.
pub fn init(data: &Path) {
    DATA.get_or_init(|| data.to_owned());
}

/// Records this node's location, and tells the cluster first if it has changed. Call it before the node becomes an owner.
pub fn follow(node: &Arc<ClusterNode>) {
    let node = NODE.get_or_init(|| node.clone());
    env::spawn(async move {
        while finding() != Finding::Recorded {
            if finding() == Finding::Elsewhere && publish(node, COPY).await.is_ok() {
                drop(write_if(Finding::Elsewhere));
            }
            record();
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    });
}

async fn publish(node: &ClusterNode, content: &'static [u8]) -> Result<(), ControlError> {
    let version = node.get(DOCUMENT).map_or(0, |document| document.version);
    node.put(DOCUMENT, version, Bytes::from_static(content)).await.map(drop).map_err(failed)
}

/// Records the location, unless another is recorded. After a failure, the next call tries again.
pub(super) fn record() {
    if let Err(error) = write_if(Finding::Unrecorded) {
        tracing::debug!("{error}");
    }
}

/// Whether this server or cluster may be a copy of another.
pub(super) fn is_copy() -> bool {
    finding() == Finding::Elsewhere
        || NODE.get().and_then(|node| node.get(DOCUMENT)).is_some_and(|it| it.content[..] != *ADOPTED)
}

/// Makes this server or cluster the original.
pub(super) async fn adopt() -> Result<(), ControlError> {
    if let Some(node) = NODE.get().filter(|_| is_copy()) {
        publish(node, ADOPTED).await?;
    }
    write_if(Finding::Elsewhere)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROW: &str = r#"{"path":"/data","inode":2,"born":7,"machine":"m","adapters":["a","b"]}"#;

    fn parse(text: &str) -> Location {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn version_1_is_frozen() {
        assert_eq!(serde_json::to_string(&parse(ROW)).unwrap(), ROW);
        assert_eq!([COPY, ADOPTED], [[1, 1], [1, 0]]);
    }

    #[test]
    fn another_directory_or_machine_is_elsewhere_but_another_adapter_is_not() {
        for (old, new, is_same) in [
            ("/data", "/copy", false),
            ("2", "3", false),
            ("7", "8", false),
            (r#""m""#, r#""n""#, false),
            (r#""a","b""#, r#""c""#, false),
            (r#""m""#, "null", true),
            (r#""b""#, r#""c""#, true),
            (r#""a","b""#, "", true),
        ] {
            assert_eq!(parse(ROW).is_same_as(&parse(&ROW.replace(old, new))), is_same, "{old} to {new}");
        }
    }
}
