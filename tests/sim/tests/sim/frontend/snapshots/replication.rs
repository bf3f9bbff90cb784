//! Replication between two simulated clusters: what a copy has, what it refuses, and failing over and back.

mod cost;
mod exact;
mod faults;
mod guards;
mod messages;
mod repaired;

use super::model::Tree;
use super::owners::{Site, policy};
use crate::frontend::owners::Tenure;
use crate::frontend::rig::{
    Rig, attr, commit, directory, file, name, open, read, refused, root, truncate, unlink, write,
};
use ::archive::{ArchiveError, Archiver, Keep, Link, Replicator, Sent};
use bytes::Bytes;
use env::{Random, SeededRandom};
use futures_util::future::BoxFuture;
use sim::weather::Weather;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::{Ace, Acl, AclChange, Attr, FileId, FsError, FsId, Mode, Retention, SetAttr, Who};
use vfs::Vfs;

/// A cluster, and its filesystem that takes part.
struct Side {
    site: Site,
    tenure: Tenure,
    top: FileId,
}

/// A link that changes each request on its way, or loses it.
struct Wire<F>(Replicator, FileId, F);

impl<F: Fn(Bytes) -> Option<Bytes> + Send + Sync> Link for Wire<F> {
    fn call(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        let request = (self.2)(request).ok_or_else(|| "lost".to_owned());
        Box::pin(async move { Ok(self.0.receive(self.1.fs, request?, &Keep::default()).await) })
    }
}

impl Side {
    async fn start(mut rig: Rig, owners: u16, random: &SeededRandom) -> Side {
        rig.options.grace = Duration::from_millis(50);
        let mut site = Site::new(rig, owners);
        let tenure = site.start().await;
        let top = FileId::root(tenure.files[0].make_filesystem("acme:data", random).await.unwrap());
        Side { site, tenure, top }
    }

    /// A source and its empty copy.
    async fn pair(owners: u16, stripe_bytes: usize) -> (Side, Side) {
        let (random, rig) = (SeededRandom::new(1), || Rig::for_owners(0, stripe_bytes, &Weather::default()));
        let (source, copy) =
            (Side::start(rig(), owners, &random).await, Side::start(rig(), owners, &random).await);
        copy.replicator().make_copy(copy.top.fs, None).await.unwrap();
        (source, copy)
    }

    fn replicator(&self) -> Replicator {
        Replicator::new(&Arc::new(self.tenure.files[0].clone()), &self.tenure.shared[0])
    }

    fn vfs(&self) -> &dyn Vfs {
        &self.tenure.vfs
    }

    async fn take(&self, name: &str) {
        self.tenure.shared[0].create_snapshot(self.top.fs, name, None).await.unwrap();
    }

    async fn send_through(
        &self,
        name: &str,
        to: &Side,
        change: impl Fn(Bytes) -> Option<Bytes> + Send + Sync + 'static,
    ) -> Result<Sent, ArchiveError> {
        self.replicator()
            .send(self.top.fs, name, Arc::new(Wire(to.replicator(), to.top, change)), Default::default())
            .await
    }

    /// Takes a snapshot and sends it.
    async fn replicate(&self, name: &str, to: &Side) -> Sent {
        self.take(name).await;
        self.send_through(name, to, Some).await.unwrap()
    }

    async fn tree(&self) -> Tree {
        Tree::read(self.vfs(), self.top).await.unwrap()
    }

    fn root_of(&self, snapshot: &str) -> FileId {
        let all = self.tenure.files[0].snapshots().list(self.top.fs).snapshots;
        FileId::root(all.iter().find(|it| it.name == snapshot).unwrap().id)
    }

    async fn snapshot(&self, name: &str) -> Tree {
        Tree::read(self.vfs(), self.root_of(name)).await.unwrap()
    }

    /// Unlike the rig's audit, this knows named streams.
    async fn fsck(&self) {
        let map = self.site.rig.shards.recovered().await.unwrap();
        let mut damage = sim::checked::checked_shards(&map, &self.site.rig.stripes.ids()).unwrap().damage;
        damage.retain(|it| it.kind != fsck::Kind::OrphanChunk);
        assert!(damage.is_empty(), "{damage:#?}");
    }
}

/// The archive of a side's filesystem.
struct Archive<'a> {
    side: &'a Side,
    files: Arc<frontend::Frontend>,
    archiver: Archiver,
    locator: String,
    key: String,
}

impl<'a> Archive<'a> {
    async fn of(side: &'a Side) -> Archive<'a> {
        let files = Arc::new(side.tenure.files[0].clone());
        let archiver = Archiver::start(&files, &side.tenure.shared[0], files.tier().object_stores().clone());
        let (locator, key) = archiver.set(side.top.fs, Some("cold".to_owned()), None).await.unwrap();
        Archive { side, files, archiver, locator, key }
    }

    async fn finish(&self, fs: FsId) {
        for _ in 0..120 {
            sleep(Duration::from_millis(500)).await;
            let status = self.archiver.status(fs).await.unwrap();
            if status.is_none_or(|it| it.requested.is_empty() && it.restoring.is_none()) {
                return;
            }
        }
        panic!("{:?}", self.archiver.status(fs).await);
    }

    async fn upload(&self, name: &str) -> ::archive::Summary {
        self.archiver.upload(self.side.top.fs, name).await.unwrap();
        self.finish(self.side.top.fs).await;
        self.archiver.find(&self.locator, &self.key, Some(name)).await.unwrap()
    }

    /// Returns the root of a new filesystem.
    async fn restore(&self, summary: ::archive::Summary) -> FileId {
        let fs = self.files.make_filesystem(&summary.name, &SeededRandom::new(3)).await.unwrap();
        if summary.is_encrypted {
            self.side.site.encrypt(&self.side.tenure, FileId::root(fs)).await;
        }
        self.archiver.restore(fs, &self.locator, &self.key, summary).await.unwrap();
        self.finish(fs).await;
        FileId::root(fs)
    }
}

fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut data = vec![0; length];
    SeededRandom::new(seed).fill(&mut data);
    data
}

#[tokio::test(start_paused = true)]
async fn a_copy_has_all_attributes_and_refuses_changes() {
    let (source, copy) = Side::pair(3, 8192).await;
    let (at, top, ctx) = (source.vfs(), source.top, &root());
    let dir = directory(at, top, "dir").await;
    let (object, gone) = (file(at, dir, "object").await, file(at, dir, "gone").await);
    write(at, object, 100_000, &noise(30_000, 1)).await.unwrap();
    write(at, gone, 0, &noise(30_000, 2)).await.unwrap();
    at.link(ctx, vfs::Link { file: object, dir: top, name: name("second") }).await.unwrap();
    let stream =
        at.create_stream(ctx, vfs::CreateStream { file: object, name: name("s") }).await.unwrap().attr.file;
    write(at, stream, 0, b"in a stream").await.unwrap();
    let acl = Acl { entries: vec![Ace::allow(Who::Everyone, 1)], ..Acl::default() };
    let acl = Some(AclChange { acl: Some(Arc::new(acl)), mode: Mode(0o444) });
    let set = SetAttr { uid: Some(7), gid: Some(8), acl, ..SetAttr::default() };
    at.setattr(ctx, vfs::SetAttrOf { file: object, open: None, set, if_ctime: None }).await.unwrap();
    let value = Some(Bytes::from_static(b"etag"));
    let set =
        vfs::SetSystem { file: object, name: name("s3.object"), value, if_content: None, if_value: None };
    at.setsystem(ctx, set).await.unwrap();
    let retention = Retention { until: i64::from(u32::MAX), compliance: true, hold: true };
    at.retain(ctx, vfs::Retain { file: object, retention, bypass: false, seen: None }).await.unwrap();
    let system = at.system(ctx, vfs::System { fs: top.fs }).await.unwrap().dir;
    let version = file(at, system, "version").await;
    open(at, gone).await;
    unlink(at, dir, "gone").await.unwrap();
    source.replicate("one", &copy).await;

    let there = copy.vfs();
    assert_eq!((copy.top, copy.tree().await), (top, source.tree().await));
    for file in [top, dir, object, stream, system, version] {
        let mut both = Vec::new();
        for side in [at, there] {
            let mut found = side.getsystem(ctx, vfs::GetSystem { file }).await.unwrap();
            found.attr = Attr { change: 0, ..found.attr };
            both.push(format!("{found:?}"));
        }
        assert_eq!(both[0], both[1]);
    }
    let streams = there.list_streams(ctx, vfs::ListStreams { file: object, only: None }).await.unwrap();
    assert_eq!(read(there, streams[0].attr.file, 0, 100).await, "in a stream");
    refused(write(there, version, 0, b"x").await, FsError::ReadOnly);
    refused(truncate(there, version, 1).await, FsError::ReadOnly);
    refused(unlink(there, system, "version").await, FsError::ReadOnly);
    refused(
        there.create_stream(ctx, vfs::CreateStream { file: dir, name: name("s") }).await,
        FsError::ReadOnly,
    );
    refused(copy.tenure.shared[0].delete_snapshot(top.fs, "one").await, FsError::Busy);

    let clone = copy.tenure.files[0].snapshots().clone_filesystem(top.fs, "one", "rehearsal").await.unwrap();
    file(there, FileId::root(clone), "only in the clone").await;
    let seen = attr(there, dir).await.unwrap().change;
    file(at, dir, "later").await;
    source.replicate("two", &copy).await;
    assert_eq!(copy.tree().await, source.tree().await);
    assert!(attr(there, dir).await.unwrap().change > seen);

    let unsent = file(at, dir, "unsent").await;
    copy.replicator().promote(top.fs).await.unwrap();
    assert!(file(there, dir, "new").await.ino > unsent.ino, "no handle of the old source names a new file");
    refused(write(there, object, 0, b"x").await, FsError::NotPermitted);
    assert!(source.send_through("two", &copy, Some).await.is_err());
    sleep(Duration::from_secs(10)).await;
    refused(attr(there, gone).await, FsError::Stale);
    copy.fsck().await;
}

#[tokio::test(start_paused = true)]
async fn files_with_more_extents_than_a_page_or_a_command_takes_arrive() {
    // The data lie on both sides of the end of an archive's block.
    const START: u64 = 230_000;
    let (source, copy) = Side::pair(1, 1 << 16).await;
    let archive = Archive::of(&source).await;
    let (at, large) = (source.vfs(), file(source.vfs(), source.top, "large").await);
    for round in 0..7 {
        match round {
            0 | 2 => drop(write(at, large, START, &noise(60_000, round)).await.unwrap()),
            // The snapshot is taken before the extents are drained.
            4 => drop(truncate(at, large, START + 1005).await.unwrap()),
            6 => drop(unlink(at, source.top, "large").await.unwrap()),
            _ => {
                for offset in (0..60_000).step_by(150) {
                    write(at, large, START + offset, &noise(10, offset + round)).await.unwrap();
                }
                commit(at, large).await.unwrap();
            }
        }
        let name = format!("s{round}");
        source.take(&name).await;
        exact::check(&archive, &copy, &name).await;
        copy.site.rig.audit().await;
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_common_snapshot_everything_is_replaced_and_the_old_content_is_kept() {
    let (random, (source, mut other)) = (SeededRandom::new(5), Side::pair(1, 8192).await);
    other.replicator().promote(other.top.fs).await.unwrap();
    let mut trees = [source.tree().await, other.tree().await];
    for _ in 0..100 {
        trees[0].change(source.vfs(), source.top, &random).await;
        trees[1].change(other.vfs(), other.top, &random).await;
    }
    other.take("origin").await;
    other.top.fs =
        other.tenure.files[0].snapshots().clone_filesystem(other.top.fs, "origin", "clone").await.unwrap();
    other.replicator().make_copy(other.top.fs, Some("before")).await.unwrap();
    assert_eq!(source.replicate("one", &other).await.base, None);
    assert!([other.tree().await, other.snapshot("before").await] == trees);
    other.site.rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn an_encrypted_copy_stores_no_plain_data_and_sends_back_from_its_tier() {
    const MARK: &[u8] = b"marked content ";
    let (source, copy) = Side::pair(3, 8192).await;
    copy.site.encrypt(&copy.tenure, copy.top).await;
    copy.tenure.files[0].tier().set_tier_policy(copy.top.fs, policy(Some(1))).await.unwrap();
    for (name, count) in [("small", 1), ("large", 3000)] {
        write(source.vfs(), file(source.vfs(), source.top, name).await, 0, &MARK.repeat(count))
            .await
            .unwrap();
    }
    source.replicate("one", &copy).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(copy.site.rig.stripes.count(), 0, "all is in the tier");
    let is_plain = |bytes: &[u8]| bytes.windows(MARK.len()).any(|it| it == MARK);
    for (key, _) in copy.site.store.list("tier", usize::MAX).await.unwrap() {
        assert!(!is_plain(&copy.site.store.get(&key, 1 << 20).await.unwrap()));
    }
    let records = copy.site.rig.shards.as_they_are().unwrap();
    let mut check = |_: &[u8], value: &[u8]| {
        assert!(!is_plain(value));
        true
    };
    map::OrderedMap::scan(&records, &[], &[0xff; 64], &mut check).unwrap();
    let (_, third) = Side::pair(1, 4096).await;
    copy.send_through("one", &third, Some).await.unwrap();
    assert!(third.tree().await == source.tree().await);
}
