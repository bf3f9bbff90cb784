//! Confines the export of a subdirectory to that directory.
//!
//! A file has no parent, so its inode number does not show where it is. The handles of such an export are
//! therefore signed: a client can present only those that it was given. A directory can be moved out after its
//! handle was given, so its parents are checked too. Format: docs/formats/nfs-handles.md.

use bytes::Bytes;
use env::{Random, SystemRandom};
use quick_cache::sync::Cache;
use siphasher::sip::SipHasher24;
use std::fmt;
use std::time::Duration;
use tokio::time::Instant;
use types::{Cred, FileId, FsError, Name};
use vfs::{Ctx, FsResult, GetSystem, LookupParent, SetSystem, Vfs};

/// The system attribute of an exported directory that holds its key.
const KEY_ATTRIBUTE: &[u8] = b"nfs.handle-key";
const KEY_VERSION: u8 = 1;
/// How long a directory counts as inside the export after its parents were checked.
const TTL: Duration = Duration::from_secs(1);
const CACHED_INODES: usize = 65_536;

/// The secret that signs the handles below one directory. All servers share it, and it survives restarts.
#[derive(Clone, Copy)]
pub(crate) struct HandleKey([u8; 16]);

impl fmt::Debug for HandleKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HandleKey")
    }
}

impl HandleKey {
    /// Reads the key of `dir`, and creates it on first use.
    pub(crate) async fn of(vfs: &dyn Vfs, dir: FileId) -> FsResult<HandleKey> {
        let (ctx, name) = (Ctx::new(Cred::root()), Name::new(KEY_ATTRIBUTE).map_err(|_| FsError::Io)?);
        for _ in 0..2 {
            let values = vfs.getsystem(&ctx, GetSystem { file: dir }).await?.values;
            if let Some((_, stored)) = values.iter().find(|(other, _)| *other == name) {
                let key = stored.value.strip_prefix(&[KEY_VERSION]).and_then(|key| key.try_into().ok());
                return key.map(HandleKey).ok_or_else(|| {
                    tracing::error!(%dir, "the handle key of an exported directory has an unknown version");
                    FsError::Io
                });
            }
            let mut value = vec![KEY_VERSION; 17];
            SystemRandom.fill(&mut value[1..]);
            let (name, value) = (name.clone(), Some(Bytes::from(value)));
            let request = SetSystem { file: dir, name, value, if_content: None, if_value: Some(None) };
            match vfs.setsystem(&ctx, request).await {
                // Busy: another request or server was first.
                Ok(_) | Err(FsError::Busy) => {}
                Err(error) => return Err(error),
            }
        }
        Err(FsError::Delay)
    }

    /// From the key of a filesystem's root, that of a directory in a snapshot, where none can be stored.
    pub(crate) fn for_snapshot(self, dir: FileId) -> HandleKey {
        let message = [&dir.fs.0.to_be_bytes()[..], &dir.ino.0.to_be_bytes()].concat();
        HandleKey(siphasher::sip128::SipHasher24::new_with_key(&self.0).hash(&message).as_bytes())
    }

    pub(crate) fn sign(self, file: FileId) -> u64 {
        let mut message = [0; 12];
        message[..4].copy_from_slice(&file.fs.0.to_be_bytes());
        message[4..].copy_from_slice(&file.ino.0.to_be_bytes());
        SipHasher24::new_with_key(&self.0).hash(&message)
    }
}

#[derive(Clone, Copy)]
enum Position {
    NotDirectory,
    /// The directory was below the root at this time.
    Inside(Instant),
}

/// The results of recent checks, by export root and inode.
pub(crate) struct Subtrees(Cache<(FileId, FileId), Position>);

impl Default for Subtrees {
    fn default() -> Subtrees {
        Subtrees(Cache::new(CACHED_INODES))
    }
}

impl Subtrees {
    /// Fails with [`FsError::Stale`] if `file` is a directory that is not `root` or below it.
    pub(crate) async fn check(&self, vfs: &dyn Vfs, root: FileId, file: FileId) -> FsResult<()> {
        let ctx = Ctx::new(Cred::root());
        let (mut checked, mut walked, mut at) = (Instant::now(), Vec::new(), file);
        while !at.is_version_of(root) {
            match self.0.get(&(root, at)) {
                Some(Position::NotDirectory) => return Ok(()),
                Some(Position::Inside(earlier)) if earlier.elapsed() < TTL => {
                    checked = checked.min(earlier);
                    break;
                }
                _ => {}
            }
            let parent = match Box::pin(vfs.lookup_parent(&ctx, LookupParent { dir: at })).await {
                Ok(parent) => parent.attr.file,
                Err(FsError::NotDirectory) if at == file => {
                    self.0.insert((root, file), Position::NotDirectory);
                    return Ok(());
                }
                // It has been removed. The operation reports that, or repeats its cached reply.
                Err(FsError::Stale) if at == file => return Ok(()),
                Err(error) => return Err(error),
            };
            // A replica may have been sent a ring of directories that no path leads to.
            if parent == at || walked.len() > usize::from(u16::MAX) {
                return Err(FsError::Stale);
            }
            walked.push(std::mem::replace(&mut at, parent));
        }
        for dir in walked {
            self.0.insert((root, dir), Position::Inside(checked));
        }
        Ok(())
    }
}
