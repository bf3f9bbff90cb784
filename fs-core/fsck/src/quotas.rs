//! Quotas (`docs/formats/quotas.md`): their records, and that each slot's usage is that of its inodes.

use crate::damage::Kind;
use crate::keys::{self, Key};
use crate::records::{Inode, Record, decode};
use crate::streams::Stream;
use crate::walk::Walk;
use map::MapError;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use types::{FileId, FsId, InodeId, Slot};

const STATE: u8 = 0x90;
const COUNTED: u8 = 0x91;
const USAGE: u8 = 0x92;
const QUOTA: u8 = 0x93;
const RELABEL: u8 = 0x94;
const STREAM_CHARGE: u8 = 0x95;
const PROJECTS: u8 = 0x96;
/// The tags of a directory's and a tenant's quota.
const DIRECTORY: u8 = 1;
const TENANT: u8 = 4;
/// By their tags.
const OWNERS: [&str; 3] = ["user", "group", "project"];

/// User, group and project.
type Owners = [u32; 3];
/// Bytes and files, by tag and id.
type Sums = BTreeMap<(u8, u32), (u64, u64)>;

#[derive(Deserialize)]
struct State {
    _projects_and_verifying: (bool, bool),
}

#[derive(Deserialize)]
struct Counted {
    through: u64,
}

#[derive(Deserialize)]
struct Usage {
    amount: (u64, u64),
    _serial: u64,
}

#[derive(Deserialize)]
struct Quota {
    _limits: ([Option<u64>; 4], u64),
    _exceeded: [Option<i64>; 2],
    _projects: (u32, u32),
    _name: String,
}

#[derive(Deserialize)]
struct Relabel {
    _after_and_deep: (u64, bool),
}

#[derive(Deserialize)]
struct StreamCharge {
    owners: Owners,
    bytes: u64,
}

#[derive(Deserialize)]
struct Projects {
    _last: u32,
}

impl Record for State {}
impl Record for Counted {}
impl Record for Usage {}
impl Record for Quota {}
impl Record for Relabel {}
impl Record for StreamCharge {}
impl Record for Projects {}

fn prefix(slot: Slot, fs: FsId, kind: u8) -> Vec<u8> {
    [&slot.0.to_be_bytes()[..], &fs.0.to_be_bytes(), &[0; 4], &[kind]].concat()
}

fn owners_of(inode: &Inode) -> Owners {
    [inode.owner_and_group.0, inode.owner_and_group.1, inode.permissions.1]
}

fn add(sums: &mut Sums, owners: Owners, (bytes, files): (u64, u64)) {
    for owner in (0..).zip(owners).filter(|owner| *owner != (2, 0)) {
        let sum = sums.entry(owner).or_default();
        *sum = (sum.0.saturating_add(bytes), sum.1 + files);
    }
}

impl Walk<'_> {
    /// Takes a record of quotas; false for any other.
    pub(crate) fn of_quotas(&mut self, raw: &[u8], key: Key<'_>, value: &[u8]) -> Result<bool, MapError> {
        if !(STATE..=PROJECTS).contains(&key.kind) {
            return Ok(false);
        }
        let is_of_cluster = key.kind == PROJECTS || (key.kind == QUOTA && key.body.first() == Some(&TENANT));
        let fits = match key.kind {
            STATE => self.read::<State>(raw, value).is_none() || key.body.is_empty(),
            COUNTED => self.read::<Counted>(raw, value).is_none() || key.body.is_empty(),
            USAGE => self.read::<Usage>(raw, value).is_none() || matches!(key.body, [0..=2, _, _, _, _]),
            QUOTA => {
                self.read::<Quota>(raw, value).is_none() || (key.body.len() == 9 && key.body[0] <= TENANT)
            }
            RELABEL => self.read::<Relabel>(raw, value).is_none() || key.inode().is_some(),
            STREAM_CHARGE => self.read::<StreamCharge>(raw, value).is_none() || key.inode().is_some(),
            _ => self.read::<Projects>(raw, value).is_none() || key.body.is_empty(),
        };
        if !fits || is_of_cluster != (key.fs == FsId(0)) {
            self.unreadable(raw, "its key is none of quotas");
            return Ok(true);
        }
        // The usage of a deleted filesystem is no longer kept. One that stays for its clones has a `/` in its name.
        if self.filesystems.get(&key.fs).is_none_or(|record| record.name.contains('/')) {
            return Ok(true);
        }
        if let (QUOTA, Some((&DIRECTORY, id))) = (key.kind, key.body.split_first()) {
            let dir =
                FileId { fs: key.fs, ino: InodeId(u64::from_be_bytes(id.try_into().unwrap_or_default())) };
            if self.view.get(&keys::inode(dir))?.is_none() {
                self.findings
                    .add(Kind::Account, None, || format!("directory {dir} has a quota, but does not exist"));
            }
        }
        let is_of_usage = matches!(key.kind, COUNTED | USAGE | STREAM_CHARGE);
        if is_of_usage && !std::mem::replace(&mut self.part.has_quota_usage, true) {
            let before = self.findings.count();
            self.quota_usage(key.slot, key.fs)?;
            self.blame_sums(before);
        }
        Ok(true)
    }

    /// Visits the readable records of a kind in a slot. The pass names the others.
    fn each<R: Record>(
        &self,
        (slot, fs, kind): (Slot, FsId, u8),
        mut visit: impl FnMut(Key<'_>, R),
    ) -> Result<(), MapError> {
        self.view.scan(&prefix(slot, fs, kind), &prefix(slot, fs, kind + 1), &mut |raw, value| {
            if let (Some(key), Ok(record)) = (Key::parse(raw), decode(value)) {
                visit(key, record);
            }
            true
        })
    }

    fn quota_usage(&mut self, slot: Slot, fs: FsId) -> Result<(), MapError> {
        let (mut through, mut recorded, mut actual) = (None, Sums::new(), Sums::new());
        self.each((slot, fs, COUNTED), |_, counted: Counted| through = Some(counted.through))?;
        self.each((slot, fs, USAGE), |key, usage: Usage| {
            if let [tag @ 0..=2, a, b, c, d] = *key.body {
                recorded.insert((tag, u32::from_be_bytes([a, b, c, d])), usage.amount);
            }
        })?;
        let (mut charges, mut streams) = (BTreeMap::new(), BTreeMap::<InodeId, Vec<InodeId>>::new());
        self.each((slot, fs, STREAM_CHARGE), |key, charge: StreamCharge| {
            add(&mut actual, charge.owners, (charge.bytes, 0));
            charges.extend(key.inode().map(|hidden| (hidden, charge)));
        })?;
        self.each((slot, fs, keys::STREAM), |key, stream: Stream| {
            if let Some((ino, _)) = key.inode_and_name() {
                streams.entry(ino).or_default().push(InodeId(stream.ino));
            }
        })?;
        let mut wrong = BTreeSet::new();
        let mut unseen: BTreeSet<_> =
            charges.iter().filter(|(_, it)| it.bytes > 0).map(|(ino, _)| *ino).collect();
        self.each((slot, fs, keys::INODE), |key, inode: Inode| {
            let Some(ino) = key.inode() else { return };
            let is_counted = through.is_some_and(|through| ino.sequence() <= through);
            unseen.remove(&ino);
            match charges.get(&ino) {
                Some(charge) => wrong.extend((charge.bytes != inode.used).then_some(ino)),
                None if is_counted => add(&mut actual, owners_of(&inode), (inode.used, 1)),
                None => {}
            }
            for hidden in streams.get(&ino).into_iter().flatten() {
                if charges.get(hidden).map_or(is_counted, |charge| charge.owners != owners_of(&inode)) {
                    wrong.insert(*hidden);
                }
            }
        })?;
        for ino in wrong.union(&unseen) {
            let file = FileId { fs, ino: *ino };
            self.findings.add(Kind::Account, None, || {
                format!("the stream in inode {file} is charged to the wrong quotas, or with the wrong size")
            });
        }
        for owner in recorded.keys().chain(actual.keys()).collect::<BTreeSet<_>>() {
            let [says, is] = [&recorded, &actual].map(|sums| sums.get(owner).copied().unwrap_or_default());
            if says != is {
                self.findings.add(Kind::Account, None, || {
                    format!(
                        "the quota usage of {} {} in slot {} of filesystem {} is recorded as {} bytes in {} files, \
                         but is {} bytes in {} files",
                        OWNERS[usize::from(owner.0)], owner.1, slot.0, fs.0, says.0, says.1, is.0, is.1
                    )
                });
            }
        }
        Ok(())
    }
}
