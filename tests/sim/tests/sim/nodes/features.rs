//! A mount with write-behind that works among snapshots, clones, quotas and recycle bins while nodes fail.
//!
//! The model holds only what was acknowledged. A file leaves the model before each change, and returns if the change
//! succeeds, so a request in doubt may take effect at any later time.

use super::site::Administrator;
use crate::frontend::rig::{BOTH, NONE, name};
use crate::replay::{note, trace};
use bytes::Bytes;
use client::{Address, ClientOptions, VfsClient};
use env::{Random, SeededRandom};
use frontend::{BinSettings, QuotaLimit, QuotaLimits, QuotaTarget};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{ByteRange, Cred, FileId, FsError, Mode, SetAttr};
use vfs::*;

/// Write-behind needs 64 MiB of free space at each owner.
pub(crate) const DRIVE_BYTES: u64 = 256 << 20;
const ORIGIN: &str = "team";
const MOUNT: ClientId = ClientId(7);
const WRITER: u32 = 8;
/// The user whose quota allows only `FILES_MAX` files.
const LIMITED: u32 = 9;
const FILES_MAX: u64 = 2;
/// The number of kinds of steps.
const STEPS: u64 = 7;

/// The content by path; `None` for a file that was deleted.
type Image = BTreeMap<String, Option<Bytes>>;

pub(crate) struct Team {
    vfs: VfsClient,
    administrator: Administrator,
    random: SeededRandom,
    /// The origin and its clones. Only the clones have a recycle bin, which rules out write-behind.
    filesystems: BTreeMap<String, Image>,
    snapshots: BTreeMap<String, Image>,
    recycled: Vec<(FileId, Bytes)>,
    names_used: u64,
    buffered_files: u64,
    limited_files: u64,
}

fn user(id: u32) -> Ctx {
    Ctx { client: MOUNT, ..Ctx::new(Cred::user(id, id)) }
}

fn any_key<T>(random: &SeededRandom, table: &BTreeMap<String, T>) -> Option<String> {
    table.keys().nth(random.below(table.len().max(1) as u64) as usize).cloned()
}

impl Team {
    /// Uses each feature once, before the faults begin.
    pub(crate) async fn start(address: Address, administrator: Administrator, seed: u64) -> Team {
        let prepared = administrator.run(move |files, _| async move {
            let fs = files.make_filesystem_for(user(WRITER).cred, ORIGIN, &SeededRandom::new(seed)).await?;
            let limits = |hard| QuotaLimits {
                files: QuotaLimit { hard: Some(hard), soft: None },
                ..Default::default()
            };
            files.quotas().set_quota(fs, QuotaTarget::Filesystem, limits(1 << 30)).await?;
            files.quotas().set_quota(fs, QuotaTarget::User(LIMITED), limits(FILES_MAX)).await
        });
        prepared.await.unwrap();
        let vfs = VfsClient::connect(address, ClientOptions::new(MOUNT.0)).await.unwrap();
        vfs.listen(|_| async {});
        vfs.buffer_metadata().await.unwrap();
        let mut team = Team {
            vfs,
            administrator,
            random: SeededRandom::new(seed),
            filesystems: [(ORIGIN.to_owned(), Image::new())].into(),
            snapshots: BTreeMap::new(),
            recycled: Vec::new(),
            names_used: 0,
            buffered_files: 0,
            limited_files: 0,
        };
        while team.buffered_files == 0 {
            assert!(team.names_used < 30, "the mount buffers nothing");
            sleep(Duration::from_secs(1)).await;
            team.unpack().await.unwrap();
        }
        for kind in 1..STEPS {
            team.step(kind).await.unwrap();
        }
        team
    }

    /// Works during the faults. Requests may fail then, but never return other bytes.
    pub(crate) async fn work(mut self, is_finishing: Arc<AtomicBool>) -> Team {
        while !is_finishing.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(self.random.below(1500))).await;
            let kind = self.random.below(STEPS);
            trace(format!("step {kind}: {:?}", self.step(kind).await));
        }
        self
    }

    /// Compares everything with the model. The nodes that have just returned get a minute to serve.
    pub(crate) async fn check(self) -> Team {
        let deadline = Instant::now() + Duration::from_secs(60);
        while let Err(error) = self.compare_all().await {
            assert!(Instant::now() < deadline, "the team's files are unreadable: {error}");
            sleep(Duration::from_secs(1)).await;
        }
        let (snapshots, clones) = (self.snapshots.len(), self.filesystems.len() - 1);
        let (recycled, buffered) = (self.recycled.len(), self.buffered_files);
        note(format_args!(
            "{snapshots} snapshots, {clones} clones, {recycled} recycled, {buffered} buffered"
        ));
        self
    }

    async fn step(&mut self, kind: u64) -> FsResult<()> {
        match kind {
            0 => self.unpack().await,
            1 => self.take_snapshot().await,
            2 => self.clone_snapshot().await,
            3 => self.change_file(Some(self.content())).await,
            4 => self.change_file(None).await,
            5 => self.create_under_quota().await,
            _ => match any_key(&self.random, &self.snapshots) {
                Some(snapshot) => self.compare_snapshot(&snapshot).await,
                None => Ok(()),
            },
        }
    }

    fn new_name(&mut self) -> String {
        self.names_used += 1;
        format!("name{}", self.names_used)
    }

    /// Small enough for an inode or a command, or large enough for a stripe.
    fn content(&self) -> Bytes {
        let mut content = vec![0; super::pick(&self.random, &[50, 9000, 40_000])];
        self.random.fill(&mut content);
        content.into()
    }

    /// `path` begins with the name of a filesystem.
    async fn find(&self, path: &str) -> FsResult<FileId> {
        let (ctx, mut parts) = (user(WRITER), path.split('/'));
        let mut found =
            self.vfs.filesystem(&ctx, Filesystem { name: parts.next().unwrap().into() }).await?.root;
        for part in parts {
            found = self.vfs.lookup(&ctx, Lookup { dir: found, name: name(part) }).await?.attr.file;
        }
        Ok(found)
    }

    async fn new_directory(&mut self) -> FsResult<(String, FileId)> {
        let (text, dir) = (self.new_name(), self.find(ORIGIN).await?);
        let request = Mkdir { dir, name: name(&text), mode: Mode(0o777), set: SetAttr::default() };
        Ok((text, self.vfs.mkdir(&user(WRITER), request).await?.attr.file))
    }

    /// Creates or overwrites a file, and syncs it.
    async fn save(&mut self, ctx: &Ctx, dir: FileId, text: &str, data: Bytes) -> FsResult<()> {
        let request = Open {
            target: OpenTarget::Entry { dir, name: name(text) },
            access: BOTH,
            deny: NONE,
            create: Some(Create { how: CreateHow::Unchecked, mode: Mode(0o644), set: SetAttr::default() }),
            truncate: true,
            reclaim: false,
            for_execution: false,
        };
        let OpenReply { open, attr, .. } = self.vfs.open(ctx, request).await?;
        let (file, offset, durability) = (attr.file, WriteOffset::At(0), Durability::Unstable);
        let saved = async {
            self.vfs.write(ctx, Write { file, open: Some(open), offset, data, durability }).await?;
            // A mount's own answer about a buffered file holds for exactly this time.
            let is_buffered =
                self.vfs.getattr(ctx, GetAttr { file }).await?.trust == Duration::from_millis(100);
            self.vfs.commit(ctx, Commit { file, range: ByteRange { offset: 0, end: u64::MAX } }).await?;
            FsResult::Ok(is_buffered)
        };
        let saved = saved.await;
        self.vfs.close(ctx, Close { open }).await?;
        self.buffered_files += u64::from(saved?);
        Ok(())
    }

    async fn unpack(&mut self) -> FsResult<()> {
        let (parent, dir) = self.new_directory().await?;
        for text in ["a", "b", "c"] {
            let content = self.content();
            self.save(&user(WRITER), dir, text, content.clone()).await?;
            self.filesystems.get_mut(ORIGIN).unwrap().insert(format!("{parent}/{text}"), Some(content));
        }
        Ok(())
    }

    /// Keeps at most two snapshots. A clone outlives its snapshot.
    async fn take_snapshot(&mut self) -> FsResult<()> {
        let (snapshot, fs) = (self.new_name(), self.find(ORIGIN).await?.fs);
        if let Some(old) = any_key(&self.random, &self.snapshots).filter(|_| self.snapshots.len() > 1) {
            self.snapshots.remove(&old);
            self.administrator
                .run(move |_, shared| async move { shared.delete_snapshot(fs, &old).await })
                .await?;
        }
        let new = snapshot.clone();
        self.administrator
            .run(move |_, shared| async move { shared.create_snapshot(fs, &new, None).await })
            .await?;
        self.snapshots.insert(snapshot, self.filesystems[ORIGIN].clone());
        Ok(())
    }

    async fn clone_snapshot(&mut self) -> FsResult<()> {
        let snapshot = any_key(&self.random, &self.snapshots).filter(|_| self.filesystems.len() < 3);
        let Some(snapshot) = snapshot else { return Ok(()) };
        let (clone, origin) = (self.new_name(), self.find(ORIGIN).await?.fs);
        let (new, image) = (clone.clone(), self.snapshots[&snapshot].clone());
        let cloned = self.administrator.run(move |files, _| async move {
            let fs = files.snapshots().clone_filesystem(origin, &snapshot, &new).await?;
            files.recycle_bins().set(fs, BinSettings { enabled: true, keep_seconds: 86_400 }).await
        });
        cloned.await?;
        self.filesystems.insert(clone, image);
        Ok(())
    }

    /// Overwrites a file of any filesystem, or deletes the file.
    async fn change_file(&mut self, content: Option<Bytes>) -> FsResult<()> {
        let filesystem = any_key(&self.random, &self.filesystems).unwrap();
        let Some(path) = any_key(&self.random, &self.filesystems[&filesystem]) else { return Ok(()) };
        let (parent, text) = path.split_once('/').unwrap();
        let dir = self.find(&format!("{filesystem}/{parent}")).await?;
        let old = self.filesystems.get_mut(&filesystem).unwrap().remove(&path).flatten();
        if let Some(content) = &content {
            self.save(&user(WRITER), dir, text, content.clone()).await?;
        } else if let Some(old) = old {
            let file = self.find(&format!("{filesystem}/{path}")).await?;
            self.vfs.unlink(&user(WRITER), Unlink { dir, name: name(text) }).await?;
            self.vfs.commit(&user(WRITER), Commit { file: dir, range: ByteRange::new(0, 0) }).await?;
            self.recycled.extend((filesystem != ORIGIN).then_some((file, old)));
        }
        self.filesystems.get_mut(&filesystem).unwrap().insert(path, content);
        Ok(())
    }

    async fn create_under_quota(&mut self) -> FsResult<()> {
        let (_, dir) = self.new_directory().await?;
        self.save(&user(LIMITED), dir, "limited", self.content()).await?;
        self.limited_files += 1;
        assert!(self.limited_files <= FILES_MAX, "a hard quota is exceeded");
        Ok(())
    }

    async fn read(&self, file: FileId) -> FsResult<Bytes> {
        Ok(self.vfs.read(&user(WRITER), Read { file, open: None, offset: 0, length: 1 << 20 }).await?.data)
    }

    async fn compare(&self, top: &str, image: &Image) -> FsResult<()> {
        for (path, expected) in image {
            let found = match self.find(&format!("{top}/{path}")).await {
                Err(FsError::NotFound) => None,
                file => Some(self.read(file?).await?),
            };
            let sizes = [&found, expected].map(|it| it.as_ref().map(Bytes::len));
            assert!(found == *expected, "{top}/{path} differs from the model; the sizes are {sizes:?}");
        }
        Ok(())
    }

    async fn compare_snapshot(&self, snapshot: &str) -> FsResult<()> {
        self.compare(&format!("{ORIGIN}/.snapshots/{snapshot}"), &self.snapshots[snapshot]).await
    }

    async fn compare_all(&self) -> FsResult<()> {
        for (filesystem, image) in &self.filesystems {
            self.compare(filesystem, image).await?;
        }
        for snapshot in self.snapshots.keys() {
            self.compare_snapshot(snapshot).await?;
        }
        for (file, content) in &self.recycled {
            assert!(self.read(*file).await? == content, "the recycled {file:?} has other bytes");
        }
        Ok(())
    }
}
