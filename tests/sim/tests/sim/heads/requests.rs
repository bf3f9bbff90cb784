//! Short forms of the requests that the tests send.

use bytes::Bytes;
use std::time::Duration;
use types::{ByteRange, Cred, FileId, Mode, Name, Retention, SetAttr};
use vfs::*;

pub(crate) const ALL: ByteRange = ByteRange { offset: 0, end: u64::MAX };
pub(crate) const BOTH: OpenAccess = OpenAccess { read: true, write: true };
pub(crate) const NONE: OpenAccess = OpenAccess { read: false, write: false };

pub(crate) fn of(client: u128) -> Ctx {
    Ctx { client: ClientId(client), ..Ctx::new(Cred::root()) }
}

pub(crate) fn name(text: &str) -> Name {
    Name::try_from(Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

pub(crate) fn opening(dir: FileId, text: &str, deny: OpenAccess) -> Open {
    Open {
        target: OpenTarget::Entry { dir, name: name(text) },
        access: BOTH,
        deny,
        create: Some(Create { how: CreateHow::Unchecked, mode: Mode(0o644), set: SetAttr::default() }),
        truncate: false,
        reclaim: false,
        for_execution: false,
    }
}

/// An open file of one client.
#[derive(Clone, Copy)]
pub(crate) struct File {
    pub(crate) id: FileId,
    pub(crate) open: OpenId,
    pub(crate) client: u128,
}

pub(crate) async fn open(
    vfs: &dyn Vfs,
    client: u128,
    dir: FileId,
    text: &str,
    deny: OpenAccess,
) -> FsResult<File> {
    let reply = vfs.open(&of(client), opening(dir, text, deny)).await?;
    Ok(File { id: reply.attr.file, open: reply.open, client })
}

impl File {
    pub(crate) async fn write(self, vfs: &dyn Vfs, offset: WriteOffset, data: &str) -> FsResult<WriteReply> {
        let (data, durability) = (Bytes::copy_from_slice(data.as_bytes()), Durability::Unstable);
        vfs.write(&of(self.client), Write { file: self.id, open: Some(self.open), offset, data, durability })
            .await
    }

    pub(crate) async fn read(self, vfs: &dyn Vfs) -> FsResult<Bytes> {
        let read = Read { file: self.id, open: Some(self.open), offset: 0, length: 100 };
        Ok(vfs.read(&of(self.client), read).await?.data)
    }

    pub(crate) async fn commit(self, vfs: &dyn Vfs) -> Verifier {
        vfs.commit(&of(self.client), Commit { file: self.id, range: ALL }).await.unwrap().verifier
    }

    pub(crate) async fn close(self, vfs: &dyn Vfs) -> FsResult<()> {
        vfs.close(&of(self.client), Close { open: self.open }).await
    }

    pub(crate) fn locking(self) -> Lock {
        Lock {
            file: self.id,
            open: Some(self.open),
            owner: LockOwner { client: ClientId(self.client), owner: 1 },
            space: LockSpace::Range,
            range: ALL,
            kind: LockKind::Exclusive,
            wait: false,
            reclaim: false,
        }
    }

    pub(crate) async fn lock(self, vfs: &dyn Vfs) -> FsResult<()> {
        vfs.lock(&of(self.client), self.locking()).await
    }

    pub(crate) async fn unlock(self, vfs: &dyn Vfs) {
        vfs.lock(&of(self.client), Lock { kind: LockKind::Unlock, ..self.locking() }).await.unwrap();
    }
}

pub(crate) fn putting(dir: FileId, text: &str, source: PutSource) -> Put {
    let (values, retention) = (vec![(name("etag"), Bytes::from("1"))], Retention::default());
    Put { dir, name: name(text), source, values, only: PutIf::Absent, keep: None, retention }
}

/// Records a client as the NFS server does.
pub(crate) async fn keep(vfs: &dyn Vfs, client: u128) {
    let request = KeepClient { client: ClientId(client), head: Head::Nfs, data: Bytes::from("record") };
    vfs.keep_client(&of(client), request).await.unwrap();
}

pub(crate) async fn reclaimed(vfs: &dyn Vfs, client: u128) {
    vfs.reclaimed(&of(client), Reclaimed { client: ClientId(client) }).await.unwrap();
}

/// Waits for `condition`, for less than the grace period.
pub(crate) async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    for _ in 0..900 {
        if condition().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("timed out: {what}");
}
