//! The fixture for mounts with a token: the table of tokens, real mounts, and a client that sends any call.

use crate::heads::cluster::Cluster;
use bytes::Bytes;
use client::{Address, ClientOptions, TokenAccess, VfsClient};
use fabric::{Client, FabricError};
use parking_lot::Mutex;
use rpc::wire::{self, Answer, Call};
use server::{MountGrant, MountTokens, MountUser};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use types::{Attr, ByteRange, Cred, FileId, Mode, Name, SetAttr};
use vfs::*;

/// The client ID that every mount in these tests claims.
pub(crate) const MOUNT: ClientId = ClientId(7);
pub(crate) const NO_ACCESS: OpenAccess = OpenAccess { read: false, write: false };
pub(crate) const READ_ONLY: OpenAccess = OpenAccess { read: true, write: false };
pub(crate) const READ_WRITE: OpenAccess = OpenAccess { read: true, write: true };

#[derive(Default)]
pub(crate) struct Tokens {
    pub(crate) nodes: Mutex<Vec<SocketAddr>>,
    grants: Mutex<HashMap<[u8; 32], Arc<MountGrant>>>,
    revision: watch::Sender<u64>,
}

impl MountTokens for Tokens {
    fn grant(&self, hash: &[u8; 32]) -> Option<Arc<MountGrant>> {
        self.grants.lock().get(hash).cloned()
    }

    fn nodes(&self) -> Vec<SocketAddr> {
        self.nodes.lock().clone()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }
}

impl Cluster {
    /// Creates a token and returns its secret.
    pub(crate) fn token(&self, root: FileId, user: MountUser, read_only: bool) -> [u8; 32] {
        let number = *self.tokens.revision.borrow() as u8;
        let grant = MountGrant {
            filesystem: "default".into(),
            root,
            read_only,
            direct_writes: false,
            user,
            key: [number; 16],
        };
        self.tokens.grants.lock().insert(fabric::fingerprint(&[number; 32]), Arc::new(grant));
        self.tokens.revision.send_modify(|revision| *revision += 1);
        [number; 32]
    }

    pub(crate) fn revoke(&self, secret: [u8; 32]) {
        self.tokens.grants.lock().remove(&fabric::fingerprint(&secret));
        self.tokens.revision.send_modify(|revision| *revision += 1);
    }

    pub(crate) fn fingerprint(&self) -> [u8; 32] {
        fabric::fingerprint(&self.credentials.authority)
    }

    /// The port of the first owner, for a client without a certificate.
    pub(crate) fn as_guest(&self) -> fabric::Address {
        let trust = fabric::Trust::default();
        fabric::Address::Pinned { address: self.nodes[1].1, fingerprint: self.fingerprint(), trust }
    }

    /// A real mount that is given only the node that is not the first owner. Also returns its root.
    pub(crate) async fn mount(&self, secret: [u8; 32]) -> (VfsClient, FileId) {
        let access = TokenAccess::discover(vec![self.nodes[0].1], self.fingerprint(), secret).await.unwrap();
        let options =
            ClientOptions { commit_after: Duration::from_secs(3600), ..ClientOptions::new(MOUNT.0) };
        let vfs = VfsClient::connect(Address::Token(access), options).await.unwrap();
        vfs.listen(|_| async {});
        let root = vfs.filesystem(&user(0), Filesystem { name: "default".into() }).await.unwrap().root;
        (vfs, root)
    }

    /// A connection to the first owner that has not authenticated.
    pub(crate) async fn guest(&self) -> Client<Call, Answer> {
        self.as_guest().connect(&rpc::token_mount::service(), wire::limits()).await.unwrap()
    }

    /// A greeted connection to the first owner.
    pub(crate) async fn raw(&self, secret: [u8; 32]) -> Raw {
        let mut raw = Raw { client: self.guest().await, root: self.root };
        let answer = raw.call(Call::Authenticate { secret, client: MOUNT }).await;
        assert!(matches!(answer, Ok(Answer::Authenticated(Some(_)))));
        raw.call(Call::Hello { client: MOUNT, mounted: None, listens: false }).await.unwrap();
        raw.call(Call::Revision).await.unwrap();
        let found = raw.ask(user(0), Filesystem { name: "default".into() }).await;
        let Ok(Reply::Filesystem(found)) = found else { panic!("{found:?}") };
        raw.root = found.root;
        raw
    }

    /// Creates a directory that all users may change, on the server.
    pub(crate) async fn directory(&self, dir: FileId, text: &str) -> FileId {
        let mkdir = Mkdir { dir, name: name(text), mode: Mode(0o777), set: SetAttr::default() };
        self.files().mkdir(&Ctx::new(Cred::root()), mkdir).await.unwrap().attr.file
    }

    /// Creates an empty file on the server.
    pub(crate) async fn file(&self, dir: FileId, text: &str, (uid, gid): (u32, u32), mode: u16) -> FileId {
        let set = SetAttr { uid: Some(uid), gid: Some(gid), ..SetAttr::default() };
        let mknod = Mknod { dir, name: name(text), kind: NodeKind::File, mode: Mode(mode), set };
        self.files().mknod(&Ctx::new(Cred::root()), mknod).await.unwrap().attr.file
    }
}

/// A client that sends what it is given.
pub(crate) struct Raw {
    pub(crate) client: Client<Call, Answer>,
    pub(crate) root: FileId,
}

impl Raw {
    pub(crate) async fn call(&self, call: Call) -> Result<Answer, FabricError> {
        Ok(self.client.call(call, Bytes::new(), None).await?.0)
    }

    pub(crate) async fn ask(&self, ctx: Ctx, request: impl Into<Request>) -> FsResult<Reply> {
        let (request, data) = wire::split_request(request.into());
        match self.client.call(Call::Request { ctx, request, remark: None }, data, None).await.unwrap().0 {
            Answer::Done(reply, _) => reply,
            _ => panic!("not the reply to a request"),
        }
    }

    pub(crate) async fn lookup(&self, dir: FileId, text: &str) -> FsResult<Attr> {
        match self.ask(user(0), Lookup { dir, name: name(text) }).await? {
            Reply::Lookup(found) => Ok(found.attr),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn open(&self, ctx: Ctx, request: Open) -> FsResult<OpenReply> {
        match self.ask(ctx, request).await? {
            Reply::Open(opened) => Ok(opened),
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

pub(crate) fn user(id: u32) -> Ctx {
    Ctx { client: MOUNT, ..Ctx::new(Cred::user(id, id)) }
}

pub(crate) fn opening(file: FileId, access: OpenAccess) -> Open {
    let target = OpenTarget::File(file);
    Open {
        target,
        access,
        deny: NO_ACCESS,
        create: None,
        truncate: false,
        reclaim: false,
        for_execution: false,
    }
}

pub(crate) fn creating(dir: FileId, text: &str, mode: u16) -> Open {
    let create = Some(Create { how: CreateHow::Guarded, mode: Mode(mode), set: SetAttr::default() });
    Open { target: OpenTarget::Entry { dir, name: name(text) }, create, ..opening(dir, READ_WRITE) }
}

pub(crate) fn writing(file: FileId, open: Option<OpenId>) -> Write {
    let data = Bytes::from_static(b"data");
    Write { file, open, offset: WriteOffset::At(0), data, durability: Durability::Unstable }
}

pub(crate) fn locking(file: FileId, client: ClientId, kind: LockKind) -> Lock {
    let (owner, range) = (LockOwner { client, owner: 1 }, ByteRange::new(0, 10));
    Lock { file, open: None, owner, space: LockSpace::Range, range, kind, wait: false, reclaim: false }
}
