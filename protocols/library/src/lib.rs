//! Reads and writes the files of a Plexus cluster without a mount, under a mount token.
//!
//! [`Client::stat`] and [`Client::list`] turn paths into [`FileId`]s, and [`Client::read`] fills many buffers in
//! one call. A client opens, locks and caches nothing, so no other client ever waits for it.
//!
//! Paths start at the token's directory. Errors of files carry an `errno`. A change that ends in
//! [`io::ErrorKind::TimedOut`] may still take effect. docs/guide/library.md is the manual.

mod c_interface;
mod changes;
mod data;
mod errors;
mod process;
mod session;
mod stat;
mod walk;

pub use stat::{FileId, Stat};

use client::TokenAccess;
use control::tokens::MountToken;
use env::{Random, SystemRandom};
use session::{Session, within};
use stat::IdKey;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A connection to a cluster. Threads may share it, and it stays usable on both sides of a `fork`.
///
/// All methods block, and panic in Tokio's async code: use `spawn_blocking` there.
pub struct Client {
    /// Identifies its session in [`process`].
    number: u64,
    access: Arc<TokenAccess>,
    key: IdKey,
    timeout: Duration,
}

/// A range of a file, and the memory that receives it.
pub struct Range<'a> {
    /// The file.
    pub file: FileId,
    /// The first byte.
    pub offset: u64,
    /// Its length is that of the range.
    pub buffer: &'a mut [u8],
}

impl Client {
    /// Connects through any of the comma-separated hosts in `cluster`, with the text of a mount `token`. This and
    /// all later calls fail once a step of theirs has waited for `timeout`.
    ///
    /// # Errors
    /// The token is malformed or refused, its stored trust anchor is damaged, or the cluster is out of reach.
    pub fn connect(cluster: &str, token: &str, timeout: Duration) -> io::Result<Client> {
        let token = token
            .parse::<MountToken>()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let MountToken { fingerprint, secret, .. } = token;
        let hosts: Vec<String> = cluster.split(',').map(|host| host.trim().to_owned()).collect();
        let access = process::block_on(async {
            let trust = token.trust()?;
            let seeds = within(timeout, client::Seeds::resolve(&hosts, config::CLUSTER_PORT)).await?;
            let seeds = seeds.map_err(|reason| io::Error::new(io::ErrorKind::HostUnreachable, reason))?;
            within(timeout, TokenAccess::discover_from(seeds, fingerprint, secret, trust))
                .await?
                .map_err(errors::of_connect)
        })?;
        let client = Client { number: SystemRandom.next(), access, key: IdKey::of(&secret), timeout };
        client.run(async |_| Ok(()))?;
        Ok(client)
    }

    fn run<T>(&self, work: impl AsyncFnOnce(&Session) -> io::Result<T>) -> io::Result<T> {
        process::block_on(async {
            let slot = process::slot(self.number);
            let session =
                within(self.timeout, slot.get_or_try_init(|| Box::pin(Session::start(self)))).await??;
            Box::pin(work(session)).await
        })
    }

    /// Finds the file at each path. Follows symbolic links that are relative and stay in the token's directory.
    ///
    /// # Errors
    /// The outer error concerns the connection, and each inner one its path.
    pub fn stat(&self, paths: &[&Path]) -> io::Result<Vec<io::Result<Stat>>> {
        self.run(async |session| walk::stat(session, paths).await)
    }

    /// Returns up to `limit` further entries of a directory, in no particular order, and none at its end. `cursor`
    /// starts at 0. Symbolic links are not followed.
    ///
    /// # Errors
    /// As for `readdir`.
    pub fn list(
        &self,
        directory: FileId,
        cursor: &mut u64,
        limit: usize,
    ) -> io::Result<Vec<(OsString, Stat)>> {
        self.run(async |session| session.list(directory, cursor, limit).await)
    }

    /// Fills all buffers, and returns the number of bytes in each. It is short only at the end of a file.
    ///
    /// # Errors
    /// The outer error concerns the connection, and each inner one its range.
    pub fn read(&self, ranges: &mut [Range<'_>]) -> io::Result<Vec<io::Result<usize>>> {
        self.run(async |session| data::read(session, ranges).await)
    }

    /// Creates an empty file. Unless `exclusive`, truncates one that exists.
    ///
    /// # Errors
    /// As for `open` with `O_CREAT`.
    pub fn create(&self, path: &Path, exclusive: bool) -> io::Result<FileId> {
        self.run(async |session| changes::create(session, path, exclusive).await)
    }

    /// Creates a new, empty file that is to be renamed over `original`. It gets the original's mode and ACL, and
    /// its group and owner as far as the caller may set them. With another group, it gives no user more rights.
    /// It also gets the `user.` attributes that the caller may read.
    ///
    /// # Errors
    /// As for `open` with `O_CREAT | O_EXCL`, and `EACCES` if the caller may not write `original`.
    pub fn create_replacement(&self, path: &Path, original: FileId) -> io::Result<FileId> {
        self.run(async |session| changes::create_replacement(session, path, original).await)
    }

    /// Writes all of `data`, which are durable on return.
    ///
    /// # Errors
    /// As for `pwrite`. After `EDQUOT` or `ENOSPC`, the file has grown only by a prefix of the data. After other
    /// errors, and within the file's former size, any parts of the data may have been written.
    pub fn write(&self, file: FileId, offset: u64, data: &[u8]) -> io::Result<()> {
        self.run(async |session| data::write(session, file, offset, data).await)
    }

    /// Writes `data` at the end of the file, and returns the offset after their last byte. They are durable on
    /// return. Up to 1 MiB is atomic. Longer data go in parts of 1 MiB, between which other clients may append.
    ///
    /// # Errors
    /// As for `write` with `O_APPEND`. A prefix of the data may have been appended.
    pub fn append(&self, file: FileId, data: &[u8]) -> io::Result<u64> {
        self.run(async |session| data::append(session, file, data).await)
    }

    /// Creates a directory.
    ///
    /// # Errors
    /// As for `mkdir`.
    pub fn mkdir(&self, path: &Path) -> io::Result<()> {
        self.run(async |session| changes::mkdir(session, path).await)
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    /// As for `rmdir`.
    pub fn rmdir(&self, path: &Path) -> io::Result<()> {
        self.run(async |session| changes::rmdir(session, path).await)
    }

    /// Removes the name of anything but a directory.
    ///
    /// # Errors
    /// As for `unlink`.
    pub fn unlink(&self, path: &Path) -> io::Result<()> {
        self.run(async |session| changes::unlink(session, path).await)
    }

    /// Moves a name atomically, and replaces what is at `to`.
    ///
    /// # Errors
    /// As for `rename`.
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run(async |session| changes::rename(session, from, to, vfs::RenameHow::Replace).await)
    }

    /// Moves a name atomically, unless `to` exists.
    ///
    /// # Errors
    /// As for `renameat2` with `RENAME_NOREPLACE`.
    pub fn rename_exclusive(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run(async |session| changes::rename(session, from, to, vfs::RenameHow::NoReplace).await)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        process::end_session(self.number);
    }
}
