//! An NFS export as a source, read as root with AUTH_SYS. An entry's handle is its file handle.
//!
//! The client keeps no files open, and so holds no state but its sessions.

mod rpc;
mod session;
mod v3;
mod v4;

use crate::url::Url;
use bytes::Bytes;
use identity::LocalUsers;
use import::{Entry, Error, Inode, Result, Source, Stat};
use nfs_wire::{FileType, Status};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use types::{FileKind, Name};
use xdr::{Decode, Decoder};

/// The size of a page of a listing.
const PAGE_BYTES: u32 = 128 << 10;
/// How long a request waits for the server's grace period, or for its recall of a delegation or a tiered file.
const DELAY_SECONDS_MAX: usize = 900;
const NO_ACLS: &str =
    "the NFS server shows no ACLs: if its files have any, the copies lack them and may admit more users";

/// Pauses if the server asks for that, and returns whether to send the request again.
async fn waits_for(status: Status, seconds: &mut usize) -> bool {
    let waits = matches!(status, Status::Grace | Status::Delay) && *seconds < DELAY_SECONDS_MAX;
    if waits {
        *seconds += 1;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    waits
}

/// Finds the version at the first contact, and passes all calls to its client.
pub(crate) struct Export {
    /// The newest first.
    candidates: Vec<Box<dyn Source>>,
    chosen: OnceLock<usize>,
}

impl Export {
    pub(crate) fn new(url: Url, version: Option<u8>, users: Arc<LocalUsers>) -> Export {
        let (url, mut candidates) = (Arc::new(url), Vec::<Box<dyn Source>>::new());
        if version != Some(3) {
            candidates.push(Box::new(v4::Client::new(url.clone(), users)));
        }
        if version != Some(4) {
            candidates.push(Box::new(v3::Client::new(url)));
        }
        Export { candidates, chosen: OnceLock::new() }
    }

    fn client(&self) -> &dyn Source {
        &*self.candidates[self.chosen.get().copied().unwrap_or(0)]
    }
}

#[env::boxed]
impl Source for Export {
    async fn root(&self) -> Result<Entry> {
        let (index, root) = match self.client().root().await {
            // An outage must not lead to a version that shows less.
            Err(newer @ (Error::Refused(_) | Error::Vanished))
                if self.chosen.get().is_none() && self.candidates.len() > 1 =>
            {
                let root = self.candidates[1].root().await;
                (
                    1,
                    root.map_err(|older| {
                        Error::Refused(format!("with NFS 4, {newer}; with NFS 3, {older}"))
                    })?,
                )
            }
            root => (0, root?),
        };
        self.chosen.get_or_init(|| index);
        Ok(root)
    }

    async fn list(&self, directory: &Entry) -> Result<Vec<Entry>> {
        self.client().list(directory).await
    }

    async fn find(&self, directory: &Entry, name: &Name, below: &[u8]) -> Result<Option<Stat>> {
        self.client().find(directory, name, below).await
    }

    async fn stat(&self, entry: &Entry) -> Result<Stat> {
        self.client().stat(entry).await
    }

    async fn inspect(&self, entry: &Entry) -> Result<Inode> {
        self.client().inspect(entry).await
    }

    /// The clients send one request, which a server may answer in part.
    async fn read(&self, entry: &Entry, offset: u64, length: usize) -> Result<Bytes> {
        let mut data: Vec<u8> = Vec::with_capacity(length);
        while data.len() < length {
            let count = (length - data.len()).min(nfs_wire::IO_BYTES_MAX);
            let part = self.client().read(entry, offset + data.len() as u64, count).await?;
            if part.is_empty() {
                break;
            }
            data.extend_from_slice(&part);
        }
        Ok(data.into())
    }

    async fn next_data(&self, entry: &Entry, offset: u64) -> Result<Option<u64>> {
        self.client().next_data(entry, offset).await
    }
}

/// The next value of a reply.
fn take<T: Decode>(reply: &mut Decoder) -> Result<T> {
    T::decode(reply).map_err(|_| crate::malformed())
}

/// Versions 3 and 4 and the MOUNT protocol share their codes.
fn check(status: Status) -> Result<()> {
    use Status as S;
    match status {
        S::Ok => Ok(()),
        S::NoEnt | S::Stale => Err(Error::Vanished),
        S::BadCookie | S::NotSame => Err(Error::Changed),
        S::Delay
        | S::Grace
        | S::BadSession
        | S::DeadSession
        | S::StaleClientId
        | S::Expired
        | S::SeqMisordered => Err(Error::Unavailable(format!("it answers {status:?}"))),
        S::Access | S::Perm => Err(Error::refused("the source denies access; it must not squash root")),
        _ => Err(Error::Refused(format!("the source answers {status:?}"))),
    }
}

/// An entry whose lookup was refused has no handle.
fn handle_of(entry: &Entry) -> Result<&[u8]> {
    if entry.handle.is_empty() {
        Err(Error::refused("the source refuses to look it up"))
    } else {
        Ok(&entry.handle[..])
    }
}

fn handle_or_none(found: Result<Bytes>) -> Result<Bytes> {
    match found {
        Err(Error::Refused(_) | Error::Vanished) => Ok(Bytes::new()),
        found => found,
    }
}

fn kind_of(kind: FileType) -> FileKind {
    match kind {
        FileType::Reg | FileType::NamedAttr => FileKind::File,
        FileType::Dir | FileType::AttrDir => FileKind::Directory,
        FileType::Blk => FileKind::BlockDevice,
        FileType::Chr => FileKind::CharDevice,
        FileType::Lnk => FileKind::Symlink,
        FileType::Sock => FileKind::Socket,
        FileType::Fifo => FileKind::Fifo,
    }
}
