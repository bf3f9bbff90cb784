//! What the users of a session do: one changes files, names and a lock, and one only reads.

use super::history::{Block, History, Violation};
use super::{MACHINES, MOUNT, World};
use bytes::Bytes;
use client::VfsClient;
use env::{Random, SeededRandom};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::{ByteRange, Cred, FileId, FsError, Mode, Name, SetAttr};
use vfs::*;

/// All sessions write to the first two files. Each machine has one more, for which a mount gets to buffer.
const FILES: usize = 2 + MACHINES.len();
const BLOCKS: u64 = 2;
const ALL: ByteRange = ByteRange { offset: 0, end: u64::MAX };

/// The request that has failed, and how.
type Outcome<T> = Result<T, (&'static str, FsError)>;

fn of<T>(request: &'static str, result: FsResult<T>) -> Outcome<T> {
    result.map_err(|error| (request, error))
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).unwrap()
}

/// The blocks of the second file are too large to travel in a command.
fn block_bytes(file: usize) -> usize {
    if file == 1 { 17 << 10 } else { 64 }
}

fn content(file: usize, value: u64) -> Bytes {
    value.to_le_bytes().repeat(block_bytes(file) / 8).into()
}

struct OpenFile {
    index: usize,
    file: FileId,
    open: OpenId,
    uncommitted: Vec<(Block, u64, Verifier)>,
}

pub(crate) struct User {
    pub(crate) vfs: Arc<VfsClient>,
    pub(crate) machine: u64,
    pub(crate) session: u128,
    pub(crate) world: Arc<Mutex<World>>,
    pub(crate) random: SeededRandom,
}

impl User {
    fn history(&self) -> MappedMutexGuard<'_, History> {
        MutexGuard::map(self.world.lock(), |world| &mut world.history)
    }

    fn is_finishing(&self) -> bool {
        self.world.lock().is_finishing
    }

    fn ctx(&self) -> Ctx {
        let client = if self.machine == MOUNT { self.session } else { self.session << 16 };
        Ctx { client: ClientId(client), ..Ctx::new(Cred::root()) }
    }

    async fn think(&self, max_ms: u64) {
        sleep(Duration::from_millis(self.random.below(max_ms))).await;
    }

    pub(crate) async fn keep_reading(self) {
        while !self.is_finishing() {
            self.think(800).await;
            let file = if self.random.below(2) == 0 { 0 } else { self.random.below(FILES as u64) as usize };
            if let Err((request, error)) = self.read(file).await {
                self.history().failed(self.session, request, error);
            }
        }
    }

    /// Reads all blocks of a file, and checks each.
    async fn read(&self, index: usize) -> Outcome<()> {
        let Some(file) = self.history().files.get(&index).copied() else { return Ok(()) };
        let (begun, bytes) = (self.history().next_event(), block_bytes(index));
        let request = Read { file, open: None, offset: 0, length: bytes as u32 * BLOCKS as u32 };
        let data = of("read", self.vfs.read(&self.ctx(), request).await)?.data;
        let mut blocks = data.chunks(bytes);
        for block in 0..BLOCKS {
            let data = blocks.next();
            let value = data.and_then(<[u8]>::first_chunk).map_or(0, |first| u64::from_le_bytes(*first));
            if data.is_some_and(|data| *data != content(index, value)[..]) {
                self.history().report(Violation::Corrupt, format!("block {block} of file {index} is torn"));
            }
            self.history().read(self.session, (index, block), begun, value);
        }
        Ok(())
    }

    /// After an error it closes its files and starts again, as a program would.
    pub(crate) async fn keep_changing(self) {
        let mut opens = Vec::new();
        while let Err((request, error)) = self.change(&mut opens).await {
            self.history().failed(self.session, request, error);
            self.history().unlocking(self.session);
            let (ctx, owner) = (self.ctx(), self.lock_owner());
            for OpenFile { file, open, .. } in std::mem::take(&mut opens) {
                // These fail where the state is lost already.
                let _ = self.vfs.release_owner(&ctx, ReleaseOwner { file, owner }).await;
                let _ = self.vfs.close(&ctx, Close { open }).await;
            }
            self.think(200).await;
        }
        self.world.lock().finished.insert(self.machine);
    }

    async fn change(&self, opens: &mut Vec<OpenFile>) -> Outcome<()> {
        let request = Filesystem { name: "default".to_owned() };
        let top = of("filesystem", self.vfs.filesystem(&self.ctx(), request).await)?.root;
        for index in [0, 1, 1 + self.machine as usize] {
            opens.push(self.open(top, index).await?);
        }
        let mut has_lock = false;
        while !self.is_finishing() {
            self.think(500).await;
            let file = [0, 0, 0, 1, 2, 2][self.random.below(6) as usize];
            match self.random.below(16) {
                0..8 => self.write(&mut opens[file]).await?,
                8..10 => self.commit(&mut opens[file]).await?,
                10..13 => has_lock = self.lock(&opens[0], !has_lock).await?,
                13 => self.create(top).await?,
                _ => self.look_up(top, 1).await?,
            }
        }
        self.lock(&opens[0], false).await?;
        for open in opens.iter_mut() {
            self.commit(open).await?;
        }
        if self.machine == MOUNT {
            self.check_all(top, &opens[0]).await?;
        }
        Ok(())
    }

    /// When the others have finished: the lock is free, and all names and data are there.
    async fn check_all(&self, top: FileId, locked: &OpenFile) -> Outcome<()> {
        while self.world.lock().finished.len() + 1 < MACHINES.len() || !self.lock(locked, true).await? {
            sleep(Duration::from_millis(200)).await;
        }
        for index in 0..FILES {
            self.read(index).await?;
        }
        self.look_up(top, usize::MAX).await
    }

    async fn open(&self, top: FileId, index: usize) -> Outcome<OpenFile> {
        let request = Open {
            target: OpenTarget::Entry { dir: top, name: name(&format!("file{index}")) },
            access: OpenAccess { read: true, write: true },
            deny: OpenAccess::default(),
            create: Some(Create { how: CreateHow::Unchecked, mode: Mode(0o644), set: SetAttr::default() }),
            truncate: false,
            reclaim: false,
            for_execution: false,
        };
        let reply = of("open", self.vfs.open(&self.ctx(), request).await)?;
        let (file, mut history) = (reply.attr.file, self.history());
        if history.files.insert(index, file).is_some_and(|known| known != file) {
            history.report(Violation::Stale, format!("file {index} was created twice"));
        }
        Ok(OpenFile { index, file, open: reply.open, uncommitted: Vec::new() })
    }

    async fn write(&self, to: &mut OpenFile) -> Outcome<()> {
        // A mount buffers only after several small writes.
        let count = if self.machine == MOUNT && to.index > 1 { 4 } else { 1 };
        for _ in 0..count {
            let block = (to.index, self.random.below(BLOCKS));
            let value = self.history().begin_write(self.session, block);
            let durability = if self.random.below(8) == 0 { Durability::File } else { Durability::Unstable };
            let (offset, data) =
                (WriteOffset::At(block.1 * block_bytes(to.index) as u64), content(to.index, value));
            let request = Write { file: to.file, open: Some(to.open), offset, data, durability };
            let reply = of("write", self.vfs.write(&self.ctx(), request).await)?;
            self.history().acknowledged(block, value);
            match reply.durability {
                Durability::Unstable => to.uncommitted.push((block, value, reply.verifier)),
                _ => self.history().durable(block, value),
            }
        }
        Ok(())
    }

    /// A mount reports a lost write with an error, and a head with a new verifier.
    async fn commit(&self, open: &mut OpenFile) -> Outcome<()> {
        let reply = of("commit", self.vfs.commit(&self.ctx(), Commit { file: open.file, range: ALL }).await)?;
        if self.machine == MOUNT {
            of("fsync", self.vfs.take_loss(open.file, open.open))?;
        }
        for (block, value, verifier) in open.uncommitted.drain(..) {
            if self.machine != MOUNT && verifier != reply.verifier {
                return Err(("verifier", FsError::Io));
            }
            self.history().durable(block, value);
        }
        Ok(())
    }

    fn lock_owner(&self) -> LockOwner {
        LockOwner { client: self.ctx().client, owner: 1 }
    }

    /// Tries to take the lock, or releases it. Returns whether it is held.
    async fn lock(&self, open: &OpenFile, is_wanted: bool) -> Outcome<bool> {
        let request = Lock {
            file: open.file,
            open: Some(open.open),
            owner: self.lock_owner(),
            space: LockSpace::Range,
            range: ALL,
            kind: if is_wanted { LockKind::Exclusive } else { LockKind::Unlock },
            wait: false,
            reclaim: false,
        };
        self.history().unlocking(self.session);
        let registration = self.history().registration(self.session);
        match self.vfs.lock(&self.ctx(), request).await {
            Ok(()) if is_wanted => self.history().locked(self.session, registration),
            Ok(()) => {}
            Err(FsError::LockConflict) if is_wanted => return Ok(false),
            Err(error) => return Err(("lock", error)),
        }
        Ok(is_wanted)
    }

    /// Three changes that mostly span shards. Each would fail if it ran twice.
    async fn create(&self, top: FileId) -> Outcome<()> {
        let (ctx, mode, number) = (self.ctx(), Mode(0o755), self.history().next_event());
        let (of_dir, of_file) = (format!("d{number}"), format!("f{number}"));
        let request = Mkdir { dir: top, name: name(&of_dir), mode, set: SetAttr::default() };
        let dir = of("mkdir", self.vfs.mkdir(&ctx, request).await)?.attr.file;
        self.history().names.push((of_dir, dir));
        let request = Mknod { dir, name: name("new"), kind: NodeKind::File, mode, set: SetAttr::default() };
        let file = of("mknod", self.vfs.mknod(&ctx, request).await)?.attr.file;
        let (from_name, to_name, how) = (name("new"), name(&of_file), RenameHow::NoReplace);
        of(
            "rename",
            self.vfs.rename(&ctx, Rename { from_dir: dir, from_name, to_dir: top, to_name, how }).await,
        )?;
        self.history().names.push((of_file, file));
        Ok(())
    }

    /// Looks up the `count` newest names.
    async fn look_up(&self, top: FileId, count: usize) -> Outcome<()> {
        let names: Vec<_> = self.history().names.iter().rev().take(count).cloned().collect();
        for (text, file) in names {
            let found = match self.vfs.lookup(&self.ctx(), Lookup { dir: top, name: name(&text) }).await {
                Err(FsError::NotFound) => None,
                reply => Some(of("lookup", reply)?.attr.file),
            };
            if found != Some(file) {
                self.history().report(Violation::Stale, format!("{text} is {found:?}, not {file}"));
            }
        }
        Ok(())
    }
}
