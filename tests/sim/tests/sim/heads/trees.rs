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

/// Whether the mount answers for `file` itself, which shows in the short time for which the answer holds.
async fn is_local(vfs: &VfsClient, ctx: &Ctx, file: FileId) -> bool {
    vfs.getattr(ctx, GetAttr { file }).await.unwrap().trust == Duration::from_millis(100)
}

async fn touch(vfs: &VfsClient, ctx: &Ctx, dir: FileId, text: &str) -> FileId {
    let OpenReply { open, attr, .. } = vfs.open(ctx, creating(dir, text, 0o644)).await.unwrap();
    vfs.close(ctx, Close { open }).await.unwrap();
    attr.file
}

/// Creates files in an existing directory until it is delegated. Images leave them out.
async fn fill_until_delegated(vfs: &VfsClient, ctx: &Ctx, dir: FileId) {
    let mut count = 0;
    eventually("the directory is delegated", async || {
        count += 1;
        is_local(vfs, ctx, touch(vfs, ctx, dir, &format!("old-{count}")).await).await
    })
    .await;
}

/// Gives `dir` inheritable Windows entries: everything for everyone, except these rights for user 7.
async fn set_windows_acl(cluster: &Cluster, dir: FileId, denied: u32, sacl: Option<&Sacl>) {
    let flags = Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT;
    let entries = [Ace::deny(Who::User(7), denied), Ace::allow(Who::Everyone, right::ALL)];
    let entries = entries.into_iter().map(|ace| Ace { flags, ..ace }).collect();
    let mut acl = Acl { entries, control: Acl::AUTO_INHERIT, ..Acl::default() };
    acl.set_sacl(sacl);
    let set =
        SetAttr { acl: Some(AclChange { acl: Some(Arc::new(acl)), mode: Mode(0) }), ..SetAttr::default() };
    let request = SetAttrOf { file: dir, open: None, set, if_ctime: None };
    cluster.files().setattr(&Ctx::new(Cred::root()), request).await.unwrap();
}

/// Where a workload runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Root {
    New,
    /// A directory of another user, with entries and a Windows ACL.
    Existing,
}

async fn read_image(vfs: &dyn Vfs, ctx: &Ctx, root: FileId) -> Image {
    let (mut image, mut dirs) = (Image::new(), vec![root]);
    while let Some(dir) = dirs.pop() {
        let listing = ReadDir { dir, after: Cookie::START, limit: 1024, attrs: true };
        for DirEntry { name, file, kind, attr, .. } in vfs.readdir(ctx, listing).await.unwrap().entries {
            if name.as_bytes().starts_with(b"old-") {
                continue;
            }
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
        Workload::in_tree(vfs, ctx, root, seed).await
    }

    async fn start_at(root: Root, cluster: &Cluster, link: &watch::Sender<Link>, seed: u64) -> Workload {
        let vfs = connect(cluster, link).await;
        if root == Root::New {
            return Workload::start(vfs, user(0), cluster.root, seed).await;
        }
        let dir = cluster.directory(cluster.root, "existing").await;
        set_windows_acl(cluster, dir, right::WRITE_DATA, None).await;
        Workload::in_existing(vfs, user(5), dir, seed).await
    }

    async fn in_existing(vfs: VfsClient, ctx: Ctx, root: FileId, seed: u64) -> Workload {
        vfs.buffer_metadata().await.unwrap();
        fill_until_delegated(&vfs, &ctx, root).await;
        Workload::in_tree(vfs, ctx, root, seed).await
    }

    async fn in_tree(vfs: VfsClient, ctx: Ctx, root: FileId, seed: u64) -> Workload {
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
                let (mode, uid, atime) =
                    (Some(Mode([0o750, 0o644][self.history.len() % 2])), Some(attr.uid), Some(SetTime::Now));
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
    recall(Root::New).await;
}

#[tokio::test]
async fn another_client_sees_the_same_in_an_existing_directory() {
    recall(Root::Existing).await;
}

async fn recall(root: Root) {
    let (cluster, link) = (Cluster::of_three_owners().await, watch::Sender::new(Link::Up));
    let mut work = Workload::start_at(root, &cluster, &link, 1).await;
    // More inodes than the first reservation has.
    work.run(450).await;
    assert_same(&work.seen_elsewhere(&cluster).await, &work.image);
    work.run(20).await;
    work.vfs.flush().await.unwrap();
}

#[tokio::test]
async fn a_crash_of_the_mount_leaves_a_prefix_with_all_that_was_synced() {
    crash(Root::New).await;
}

#[tokio::test]
async fn a_crash_leaves_a_prefix_in_an_existing_directory() {
    crash(Root::Existing).await;
}

async fn crash(root: Root) {
    let (mut cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
    cluster.client_lease = Duration::from_millis(500);
    cluster.fail_over().await;
    let mut work = Workload::start_at(root, &cluster, &link, 2).await;
    work.run(40).await;
    work.vfs.sync_directory(work.root).await.unwrap();
    work.run(250).await;
    work.vfs.abandon();
    let found = work.seen_elsewhere(&cluster).await;
    assert!(work.history[40..].contains(&found));
}

#[tokio::test]
async fn a_batch_whose_reply_is_lost_takes_effect_once() {
    lose_reply(Root::New).await;
}

#[tokio::test]
async fn a_batch_in_an_existing_directory_takes_effect_once() {
    lose_reply(Root::Existing).await;
}

async fn lose_reply(root: Root) {
    for fails_over in [false, true] {
        let (mut cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
        let mut work = Workload::start_at(root, &cluster, &link, 3).await;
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

#[tokio::test]
async fn a_new_quota_admits_what_a_tree_has_buffered() {
    let (cluster, link, ctx) = (Cluster::start().await, watch::Sender::new(Link::Up), user(0));
    let (fs, hard) = (cluster.root.fs, QuotaLimit { hard: Some(1), soft: None });
    let limits = QuotaLimits { files: hard, ..QuotaLimits::default() };
    let vfs = connect(&cluster, &link).await;
    vfs.buffer_metadata().await.unwrap();
    let root = delegated(&vfs, &ctx, cluster.root).await;
    cluster.files().quotas().set_quota(fs, QuotaTarget::Filesystem, limits).await.unwrap();
    let is_counted = async || !cluster.files().quotas().list(fs, None).await.unwrap().counting;
    eventually("the files are counted", is_counted).await;
    let mut acknowledged = Vec::new();
    for text in ["a", "b", "c"] {
        // On a slow machine the tree has ended, and the quota refuses the call itself.
        match vfs.mkdir(&ctx, making(root, text)).await {
            Ok(_) => acknowledged.push(text),
            Err(error) => assert_eq!(error, FsError::QuotaExceeded),
        }
    }
    vfs.flush().await.unwrap();
    for text in acknowledged {
        cluster.files().lookup(&ctx, Lookup { dir: root, name: name(text) }).await.unwrap();
    }
    assert_eq!(vfs.mkdir(&ctx, making(root, "d")).await.err(), Some(FsError::QuotaExceeded));
}

#[tokio::test]
async fn the_directory_of_a_token_is_buffered_over_a_fail_over() {
    let mut cluster = Cluster::of_three_owners().await;
    let dir = cluster.directory(cluster.root, "shared").await;
    let (vfs, dir) = cluster.mount(cluster.token(dir, MountUser::Fixed { uid: 5, gid: 6 }, false)).await;
    let mut work = Workload::in_existing(vfs, user(0), dir, 6).await;
    work.run(120).await;
    cluster.fail_over().await;
    work.vfs.flush().await.unwrap();
    assert_same(&read_image(&work.vfs, &work.ctx, work.root).await, &work.image);
}

#[tokio::test]
async fn a_client_with_a_handle_of_an_existing_directory_meets_its_buffered_entries() {
    let (cluster, link) = (Cluster::of_three_owners().await, watch::Sender::new(Link::Up));
    let (vfs, ctx, node) = (connect(&cluster, &link).await, user(0), cluster.node(100).await);
    vfs.buffer_metadata().await.unwrap();
    cluster.file(cluster.root, "outside", (0, 0), 0o644).await;
    for way in ["lookup", "getattr", "mkdir", "rename", "unlink"] {
        let dir = cluster.directory(cluster.root, way).await;
        fill_until_delegated(&vfs, &ctx, dir).await;
        let file = touch(&vfs, &ctx, dir, "new").await;
        let (other, theirs, new) = (&node.vfs, of(1), name("new"));
        match way {
            "lookup" => {
                assert_eq!(other.lookup(&theirs, Lookup { dir, name: new }).await.unwrap().attr.file, file)
            }
            "getattr" => {
                let shown = vfs.getattr(&ctx, GetAttr { file: dir }).await.unwrap().attr;
                assert_eq!(other.getattr(&theirs, GetAttr { file: dir }).await.unwrap().attr, shown);
                continue;
            }
            "mkdir" => {
                assert_eq!(other.mkdir(&theirs, making(dir, "new")).await.err(), Some(FsError::Exists))
            }
            "rename" => {
                let (from_dir, from_name, how) = (cluster.root, name("outside"), RenameHow::NoReplace);
                let rename = Rename { from_dir, from_name, to_dir: dir, to_name: new, how };
                assert_eq!(other.rename(&theirs, rename).await.err(), Some(FsError::Exists));
            }
            _ => drop(other.unlink(&theirs, Unlink { dir, name: new }).await.unwrap()),
        }
        assert!(!is_local(&vfs, &ctx, dir).await, "{way}");
    }
    vfs.flush().await.unwrap();
}

#[tokio::test]
async fn earlier_entries_and_nested_trees_take_the_ordinary_path() {
    let (cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
    let (vfs, ctx) = (connect(&cluster, &link).await, user(0));
    vfs.buffer_metadata().await.unwrap();
    let dir = cluster.directory(cluster.root, "outer").await;
    let (moved, kept) = (cluster.directory(dir, "moved").await, cluster.directory(dir, "kept").await);
    for root in [moved, kept, dir] {
        fill_until_delegated(&vfs, &ctx, root).await;
    }
    let (from_name, to_name, how) = (name("moved"), name("renamed"), RenameHow::Replace);
    vfs.rename(&ctx, Rename { from_dir: dir, from_name, to_dir: dir, to_name, how }).await.unwrap();
    assert!(!is_local(&vfs, &ctx, dir).await && !is_local(&vfs, &ctx, moved).await);
    touch(&vfs, &ctx, kept, "new").await;
    assert_eq!(vfs.open(&ctx, creating(kept, "old-1", 0o644)).await.err(), Some(FsError::Exists));
    assert_eq!(read_image(&*cluster.node(100).await.vfs, &of(1), dir).await.len(), 4);
    vfs.flush().await.unwrap();
}

#[tokio::test]
async fn refusals_and_audited_reads_below_a_windows_acl_reach_the_daemon() {
    let (cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
    let (vfs, ctx) = (connect(&cluster, &link).await, user(7));
    vfs.buffer_metadata().await.unwrap();
    let flags = SystemAce::SUCCESS | Ace::FILE_INHERIT;
    let entry = SystemAce { is_label: false, flags, mask: right::READ_DATA, who: Who::Everyone };
    let sacl = Sacl { control: 0, entries: vec![entry] };
    for denied in [right::APPEND_DATA, right::DELETE | right::DELETE_CHILD] {
        let dir = cluster.directory(cluster.root, &denied.to_string()).await;
        set_windows_acl(&cluster, dir, denied, Some(&sacl)).await;
        fill_until_delegated(&vfs, &ctx, dir).await;
        let file = touch(&vfs, &ctx, dir, "read").await;
        vfs.open(&ctx, opening(file, READ_WRITE)).await.unwrap();
        assert!(!is_local(&vfs, &ctx, file).await);
        touch(&vfs, &ctx, dir, "kept").await;
        let error = match denied {
            right::APPEND_DATA => vfs.mkdir(&ctx, making(dir, "sub")).await.err(),
            _ => vfs.unlink(&ctx, Unlink { dir, name: name("kept") }).await.err(),
        };
        assert_eq!(error, Some(FsError::AccessDenied));
    }
    vfs.flush().await.unwrap();
}

#[tokio::test]
async fn a_directory_that_is_moved_in_leads_to_no_buffered_parent() {
    let (cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
    let Workload { vfs, ctx, root, .. } = Workload::start_at(Root::New, &cluster, &link, 7).await;
    cluster.directory(cluster.root, "known").await;
    let upper = vfs.mkdir(&ctx, making(root, "upper")).await.unwrap().attr.file;
    let to_dir = vfs.mkdir(&ctx, making(upper, "lower")).await.unwrap().attr.file;
    let (from_name, to_name, how) = (name("known"), name("known"), RenameHow::Replace);
    vfs.rename(&ctx, Rename { from_dir: cluster.root, from_name, to_dir, to_name, how }).await.unwrap();
    assert!(!is_local(&vfs, &ctx, upper).await);
}

#[tokio::test]
async fn the_reservation_of_an_earlier_tree_is_useless_in_a_later_one() {
    let cluster = Cluster::start().await;
    let dir = cluster.directory(cluster.root, "shared").await;
    let raw = cluster.raw(cluster.token(dir, MountUser::Any, false)).await;
    raw.call(Call::Hello { client: MOUNT, mounted: None, listens: true }).await.unwrap();
    let dir = raw.root;
    let call = async |channel, sequence, call| {
        let request = Some(RequestId { client: MOUNT.0, channel, sequence, step: 0 });
        match raw.call(Call::Tree { ctx: Ctx { request, ..user(0) }, root: dir, call }).await.unwrap() {
            Answer::Tree(answer) => answer,
            _ => panic!("not an answer about a tree"),
        }
    };
    let Ok(TreeAnswer::Granted(old)) = call(64, 1, TreeCall::Delegate).await else { panic!("no grant") };
    let file = old.numbers[0];
    let create = TreeChange::Create { dir, name: name("old"), file, kind: NewInode::File, mode: Mode(0o600) };
    assert!(call(64, 2, TreeCall::Apply(old.id, vec![(old.now, create)])).await.is_ok());
    raw.call(Call::ReturnDelegation { id: old.id }).await.unwrap();
    let Ok(TreeAnswer::GrantedExisting(new, _)) = call(65, 3, TreeCall::DelegateExisting).await else {
        panic!("no grant")
    };
    let remove = TreeChange::Remove { dir, name: name("old"), file, is_directory: false };
    assert_eq!(call(64, 4, TreeCall::Apply(new.id, vec![(new.now, remove)])).await.err(), Some(FsError::Io));
}

#[tokio::test]
async fn another_user_of_the_mount_finds_no_name_whose_removal_is_buffered() {
    let (cluster, link) = (Cluster::start().await, watch::Sender::new(Link::Up));
    let Workload { vfs, ctx, root: dir, .. } = Workload::start_at(Root::New, &cluster, &link, 8).await;
    let other = user(5);
    // Lookups are cached only once the heartbeat has begun.
    for round in 0..20 {
        let text = format!("file-{round}");
        let find = Find { dir, name: name(&text) };
        touch(&vfs, &ctx, dir, &text).await;
        vfs.sync_directory(dir).await.unwrap();
        assert!(matches!(vfs.find(&other, find.clone()).await, Ok(FindReply::Entry(_))));
        vfs.unlink(&ctx, Unlink { dir, name: name(&text) }).await.unwrap();
        assert!(matches!(vfs.find(&other, find).await, Ok(FindReply::Missing { .. })));
    }
}
