//! A client that writes, reads and removes files, and knows which of them were acknowledged as durable.

use super::site::Site;
use crate::frontend::rig::directory;
use crate::replay::{note, trace};
use bytes::Bytes;
use client::{Address, ClientOptions, VfsClient};
use env::{Random, SeededRandom};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;
use types::{Cred, FileId, FsError, Mode, Name, SetAttr};
use vfs::*;

/// Begins the message for a file that is lost.
pub(crate) const UNREADABLE: &str = "an acknowledged file is unreadable";

#[derive(Clone, Copy, Debug)]
struct StoredFile {
    number: u64,
    id: FileId,
    bytes: usize,
}

impl StoredFile {
    /// Its period is a prime, so that no two blocks or chunks are alike.
    fn content(&self) -> Bytes {
        let mut period = [0; 1021];
        SeededRandom::new(self.number).fill(&mut period);
        Bytes::from(period.repeat(self.bytes.div_ceil(period.len()))).slice(..self.bytes)
    }
}

fn name(number: u64) -> Name {
    Name::new(format!("file{number}").into_bytes()).unwrap()
}

pub(crate) struct User {
    vfs: VfsClient,
    ctx: Ctx,
    /// Top-level directories, which are spread over the shards.
    directories: Vec<FileId>,
    random: SeededRandom,
    files: Vec<StoredFile>,
    created: u64,
}

impl User {
    /// Writes files until they have `bytes`, or the cluster is full.
    pub(crate) async fn fill(address: Address, seed: u64, bytes: u64) -> User {
        let vfs = VfsClient::for_heads(address, ClientOptions::new(1));
        let ctx = head_client();
        let top = vfs.filesystem(&ctx, Filesystem { name: "default".to_owned() }).await.unwrap().root;
        let mut directories = vec![top];
        for number in 0..5 {
            directories.push(directory(&vfs, top, &number.to_string()).await);
        }
        let mut user =
            User { vfs, ctx, directories, random: SeededRandom::new(seed), files: Vec::new(), created: 0 };
        while user.stored_bytes() < bytes {
            match user.create((bytes / 8).min(2 << 20)).await {
                Err(FsError::NoSpace) => break,
                created => created.unwrap(),
            }
        }
        note(format_args!("{} files have {} bytes", user.files.len(), user.stored_bytes()));
        assert!(!user.files.is_empty());
        user
    }

    /// Writes two files into a directory in each of the first `count` runs of `width` slots, and will work in those.
    pub(crate) async fn in_slots(address: Address, seed: u64, width: u16, count: usize) -> User {
        let vfs = VfsClient::for_heads(address, ClientOptions::new(1));
        let directories = directories_in_slots(&vfs, width, count).await;
        let mut user = User {
            vfs,
            ctx: head_client(),
            directories,
            random: SeededRandom::new(seed),
            files: Vec::new(),
            created: 0,
        };
        for _ in 0..2 * count {
            user.create(40 << 10).await.unwrap();
        }
        user
    }

    fn dir(&self, number: u64) -> FileId {
        self.directories[number as usize % self.directories.len()]
    }

    fn stored_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes as u64).sum()
    }

    /// Works during the faults. Requests may fail then, but never return other bytes.
    pub(crate) async fn work(mut self, is_finishing: Arc<AtomicBool>) -> User {
        while !is_finishing.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(self.random.below(2000))).await;
            let index = self.random.below(self.files.len() as u64) as usize;
            let result = match self.random.below(5) {
                0 if self.files.len() > 4 => {
                    let number = self.files.swap_remove(index).number;
                    self.vfs
                        .unlink(&self.ctx, Unlink { dir: self.dir(number), name: name(number) })
                        .await
                        .map(drop)
                }
                0..3 => self.create(100 << 10).await,
                _ => self.read(self.files[index]).await,
            };
            trace(format!("{result:?}"));
            assert!(!matches!(result, Err(FsError::NotFound | FsError::Exists)), "{result:?}");
        }
        self
    }

    /// Reads every file. The nodes that have just returned get a minute to serve.
    pub(crate) async fn check(self) -> User {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        for file in &self.files {
            while let Err(error) = self.read(*file).await {
                assert!(tokio::time::Instant::now() < deadline, "{UNREADABLE}: {file:?}: {error}");
                sleep(Duration::from_secs(1)).await;
            }
        }
        self
    }

    /// What `df` shows.
    pub(crate) async fn space(&self) -> StatFsReply {
        self.vfs.statfs(&self.ctx, StatFs { fs: self.directories[0].fs, at: None }).await.unwrap()
    }

    /// Removes random files with at least `bytes`.
    pub(crate) async fn remove(mut self, mut bytes: u64) -> User {
        while bytes > 0 {
            let index = self.random.below(self.files.len() as u64) as usize;
            let file = self.files.swap_remove(index);
            let request = Unlink { dir: self.dir(file.number), name: name(file.number) };
            self.vfs.unlink(&self.ctx, request).await.unwrap();
            bytes = bytes.saturating_sub(file.bytes as u64);
        }
        self
    }

    async fn create(&mut self, bytes_max: u64) -> FsResult<()> {
        self.create_between(1, bytes_max).await
    }

    pub(crate) async fn create_between(&mut self, bytes_min: u64, bytes_max: u64) -> FsResult<()> {
        self.created += 1;
        let (number, mode, set) = (self.created, Mode(0o644), SetAttr::default());
        let request = Mknod { dir: self.dir(number), name: name(number), kind: NodeKind::File, mode, set };
        let id = self.vfs.mknod(&self.ctx, request).await?.attr.file;
        let bytes = bytes_min + self.random.below(bytes_max + 1 - bytes_min);
        let file = StoredFile { number, id, bytes: bytes.min(1 << 20) as usize };
        let (offset, data, durability) = (WriteOffset::At(0), file.content(), Durability::File);
        self.vfs.write(&self.ctx, Write { file: id, open: None, offset, data, durability }).await?;
        self.files.push(file);
        Ok(())
    }

    async fn read(&self, file: StoredFile) -> FsResult<()> {
        let found = self
            .vfs
            .lookup(&self.ctx, Lookup { dir: self.dir(file.number), name: name(file.number) })
            .await?;
        assert_eq!(found.attr.file, file.id);
        let request = Read { file: file.id, open: None, offset: 0, length: 1 << 20 };
        assert!(self.vfs.read(&self.ctx, request).await?.data == file.content(), "{file:?} has other bytes");
        Ok(())
    }
}

/// Creates a top-level directory in each of the first `count` runs of `width` slots.
pub(crate) async fn directories_in_slots(vfs: &VfsClient, width: u16, count: usize) -> Vec<FileId> {
    let top = vfs.filesystem(&head_client(), Filesystem { name: "default".to_owned() }).await.unwrap().root;
    let (mut found, mut number) = (vec![None; count], 0);
    while found.contains(&None) {
        number += 1;
        let text = format!("dir{number}");
        let dir = directory(vfs, top, &text).await;
        if let Some(free @ None) = found.get_mut(usize::from(dir.ino.slot().0 / width)) {
            *free = Some(dir);
        } else {
            vfs.rmdir(&head_client(), Rmdir { dir: top, name: Name::new(text.into_bytes()).unwrap() })
                .await
                .unwrap();
        }
    }
    found.into_iter().flatten().collect()
}

/// The client of the heads of a node.
pub(crate) fn head_client() -> Ctx {
    Ctx { client: ClientId(1 << 16), ..Ctx::new(Cred::root()) }
}

/// Starts a head session, and creates a top-level directory in each shard group.
pub(crate) fn start_heads(site: &mut Site) -> (Arc<VfsClient>, Vec<FileId>) {
    let (address, map) = (site.address(), site.owner(0).unwrap().0.owners().map().clone());
    site.run(async move {
        let vfs = VfsClient::for_heads(address, ClientOptions::new(1));
        let top =
            vfs.filesystem(&head_client(), Filesystem { name: "default".to_owned() }).await.unwrap().root;
        let (mut found, mut number) = (vec![None; map.count()], 0);
        while found.contains(&None) {
            number += 1;
            let dir = directory(&vfs, top, &format!("dir{number}")).await;
            found[usize::from(map.of_file(dir).0)].get_or_insert(dir);
        }
        (Arc::new(vfs), found.into_iter().flatten().collect())
    })
}
