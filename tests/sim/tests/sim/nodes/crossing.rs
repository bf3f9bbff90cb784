//! Whole nodes that all own shards, with faults in the middle of operations between owners.
//!
//! A message takes one step of the simulation, and the seed draws the step of each fault. So over many seeds a fault
//! meets every message of a rename, link, unlink and put.

use super::pick;
use super::site::{LIMIT, Shape, Site, is_protected};
use crate::replay::note;
use bytes::Bytes;
use client::{Address, ClientOptions, VfsClient};
use cluster::Scheme;
use control::owners::OwnerCount;
use env::{Random, SeededRandom};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::{Cred, FileId, FsError, Mode, Name, Retention, SetAttr};
use vfs::*;

const DIRECTORIES: usize = 8;
const FAULTS: u8 = 4;
/// More steps than any of the changes takes without a fault.
const STEPS_MAX: u64 = 40;

/// Each directory has at most one entry. This maps a directory's index to the number of its file.
type Tree = BTreeMap<usize, u8>;

#[derive(Clone, Copy, Debug)]
enum Change {
    Put { to: usize, file: u8 },
    Rename { from: usize, to: usize },
    Link { from: usize, to: usize },
    Unlink { from: usize },
}

impl Change {
    /// A change that is valid in `tree`. `file` is a number that no file has had.
    fn draw(random: &SeededRandom, tree: &Tree, file: u8) -> Change {
        let to = random.below(DIRECTORIES as u64) as usize;
        if tree.len() < 3 {
            return Change::Put { to, file };
        }
        let from = pick(random, &Vec::from_iter(tree.keys().copied()));
        match random.below(6) {
            0 => Change::Unlink { from },
            1 | 2 if !tree.contains_key(&to) => Change::Link { from, to },
            2..5 if tree.get(&to) != tree.get(&from) => Change::Rename { from, to },
            _ => Change::Put { to, file },
        }
    }

    fn applied_to(self, mut tree: Tree) -> Tree {
        match self {
            Change::Put { to, file } => tree.insert(to, file),
            Change::Rename { from, to } => tree.remove(&from).and_then(|file| tree.insert(to, file)),
            Change::Link { from, to } => tree.insert(to, tree[&from]),
            Change::Unlink { from } => tree.remove(&from),
        };
        tree
    }
}

fn entry() -> Name {
    Name::new(b"entry".to_vec()).unwrap()
}

/// Every other file is too large to be stored with its metadata.
fn content(file: u8) -> Bytes {
    vec![file; if file.is_multiple_of(2) { 10 } else { 100_000 }].into()
}

struct User {
    vfs: VfsClient,
    ctx: Ctx,
    directories: Vec<FileId>,
}

impl User {
    async fn start(address: Address) -> Arc<User> {
        let vfs = VfsClient::for_heads(address, ClientOptions::new(1));
        let ctx = Ctx { client: ClientId(1 << 16), ..Ctx::new(Cred::root()) };
        let dir = vfs.filesystem(&ctx, Filesystem { name: "default".to_owned() }).await.unwrap().root;
        let mut directories = Vec::new();
        for index in 0..DIRECTORIES {
            let name = Name::new(index.to_string().into_bytes()).unwrap();
            let request = Mkdir { dir, name, mode: Mode(0o755), set: SetAttr::default() };
            directories.push(vfs.mkdir(&ctx, request).await.unwrap().attr.file);
        }
        Arc::new(User { vfs, ctx, directories })
    }

    async fn make(self: Arc<User>, change: Change) -> FsResult<()> {
        let (User { vfs, ctx, directories }, name) = (&*self, entry());
        match change {
            Change::Put { to, file } => {
                let source = PutSource::Content { data: content(file), mode: Mode(0o644) };
                let (dir, values, retention) = (directories[to], Vec::new(), Retention::default());
                let request = Put { dir, name, source, values, only: PutIf::Any, keep: None, retention };
                vfs.put(ctx, request).await.map(drop)
            }
            Change::Rename { from, to } => {
                let (from_dir, to_dir, how) = (directories[from], directories[to], RenameHow::Replace);
                vfs.rename(ctx, Rename { from_dir, from_name: entry(), to_dir, to_name: name, how })
                    .await
                    .map(drop)
            }
            Change::Link { from, to } => {
                let file = vfs.lookup(ctx, Lookup { dir: directories[from], name: entry() }).await?.attr.file;
                vfs.link(ctx, Link { file, dir: directories[to], name }).await.map(drop)
            }
            Change::Unlink { from } => {
                vfs.unlink(ctx, Unlink { dir: directories[from], name }).await.map(drop)
            }
        }
    }

    /// Reads the tree, and checks the content and the link count of each file.
    async fn read_tree(self: Arc<User>) -> Tree {
        let (mut tree, mut links) = (Tree::new(), Vec::new());
        for (index, &dir) in self.directories.iter().enumerate() {
            let attr = match self.vfs.lookup(&self.ctx, Lookup { dir, name: entry() }).await {
                Err(FsError::NotFound) => continue,
                found => found.unwrap().attr,
            };
            let request = Read { file: attr.file, open: None, offset: 0, length: 1 << 20 };
            let data = self.vfs.read(&self.ctx, request).await.unwrap().data;
            assert!(data == content(data[0]), "the file in directory {index} has other bytes");
            tree.insert(index, data[0]);
            links.push((data[0], attr.links as usize));
        }
        for (file, links) in links {
            assert_eq!(links, tree.values().filter(|it| **it == file).count(), "the links of file {file}");
        }
        tree
    }
}

pub(crate) fn run(seed: u64) {
    let random = SeededRandom::new(seed);
    let nodes = pick(&random, &[3, 3, 3, 3, 3, 4, 5, 8]);
    let shape =
        Shape { nodes, shards: nodes as u16, scheme: Scheme::new(2, 1).unwrap(), owners: OwnerCount::All };
    note(format_args!("{shape:?}"));
    let mut site = Site::new(shape, repair::Settings { rate: None, replace_after: 10 * LIMIT }, &random);
    wait_for_all_owners(&mut site);
    let user = site.run(User::start(site.address()));
    let map = site.owner().unwrap().0.owners().map().clone();
    assert!(BTreeSet::from_iter(user.directories.iter().map(|dir| map.of_file(*dir))).len() > 1);

    let mut tree = Tree::new();
    // Most changes meet no fault. They move files away from the owners of their directories.
    for number in 1..=5 * FAULTS {
        let change = Change::draw(&random, &tree, number);
        note(format_args!("{change:?}"));
        let task = site.client.spawn(user.clone().make(change));
        let has_fault = number.is_multiple_of(5);
        let steps = if has_fault { random.below(pick(&random, &[STEPS_MAX / 4, STEPS_MAX])) } else { 0 };
        for _ in (0..steps).take_while(|_| !task.is_finished()) {
            site.step();
        }
        if has_fault {
            inject(&mut site, &random);
        }
        // A change that is sent again after its commit must not fail, nor run twice.
        site.finish(task).unwrap();
        tree = change.applied_to(tree);
        if has_fault {
            wait_for_all_owners(&mut site);
            assert_eq!(site.run(user.clone().read_tree()), tree);
        }
    }
}

fn wait_for_all_owners(site: &mut Site) {
    let count = |site: &Site| site.owner().map(|(ownership, _)| ownership.owners().map().count());
    let is_whole = |site: &Site| count(site) == Some(site.machines.len()) && is_protected(site);
    assert!(site.until(LIMIT, is_whole), "there are {:?} owners", count(site));
}

/// Causes one fault, and repairs it after a while.
fn inject(site: &mut Site, random: &SeededRandom) {
    let nodes = Vec::from_iter(site.machines.keys().copied());
    let (node, other) = (pick(random, &nodes), pick(random, &nodes));
    match random.below(6) {
        0 => nodes.iter().for_each(|node| site.cut_power(*node)),
        1 => {
            note("all connections are reset");
            site.streams.lock().reset();
        }
        2 if node != other => {
            note(format_args!("node {node} cannot send to node {other}"));
            site.network.cut.insert((node.into(), other.into()));
        }
        _ => site.cut_power(node),
    }
    site.until(Duration::from_millis(random.below(pick(random, &[500, 6000]))), |_| false);
    site.network.cut.clear();
    nodes.into_iter().for_each(|node| site.start(node));
}
