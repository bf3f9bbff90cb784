//! A model of a tree, random changes to it and to the real one, and reading a real tree for comparison.

use crate::frontend::rig::{commit, directory, file, name, read, root, truncate, unlink, write};
use env::{Random, SeededRandom};
use frontend::{ChangeKind, PathChange};
use std::collections::{BTreeMap, BTreeSet};
use types::{ByteRange, Cookie, FileId, FileKind, FsError, InodeId, Mode, SetAttr};
use vfs::*;

const SIZE_MAX: u64 = 60_000;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Node {
    is_directory: bool,
    mode: u16,
    data: Vec<u8>,
    xattr: Option<Vec<u8>>,
}

/// The root's path is empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Tree {
    paths: BTreeMap<String, InodeId>,
    nodes: BTreeMap<InodeId, Node>,
}

impl Tree {
    /// Reads a whole tree, live or in a snapshot.
    pub(super) async fn read(real: &dyn Vfs, top: FileId) -> FsResult<Tree> {
        let mut tree = Tree { paths: BTreeMap::new(), nodes: BTreeMap::new() };
        let mut left = vec![(String::new(), top)];
        while let Some((path, file)) = left.pop() {
            let attr = real.getattr(&root(), GetAttr { file }).await?.attr;
            let is_directory = attr.kind == FileKind::Directory;
            let xattr = match real.getxattr(&root(), GetXattr { file, name: name("user.x") }).await {
                Err(FsError::NoAttribute) => None,
                found => Some(found?.value.to_vec()),
            };
            let mut data = Vec::new();
            if !is_directory {
                data = real
                    .read(&root(), Read { file, open: None, offset: 0, length: 1 << 20 })
                    .await?
                    .data
                    .into();
                assert_eq!(data.len() as u64, attr.size);
            }
            let (mut after, mut end) = (Cookie::START, !is_directory);
            while !end {
                let page = real.readdir(&root(), ReadDir { dir: file, after, limit: 7, attrs: true }).await?;
                end = page.end;
                for entry in page.entries {
                    let found = real.lookup(&root(), Lookup { dir: file, name: entry.name.clone() }).await?;
                    assert_eq!(found.attr.file, entry.file);
                    after = entry.cookie;
                    left.push((format!("{path}/{}", entry.name), entry.file));
                }
            }
            tree.paths.insert(path, file.ino);
            tree.nodes.insert(file.ino, Node { is_directory, mode: attr.mode.0, data, xattr });
        }
        Ok(tree)
    }

    /// The paths at which this tree and a newer one differ in anything that the model has.
    pub(super) fn differences(&self, newer: &Tree) -> BTreeSet<(String, ChangeKind)> {
        let mut found = BTreeSet::new();
        for path in self.paths.keys().chain(newer.paths.keys()) {
            let side = |tree: &Tree| tree.paths.get(path).map(|ino| (*ino, tree.nodes[ino].clone()));
            let changes = match (side(self), side(newer)) {
                (old, new) if old == new => vec![],
                (Some(old), Some(new)) if old.1.is_directory == new.1.is_directory => {
                    vec![ChangeKind::Modified]
                }
                (old, new) => old
                    .map(|_| ChangeKind::Removed)
                    .into_iter()
                    .chain(new.map(|_| ChangeKind::Added))
                    .collect(),
            };
            found.extend(changes.into_iter().map(|change| (path.clone(), change)));
        }
        found
    }

    /// A diff must have all differences, and otherwise only paths on both sides whose inode was `touched`.
    pub(super) fn check_diff(&self, newer: &Tree, diff: &[PathChange], touched: &BTreeSet<InodeId>) {
        let path =
            |change: &PathChange| String::from_utf8_lossy(&change.path).trim_end_matches('/').to_owned();
        let reported: BTreeSet<_> = diff.iter().map(|change| (path(change), change.change)).collect();
        let expected = self.differences(newer);
        assert_eq!(expected.difference(&reported).next(), None, "missing from the diff");
        for (path, change) in reported.difference(&expected) {
            let is_touched = *change == ChangeKind::Modified && touched.contains(&self.paths[path]);
            assert!(is_touched && newer.paths.contains_key(path), "{path} is reported as {change:?}");
        }
    }

    /// Whether both have the same paths, contents and hard links, whatever their inode numbers.
    pub(super) fn is_copy_of(&self, other: &Tree) -> bool {
        let described = |tree: &Tree| {
            let first_name =
                |ino| tree.paths.iter().find(|(_, other)| *other == ino).map(|(path, _)| path.clone());
            let each =
                tree.paths.iter().map(|(path, ino)| (path.clone(), first_name(ino), tree.nodes[ino].clone()));
            each.collect::<Vec<_>>()
        };
        described(self) == described(other)
    }

    pub(super) fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.nodes.keys().copied()
    }

    fn pick(&self, random: &SeededRandom, is_directory: bool) -> Option<(String, InodeId)> {
        let all: Vec<_> =
            self.paths.iter().filter(|(_, ino)| self.nodes[ino].is_directory == is_directory).collect();
        let chosen = all.get(random.below(all.len().max(1) as u64) as usize);
        chosen.map(|(path, ino)| ((*path).clone(), **ino))
    }

    fn node(&mut self, ino: InodeId) -> &mut Node {
        self.nodes.get_mut(&ino).unwrap()
    }

    fn put(&mut self, ino: InodeId, offset: u64, bytes: &[u8]) {
        let (data, offset) = (&mut self.node(ino).data, offset as usize);
        data.resize(data.len().max(offset + bytes.len()), 0);
        data[offset..][..bytes.len()].copy_from_slice(bytes);
    }

    /// Makes one random change, here and in `real`. Returns the inodes that it may have touched.
    pub(super) async fn change(
        &mut self,
        real: &dyn Vfs,
        top: FileId,
        random: &SeededRandom,
    ) -> Vec<InodeId> {
        let at = |ino| FileId { ino, ..top };
        let (dir_path, dir) = self.pick(random, true).unwrap();
        let new_name = format!("n{}", random.below(8));
        let new_path = format!("{dir_path}/{new_name}");
        let is_free = !self.paths.contains_key(&new_path);
        let choice = random.below(24);
        let is_directory = choice < 9 && random.below(4) == 0;
        let Some((path, ino)) = self.pick(random, is_directory).filter(|_| choice >= 3) else {
            if is_free {
                let made = match is_directory {
                    true => directory(real, at(dir), &new_name).await,
                    false => file(real, at(dir), &new_name).await,
                };
                let mode = if is_directory { 0o755 } else { 0o644 };
                self.paths.insert(new_path, made.ino);
                self.nodes.insert(made.ino, Node { is_directory, mode, ..Node::default() });
            }
            return vec![dir];
        };
        let (parent_path, old_name) = path.rsplit_once('/').unwrap_or_default();
        let (parent, below) = (self.paths[parent_path], format!("{path}/"));
        match choice {
            3 | 4 if !path.is_empty() && !self.paths.keys().any(|other| other.starts_with(&below)) => {
                match is_directory {
                    true => real.rmdir(&root(), Rmdir { dir: at(parent), name: name(old_name) }).await,
                    false => unlink(real, at(parent), old_name).await,
                }
                .unwrap();
                self.paths.remove(&path);
                if !self.paths.values().any(|other| *other == ino) {
                    self.nodes.remove(&ino);
                }
            }
            5 | 6 if is_free && !new_path.starts_with(&below) => {
                let (from_name, to_name, how) = (name(old_name), name(&new_name), RenameHow::NoReplace);
                let rename = Rename { from_dir: at(parent), from_name, to_dir: at(dir), to_name, how };
                real.rename(&root(), rename).await.unwrap();
                let moved = |(other, ino): (String, InodeId)| match other == path || other.starts_with(&below)
                {
                    true => (format!("{new_path}{}", &other[path.len()..]), ino),
                    false => (other, ino),
                };
                self.paths = std::mem::take(&mut self.paths).into_iter().map(moved).collect();
            }
            7 => {
                let mode = 0o700 + random.below(64) as u16;
                let set = SetAttr { mode: Some(Mode(mode)), ..SetAttr::default() };
                real.setattr(&root(), SetAttrOf { file: at(ino), open: None, set, if_ctime: None })
                    .await
                    .unwrap();
                self.node(ino).mode = mode;
            }
            8 => {
                let (value, how) = (random.next().to_be_bytes().to_vec(), SetXattrHow::Either);
                let set = SetXattr { file: at(ino), name: name("user.x"), value: value.clone().into(), how };
                real.setxattr(&root(), set).await.unwrap();
                self.node(ino).xattr = Some(value);
            }
            9 if is_free => {
                real.link(&root(), Link { file: at(ino), dir: at(dir), name: name(&new_name) })
                    .await
                    .unwrap();
                self.paths.insert(new_path, ino);
            }
            10.. => self.change_data(real, at(ino), choice, random).await,
            _ => {}
        }
        vec![dir, parent, ino]
    }

    async fn change_data(&mut self, real: &dyn Vfs, file: FileId, choice: u64, random: &SeededRandom) {
        let size = self.nodes[&file.ino].data.len() as u64;
        let offset = if random.below(3) == 0 { size % SIZE_MAX } else { random.below(SIZE_MAX / 3) };
        let length = 1 + random.below([100, 3000, SIZE_MAX / 2][random.below(3) as usize]);
        match choice {
            10 => {
                truncate(real, file, offset).await.unwrap();
                self.node(file.ino).data.resize(offset as usize, 0);
            }
            11 => {
                let (range, how) = (ByteRange::new(offset, length), AllocateHow::Zero);
                real.allocate(&root(), Allocate { file, open: None, range, how }).await.unwrap();
                self.put(file.ino, offset, &vec![0; length as usize]);
            }
            12 | 13 => {
                let source = self.pick(random, false).unwrap().1;
                let data = self.nodes[&source].data.clone();
                if source != file.ino && !data.is_empty() {
                    let clone = CloneRange::whole(FileId { ino: source, ..file }, file);
                    real.clone_range(&root(), clone).await.unwrap();
                    self.put(file.ino, 0, &data);
                }
            }
            _ => {
                let mut data = vec![0; length as usize];
                random.fill(&mut data);
                write(real, file, offset, &data).await.unwrap();
                if random.below(3) > 0 {
                    commit(real, file).await.unwrap();
                }
                self.put(file.ino, offset, &data);
                assert_eq!(read(real, file, offset, length as u32).await, data);
            }
        }
    }
}
