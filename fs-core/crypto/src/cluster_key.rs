//! The cluster key, which encrypts this process's logs, metadata stores and state files once it is installed.
//!
//! A daemon belongs to one cluster, and the key never changes. It is installed while drives are open, and must then
//! reach all of them at once, so it is a value of the process.

use crate::{Cipher, Key};
use std::sync::OnceLock;

/// Precedes a file that [`seal_file`] has encrypted.
const FILE_MAGIC: &[u8] = b"plexus-sealed 1\n";

static INSTALLED: OnceLock<ClusterKey> = OnceLock::new();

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
    /// Derives the ciphers.
    #[must_use]
    pub fn new(key: Key) -> ClusterKey {
        let [log, store, files] = ["log", "store", "files"].map(|purpose| Cipher::new(&key, purpose));
        ClusterKey { key, log, store, files }
    }
}

/// Everything written from now on is encrypted, so `key` must be durable. Returns `false`, and changes nothing, if
/// another key is installed.
#[must_use]
pub fn install(key: &Key) -> bool {
    INSTALLED.get_or_init(|| ClusterKey::new(key.clone())).key == *key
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

/// The inverse of [`seal_file`]. `None` if the file is encrypted, and is damaged or the key is missing.
#[must_use]
pub fn open_file(stored: Vec<u8>) -> Option<Vec<u8>> {
    match stored.strip_prefix(FILE_MAGIC) {
        Some(sealed) => get()?.files.open(&[], sealed),
        None => Some(stored),
    }
}
