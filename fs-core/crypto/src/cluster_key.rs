//! The cluster key, which encrypts this process's logs, metadata stores and state files once it is installed.
//!
//! A daemon belongs to one cluster, and the key never changes. It is installed while drives are open, and must then
//! reach all of them at once, so it is a value of the process.

use crate::{Cipher, Key};
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// The name of the file with the wrapped key, in the data directory and beside the metadata stores of each drive.
pub const ENVELOPE_FILE: &str = "cluster-key";
/// Precedes a file that [`seal_file`] has encrypted.
const FILE_MAGIC: &[u8] = b"plexus-sealed 1\n";

static INSTALLED: OnceLock<ClusterKey> = OnceLock::new();
static SHARED: Mutex<Shared> = Mutex::new(Shared { envelope: String::new(), waiting: Vec::new() });

struct Shared {
    envelope: String,
    waiting: Vec<Box<dyn FnOnce() + Send>>,
}

fn shared() -> MutexGuard<'static, Shared> {
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The key, and the ciphers derived from it.
pub struct ClusterKey {
    /// The key itself.
    pub key: Key,
    /// For log entries.
    pub log: Cipher,
    /// For the values and name pages of metadata stores.
    pub store: Cipher,
    files: Cipher,
}

impl ClusterKey {
    fn new(key: Key) -> ClusterKey {
        let [log, store, files] = ["log", "store", "files"].map(|purpose| Cipher::new(&key, purpose));
        ClusterKey { key, log, store, files }
    }
}

/// Everything written from now on is encrypted, so `envelope`, the wrapped `key`, must be durable. A later call only
/// replaces the envelope.
pub fn install(key: &Key, envelope: String) {
    let mut shared = shared();
    shared.envelope = envelope;
    INSTALLED.get_or_init(|| ClusterKey::new(key.clone()));
    let waiting = std::mem::take(&mut shared.waiting);
    drop(shared);
    waiting.into_iter().for_each(|wake| wake());
}

/// Calls `wake` when the key is installed, unless it is already.
pub fn on_install(wake: impl FnOnce() + Send + 'static) {
    let mut shared = shared();
    if get().is_none() {
        shared.waiting.push(Box::new(wake));
    }
}

/// Makes the file `path` hold the current envelope, if there is one.
///
/// # Errors
/// Those of `replace`.
pub fn copy_envelope(path: &Path, replace: fn(&Path, &[u8]) -> io::Result<()>) -> io::Result<()> {
    let envelope = shared().envelope.clone();
    if envelope.is_empty() || std::fs::read(path).is_ok_and(|stored| stored == envelope.as_bytes()) {
        return Ok(());
    }
    replace(path, envelope.as_bytes())
}

/// The key, if it is installed.
#[must_use]
pub fn get() -> Option<&'static ClusterKey> {
    INSTALLED.get()
}

/// The content of a state file as it is stored: encrypted if the key is installed.
#[must_use]
pub fn seal_file(content: Vec<u8>) -> Vec<u8> {
    match get() {
        Some(key) => [FILE_MAGIC, &key.files.seal(&[], &content)].concat(),
        None => content,
    }
}

/// Whether [`seal_file`] has encrypted this content.
#[must_use]
pub fn is_sealed(stored: &[u8]) -> bool {
    stored.starts_with(FILE_MAGIC)
}

/// The inverse of [`seal_file`]. `None` if the file is encrypted, and is damaged or the key is missing.
#[must_use]
pub fn open_file(stored: Vec<u8>) -> Option<Vec<u8>> {
    match stored.strip_prefix(FILE_MAGIC) {
        Some(sealed) => get()?.files.open(&[], sealed),
        None => Some(stored),
    }
}
