//! A client's session: that of a mount which never listens for callbacks and never opens a file. The owners
//! therefore grant it no lease, and do not wait for it after a fail-over.

use crate::stat::IdKey;
use crate::{Client, FileId, Stat, errors};
use client::{Address, ClientOptions, ConnectError, VfsClient};
use env::{Random, SystemRandom};
use rpc::reads::ReadRequest;
use rustix::io::Errno;
use rustix::process::{getegid, geteuid, getgroups};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;
use types::limits::READDIR_ENTRIES_MAX;
use types::{AccessMask, Cookie, Cred, FileKind, FsError};
use vfs::{Access, BoxFuture, Ctx, EndClient, Filesystem, FsResult, ReadDir, Reply, Vfs};

/// How long the end of a session waits for the owners. They also notice it by themselves.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// The cursor after a directory's last entry. No cookie is as large.
const END_OF_LISTING: u64 = u64::MAX;
/// So many entries fit a reply even with the largest ACLs.
const SHORT_PAGE: usize = 64;

pub(crate) struct Session {
    pub(crate) vfs: VfsClient,
    pub(crate) ctx: Ctx,
    pub(crate) root: types::FileId,
    pub(crate) key: IdKey,
    timeout: Duration,
}

pub(crate) async fn within<T>(timeout: Duration, step: impl Future<Output = T>) -> io::Result<T> {
    let expired = |_| {
        let cause = ConnectError::recent_limit().map(|limit| format!("; {limit}")).unwrap_or_default();
        io::Error::new(io::ErrorKind::TimedOut, format!("no reply from the cluster in {timeout:?}{cause}"))
    };
    tokio::time::timeout(timeout, step).await.map_err(expired)
}

impl Session {
    /// Waits for as long as the cluster has no owner.
    pub(crate) async fn start(client: &Client) -> io::Result<Session> {
        let mut id = [0; 16];
        SystemRandom.fill(&mut id);
        let options =
            ClientOptions { patience: Duration::MAX, ..ClientOptions::new(u128::from_le_bytes(id)) };
        let groups = getgroups()?.into_iter().map(|group| group.as_raw()).collect();
        let cred = Cred { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups };
        let ctx = Ctx { client: options.client(), ..Ctx::new(cred) };
        let vfs = loop {
            match VfsClient::connect(Address::Token(client.access.clone()), options.clone()).await {
                Err(ConnectError::NoOwner(_)) => {}
                outcome => break outcome.map_err(errors::of_connect)?,
            }
        };
        let name = client.access.admission().ok_or(Errno::IO)?.filesystem;
        let root = vfs.filesystem(&ctx, Filesystem { name }).await.map_err(errors::errno)?.root;
        Ok(Session { vfs, ctx, root, key: client.key, timeout: client.timeout })
    }

    pub(crate) async fn end(&self) {
        let _ =
            within(END_TIMEOUT, self.vfs.end_client(&self.ctx, EndClient { client: self.ctx.client })).await;
        self.vfs.abandon();
    }

    /// Waits for the reply to one request.
    pub(crate) async fn reply<T>(&self, request: BoxFuture<'_, FsResult<T>>) -> io::Result<T> {
        Ok(within(self.timeout, request).await?.map_err(errors::errno)?)
    }

    pub(crate) async fn read_many(&self, requests: Vec<ReadRequest>) -> io::Result<Vec<FsResult<Reply>>> {
        within(self.timeout, self.vfs.read_many(&self.ctx, requests)).await
    }

    /// Returns `false` if the run cannot go straight to the drives.
    pub(crate) async fn try_write_run(
        &self,
        file: types::FileId,
        offset: u64,
        data: &[u8],
    ) -> io::Result<bool> {
        Ok(within(self.timeout, self.vfs.try_write_run(&self.ctx, file, offset, data))
            .await?
            .map_err(errors::errno)?)
    }

    pub(crate) async fn list(
        &self,
        dir: FileId,
        cursor: &mut u64,
        limit: usize,
    ) -> io::Result<Vec<(OsString, Stat)>> {
        let (dir, after) = (self.key.decode(dir)?, Cookie(*cursor));
        if after.0 == END_OF_LISTING {
            return Ok(Vec::new());
        }
        if limit == 0 || after.0 > Cookie::LAST.0 {
            return Err(Errno::INVAL.into());
        }
        // The IDs in a listing lead to the files, as only a lookup does in a mount.
        let search = Access { file: dir, mask: AccessMask::EXECUTE };
        let rights = self.reply(self.vfs.access(&self.ctx, search)).await?;
        if rights.attr.kind == FileKind::Directory && rights.granted != AccessMask::EXECUTE {
            return Err(Errno::ACCESS.into());
        }
        let mut entries = Vec::new();
        // An empty result ends the listing, and an entry whose inode is damaged is left out.
        while entries.is_empty() && *cursor != END_OF_LISTING {
            let after = Cookie(*cursor);
            let page = |max: usize| {
                self.vfs.readdir(&self.ctx, ReadDir { dir, after, limit: limit.min(max) as u32, attrs: true })
            };
            let page = match within(self.timeout, page(READDIR_ENTRIES_MAX)).await? {
                Err(FsError::Io) => self.reply(page(SHORT_PAGE)).await?,
                outcome => outcome.map_err(errors::errno)?,
            };
            for entry in &page.entries {
                let Some(attr) = &entry.attr else { continue };
                entries.push((OsString::from_vec(entry.name.as_bytes().to_vec()), self.key.stat(attr)));
            }
            *cursor = page.entries.last().filter(|_| !page.end).map_or(END_OF_LISTING, |last| last.cookie.0);
        }
        Ok(entries)
    }
}
