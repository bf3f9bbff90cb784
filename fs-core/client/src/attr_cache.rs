//! What the mount has heard of files and may answer with for longer than a kernel trusts it: for as long as the daemon hears of the mount, and says of
//! each change before it happens.
//!
//! A file is known by its only name, so that it is also known which file it is that a change of that name is about. What this mount
//! changes itself is forgotten before the daemon is asked for it, and nothing is noted of it until that has ended.

use parking_lot::Mutex;
use rpc::callback::{EXTENDED_LEASE_TTL, LEASE_TTL};
use rpc::effects::Target;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use types::{Attr, Cred, FileId, InodeId, Leased, Name};
use vfs::{GetAttrReply, LookupReply};

/// Files at once, at most; others are asked for.
const FILES_MAX: usize = 1 << 16;
/// What is under way is counted for so many groups of files.
const GROUPS: usize = 4096;

pub(crate) struct AttrCache {
    state: Mutex<State>,
    /// Something was asked for that could last, and the daemon does not hear of the mount yet.
    pub(crate) wanted: Notify,
}

type Files = HashMap<FileId, Entry>;
type Names = HashMap<(FileId, Name), FileId>;

#[derive(Default)]
struct State {
    files: Files,
    names: Names,
    /// Counts what makes replies worthless that were asked for before.
    turn: u64,
    groups: Vec<Group>,
    /// The turn in which everything was forgotten last.
    cleared: u64,
    /// When the daemon was last asked whether it hears of the mount, and had before.
    heard: Option<Instant>,
    /// When somebody last asked.
    used: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
struct Group {
    /// Own changes that wait for their reply.
    under_way: u32,
    /// The turn of the last change, of whoever.
    changed: u64,
}

struct Entry {
    attr: Attr,
    /// Where it is found, and who has found it there; a root is nowhere.
    place: Option<((FileId, Name), Cred)>,
    until: Instant,
    /// The turn in which the newest of it was asked for.
    turn: u64,
}

/// A question, and what was so when it was asked.
#[derive(Clone, Copy)]
pub(crate) struct Asked {
    at: Instant,
    turn: u64,
}

/// A change that is under way.
pub(crate) struct ChangeGuard<'a> {
    known: &'a AttrCache,
    /// `None` where nothing changes.
    asked: Option<Asked>,
    groups: Vec<usize>,
}

impl Default for AttrCache {
    fn default() -> AttrCache {
        let state = State { groups: vec![Group::default(); GROUPS], ..State::default() };
        AttrCache { state: Mutex::new(state), wanted: Notify::new() }
    }
}

fn group(file: FileId) -> usize {
    (file.ino.0 ^ (file.ino.0 >> 32)) as usize % GROUPS
}

impl State {
    fn forget(&mut self, file: FileId) {
        if let Some(Entry { place: Some((name, _)), .. }) = self.files.remove(&file) {
            self.names.remove(&name);
        }
    }

    fn change(&mut self, group: usize) {
        self.turn += 1;
        self.groups[group].changed = self.turn;
    }

    /// An own change of these has ended.
    fn end(&mut self, groups: &[usize]) {
        for &group in groups {
            self.groups[group].under_way -= 1;
            self.change(group);
        }
    }

    /// Nothing is kept; what comes back is to be dropped when nobody waits for this.
    fn empty(&mut self) -> (Files, Names) {
        (std::mem::take(&mut self.files), std::mem::take(&mut self.names))
    }

    /// Whether what was asked then is still so.
    fn holds(&self, asked: Asked, file: FileId) -> bool {
        self.holds_beside(asked, file, &[])
    }

    /// As [`Self::holds`], where the question was itself a change of the groups `own`.
    fn holds_beside(&self, asked: Asked, file: FileId, own: &[usize]) -> bool {
        let Group { under_way, changed } = self.groups[group(file)];
        let own = own.iter().filter(|own| **own == group(file)).count();
        under_way as usize == own && changed <= asked.turn && self.cleared <= asked.turn
    }

    /// For how long an answer may be trusted now.
    fn trust(&self, entry: &Entry) -> Option<Duration> {
        let until = entry.until.min(self.heard? + LEASE_TTL);
        Some(until.saturating_duration_since(Instant::now())).filter(|trust| !trust.is_zero())
    }

    /// What has to make room for it comes back, to be dropped when nobody waits for this.
    fn note(&mut self, file: FileId, entry: Entry) -> Option<(Files, Names)> {
        let forgotten = (self.files.len() >= FILES_MAX).then(|| self.empty());
        self.forget(file);
        if let Some((name, _)) = &entry.place
            && let Some(before) = self.names.insert(name.clone(), file)
        {
            self.files.remove(&before);
        }
        self.files.insert(file, entry);
        forgotten
    }
}

impl AttrCache {
    /// To be called before something is asked for.
    pub(crate) fn ask(&self) -> Asked {
        let (mut state, at) = (self.state.lock(), Instant::now());
        state.used = Some(at);
        if state.heard.is_none() {
            self.wanted.notify_one();
        }
        Asked { at, turn: state.turn }
    }

    /// What `file` is.
    pub(crate) fn attr(&self, file: FileId) -> Option<GetAttrReply> {
        let mut state = self.state.lock();
        let entry = state.files.get(&file)?;
        let (attr, trust) = (entry.attr.clone(), state.trust(entry)?);
        state.used = Some(Instant::now());
        Some(GetAttrReply { attr, trust })
    }

    /// What has `name` in `dir`, if `cred` has found it there, and nothing of it is `elsewhere`.
    pub(crate) fn find(
        &self,
        cred: &Cred,
        place: &(FileId, Name),
        elsewhere: impl FnOnce(FileId) -> bool,
    ) -> Option<LookupReply> {
        let mut state = self.state.lock();
        let entry = state.files.get(state.names.get(place)?)?;
        let (_, found_by) = entry.place.as_ref()?;
        if found_by != cred || elsewhere(entry.attr.file) {
            return None;
        }
        let (attr, trust) = (entry.attr.clone(), state.trust(entry)?);
        state.used = Some(Instant::now());
        Some(LookupReply { attr, trust, name_trust: trust })
    }

    /// These attributes last, as does the only name of the file, under which it was found.
    pub(crate) fn found(&self, asked: Asked, cred: &Cred, place: (FileId, Name), attr: &Attr) {
        self.note(asked, Some((place, cred.clone())), attr);
    }

    /// These attributes last.
    pub(crate) fn heard_attr(&self, asked: Asked, attr: &Attr) {
        if attr.file.ino == InodeId::ROOT {
            return self.note(asked, None, attr);
        }
        let mut state = self.state.lock();
        if state.holds(asked, attr.file)
            && let Some(entry) = state.files.get_mut(&attr.file).filter(|entry| entry.turn <= asked.turn)
        {
            // The name lasts from when it was found.
            (entry.attr, entry.turn) = (attr.clone(), asked.turn);
        }
    }

    fn note(&self, asked: Asked, place: Option<((FileId, Name), Cred)>, attr: &Attr) {
        let mut state = self.state.lock();
        let dir = place.as_ref().map(|((dir, _), _)| *dir);
        if state.holds(asked, attr.file) && dir.is_none_or(|dir| state.holds(asked, dir)) {
            let entry =
                Entry { attr: attr.clone(), place, until: asked.at + EXTENDED_LEASE_TTL, turn: asked.turn };
            let forgotten = state.note(attr.file, entry);
            drop(state);
            drop(forgotten);
        }
    }

    /// Somebody else is about to change this.
    pub(crate) fn told(&self, what: Leased) {
        let (Leased::Attributes(file) | Leased::Names(file)) = what else { return };
        let mut state = self.state.lock();
        state.forget(file);
        state.change(group(file));
    }

    /// To be called before a request is sent that changes these; what comes back is to be dropped when its outcome is known.
    pub(crate) fn change(&self, places: &[Target]) -> ChangeGuard<'_> {
        if places.is_empty() {
            return ChangeGuard { known: self, asked: None, groups: Vec::new() };
        }
        let mut state = self.state.lock();
        let asked = Some(Asked { at: Instant::now(), turn: state.turn });
        let mut groups = Vec::with_capacity(places.len());
        for place in places {
            let file = match place {
                Target::File(file) | Target::Directory(file) => Some(*file),
                Target::Entry(dir, name) | Target::New(dir, name) => {
                    state.names.get(&(*dir, name.clone())).copied()
                }
            };
            if let Some(file) = file {
                state.forget(file);
                state.groups[group(file)].under_way += 1;
                groups.push(group(file));
            }
        }
        ChangeGuard { known: self, asked, groups }
    }

    /// The daemon was asked at `asked` whether it hears of the mount, and has all the time.
    pub(crate) fn is_heard(&self, asked: Instant) {
        self.state.lock().heard = Some(asked);
    }

    /// Whether somebody has asked for something of late.
    pub(crate) fn is_used(&self) -> bool {
        self.state.lock().used.is_some_and(|used| used.elapsed() < EXTENDED_LEASE_TTL)
    }

    /// What the daemon says may be lost.
    pub(crate) fn clear(&self) {
        let mut state = self.state.lock();
        state.heard = None;
        state.turn += 1;
        state.cleared = state.turn;
        let forgotten = state.empty();
        drop(state);
        drop(forgotten);
    }
}

impl ChangeGuard<'_> {
    /// The change is done, and this was found after it and lasts: noted, unless something else has changed file or folder meanwhile.
    pub(crate) fn end_with(mut self, cred: &Cred, place: (FileId, Name), attr: Attr) {
        let Some(asked) = self.asked else { return };
        let (mut state, own) = (self.known.state.lock(), std::mem::take(&mut self.groups));
        let holds = [place.0, attr.file].into_iter().all(|file| state.holds_beside(asked, file, &own));
        state.end(&own);
        if holds {
            let (file, until) = (attr.file, asked.at + EXTENDED_LEASE_TTL);
            let entry = Entry { attr, place: Some((place, cred.clone())), until, turn: state.turn };
            let forgotten = state.note(file, entry);
            drop(state);
            drop(forgotten);
        }
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        if !self.groups.is_empty() {
            self.known.state.lock().end(&self.groups);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rpc::example;
    use types::FsId;

    const ROOT: FileId = FileId { fs: FsId(1), ino: InodeId::ROOT };

    fn file(number: u64) -> FileId {
        FileId { fs: FsId(1), ino: InodeId(number) }
    }

    fn attr(number: u64) -> Attr {
        example::attr(file(number))
    }

    fn name(name: &str) -> Name {
        Name::new(name.to_owned()).unwrap()
    }

    /// One that has found `a`, which is file 10, in the root.
    fn known() -> AttrCache {
        let known = AttrCache::default();
        known.is_heard(Instant::now());
        known.found(known.ask(), &Cred::root(), (ROOT, name("a")), &attr(10));
        known
    }

    fn finds(known: &AttrCache) -> bool {
        let found = known.find(&Cred::root(), &(ROOT, name("a")), |_| false);
        assert_eq!(found.is_some(), known.attr(file(10)).is_some());
        found.is_some_and(|found| found.attr.file == file(10) && found.trust <= LEASE_TTL)
    }

    #[test]
    fn what_lasts_is_answered_while_the_daemon_hears_of_the_mount() {
        let known = known();
        assert!(finds(&known) && finds(&known));
        assert!(known.find(&Cred::root(), &(ROOT, name("a")), |file| file.ino.0 == 10).is_none());
        let other = Cred { uid: 1, ..Cred::root() };
        assert!(
            known.find(&other, &(ROOT, name("a")), |_| false).is_none(),
            "whether that one may look is not known"
        );
        known.is_heard(Instant::now().checked_sub(LEASE_TTL).unwrap());
        assert!(!finds(&known));
        known.is_heard(Instant::now());
        assert!(finds(&known));
        known.clear();
        known.is_heard(Instant::now());
        assert!(!finds(&known));
    }

    #[test]
    fn what_others_change_is_forgotten_and_so_are_answers_of_before() {
        for told in [Leased::Attributes(file(10)), Leased::Names(file(10))] {
            let known = known();
            let asked = known.ask();
            known.told(told);
            assert!(!finds(&known));
            known.found(asked, &Cred::root(), (ROOT, name("a")), &attr(10));
            assert!(!finds(&known), "it may be of before");
            known.found(known.ask(), &Cred::root(), (ROOT, name("a")), &attr(10));
            assert!(finds(&known));
        }
    }

    #[test]
    fn own_changes_are_forgotten_and_nothing_is_noted_until_they_have_ended() {
        let entry = || Target::Entry(ROOT, name("a"));
        for places in [vec![Target::File(file(10))], vec![Target::Directory(ROOT), entry()]] {
            let known = known();
            let before = known.ask();
            let changing = known.change(&places);
            assert!(!finds(&known));
            let meanwhile = known.ask();
            let note = |asked| known.found(asked, &Cred::root(), (ROOT, name("a")), &attr(10));
            note(meanwhile);
            assert!(!finds(&known));
            drop(changing);
            [before, meanwhile].into_iter().for_each(note);
            assert!(!finds(&known));
            note(known.ask());
            assert!(finds(&known));
        }
    }

    #[test]
    fn what_was_renamed_is_known_by_its_new_name_unless_anything_came_between() {
        let renamed = |between: for<'a> fn(&'a AttrCache) -> Option<ChangeGuard<'a>>| {
            let known = known();
            let renaming = known.change(&[Target::Directory(ROOT), Target::Entry(ROOT, name("a"))]);
            let _other = between(&known);
            renaming.end_with(&Cred::root(), (ROOT, name("b")), attr(10));
            assert!(known.find(&Cred::root(), &(ROOT, name("a")), |_| false).is_none());
            known.is_heard(Instant::now());
            known.find(&Cred::root(), &(ROOT, name("b")), |_| false).is_some()
        };
        assert!(renamed(|_| None));
        assert!(renamed(|known| Some(known.change(&[Target::File(file(11))]))), "another file");
        assert!(!renamed(|known| Some(known.change(&[Target::File(file(10))]))), "it is being written");
        assert!(!renamed(|known| Some(known.change(&[Target::Directory(ROOT)]))), "it may be going");
        assert!(
            !renamed(|known| Some(known.change(&[Target::Directory(ROOT)])).filter(|_| false)),
            "or be gone"
        );
        assert!(!renamed(|known| {
            known.told(Leased::Names(file(10)));
            None
        }));
        assert!(!renamed(|known| {
            known.clear();
            None
        }));
    }

    #[test]
    fn of_two_files_of_a_name_and_two_names_of_a_file_the_later_is_known() {
        let known = known();
        known.found(known.ask(), &Cred::root(), (ROOT, name("a")), &attr(12));
        assert!(known.attr(file(10)).is_none() && known.attr(file(12)).is_some());
        known.found(known.ask(), &Cred::root(), (ROOT, name("b")), &attr(12));
        assert!(known.find(&Cred::root(), &(ROOT, name("a")), |_| false).is_none());
        assert!(known.find(&Cred::root(), &(ROOT, name("b")), |_| false).is_some());
        known.told(Leased::Names(file(12)));
        let state = known.state.lock();
        assert!(state.files.is_empty() && state.names.is_empty());
    }
}
