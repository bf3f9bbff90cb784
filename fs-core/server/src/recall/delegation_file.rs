//! Records delegations in a file that outlives the process. The next run of the daemon blocks conflicting
//! requests until the holders have reclaimed their delegations or no longer can.
//!
//! Write-behind delegations are not recorded: all clients wait for mounts anyway (`crate::sessions::mounts`).
//!
//! Records are appended without a sync, so they survive a process crash but not a power loss. After a power
//! loss it is known only that something may have been delegated. The format is in `docs/formats/folder.md`.

use crate::recall::lease_marker::off_runtime;
use env::durable;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Mutex as AsyncMutex;
use types::{Delegation, DelegationId, FileId, FsId, InodeId};
use vfs::ClientId;

const MAGIC: &str = "plexus-delegated 1 ";
/// Extension of an empty sibling file, which marks that directories may have been delegated.
const DIRECTORIES: &str = "directories";
/// Replaces the boot ID while the set of delegations is unknown.
const NO_BOOT: &str = "-";
/// Delegation ID, kind, client, filesystem, inode.
const RECORD_BYTES: usize = 8 + 1 + 16 + 4 + 8;
const READ: u8 = 1;
const WRITE: u8 = 2;
const GONE: u8 = 3;
/// Obsolete records that may accumulate, at least, before the file is compacted.
const SPARE: usize = 8192;

type Held = locking::Delegated<ClientId>;

/// The delegations that a previous run left.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Recovered {
    /// Nothing was delegated.
    Nothing,
    /// Exactly these were delegated.
    Delegations(Vec<Held>),
    /// Anything may have been delegated: unsynced records may have been lost since, as in a reboot.
    Unknown,
}

/// The on-disk record of delegations.
pub struct DelegationFile {
    path: PathBuf,
    boot: String,
    left: Recovered,
    /// Whether the file exists. It is created durably before the first delegation.
    there: AsyncMutex<bool>,
    /// Whether the marker file for directories exists.
    directories: AtomicBool,
    writing: Mutex<Option<Writing>>,
}

struct Writing {
    file: File,
    records: usize,
}

impl DelegationFile {
    /// Reads `path` if it exists; the file is created with the first delegation. `boot` is the machine's boot
    /// ID.
    ///
    /// # Errors
    /// The file cannot be read, or has an unknown version.
    pub fn open(path: PathBuf, boot: &str) -> io::Result<DelegationFile> {
        let left = match fs::read(&path) {
            Ok(bytes) => parse(&bytes, boot)?,
            Err(error) if error.kind() == ErrorKind::NotFound => Recovered::Nothing,
            Err(error) => return Err(error),
        };
        let there = AsyncMutex::new(left != Recovered::Nothing);
        let directories = path.with_extension(DIRECTORIES).try_exists()?.into();
        Ok(DelegationFile {
            path,
            boot: boot.to_owned(),
            left,
            there,
            directories,
            writing: Mutex::new(None),
        })
    }

    pub(crate) fn left(&self) -> &Recovered {
        &self.left
    }

    /// Whether this run or a previous one may have delegated directories.
    pub(crate) fn has_directories(&self) -> bool {
        self.directories.load(Ordering::Acquire)
    }

    /// Rewrites the file with this run's delegations; `None` records that they are not known yet. Durable on
    /// return.
    pub(crate) fn begin(&self, all: Option<&[Held]>) -> io::Result<()> {
        let mut writing = self.writing.lock();
        durable::replace(&self.path, &content(all.map_or(NO_BOOT, |_| &self.boot), all.unwrap_or_default()))?;
        // Append nothing while the set is unknown: the next run would take the records for the full set.
        *writing = match all {
            Some(all) => Some(Writing { file: append(&self.path)?, records: all.len() }),
            None => None,
        };
        Ok(())
    }

    /// Creates the files needed before a delegation of this kind is granted.
    pub(crate) async fn prepare(self: &std::sync::Arc<Self>, kind: Delegation) -> io::Result<()> {
        let mut there = self.there.lock().await;
        if !*there {
            let this = self.clone();
            off_runtime(move || this.begin(Some(&[]))).await?;
            *there = true;
        }
        if kind == Delegation::Directory && !self.has_directories() {
            let path = self.path.with_extension(DIRECTORIES);
            off_runtime(move || durable::replace(&path, b"")).await?;
            self.directories.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Records a delegation that is about to be granted. `all` lists all delegations, including this one.
    pub(crate) fn given(&self, held: &Held, all: impl FnOnce() -> Vec<Held>) -> io::Result<()> {
        let mut at = self.writing.lock();
        let Some(writing) = at.as_mut().filter(|_| is_written(held)) else { return Ok(()) };
        writing.file.write_all(&record(held.id, Some(held)))?;
        writing.records += 1;
        if writing.records > SPARE {
            let all = all();
            if writing.records > SPARE + 2 * all.len() {
                let mut staged = self.path.clone().into_os_string();
                staged.push(".new");
                fs::write(&staged, content(&self.boot, &all))?;
                fs::rename(&staged, &self.path)?;
                *writing = Writing { file: append(&self.path)?, records: all.len() };
            }
        }
        Ok(())
    }

    /// Records that a delegation has ended.
    pub(crate) fn gone(&self, held: &Held) {
        if let Some(writing) = self.writing.lock().as_mut().filter(|_| is_written(held)) {
            writing.records += 1;
            if let Err(error) = writing.file.write_all(&record(held.id, None)) {
                tracing::warn!(%error, "cannot record the end of a delegation: the next run will wait for it");
            }
        }
    }

    /// Removes the files. Call on shutdown, when nothing is delegated.
    pub(crate) async fn clear(&self) -> io::Result<()> {
        let mut there = self.there.lock().await;
        if *there {
            *self.writing.lock() = None;
            let path = self.path.clone();
            off_runtime(move || fs::remove_file(path)).await?;
            *there = false;
        }
        if self.directories.swap(false, Ordering::AcqRel) {
            let path = self.path.with_extension(DIRECTORIES);
            off_runtime(move || fs::remove_file(path)).await?;
        }
        Ok(())
    }
}

fn append(path: &Path) -> io::Result<File> {
    File::options().append(true).open(path)
}

fn content(boot: &str, all: &[Held]) -> Vec<u8> {
    let mut bytes = format!("{MAGIC}{boot}\n").into_bytes();
    all.iter().filter(|held| is_written(held)).for_each(|held| bytes.extend(record(held.id, Some(held))));
    bytes
}

fn is_written(held: &Held) -> bool {
    held.kind != Delegation::Behind
}

/// Encodes a record, big-endian. The record of an ended delegation holds only its ID and `GONE`.
fn record(id: DelegationId, held: Option<&Held>) -> [u8; RECORD_BYTES] {
    let mut bytes = [0; RECORD_BYTES];
    bytes[..8].copy_from_slice(&id.0.to_be_bytes());
    bytes[8] = GONE;
    if let Some(held) = held {
        // The next run treats a directory delegation as a read delegation that is never reclaimed.
        bytes[8] = if held.kind.is_alone() { WRITE } else { READ };
        bytes[9..25].copy_from_slice(&held.client.0.to_be_bytes());
        bytes[25..29].copy_from_slice(&held.file.fs.0.to_be_bytes());
        bytes[29..].copy_from_slice(&held.file.ino.0.to_be_bytes());
    }
    bytes
}

fn parse(bytes: &[u8], boot: &str) -> io::Result<Recovered> {
    let other = || io::Error::new(ErrorKind::InvalidData, "not a list of delegations of a known version");
    // A power loss may have destroyed all or part of the header.
    let head = &bytes[..bytes.len().min(MAGIC.len())];
    if head.contains(&0) || head.len() < MAGIC.len() && MAGIC.as_bytes().starts_with(head) {
        return Ok(Recovered::Unknown);
    }
    let rest = bytes.strip_prefix(MAGIC.as_bytes()).ok_or_else(other)?;
    let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(Recovered::Unknown) };
    let (records, torn) = rest[end + 1..].as_chunks::<RECORD_BYTES>();
    if &rest[..end] != boot.as_bytes() || boot == NO_BOOT || !torn.is_empty() {
        return Ok(Recovered::Unknown);
    }
    let mut all = BTreeMap::new();
    for record in records {
        let (id, held) = read(record);
        match held {
            Some(held) => all.insert(id, held),
            None if record[8] == GONE => all.remove(&id),
            // The disk was disconnected, and came back with only the writes that had reached it.
            None if record[8] == 0 => return Ok(Recovered::Unknown),
            None => return Err(other()),
        };
    }
    Ok(if all.is_empty() { Recovered::Nothing } else { Recovered::Delegations(all.into_values().collect()) })
}

fn read(record: &[u8; RECORD_BYTES]) -> (DelegationId, Option<Held>) {
    let number = |from: usize, to: usize| {
        record[from..to].iter().fold(0u128, |all, byte| all << 8 | u128::from(*byte))
    };
    let id = DelegationId(number(0, 8) as u64);
    let kind = match record[8] {
        READ => Delegation::Read,
        WRITE => Delegation::Write,
        _ => return (id, None),
    };
    let file = FileId { fs: FsId(number(25, 29) as u32), ino: InodeId(number(29, 37) as u64) };
    (id, Some(Held { client: ClientId(number(9, 25)), file, id, kind }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn held(number: u64, kind: Delegation) -> Held {
        let file = FileId { fs: FsId(2), ino: InodeId(number << 40) };
        Held { client: ClientId(u128::MAX - 1), file, id: DelegationId(number), kind }
    }

    #[tokio::test]
    async fn delegations_survive_a_restart_and_are_unknown_after_power_loss() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("delegated");
        let open = |boot: &str| DelegationFile::open(path.clone(), boot).unwrap();
        let run = Arc::new(open("a"));
        assert_eq!((run.left(), path.exists()), (&Recovered::Nothing, false));
        run.prepare(Delegation::Directory).await.unwrap();
        assert_eq!(open("a").left(), &Recovered::Nothing);
        let (one, two) = (held(1, Delegation::Read), held(2, Delegation::Write));
        for held in [one, two] {
            run.given(&held, Vec::new).unwrap();
        }
        assert_eq!(open("a").left(), &Recovered::Delegations(vec![one, two]));
        assert_eq!(open("b").left(), &Recovered::Unknown);
        run.gone(&one);
        let next = Arc::new(open("a"));
        assert_eq!(next.left(), &Recovered::Delegations(vec![two]));

        next.begin(None).unwrap();
        next.given(&one, Vec::new).unwrap();
        assert_eq!(open("a").left(), &Recovered::Unknown, "the set was unknown to this run too");
        next.begin(Some(&[two])).unwrap();
        for _ in 0..SPARE + 5 {
            next.given(&one, || vec![one, two]).unwrap();
            next.gone(&one);
        }
        assert_eq!(open("a").left(), &Recovered::Delegations(vec![two]));
        assert!(fs::metadata(&path).unwrap().len() < 2 * (SPARE * RECORD_BYTES) as u64);
        assert!(open("b").has_directories());
        next.clear().await.unwrap();
        assert!(!open("b").has_directories());
        assert_eq!((open("b").left(), path.exists()), (&Recovered::Nothing, false));
    }

    #[test]
    fn the_format_is_frozen_and_invalid_files_are_refused() {
        let bytes = b"plexus-delegated 1 boot\n\0\0\0\0\0\0\0\x07\x02\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xfe\
            \0\0\0\x02\0\0\x07\0\0\0\0\0";
        assert_eq!(content("boot", &[held(7, Delegation::Write)]), bytes);
        assert_eq!(parse(bytes, "boot").unwrap(), Recovered::Delegations(vec![held(7, Delegation::Write)]));
        for end in 0..bytes.len() {
            // The header alone is a valid file too.
            let left = if end == 24 { Recovered::Nothing } else { Recovered::Unknown };
            assert_eq!(parse(&bytes[..end], "boot").unwrap(), left);
            // A power loss may also zero bytes before the end of the file.
            let mut torn = bytes.to_vec();
            torn[..end].fill(0);
            assert_eq!(
                parse(&torn, "boot").unwrap(),
                if end == 0 { parse(bytes, "boot").unwrap() } else { Recovered::Unknown }
            );
        }
        let lost = [&bytes[..24], &[0; 4096], &bytes[24..]].concat();
        assert_eq!(parse(&lost, "boot").unwrap(), Recovered::Unknown);
        assert!(parse(b"plexus-delegated 2 boot\n", "boot").is_err());
        let mut other = bytes.to_vec();
        other[32] = 9;
        assert!(parse(&other, "boot").is_err());
    }
}
