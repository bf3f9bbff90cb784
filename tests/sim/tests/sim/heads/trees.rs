//! Metadata write-behind: random changes of a real mount, compared with what the owner has after a recall, a lost
//! reply, a fail-over or a crash of the mount.

use crate::heads::cluster::Cluster;
use crate::heads::proxy::{self, Link};
use crate::heads::requests::{eventually, of};
use crate::heads::tokens::{MOUNT, READ_WRITE, creating, name, opening, user};
use bytes::Bytes;
use client::{Address, ClientOptions, VfsClient};
use env::{Random, SeededRandom};
use frontend::{QuotaLimit, QuotaLimits, QuotaTarget};
use rpc::tree::{TreeAnswer, TreeCall};
use rpc::wire::{Answer, Call};
use server::MountUser;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use types::*;
use vfs::*;

/// The attributes and content of the root, under an empty name, and of each entry below it.
type Image = BTreeMap<(FileId, Vec<u8>), (Attr, Vec<u8>)>;

/// Makes random changes in one tree, and remembers what the mount has shown after each.
struct Workload {
    vfs: VfsClient,
    ctx: Ctx,
    root: FileId,
    random: SeededRandom,
    image: Image,
    history: Vec<Image>,
}

async fn connect(cluster: &Cluster, link: &watch::Sender<Link>) -> VfsClient {
    let identity = fabric::Identity::new(&cluster.credentials).unwrap();
    let mut addresses = Vec::new();
    for &(node, address) in &cluster.nodes {
        let address = proxy::relay(address, link.subscribe()).await;
        addresses.push(fabric::Address::Node { address, node, identity: identity.clone() });
    }
    let address = Address::Cluster(Arc::new(move || addresses.clone()));
    let vfs = VfsClient::connect(address, ClientOptions::new(MOUNT.0)).await.unwrap();
    vfs.listen(|_| async {});
    vfs
}

fn making(dir: FileId, text: &str) -> Mkdir {
    Mkdir { dir, name: name(text), mode: Mode(0o2775), set: SetAttr::default() }
}

/// Creates a directory that is delegated. Only there does a mount let its caller trust a first missing name.
async fn delegated(vfs: &VfsClient, ctx: &Ctx, dir: FileId) -> FileId {
    let (mut root, mut count) = (dir, 0);
    eventually("a tree is delegated", async || {
        count += 1;
        root = vfs.mkdir(ctx, making(dir, &format!("tree-{count}"))).await.unwrap().attr.file;
        let found = vfs.find(ctx, Find { dir: root, name: name("none") }).await.unwrap();
        matches!(found, FindReply::Missing { trust } if !trust.is_zero())
    })
    .await;
    root
}

async fn read_image(vfs: &dyn Vfs, ctx: &Ctx, root: FileId) -> Image {
    let (mut image, mut dirs) = (Image::new(), vec![root]);
    while let Some(dir) = dirs.pop() {
        let listing = ReadDir { dir, after: Cookie::START, limit: 1024, attrs: true };
        for DirEntry { name, file, kind, attr, .. } in vfs.readdir(ctx, listing).await.unwrap().entries {
            let mut content = Vec::new();
            match kind {
                FileKind::Directory => dirs.push(file),
                FileKind::File => {
                    let read = Read { file, open: None, offset: 0, length: 1 << 20 };
                    content = vfs.read(ctx, read).await.unwrap().data.into();
                }
                _ => content = vfs.readlink(ctx, ReadLink { file }).await.unwrap().target.into(),
            }
            image.insert((dir, name.as_bytes().to_vec()), (attr.unwrap(), content));
        }
    }
    image.insert(
        (root, Vec::new()),
        (vfs.getattr(ctx, GetAttr { file: root }).await.unwrap().attr, Vec::new()),
    );
    image
}

fn assert_same(found: &Image, expected: &Image) {
    assert!(found.keys().eq(expected.keys()), "{:?} is not {:?}", found.keys(), expected.keys());
    for ((attr, content), (expected_attr, expected_content)) in found.values().zip(expected.values()) {
        assert_eq!(attr, expected_attr);
        assert!(content == expected_content, "the content of {attr:?} differs");
    }
}

impl Workload {
    async fn start(vfs: VfsClient, ctx: Ctx, dir: FileId, seed: u64) -> Workload {
        vfs.buffer_metadata().await.unwrap();
        let root = delegated(&vfs, &ctx, dir).await;
        let attr = vfs.getattr(&ctx, GetAttr { file: root }).await.unwrap().attr;
        let image = Image::from([((root, Vec::new()), (attr, Vec::new()))]);
        Workload { vfs, ctx, root, random: SeededRandom::new(seed), history: vec![image.clone()], image }
    }

    fn pick(&self, kind: FileKind) -> Option<(FileId, Vec<u8>)> {
        let all: Vec<_> = self.image.iter().filter(|(_, (attr, _))| attr.kind == kind).collect();
        all.get(self.random.below(all.len().max(1) as u64) as usize).map(|(key, _)| (*key).clone())
    }

    async fn run(&mut self, changes: usize) {
        for _ in 0..changes {
            self.change().await;
            for (attr, _) in self.image.values_mut() {
                *attr = self.vfs.getattr(&self.ctx, GetAttr { file: attr.file }).await.unwrap().attr;
            }
            self.history.push(self.image.clone());
        }
    }

    async fn change(&mut self) {
        let (vfs, ctx, random) = (&self.vfs, &self.ctx, &self.random);
        let dir = self.image[&self.pick(FileKind::Directory).unwrap()].0.file;
        let text = format!("name-{}", self.history.len());
        let (new, old) = ((dir, text.clone().into_bytes()), self.pick(FileKind::File));
        let named = |key: &(FileId, Vec<u8>)| Name::new(key.1.clone()).unwrap();
        match (random.below(12), old) {
            (0, _) => {
                let attr = vfs.mkdir(ctx, making(dir, &text)).await.unwrap().attr;
                self.image.insert(new, (attr, Vec::new()));
            }
            (1, _) => {
                let link = Symlink { dir, name: name(&text), target: "t".into(), set: SetAttr::default() };
                self.image.insert(new, (vfs.symlink(ctx, link).await.unwrap().attr, b"t".to_vec()));
            }
            (2..=4, Some(old)) => {
                let mut data = vec![0; [10, 3000, 20_000][random.below(3) as usize]];
                random.fill(&mut data);
                let (attr, content) = self.image.get_mut(&old).unwrap();
                content.extend(&data);
                let open = vfs.open(ctx, opening(attr.file, READ_WRITE)).await.unwrap().open;
                let (offset, durability) = (WriteOffset::End, Durability::Unstable);
                let write =
                    Write { file: attr.file, open: Some(open), offset, data: data.into(), durability };
                vfs.write(ctx, write).await.unwrap();
                vfs.close(ctx, Close { open }).await.unwrap();
            }
            (5, Some(old)) => {
                let attr = &self.image[&old].0;
                let mtime = Some(SetTime::At(Time { seconds: 5, nanoseconds: 6 }));
                let (mode, uid, atime) = (Some(Mode(0o750)), Some(attr.uid), Some(SetTime::Now));
                let set = SetAttr { mode, uid, atime, mtime, ..SetAttr::default() };
                vfs.setattr(ctx, SetAttrOf { file: attr.file, open: None, set, if_ctime: None })
                    .await
                    .unwrap();
            }
            (6, Some(old)) => {
                vfs.unlink(ctx, Unlink { dir: old.0, name: named(&old) }).await.unwrap();
                self.image.remove(&old);
            }
            (choice @ (7 | 8), Some(old)) => {
                let to = self.pick(FileKind::File).filter(|to| choice == 8 && *to != old).unwrap_or(new);
                let (from_name, to_name, how) = (named(&old), named(&to), RenameHow::Replace);
                vfs.rename(ctx, Rename { from_dir: old.0, from_name, to_dir: to.0, to_name, how })
                    .await
                    .unwrap();
                let moved = self.image.remove(&old).unwrap();
                self.image.insert(to, moved);
            }
            _ => {
                let OpenReply { open, attr, .. } = vfs.open(ctx, creating(dir, &text, 0o644)).await.unwrap();
                vfs.close(ctx, Close { open }).await.unwrap();
                self.image.insert(new, (attr, Vec::new()));
            }
        }
    }

    /// What the heads of a node see.
    async fn seen_elsewhere(&self, cluster: &Cluster) -> Image {
        read_image(&*cluster.node(100).await.vfs, &of(1), self.root).await
    }
}

#[tokio::test]
async fn another_client_sees_exactly_what_the_mount_has_shown() {
    let (cluster, link) = (Cluster::of_three_owners().await, watch::Sender::new(Link::Up));
    let mut work = Workload::start(connect(&cluster, &link).await, user(0), cluster.root, 1).await;
    // More inodes than the first reservation has.
    work.run(450).await;
    assert_same(&work.seen_elsewhere(&cluster).await, &work.image);
    work.run(20).await;
    work.vfs.flush().await.unwrap();
}

#[tokio::test]
async fn a_crash_of_the_mount_leaves_a_prefix_with_all_that_was_synced() {
    let (mut cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
    cluster.client_lease = Duration::from_millis(500);
    cluster.fail_over().await;
    let mut work = Workload::start(connect(&cluster, &link).await, user(0), cluster.root, 2).await;
    work.run(40).await;
    work.vfs.sync_directory(work.root).await.unwrap();
    work.run(250).await;
    work.vfs.abandon();
    let found = work.seen_elsewhere(&cluster).await;
    assert!(work.history[40..].contains(&found));
}

#[tokio::test]
async fn a_batch_whose_reply_is_lost_takes_effect_once() {
    for fails_over in [false, true] {
        let (mut cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
        let mut work = Workload::start(connect(&cluster, &link).await, user(0), cluster.root, 3).await;
        work.run(60).await;
        let OpenReply { open, attr, .. } =
            work.vfs.open(&work.ctx, creating(work.root, "open", 0o444)).await.unwrap();
        work.vfs.sync_directory(work.root).await.unwrap();
        let last = work.vfs.mkdir(&work.ctx, making(work.root, "last")).await.unwrap().attr.file;
        link.send_replace(Link::OneWay);
        let is_applied = async || cluster.files().getattr(&of(1), GetAttr { file: last }).await.is_ok();
        eventually("the batch is applied", is_applied).await;
        link.send_replace(Link::Down);
        if fails_over {
            cluster.fail_over().await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        link.send_replace(Link::Up);
        work.vfs.sync_directory(work.root).await.unwrap();
        let (offset, data, durability) = (WriteOffset::End, Bytes::from("later"), Durability::File);
        let write = Write { file: attr.file, open: Some(open), offset, data, durability };
        work.vfs.write(&work.ctx, write).await.unwrap();
        let mut found = work.seen_elsewhere(&cluster).await;
        assert_eq!(found.remove(&(work.root, b"open".to_vec())).unwrap().1, b"later");
        assert_eq!(found.remove(&(work.root, b"last".to_vec())).unwrap().0.file, last);
        for image in [&mut found, &mut work.image] {
            image.remove(&(work.root, Vec::new()));
        }
        assert_same(&found, &work.image);
        work.vfs.flush().await.unwrap();
    }
}

#[tokio::test]
async fn a_token_maps_the_user_and_survives_a_fail_over() {
    let mut cluster = Cluster::of_three_owners().await;
    let dir = cluster.directory(cluster.root, "shared").await;
    let (vfs, dir) = cluster.mount(cluster.token(dir, MountUser::Fixed { uid: 5, gid: 6 }, false)).await;
    let mut work = Workload::start(vfs, user(0), dir, 4).await;
    work.run(120).await;
    assert!(work.image.values().all(|(attr, _)| (attr.uid, attr.gid) == (5, 6)));
    cluster.fail_over().await;
    work.vfs.flush().await.unwrap();
    assert_same(&read_image(&work.vfs, &work.ctx, work.root).await, &work.image);
}

#[tokio::test]
async fn a_batch_stays_within_its_token_and_its_reservation() {
    let cluster = Cluster::start().await;
    let dir = cluster.directory(cluster.root, "shared").await;
    cluster.file(dir, "theirs", (9, 9), 0o600).await;
    cluster.directory(dir, "foreign").await;
    let raw = cluster.raw(cluster.token(dir, MountUser::SquashRoot, false)).await;
    raw.call(Call::Hello { client: MOUNT, mounted: None, listens: true }).await.unwrap();
    let call = async |raw: &crate::heads::tokens::Raw, root, sequence, call| {
        let request = Some(RequestId { client: MOUNT.0, channel: 64, sequence, step: 0 });
        match raw.call(Call::Tree { ctx: Ctx { request, ..user(0) }, root, call }).await.unwrap() {
            Answer::Tree(answer) => answer,
            _ => panic!("not an answer about a tree"),
        }
    };
    let foreign = raw.lookup(raw.root, "foreign").await.unwrap().file;
    assert_eq!(call(&raw, foreign, 1, TreeCall::Delegate).await.err(), Some(FsError::NotPermitted));
    let Ok(Reply::Mkdir(made)) = raw.ask(user(0), making(raw.root, "tree")).await else { panic!("no mkdir") };
    let (root, theirs) = (made.attr.file, raw.lookup(raw.root, "theirs").await.unwrap().file);
    let Ok(TreeAnswer::Granted(grant)) = call(&raw, root, 2, TreeCall::Delegate).await else {
        panic!("no grant")
    };
    let create = |dir, file| TreeChange::Create {
        dir,
        name: name("new"),
        file,
        kind: NewInode::File,
        mode: Mode(0o600),
    };
    let chown = |file| TreeChange::SetAttr { file, set: SetAttr { uid: Some(0), ..SetAttr::default() } };
    let apply = |change| TreeCall::Apply(grant.id, vec![(grant.now, change)]);
    let first = grant.numbers[0];
    for change in [create(root, theirs), create(raw.root, first), chown(theirs), chown(root)] {
        assert_eq!(call(&raw, root, 3, apply(change)).await.err(), Some(FsError::NotPermitted));
    }
    let short = TreeChange::Append { file: first, offset: 0, length: 1 };
    assert_eq!(call(&raw, root, 3, apply(short)).await.err(), Some(FsError::Invalid));
    assert!(call(&raw, root, 3, apply(create(root, first))).await.is_ok());
    assert_eq!(raw.lookup(root, "new").await.unwrap().uid, 65_534);
    raw.call(Call::ReturnDelegation { id: grant.id }).await.unwrap();
    let late = apply(TreeChange::Remove { dir: root, name: name("new"), file: first, is_directory: false });
    assert_eq!(call(&raw, root, 4, late).await.err(), Some(FsError::Io));
    // The cached reply to the batch is no new reservation.
    raw.ask(user(0), Unlink { dir: root, name: name("new") }).await.unwrap();
    assert_eq!(call(&raw, root, 3, TreeCall::Delegate).await.err(), Some(FsError::Invalid));
    let reader = cluster.raw(cluster.token(dir, MountUser::Any, true)).await;
    assert_eq!(call(&reader, reader.root, 1, TreeCall::Delegate).await.err(), Some(FsError::ReadOnly));
}

#[tokio::test]
async fn a_tree_under_a_quota_survives_a_fail_over_and_a_lower_limit() {
    let (mut cluster, link) = (Cluster::of_three_owners().await, watch::Sender::new(Link::Up));
    let limits =
        |bytes| QuotaLimits { bytes: QuotaLimit { hard: Some(bytes), soft: None }, ..QuotaLimits::default() };
    let (fs, target) = (cluster.root.fs, QuotaTarget::Filesystem);
    cluster.files().quotas().set_quota(fs, target, limits(1 << 30)).await.unwrap();
    let mut work = Workload::start(connect(&cluster, &link).await, user(0), cluster.root, 5).await;
    work.run(60).await;
    cluster.files().quotas().set_quota(fs, target, limits(1)).await.unwrap();
    cluster.fail_over().await;
    work.vfs.flush().await.unwrap();
    assert_same(&work.seen_elsewhere(&cluster).await, &work.image);
}
