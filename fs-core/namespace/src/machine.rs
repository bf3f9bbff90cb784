//! The state machine of a shard: decodes, recognises retries, dispatches, encodes.

use crate::accounts::Accounts;
use crate::clones::{self, CloneAction, Inheritance, Layer};
use crate::command::{APPENDS_PER_COMMAND, Action, Append, Appended, Command, Create, NodeSpec, Put};
use crate::commands::{
    client, clone_range, commit, create, drain, filesystem, link, put, relocate, removal, remove, rename,
    retention, setattr, space, stage, stream, stripes, system, xattr,
};
use crate::hooked::Hooked;
use crate::inodes::{Step, Stop, Work};
use crate::keys;
use crate::outcome::{Failure, Outcome, Reply};
use crate::queries::Answer;
use crate::quotas::{self, Meter, Note};
use crate::records::{Record, Replay};
use crate::recycle::{self, Disposal, Recycle};
use crate::snapshots::{self, Preserver};
use crate::split::Place;
use crate::stored::{self, encode_outcome, with_accounts};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMap, OrderedMapMut, Overlay, WriteSet};
use std::cmp::Ordering;
use types::limits::COMMAND_BYTES_MAX;
use types::{Feature, FileId, FsError, InodeId, RequestId, Slot};

/// The file system as a deterministic machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Namespace;

impl Command {
    /// As it stands in the log.
    ///
    /// # Errors
    /// [`FsError::Invalid`] when it is over 256 KiB.
    pub fn encode(&self) -> Result<Bytes, FsError> {
        let bytes = stored::encode_command(self);
        if bytes.len() <= COMMAND_BYTES_MAX { Ok(bytes.into()) } else { Err(FsError::Invalid) }
    }

    /// What [`Command::encode`] gave; `None` for anything else, and for another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Command> {
        stored::decode_command(bytes).ok()
    }

    /// The slot whose shard runs the command, and where its replay is kept.
    #[must_use]
    pub fn home(&self) -> Slot {
        match &self.action {
            Action::Create(Create { dir, .. })
            | Action::Link { dir, .. }
            | Action::Remove { dir, .. }
            | Action::Recycle(Recycle { dir, .. })
            | Action::Rename { from_dir: dir, .. }
            | Action::Put(Put { dir, .. }) => self.places[0].of(*dir).slot(),
            Action::Encoding(_) => Slot(0),
            Action::RefreshOrSealBin { dir, .. } | Action::RefreshBinBelow { dir, .. } => dir.slot(),
            Action::SplitDirectory { dir } | Action::RefreshBin { dir, .. } => dir.slot(),
            Action::ReserveInodes { root, .. }
            | Action::ReserveInExisting { root }
            | Action::Batch { root, .. } => root.slot(),
            Action::SetSizes { sizes } => sizes.first().map_or(Slot(0), |(dir, _)| dir.slot()),
            Action::CloneRange { to, .. } => to.slot(),
            Action::Quota(action) => action.home(),
            Action::SetAttr { ino, .. }
            | Action::SetXattr { ino, .. }
            | Action::SetSystem { ino, .. }
            | Action::Retain { ino, .. }
            | Action::Guard { ino, .. }
            | Action::Stage { near: ino, .. }
            | Action::CreateUnnamed { near: ino, .. }
            | Action::NoteRead { ino }
            | Action::NoteListed { ino }
            | Action::CreateStream { ino, .. }
            | Action::RemoveStream { ino, .. }
            | Action::RenameStream { ino, .. }
            | Action::Commit { ino, .. }
            | Action::Space { ino, .. }
            | Action::GrantStripes { near: ino, .. }
            | Action::ForgetReplays { near: ino, .. }
            | Action::NoteScrub { near: ino, .. }
            | Action::Touch { ino, .. }
            | Action::DropOrphan { ino }
            | Action::Drain { ino } => ino.slot(),
            Action::Restripe { new, .. } => InodeId(new.stripe.0).slot(),
            Action::Tier(action) => action.home(),
            Action::Relocate { stripe, .. } => InodeId(stripe.0).slot(),
            Action::ForgetStripes { stripes } | Action::Bury { stripes } | Action::Unbury { stripes } => {
                stripes.first().map_or(InodeId::ROOT.slot(), |first| InodeId(first.0).slot())
            }
            Action::EmptySlot { slot, .. } | Action::SkipIds { slot, .. } => *slot,
            Action::PutClients { slot, .. }
            | Action::EndClientsIn { slot, .. }
            | Action::DropClientsIn { slot, .. } => *slot,
            Action::SetArchive { .. } => Slot(0),
            Action::Arrival(action) => action.home(),
            Action::Repair(patch) => patch.home(),
            Action::Replica { action, .. } => action.home(),
            Action::Clone(action) => action.home(),
            Action::Snapshot(action) => action.home(),
            Action::MakeFilesystem { .. }
            | Action::RemoveFilesystem { .. }
            | Action::ForgetFilesystem { .. }
            | Action::MakeSystem
            | Action::MakeSystemKeepingMtime
            | Action::KeepClient { .. }
            | Action::DisownClients { .. }
            | Action::EndClients { .. }
            | Action::DropClients { .. } => InodeId::ROOT.slot(),
        }
    }

    /// Whether the command is likely to change slots of several shards, where every slot is a shard's own.
    #[must_use]
    pub fn crosses(&self) -> bool {
        let away = |ino: InodeId| ino.slot() != self.home();
        match &self.action {
            Action::Create(Create { node: NodeSpec::DirectoryIn(slot), .. }) => *slot != self.home(),
            // A directory may get a slot of its own.
            Action::Create(create) => create.node.is_directory(),
            Action::Tier(action) => matches!(action, crate::tier::TierAction::SetPolicy { .. }),
            Action::Link { ino, .. } => away(*ino),
            Action::Quota(action) => action.crosses(),
            Action::Remove { seen, .. } => seen.0 != 0 && away(*seen),
            Action::Recycle(Recycle {
                directory: false,
                seen,
                disposal: Disposal::Keep { bin: Some(bin) } | Disposal::KeepSealing { bin: Some(bin), .. },
                ..
            }) => away(*seen) || away(*bin),
            Action::Recycle(Recycle { seen, disposal: Disposal::Purge { .. }, .. }) => away(*seen),
            Action::Recycle(_)
            | Action::RefreshBin { .. }
            | Action::RefreshOrSealBin { .. }
            | Action::RefreshBinBelow { .. } => true,
            Action::Rename { to_dir, seen, .. } => away(self.places[1].of(*to_dir)) || seen.is_some_and(away),
            Action::Clone(action) => matches!(action, CloneAction::Create { .. }),
            Action::Snapshot(action) => action.crosses(),
            Action::Replica { action, .. } => matches!(action, crate::replica::ReplicaAction::Transition(_)),
            Action::SplitDirectory { .. } => true,
            Action::Repair(patch) => !patch.is_probe(),
            Action::Put(put) => {
                let source = match put.source {
                    crate::PutSource::Staged(ino) => Some(ino),
                    crate::PutSource::Content { .. } | crate::PutSource::Laid { .. } => None,
                };
                let aside = put.aside.as_ref().map(|(dir, _)| self.places[1].of(*dir));
                [source, put.seen, aside].into_iter().flatten().any(away)
            }
            Action::CloneRange { from, to, .. } => from.slot() != to.slot(),
            _ => false,
        }
    }
}

/// What came of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// Its outcome.
    pub outcome: Outcome,
    /// The slots whose accounts it changed; none where the answer is that of an earlier try.
    pub accounts: Vec<Slot>,
    /// What it changed about quotas; nothing where the answer is that of an earlier try.
    pub notes: Vec<Note>,
}

/// Reads what the machine answered.
///
/// # Errors
/// [`MapError`] when it is no answer: the machine that made it is of another version.
pub fn applied(encoded: &[u8]) -> Result<Applied, MapError> {
    let (outcome, accounts, notes) = stored::decode_outcome(encoded).map_err(MapError::Broken)?;
    Ok(Applied { outcome, accounts, notes })
}

/// The outcome in what the machine answered.
///
/// # Errors
/// As [`applied`].
pub fn reply_of(encoded: &[u8]) -> Result<Outcome, MapError> {
    applied(encoded).map(|applied| applied.outcome)
}

impl Machine for Namespace {
    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        let command = stored::decode_command(command)?;
        let features = [
            (command.keeps_parents, Feature::ParentLinks),
            (!command.appends.is_empty() && changes_range(&command.action), Feature::ProgressRecords),
            (command.windows_rules, Feature::WindowsRules),
            (command.earliest.is_some(), Feature::SteadyTime),
        ];
        let versions =
            features.into_iter().filter_map(|(is_used, feature)| is_used.then_some(feature.version()));
        Ok(versions.fold(command.action.required_version(), u32::max))
    }

    fn newest_version(&self) -> u32 {
        types::NEWEST_VERSION
    }

    fn refusal(&self) -> Option<Bytes> {
        Some(encode_outcome(&Err(FsError::Io.into())))
    }

    fn unconfirmed_refusal(&self, command: &Bytes) -> Option<Bytes> {
        let is_probe = matches!(Command::decode(command)?.action, Action::Repair(patch) if patch.is_probe());
        is_probe.then(|| encode_outcome(&Err(FsError::Delay.into())))
    }

    fn is_undecodable(&self, key: &[u8], value: &[u8]) -> bool {
        crate::repair::is_unreadable(key, value)
    }

    fn is_shared(&self, key: &[u8]) -> bool {
        let kinds = [snapshots::keys::kind::STATE, clones::keys::kind::LINEAGE, quotas::keys::kind::STATE];
        kinds.contains(&snapshots::keys::kind_of(key)) || crate::id_floor::is_key(key)
    }

    fn likely_reads(&self, command: &Bytes) -> Vec<Vec<u8>> {
        let Some(command) = Command::decode(command) else { return Vec::new() };
        let (fs, home) = (command.fs, command.home());
        match command.action {
            // The file's owner runs a link, so the directory's slot is the remote one.
            Action::Link { dir, .. } => {
                let ino = command.places[0].of(dir);
                let file = FileId { fs, ino };
                let holder = if ino == dir { keys::inode(file) } else { keys::part(file) };
                vec![holder, snapshots::keys::state(fs, home), quotas::keys::state(fs, home)]
            }
            Action::Remove { directory: true, seen, .. } => {
                vec![keys::counters(fs, seen.slot()), keys::account(fs, seen.slot())]
            }
            Action::Rename { seen: Some(ino), .. } => vec![keys::inode(FileId { fs, ino })],
            _ => Vec::new(),
        }
    }

    fn reach(&self, command: &Bytes) -> Option<map::Reach> {
        crate::reach::of(&Command::decode(command)?)
    }

    fn is_counted(&self, key: &[u8]) -> bool {
        !snapshots::keys::is_of_copy(key)
            && !clones::keys::is_whiteout(key)
            && !quotas::keys::is_of_quotas(key)
            && !crate::id_floor::is_key(key)
    }

    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        let command = stored::decode_command(command).map_err(MapError::Broken)?;
        let replay =
            command.request.map(|request| (keys::replay(command.fs, command.home(), &request), request));
        if let Some((key, request)) = &replay
            && let Some(answer) = remembered(map, key, request)?
        {
            let _outcome = stored_reply(&answer)?;
            return Ok(answer);
        }
        let previous = match (&replay, &command.action) {
            // A record orders its replies by step, so with other steps the last would not be the latest.
            (
                Some((_, RequestId { step: 1.., .. })),
                Action::ReserveInodes { .. } | Action::ReserveInExisting { .. } | Action::Batch { .. },
            ) => {
                return Ok(encode_outcome(&Err(FsError::Invalid.into())));
            }
            (Some((key, _)), Action::ReserveInodes { .. } | Action::Batch { .. }) => last_reply(map, key)?,
            _ => None,
        };
        let mut changes = WriteSet::default();
        let below: &dyn OrderedMap = map;
        let mut overlay = Overlay::new(below, &mut changes);
        let home = command.home();
        let Command {
            now, cred, fs, action, appends, places, keeps_parents, windows_rules, earliest, ..
        } = command;
        if appends.len() > APPENDS_PER_COMMAND
            || !(appends.is_empty() || matches!(action, Action::Commit { .. }) || changes_range(&action))
        {
            return Ok(encode_outcome(&Err(FsError::Invalid.into())));
        }
        let preserver = &Preserver::new(fs, home);
        let is_on_stored_keys =
            matches!((&action, fs.0), (Action::EmptySlot { .. }, _) | (Action::Repair(_), 0));
        let inheritance = &Inheritance::new(home, !is_on_stored_keys);
        let mut layer = Layer { map: &mut overlay, inheritance };
        let mut preserving = Hooked { map: &mut layer, hook: preserver };
        // The usage of a filesystem that is being removed goes with it.
        let meter = &Meter::new(fs, home, matches!(action, Action::EmptySlot { .. }));
        let mut metering = Hooked { map: &mut preserving, hook: meter };
        let mut work = Work {
            map: &mut metering,
            meter,
            fs,
            now,
            earliest,
            cred: if windows_rules { cred } else { cred.with_traverse_bypass(false) },
            keeps_parents,
            windows_rules,
            accounts: Accounts::default(),
            preserver,
        };
        let result = run(&mut work, action, places, previous);
        let result = inheritance.finish(&mut work, result);
        let outcome = match preserver.finish(&mut work, result) {
            Ok(reply) => Ok(reply),
            Err(Stop::Fail(failure)) => return Ok(encode_outcome(&Err(failure))),
            Err(Stop::Inconsistent(_)) => return Ok(encode_outcome(&Err(FsError::Io.into()))),
            Err(Stop::Map(error)) => return Err(error),
        };
        let accounts = work.keep_accounts()?;
        let notes = meter.finish(&mut work)?;
        for append in appends {
            remember_append(&mut overlay, &keys::replay(fs, home, &append.request), append)?;
        }
        let reply = encode_outcome(&outcome);
        if let Some((key, request)) = replay {
            let record = remembering(last(map, &key)?, request, reply.clone());
            changes.record(&key, Some(record.encode()));
        }
        for (key, change) in changes.iter() {
            match change {
                Some(value) => map.put(key, value.clone()),
                None => map.delete(key),
            }
        }
        Ok(with_accounts(&reply, &accounts, &notes))
    }
}

fn changes_range(action: &Action) -> bool {
    matches!(action, Action::Space { .. } | Action::CloneRange { .. })
}

/// The outcome in a reply that a replay record holds.
fn stored_reply(encoded: &[u8]) -> Result<Outcome, MapError> {
    let decoded = stored::decode_outcome(encoded).map_err(MapError::Inconsistent)?;
    Ok(decoded.0)
}

/// What is remembered of a client's channel.
fn last(map: &dyn OrderedMap, key: &[u8]) -> Result<Option<Replay>, MapError> {
    map.get(key)?.map(|value| Replay::decode(&value)).transpose()
}

/// The reply to the channel's last request that took effect.
fn last_reply(map: &dyn OrderedMap, key: &[u8]) -> Result<Option<Reply>, MapError> {
    let reply = last(map, key)?.and_then(|mut last| last.replies.pop());
    Ok(reply.map(|(_, reply)| stored_reply(&reply)).transpose()?.and_then(Result::ok))
}

/// The answer to a request that took effect before.
fn remembered(map: &dyn OrderedMap, key: &[u8], request: &RequestId) -> Result<Option<Bytes>, MapError> {
    let Some(last) = last(map, key)? else { return Ok(None) };
    let forgotten = || Some(encode_outcome(&Err(Failure::Fs(FsError::StaleRequest))));
    match request.sequence.cmp(&last.sequence) {
        Ordering::Greater => return Ok(None),
        Ordering::Less => return Ok(forgotten()),
        Ordering::Equal => {}
    }
    if let Some((_, reply)) = last.replies.iter().find(|(step, _)| *step == request.step) {
        return Ok(Some(reply.clone()));
    }
    // A step before the oldest that is remembered may have been forgotten.
    let full = last.replies.len() == Replay::STEPS_MAX;
    let oldest = last.replies.first().is_some_and(|(step, _)| request.step < *step);
    Ok(if full && oldest { forgotten() } else { None })
}

/// The outcome that the command's request had when it took effect, if it did. Of the request's sequence the low 32 bits
/// count, which is all that some clients say of it.
///
/// # Errors
/// Those of the map.
pub fn first_answer(map: &dyn OrderedMap, command: &Command) -> Result<Option<Outcome>, MapError> {
    first_answer_in(map, command, command.home())
}

/// Whether `slot` has an answer to the command's request, if only that its channel has gone on.
pub(crate) fn is_answered(map: &dyn OrderedMap, command: &Command, slot: Slot) -> Result<bool, MapError> {
    let Some(request) = &command.request else { return Ok(false) };
    Ok(remembered(map, &keys::replay(command.fs, slot, request), request)?.is_some())
}

/// As [`first_answer`], if the command was at home in `slot`.
pub(crate) fn first_answer_in(
    map: &dyn OrderedMap,
    command: &Command,
    slot: Slot,
) -> Result<Option<Outcome>, MapError> {
    let Some(request) = &command.request else { return Ok(None) };
    stored_outcome(map, &keys::replay(command.fs, slot, request), request)
}

/// How much of a write, allocation or reflink is in `file`. The request is matched as by [`first_answer`].
///
/// # Errors
/// Those of the map.
pub fn progress(map: &dyn OrderedMap, file: FileId, request: &RequestId) -> Answer<Option<Appended>> {
    match stored_outcome(map, &keys::replay(file.fs, file.ino.slot(), request), request)? {
        Some(Ok(Reply::Appended(done))) => Ok(Some(done)),
        _ => Ok(None),
    }
}

fn stored_outcome(
    map: &dyn OrderedMap,
    key: &[u8],
    request: &RequestId,
) -> Result<Option<Outcome>, MapError> {
    let Some(last) = last(map, key)? else { return Ok(None) };
    if last.sequence as u32 != request.sequence as u32 {
        return Ok(None);
    }
    let reply = last.replies.iter().find(|(step, _)| *step == request.step);
    reply.map(|(_, reply)| reply_of(reply)).transpose()
}

/// An append is done; of a channel that has gone on since nobody asks for it again.
fn remember_append(map: &mut dyn OrderedMapMut, key: &[u8], append: Append) -> Result<(), MapError> {
    let Append { request, done } = append;
    let last = last(map, key)?;
    if last.as_ref().is_some_and(|last| last.sequence > request.sequence) {
        return Ok(());
    }
    let reply = encode_outcome(&Ok(Reply::Appended(done)));
    map.put(key, remembering(last, request, reply).encode());
    Ok(())
}

/// How far an append to `file` has come that was written back, or a part of it.
///
/// # Errors
/// [`FsError::StaleRequest`] when its channel has gone on since; those of the map.
pub fn appended(map: &dyn OrderedMap, file: FileId, request: &RequestId) -> Answer<Option<Appended>> {
    let key = keys::replay(file.fs, file.ino.slot(), request);
    let Some(answer) = remembered(map, &key, request)? else { return Ok(None) };
    match reply_of(&answer)? {
        Ok(Reply::Appended(done)) => Ok(Some(done)),
        Ok(_) => Err(FsError::Invalid.into()),
        Err(Failure::Fs(error)) => Err(error.into()),
        Err(_) => Err(FsError::Io.into()),
    }
}

/// What is remembered once `reply` is the answer to `request`: the steps of one request stay together, as
/// the whole request is what a client sends again.
fn remembering(last: Option<Replay>, request: RequestId, reply: Bytes) -> Replay {
    let mut record = last
        .filter(|last| last.sequence == request.sequence)
        .unwrap_or(Replay { sequence: request.sequence, replies: Vec::new() });
    record.replies.retain(|(step, _)| *step != request.step);
    let at = record.replies.partition_point(|(step, _)| *step < request.step);
    record.replies.insert(at, (request.step, reply));
    if record.replies.len() > Replay::STEPS_MAX {
        record.replies.remove(0);
    }
    record
}

fn run(work: &mut Work<'_>, action: Action, places: [Place; 2], previous: Option<Reply>) -> Step<Reply> {
    match action {
        Action::ReserveInodes { root, extends } => crate::batch::reserve(work, previous, root, extends),
        Action::ReserveInExisting { root } => crate::batch::reserve_in_existing(work, root),
        Action::Batch { root, steps } => crate::batch::apply(work, previous, root, steps),
        Action::MakeFilesystem { name, hash_key } => filesystem::make(work, &name, hash_key),
        Action::RemoveFilesystem { id, retained } => removal::remove(work, id, retained),
        Action::EmptySlot { slot, from, inodes } => removal::empty(work, slot, &from, inodes),
        Action::ForgetFilesystem { id } => removal::forget(work, id),
        Action::SetArchive { revision, value } => snapshots::archive::set(work, revision, value),
        Action::Arrival(action) => crate::arrival::run(work, action),
        Action::Repair(patch) => crate::repair::run(work, patch),
        Action::Replica { epoch, action } => crate::replica::run(work, epoch, action),
        Action::Clone(action) => clones::run(work, action),
        Action::Snapshot(action) => snapshots::run(work, action),
        Action::Create(args) => create::create(work, places[0], args),
        Action::Quota(action) => quotas::run(work, action),
        Action::Link { ino, dir, name } => link::link(work, places[0], ino, dir, name),
        Action::Remove { dir, name, directory, seen, keep } => {
            remove::remove(work, places[0], dir, &name, directory, seen, keep)
        }
        Action::Recycle(args) => recycle::run(work, places[0], &args),
        Action::RefreshBin { index, dir } => recycle::refresh(work, index, dir, None),
        Action::RefreshOrSealBin { index, dir } => recycle::refresh(work, index, dir, Some(&[])),
        Action::RefreshBinBelow { index, dir, above } => {
            recycle::refresh(work, index, dir, Some(above.as_slice()))
        }
        Action::Rename { from_dir, from_name, to_dir, to_name, exists, seen, keep } => rename::rename(
            work,
            places,
            rename::Rename { from_dir, from_name, to_dir, to_name, exists, seen, keep },
        ),
        Action::SetAttr { ino, set, may_write, if_ctime } => {
            setattr::setattr(work, ino, &set, may_write, if_ctime)
        }
        Action::SetXattr { ino, name, value, must_exist } => xattr::set(work, ino, &name, value, must_exist),
        Action::Stage { near, mode } => stage::stage(work, near, mode),
        Action::CreateUnnamed { near, modes, uid } => {
            crate::commands::unnamed::create(work, near, modes, uid)
        }
        Action::NoteRead { ino } => setattr::note_read(work, ino),
        Action::NoteListed { ino } => setattr::note_listed(work, ino),
        Action::CreateStream { ino, name } => stream::create(work, ino, &name),
        Action::RemoveStream { ino, name, seen, keep } => stream::remove(work, ino, &name, seen, keep),
        Action::RenameStream { ino, from, to, seen } => stream::rename(work, ino, &from, &to, seen),
        Action::Put(args) => put::put(work, places, args),
        Action::SplitDirectory { dir } => work.split(dir),
        Action::Encoding(action) => crate::encoding::run(work, action),
        Action::SetSizes { sizes } => crate::sizes::set(work, &sizes),
        Action::MakeSystem => system::make(work, false),
        Action::MakeSystemKeepingMtime => system::make(work, true),
        Action::SetSystem { ino, name, value, if_content, if_value } => {
            system::set(work, ino, &name, value, if_content, if_value)
        }
        Action::Retain { ino, retention, bypass, seen } => {
            retention::retain(work, ino, retention, bypass, seen)
        }
        Action::Guard { ino, guard } => retention::guard(work, ino, guard),
        commit @ Action::Commit { .. } => commit::commit(work, commit),
        Action::Space { ino, range, space, extend } => space::space(work, ino, range, space, extend),
        Action::CloneRange { from, from_offset, to, to_offset, length } => clone_range::clone_range(
            work,
            &clone_range::CloneRange { from, from_offset, to, to_offset, length },
        ),
        Action::Relocate { key, stripe, new, moves } => {
            relocate::relocate(work, &key, stripe, new.as_ref(), &moves)
        }
        Action::SkipIds { slot, floor } => crate::id_floor::skip(work, slot, floor),
        Action::GrantStripes { near, count } => stripes::grant(work, near, count),
        Action::DropOrphan { ino } => drain::drop_orphan(work, ino),
        Action::Drain { ino } => drain::drain(work, ino),
        Action::ForgetStripes { stripes } => stripes::forget(work, &stripes),
        Action::Restripe { from, new } => stripes::restripe(work, from, &new),
        Action::Bury { stripes } => stripes::bury(work, &stripes),
        Action::Tier(action) => crate::tier::run(work, action),
        Action::Unbury { stripes } => stripes::unbury(work, &stripes),
        Action::NoteScrub { near, scrub } => {
            work.put(&keys::scrub(near.slot()), &scrub);
            Ok(Reply::Done)
        }
        Action::ForgetReplays { channels, near } => client::forget_replays(work, &channels, near),
        Action::KeepClient { client, holds, kept } => client::keep(work, client, holds, kept),
        Action::DisownClients { clients } => client::disown(work, &clients),
        Action::EndClients { clients } => client::end(work, Slot(0), &clients),
        Action::DropClients { clients } => client::drop_ended(work, Slot(0), &clients),
        Action::PutClients { slot, clients, holds, kept } => {
            client::replace(work, slot, &clients, &crate::records::Client { holds, kept })
        }
        Action::EndClientsIn { slot, clients } => client::end(work, slot, &clients),
        Action::DropClientsIn { slot, clients } => client::drop_ended(work, slot, &clients),
        Action::Touch { ino, at, change_at_least } => setattr::touch(work, ino, at, change_at_least),
    }
}

#[cfg(test)]
mod tests;
