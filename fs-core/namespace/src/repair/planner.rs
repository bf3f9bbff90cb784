//! One pass: sorts the suspect keys by subject, examines each subject, and collects the steps.

use super::census::Census;
use super::patch::{self, QUARANTINE};
use super::{Edit, Locate, Pass, Patch, Step};
use crate::clones::CloneView;
use crate::keys::{self, kind};
use crate::queries::stream::Stream;
use crate::quotas::keys::kind::QUOTA;
use crate::records::{Entry, EntryName, Filesystem, Record};
use crate::snapshots::keys::{is_preserved, kind_of};
use crate::split::whole_of;
use crate::{Action, Command, Namespace, reply_of};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMap, Overlay, WriteSet};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use types::{Cred, FileId, Flaw, FsId, Slot, StripeId, Suspects, Time};

/// The most steps in a pass.
const STEPS_MAX: usize = 1000;

/// A range of keys: from, to.
pub(super) type Range = (Vec<u8>, Vec<u8>);
pub(super) type Done = Result<(), MapError>;

pub(super) struct Planner<'a> {
    pub(super) stored: &'a dyn OrderedMap,
    /// With the keys that clones inherit.
    pub(super) merged: &'a dyn OrderedMap,
    pub(super) locate: &'a Locate<'a>,
    pub(super) census: Census,
    pub(super) now: Time,
    pass: RefCell<Pass>,
    /// The number of steps that were proposed, including those that have failed their trial.
    tried: Cell<usize>,
}

/// What the suspect keys belong to.
#[derive(Default)]
pub(super) struct Subjects {
    pub(super) files: BTreeSet<FileId>,
    pub(super) stripes: BTreeSet<StripeId>,
    slots: BTreeSet<(FsId, Slot)>,
}

/// Visits a range until `visit` fails.
pub(super) fn each(map: &dyn OrderedMap, range: Range, mut visit: impl FnMut(&[u8], &[u8]) -> Done) -> Done {
    let mut result = Ok(());
    map.scan(&range.0, &range.1, &mut |key, value| {
        result = visit(key, value);
        result.is_ok()
    })?;
    result
}

/// A record. One that does not decode is an error.
pub(super) fn record<R: Record>(map: &dyn OrderedMap, key: &[u8]) -> Result<Option<R>, MapError> {
    map.get(key)?.map(|value| R::decode(&value)).transpose()
}

/// A record, unless it is absent or does not decode.
pub(super) fn intact<R: Record>(map: &dyn OrderedMap, key: &[u8]) -> Result<Option<R>, MapError> {
    Ok(map.get(key)?.and_then(|value| R::decode(&value).ok()))
}

/// A subject whose examination meets another damaged record waits for a later pass.
fn tolerate(result: Done) -> Done {
    match result {
        Err(MapError::Away(_) | MapError::Absent | MapError::Elsewhere(_) | MapError::Locked(_)) => result,
        _ => Ok(()),
    }
}

/// The steps that `suspects` call for. `view` has the stored keys of all shards at one moment.
///
/// # Errors
/// Those of the map.
pub fn plan(
    view: &dyn OrderedMap,
    suspects: &Suspects,
    locate: &Locate<'_>,
    now: Time,
) -> Result<Pass, MapError> {
    let mut pass = Pass { serial: patch::serial(view)?, ..Pass::default() };
    if suspects.is_empty() {
        return Ok(pass);
    }
    for (key, _) in suspects.iter().filter(|(_, flaw)| **flaw == Flaw::Undecodable) {
        pass.undecodable.extend(view.get(key)?.map(|value| (Bytes::copy_from_slice(key), value)));
    }
    let (merged, mut subjects) = (CloneView::new(view), Subjects::default());
    for key in suspects.keys() {
        tolerate(subjects.add(view, &merged, key))?;
    }
    let census = Census::take(view, &merged, &subjects)?;
    let planner = Planner {
        stored: view,
        merged: &merged,
        locate,
        census,
        now,
        pass: pass.into(),
        tried: Cell::new(0),
    };
    planner.examine(suspects, &subjects)?;
    Ok(planner.pass.take())
}

impl Subjects {
    fn add(&mut self, stored: &dyn OrderedMap, merged: &dyn OrderedMap, key: &[u8]) -> Done {
        let (Some((fs, of)), Some(slot)) = (keys::parse_kind(key), keys::parse_slot(key)) else {
            return Ok(());
        };
        if of == kind::FILESYSTEM {
            let root = keys::removal_of(key).map(FileId::root);
            if let Some(root) = root
                && exists(stored, root.fs)?
                && merged.get(&keys::inode(root))?.is_none()
            {
                self.files.insert(root);
            }
        }
        if fs != FsId(0) && !exists(stored, fs)? {
            return Ok(());
        }
        match (of, keys::parse_inode(key)) {
            (kind::COUNTERS, _) => self.slots.extend([(fs, slot)]),
            (kind::PIECE..=kind::BURIED, Some(id)) => self.stripes.extend([StripeId(id.ino.0)]),
            (kind::INODE..=kind::RESERVED | kind::XATTR..=kind::INTENT, Some(holder)) if fs != FsId(0) => {
                self.files.insert(FileId { fs, ino: whole_of(holder.ino) });
                let mut by_name = (of == kind::ENTRY_NAME).then(|| key.to_vec());
                if of == kind::ENTRY
                    && let Some(entry) = intact::<Entry>(merged, key)?
                {
                    self.files.insert(FileId { fs, ino: entry.ino });
                    by_name = Some(entry.name_key(holder));
                }
                if of == kind::STREAM {
                    self.files.extend(intact::<Stream>(merged, key)?.map(|it| FileId { fs, ino: it.ino }));
                }
                if let Some(key) = by_name {
                    self.files
                        .extend(intact::<EntryName>(merged, &key)?.map(|it| FileId { fs, ino: it.ino }));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether a filesystem has an intact record.
pub(super) fn exists(stored: &dyn OrderedMap, fs: FsId) -> Result<bool, MapError> {
    Ok(intact::<Filesystem>(stored, &keys::filesystem(fs))?.is_some())
}

impl Planner<'_> {
    fn examine(&self, suspects: &Suspects, subjects: &Subjects) -> Done {
        for &(fs, slot) in &subjects.slots {
            tolerate(self.last_numbers(fs, slot))?;
        }
        for (key, flaw) in suspects {
            tolerate(match (flaw, kind_of(key)) {
                (Flaw::Invalid | Flaw::Undecodable, _) => self.damaged(key, *flaw),
                (_, kind::FILESYSTEM) => keys::removal_of(key).map_or(Ok(()), |fs| self.filesystem(fs)),
                (_, kind::FILESYSTEM_NAME) => self.filesystem_name(key),
                (_, kind::EXTENT..=kind::RESERVED) => self.index(key),
                (_, QUOTA) => self.directory_quota(key),
                _ => Ok(()),
            })?;
        }
        for stripe in &subjects.stripes {
            tolerate(self.stripe(*stripe))?;
        }
        // Entries come back first, since the counts of their directories still include them.
        let mut unsettled = BTreeSet::<FsId>::new();
        for file in subjects.files.iter().filter(|file| self.census.is_sure(file.fs)) {
            let before = self.tried();
            tolerate(self.half_entries(*file))?;
            unsettled.extend((self.tried() > before).then_some(file.fs));
        }
        for file in
            subjects.files.iter().filter(|it| self.census.is_sure(it.fs) && !unsettled.contains(&it.fs))
        {
            tolerate(self.file(*file))?;
        }
        // Other steps change what the sums count.
        let changing: BTreeSet<FsId> = self.pass.borrow().steps.iter().map(|step| step.fs).collect();
        for &(fs, slot) in &subjects.slots {
            if !changing.contains(&fs) {
                tolerate(self.sums(fs, slot))?;
            }
        }
        Ok(())
    }

    pub(super) fn tried(&self) -> usize {
        self.tried.get()
    }

    /// Begins a step that changes a filesystem as a client would: its snapshots and clones stay as they are.
    pub(super) fn change(&self, fs: FsId, what: String) -> Draft<'_> {
        let (file, excess, patch) = (None, None, Patch::default());
        let step = Step { what, fs, file, is_lossy: false, excess, command_fs: fs, patch };
        Draft { planner: self, step }
    }

    /// Like [`Self::change`], about one file.
    pub(super) fn change_file(&self, file: FileId, what: String) -> Draft<'_> {
        self.change(file.fs, what).about(file)
    }

    /// Begins a step that writes stored keys. It is for records that snapshots do not preserve, or could not read.
    pub(super) fn in_place(&self, fs: FsId, what: String) -> Draft<'_> {
        let mut draft = self.change(fs, what);
        draft.step.command_fs = FsId(0);
        draft
    }

    /// Raises the counts of a record that are too low, and in a separate step lowers those that are too high.
    pub(super) fn recount(&self, fs: FsId, key: &[u8], what: &str, recorded: &[u64], actual: &[u64]) -> Done {
        let less = |a: &[u64], b: &[u64]| {
            let by: Vec<u64> = a.iter().zip(b).map(|(a, b)| a.saturating_sub(*b)).collect();
            by.iter().any(|it| *it > 0).then_some(by)
        };
        if let Some(by) = less(actual, recorded) {
            let edit = Edit::Raise { key: Bytes::copy_from_slice(key), by };
            self.change(fs, format!("raise {what}")).edit(edit).push()?;
        }
        if let Some(by) = less(recorded, actual) {
            let edit = Edit::Lower { key: Bytes::copy_from_slice(key), by: by.clone() };
            self.change(fs, format!("lower {what}")).edit(edit).lowers(by).push()?;
        }
        Ok(())
    }
}

/// Whether a step leaves names, inodes or attributes other than they were before the damage. Extents do not count: a
/// replica may keep the bytes that its source has lost.
fn changes_tree(step: &Step) -> bool {
    let is_of_tree = |edit: &Edit| match edit {
        Edit::Set { key, .. } => is_preserved(key) && kind_of(key) != kind::EXTENT,
        other => matches!(other, Edit::Adopt { .. }),
    };
    let is_exact_rewrite = step.command_fs == FsId(0) && !step.is_lossy;
    step.fs != FsId(0) && !is_exact_rewrite && step.patch.edits.iter().any(is_of_tree)
}

/// A step that is being built.
#[must_use]
pub(super) struct Draft<'a> {
    planner: &'a Planner<'a>,
    step: Step,
}

impl Draft<'_> {
    fn value(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        if self.step.command_fs == FsId(0) {
            self.planner.stored.get(key)
        } else {
            self.planner.merged.get(key)
        }
    }

    /// Makes the step depend on the present value of `key`.
    pub(super) fn depend_on(mut self, key: &[u8]) -> Result<Self, MapError> {
        if self.step.patch.expected.iter().all(|(known, _)| known[..] != *key) {
            let value = self.value(key)?;
            self.step.patch.expected.push((Bytes::copy_from_slice(key), value));
        }
        Ok(self)
    }

    pub(super) fn edit(mut self, edit: Edit) -> Self {
        self.step.patch.edits.push(edit);
        self
    }

    /// Replaces the present value of `key`, and no other.
    pub(super) fn set(self, key: &[u8], value: Option<Bytes>) -> Result<Self, MapError> {
        Ok(self.depend_on(key)?.edit(Edit::Set { key: Bytes::copy_from_slice(key), value }))
    }

    pub(super) fn put(self, key: &[u8], record: &impl Record) -> Result<Self, MapError> {
        self.set(key, Some(record.encode()))
    }

    /// Like [`Self::set`], and keeps the present value under a quarantine key.
    pub(super) fn replace(self, key: &[u8], value: Option<Bytes>) -> Result<Self, MapError> {
        let Some(old) = self.value(key)? else { return self.set(key, value) };
        let fs = if exists(self.planner.stored, self.step.fs)? { self.step.fs } else { FsId(0) };
        let prefix = keys::all_of(fs, keys::parse_slot(key).unwrap_or_default(), QUARANTINE).0;
        let serial = self.planner.pass.borrow().serial.to_be_bytes();
        let (aside, old) = ([&prefix[..], key, &serial[..]].concat(), [&[1][..], &old[..]].concat());
        Ok(self.set(key, value)?.edit(Edit::Set { key: aside.into(), value: Some(old.into()) }))
    }

    pub(super) fn about(mut self, file: FileId) -> Self {
        self.step.file = Some(file);
        self
    }

    pub(super) fn lossy(mut self, is_lossy: bool) -> Self {
        self.step.is_lossy = is_lossy;
        self
    }

    pub(super) fn lowers(mut self, excess: Vec<u64>) -> Self {
        self.step.excess = Some(excess).filter(|excess| excess.iter().any(|it| *it > 0));
        self
    }

    /// Adds the step to the pass if it succeeds after the earlier steps. So no step is shown that the shards would
    /// refuse, and none is proposed that would meet a damaged record there.
    pub(super) fn push(self) -> Done {
        let Draft { planner, mut step } = self;
        planner.tried.set(planner.tried() + 1);
        let mut pass = planner.pass.borrow_mut();
        if pass.steps.len() >= STEPS_MAX {
            return Ok(());
        }
        if changes_tree(&step) {
            step.patch.edits.push(Edit::RaiseBaseFloor { fs: step.fs });
        }
        step.patch.serial = pass.serial.wrapping_add(pass.steps.len() as u64);
        let action = Action::Repair(step.patch.clone());
        let command = Command::new(planner.now, Cred::root(), step.command_fs, action);
        let Ok(encoded) = command.encode() else { return Ok(()) };
        let mut changes = WriteSet::default();
        let reply = {
            let so_far = Overlay::new(planner.stored, &mut pass.changes);
            Namespace.apply(&mut Overlay::new(&so_far, &mut changes), &encoded)
        };
        match reply.and_then(|reply| reply_of(&reply)) {
            Ok(Ok(_)) => {
                pass.changes.merge(changes);
                pass.steps.push(step);
                Ok(())
            }
            Ok(Err(_)) => Ok(()),
            Err(error) => tolerate(Err(error)),
        }
    }
}
