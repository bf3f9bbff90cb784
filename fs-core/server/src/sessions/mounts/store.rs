//! Loads and stores the registry, which is in the metadata of its shard group.
//!
//! A standalone node also writes a file, which adds the processes of the mounts. Without `Feature::StoredMounts`, that
//! file alone is the registry.
//!
//! The file has the line `plexus-mounts 1`, then one line per mount: its client ID as 32 hexadecimal digits
//! and, if its process is on this machine, the process ID and the start time that the kernel reports.
//!
//! A cluster's registry also lists head sessions, which replay and are fenced like mounts. Its text has the
//! line `plexus-sessions 1`, then one line per session: its client ID, and `head` or `mount`.

use super::{MountRegistry, Mounts, Process};
use crate::recall::lease_marker::off_runtime;
use env::durable;
use frontend::{ClientRecords, Frontend, SessionList};
use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::future::Future;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use types::Feature;
use vfs::ClientId;

const FIRST_LINE: &str = "plexus-mounts 1";
const CLUSTER_FIRST_LINE: &str = "plexus-sessions 1";
/// Delay before a failed save is retried.
const SAVE_RETRY: Duration = Duration::from_millis(250);

/// Durably stores the text of a cluster's registry where the next owner finds it. It must fail for an owner
/// that has been replaced. A failed call is retried.
pub type SaveMounts =
    Arc<dyn Fn(String) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>> + Send + Sync>;

/// Where the registry is stored.
pub(super) enum Store {
    /// The file, and the node's metadata unless the backend has none.
    Standalone(PathBuf, Option<ClientRecords>),
    Replicated(SaveMounts),
}

impl Store {
    /// The records in which a standalone node has its list.
    pub(super) fn standalone_records(&self) -> Option<&ClientRecords> {
        let Store::Standalone(_, records) = self else { return None };
        records.as_ref().filter(|records| records.0.supports(Feature::StoredMounts))
    }
}

impl MountRegistry {
    /// The registry of a backend without metadata, in the file `path`. Call just before this run starts to serve.
    ///
    /// # Errors
    /// The file cannot be read, or has an unknown version.
    pub fn open(path: PathBuf) -> io::Result<MountRegistry> {
        MountRegistry::of_standalone(path, None)
    }

    /// Like [`Self::open`]. If `records` have a list, the file only adds the processes.
    pub(crate) fn of_standalone(path: PathBuf, records: Option<ClientRecords>) -> io::Result<MountRegistry> {
        let mut known = match std::fs::read_to_string(&path) {
            Ok(text) => parse(&text).ok_or_else(|| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("{}: not a list of mounts of a known version", path.display()),
                )
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => Mounts::new(),
            Err(error) => return Err(error),
        };
        let store = Store::Standalone(path, records);
        if let Some(list) = store.standalone_records().and_then(ClientRecords::sessions) {
            known = list.into_keys().map(|mount| (mount, known.get(&mount).copied().flatten())).collect();
        }
        let registry = MountRegistry::new(store, known, BTreeSet::new());
        registry.start();
        Ok(registry)
    }

    /// The registry of a cluster's owner. `stored` is the text that the previous owner saved last. The time
    /// for sessions to reconnect runs from when the service starts to answer.
    ///
    /// # Errors
    /// `stored` has an unknown version.
    pub fn replicated(stored: Option<&str>, save: SaveMounts) -> io::Result<MountRegistry> {
        let (known, heads) =
            stored.map_or_else(|| Some(Default::default()), parse_cluster).ok_or_else(|| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    "the cluster's list of sessions has an unknown version",
                )
            })?;
        Ok(MountRegistry::new(Store::Replicated(save), known, heads))
    }

    /// The registry of the owner that runs `files`. With [`types::Feature::StoredSessions`] it is in that owner's shards.
    /// Until then it is a `document` of the cluster, which `save_document` replaces.
    ///
    /// # Errors
    /// `document` has an unknown version.
    pub fn of_group(
        files: &Frontend,
        document: Option<&str>,
        save_document: SaveMounts,
    ) -> io::Result<MountRegistry> {
        let records = ClientRecords(files.clone());
        let stored = records.sessions().as_ref().map(text_of);
        let save: SaveMounts = Arc::new(move |text: String| {
            let (records, save_document) = (records.clone(), save_document.clone());
            Box::pin(async move {
                if !records.lists_sessions() {
                    return save_document(text).await;
                }
                let (sessions, heads) = parse_cluster(&text).ok_or(ErrorKind::InvalidData)?;
                let list = sessions.into_keys().map(|session| (session, heads.contains(&session))).collect();
                records.store_sessions(list).await.map_err(io::Error::other)
            })
        });
        MountRegistry::replicated(stored.as_deref().or(document), save)
    }

    /// The list that the owner which runs `files` has in its shards, as text.
    #[must_use]
    pub fn stored_text(files: &Frontend) -> String {
        text_of(&ClientRecords(files.clone()).sessions().unwrap_or_default())
    }

    pub(super) async fn write(&self, known: OwnedMutexGuard<Mounts>) -> io::Result<()> {
        // The lock moves into a task, because the caller may be cancelled.
        match (&self.store, self.store.standalone_records().cloned()) {
            (Store::Standalone(path, _), Some(records)) => {
                let (path, text) = (path.clone(), content(&known));
                let list: SessionList = known.keys().map(|mount| (*mount, false)).collect();
                let saving = env::spawn(async move {
                    until_stored(|| records.store_sessions(list.clone())).await;
                    if let Err(error) = off_runtime(move || durable::replace(&path, text.as_bytes())).await {
                        tracing::warn!(%error, "cannot record the processes of mounts: the next run may wait for one that has ended");
                    }
                    drop(known);
                });
                saving.await.map_err(io::Error::other)
            }
            (Store::Standalone(path, _), None) => {
                let path = path.clone();
                off_runtime(move || {
                    durable::replace(&path, content(&known).as_bytes()).inspect_err(|_| {
                        if let Err(error) = void_others(&path, &known) {
                            tracing::error!(%error, "cannot change the list of mounts in place either");
                        }
                    })
                })
                .await
            }
            (Store::Replicated(save), _) => {
                let (save, text) = (save.clone(), cluster_content(&known, &self.heads.lock().all));
                let saving = env::spawn(async move {
                    until_stored(|| save(text.clone())).await;
                    drop(known);
                });
                saving.await.map_err(io::Error::other)
            }
        }
    }
}

fn text_of(list: &SessionList) -> String {
    let heads = list.iter().filter(|(_, is_head)| **is_head).map(|(session, _)| *session).collect();
    cluster_content(&list.keys().map(|session| (*session, None)).collect(), &heads)
}

/// Never gives up: a fence that the next owner does not know would let a session replay over newer data.
async fn until_stored<E: Display, F: Future<Output = Result<(), E>>>(save: impl Fn() -> F) {
    let mut has_warned = false;
    while let Err(error) = save().await {
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(%error, "cannot store the list of sessions: retrying");
        }
        tokio::time::sleep(SAVE_RETRY).await;
    }
}

fn cluster_content(sessions: &Mounts, heads: &BTreeSet<ClientId>) -> String {
    let mut text = format!("{CLUSTER_FIRST_LINE}\n");
    for session in sessions.keys() {
        // Writing to a string does not fail.
        let _ =
            writeln!(text, "{:032x} {}", session.0, if heads.contains(session) { "head" } else { "mount" });
    }
    text
}

fn parse_cluster(text: &str) -> Option<(Mounts, BTreeSet<ClientId>)> {
    let mut lines = text.lines();
    lines.next().filter(|first| *first == CLUSTER_FIRST_LINE)?;
    let (mut sessions, mut heads) = (Mounts::new(), BTreeSet::new());
    for line in lines {
        let (session, kind) = line.split_once(' ')?;
        let session = ClientId(u128::from_str_radix(session, 16).ok()?);
        match kind {
            "head" => heads.extend([session]),
            "mount" => {}
            _ => return None,
        }
        sessions.insert(session, None);
    }
    Some((sessions, heads))
}

fn content(mounts: &Mounts) -> String {
    let mut text = format!("{FIRST_LINE}\n");
    for (client, process) in mounts {
        // Writing to a string does not fail.
        let _ = match process {
            Some(Process { number, began }) => writeln!(text, "{:032x} {number} {began}", client.0),
            None => writeln!(text, "{:032x}", client.0),
        };
    }
    text
}

/// Overwrites the ids of all mounts but those in `known` with zeros, which needs no free space.
fn void_others(path: &Path, known: &Mounts) -> io::Result<()> {
    let file = std::fs::File::options().read(true).write(true).open(path)?;
    let mut offset = 0;
    for line in io::read_to_string(&file)?.split_inclusive('\n') {
        let id = line.get(..32).and_then(|id| u128::from_str_radix(id, 16).ok());
        if id.is_some_and(|id| !known.contains_key(&ClientId(id))) {
            file.write_all_at(&[b'0'; 32], offset)?;
        }
        offset += line.len() as u64;
    }
    file.sync_data()
}

fn parse(text: &str) -> Option<Mounts> {
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return None;
    }
    let mount = |line: &str| {
        let mut words = line.split(' ');
        let client = ClientId(u128::from_str_radix(words.next()?, 16).ok()?);
        let process = match (words.next(), words.next()) {
            (None, _) => None,
            (Some(number), began) => {
                Some(Process { number: number.parse().ok()?, began: began?.parse().ok()? })
            }
        };
        Some((client, process))
    };
    let voided = "0".repeat(32);
    lines.filter(|line| !line.starts_with(&voided)).map(mount).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_format_is_frozen_and_invalid_texts_are_refused() {
        let text = "plexus-sessions 1\n00000000000000000000000000000007 head\n\
                    ffffffffffffffffffffffffffffffff mount\n";
        let sessions = Mounts::from([(ClientId(7), None), (ClientId(u128::MAX), None)]);
        let heads = BTreeSet::from([ClientId(7)]);
        assert_eq!(cluster_content(&sessions, &heads), text);
        assert_eq!(parse_cluster(text), Some((sessions, heads)));
        for wrong in ["", "plexus-sessions 2\n", "plexus-sessions 1\n7\n", "plexus-sessions 1\n7 tail\n"] {
            assert_eq!(parse_cluster(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn the_format_is_frozen_and_invalid_files_are_refused() {
        let text =
            "plexus-mounts 1\n00000000000000000000000000000007 12 345\nffffffffffffffffffffffffffffffff\n";
        let process = Process { number: 12, began: 345 };
        let mounts = Mounts::from([(ClientId(7), Some(process)), (ClientId(u128::MAX), None)]);
        assert_eq!((content(&mounts).as_str(), parse(text)), (text, Some(mounts)));
        for wrong in ["", "plexus-mounts 2\n", "plexus-mounts 1\nx\n", "plexus-mounts 1\n7 12\n"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
