//! Commands, and how they travel.

mod content;

pub use content::{Changed, Extent, Move, NewStripe, Seen};

use crate::records::{Kept, Scrub};
use crate::split::Place;
use bytes::Bytes;
use locking::Holds;
use serde::{Deserialize, Serialize};
use types::{
    ByteRange, Cred, Device, FsId, Guard, InodeId, Mode, Name, RequestId, Retention, SetAttr, Slot, StripeId,
    Time, XattrName,
};

/// A change of one filesystem on behalf of somebody.
#[derive(Clone, Debug)]
pub struct Command {
    /// The present, as the proposer saw it.
    pub now: Time,
    /// On whose behalf.
    pub cred: Cred,
    /// The end client's identity of the change.
    pub request: Option<RequestId>,
    /// The filesystem.
    pub fs: FsId,
    /// The change.
    pub action: Action,
    /// The progress that it makes for clients' requests, at most [`APPENDS_PER_COMMAND`]. Only with [`Action::Commit`],
    /// [`Action::Space`] and [`Action::CloneRange`].
    pub appends: Vec<Append>,
    /// Where the proposer has seen that the [names](Action::names) belong.
    pub places: [Place; 2],
    /// Whether the cluster is at version 2. The command is then logged in version 4, and records primary parents.
    pub keeps_parents: bool,
    /// Whether the cluster is at version 7. The command is then logged in version 7, keeps system ACLs, and follows
    /// the newer rules for inheritance and chmod.
    pub windows_rules: bool,
    /// The time by which locks and retention end, if `now` may be ahead. The command is then logged in version 13,
    /// which implies `windows_rules`.
    pub earliest: Option<Time>,
}

impl Command {
    /// One that no client will ask for again.
    #[must_use]
    pub fn new(now: Time, cred: Cred, fs: FsId, action: Action) -> Command {
        Command {
            now,
            cred,
            request: None,
            fs,
            action,
            appends: Vec::new(),
            places: Default::default(),
            keeps_parents: false,
            windows_rules: false,
            earliest: None,
        }
    }
}

/// Most appends that one command can note.
pub const APPENDS_PER_COMMAND: usize = 32;

/// The record of an append or another change of a file's bytes, for a client that has lost the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Append {
    /// Which change of which client.
    pub request: RequestId,
    /// What is in the file with this command.
    pub done: Appended,
}

/// How much of such a change is in the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Appended {
    /// Where in the file its bytes go.
    pub offset: u64,
    /// So many of them, the first, are in the file.
    pub bytes: u64,
    /// That is all of them.
    pub whole: bool,
}

/// What to change.
#[derive(Clone, Debug)]
pub enum Action {
    /// Makes a filesystem with its root; the identity of an existing one of that name comes back.
    MakeFilesystem {
        /// Its name.
        name: String,
        /// The key of the hash in its cookies, chosen at random by the proposer.
        hash_key: [u8; 16],
    },
    /// Takes a filesystem's name and makes its tree unreachable. What it has is removed by [`Action::EmptySlot`], slot by
    /// slot, and then it is forgotten.
    ///
    /// A filesystem that has clones is only retired, and the reply is [`crate::Reply::Filesystem`].
    RemoveFilesystem {
        /// Which.
        id: FsId,
        /// Also what is retained in it.
        retained: bool,
    },
    /// Goes on with removing what a filesystem that is being removed has in a slot. First all inodes of all its slots:
    /// no command that is on its way finds anything to change then.
    EmptySlot {
        /// The slot.
        slot: Slot,
        /// Where to go on: the key that the last step told, or nothing.
        from: Bytes,
        /// Remove the inodes only.
        inodes: bool,
    },
    /// Nothing is left of a filesystem that was being removed.
    ForgetFilesystem {
        /// Which.
        id: FsId,
    },
    /// Replaces the filesystem's archive record. Fails with `Busy` unless its revision is the one before.
    SetArchive {
        /// The new revision.
        revision: u64,
        /// The new content.
        value: Bytes,
    },
    /// A step of a restore from an archive.
    Arrival(crate::arrival::ArrivalAction),
    /// Creates a clone, or does background work for one.
    Clone(crate::clones::CloneAction),
    /// Takes, deletes or restores a snapshot.
    Snapshot(crate::snapshots::SnapshotAction),
    /// Makes an inode and its first name.
    Create(Create),
    /// Changes how filesystems are compressed and encrypted.
    Encoding(crate::encoding::EncodingAction),
    /// Sets or removes a quota, or keeps its usage.
    Quota(crate::quotas::QuotaAction),
    /// Gives an inode another name.
    Link {
        /// The inode.
        ino: InodeId,
        /// The directory.
        dir: InodeId,
        /// The name.
        name: Name,
    },
    /// Removes a name.
    Remove {
        /// The directory.
        dir: InodeId,
        /// The name.
        name: Name,
        /// Whether the name has to be a directory's; else it must not be.
        directory: bool,
        /// The inode that the proposer saw there, and whether it is open. Another one is answered
        /// with [`crate::Failure::Moved`].
        seen: InodeId,
        /// Keep the inode as an orphan if this was its last name.
        keep: bool,
    },
    /// Moves a name.
    Rename {
        /// From this directory.
        from_dir: InodeId,
        /// And this name.
        from_name: Name,
        /// To this directory.
        to_dir: InodeId,
        /// And this name.
        to_name: Name,
        /// What to do about a target.
        exists: Exists,
        /// The inode that the proposer saw at the target.
        seen: Option<InodeId>,
        /// Keep a replaced inode as an orphan if this was its last name.
        keep: bool,
    },
    /// Changes attributes.
    SetAttr {
        /// The inode.
        ino: InodeId,
        /// What to change.
        set: SetAttr,
        /// The caller's right to write was decided when it opened the file.
        may_write: bool,
        /// Only while the inode's ctime is this.
        if_ctime: Option<Time>,
    },
    /// Sets or removes (no value) an extended attribute.
    SetXattr {
        /// The inode.
        ino: InodeId,
        /// Its name.
        name: XattrName,
        /// Its value.
        value: Option<Bytes>,
        /// `Some(true)`: it must be there; `Some(false)`: it must not.
        must_exist: Option<bool>,
    },
    /// Creates an empty named stream.
    CreateStream {
        /// The file or directory.
        ino: InodeId,
        /// The stream's name.
        name: Name,
    },
    /// Removes a named stream. The proposer has checked the caller's right.
    RemoveStream {
        /// The file or directory.
        ino: InodeId,
        /// The stream's name as it is stored.
        name: Name,
        /// The hidden file that the name must lead to.
        seen: InodeId,
        /// Keep the hidden file as an orphan.
        keep: bool,
    },
    /// Gives a named stream a name that is free. The proposer has checked the caller's right.
    RenameStream {
        /// The file or directory.
        ino: InodeId,
        /// The stream's name as it is stored.
        from: Name,
        /// Its new name.
        to: Name,
        /// The hidden file that `from` must lead to.
        seen: InodeId,
    },
    /// Makes a file without a name, an orphan, in the slot of a directory and as if in it.
    Stage {
        /// The directory.
        near: InodeId,
        /// Permission bits, after the umask.
        mode: Mode,
    },
    /// Gives a name to a whole file.
    Put(Put),
    /// Makes the system directory, or finds it.
    MakeSystem,
    /// Sets or removes (no value) a system attribute.
    SetSystem {
        /// The inode.
        ino: InodeId,
        /// Its name.
        name: Name,
        /// Its value.
        value: Option<Bytes>,
        /// Only while the file has this content.
        if_content: Option<u64>,
        /// Only while the value is this, or there is none.
        if_value: Option<Option<Bytes>>,
    },
    /// Retains a file, for another time than before or not any more where that may be.
    Retain {
        /// The file.
        ino: InodeId,
        /// How.
        retention: Retention,
        /// Whoever asks may go around governance.
        bypass: bool,
        /// Only while it is retained so.
        seen: Option<Retention>,
    },
    /// Guards a directory on the way to what is retained, beside what guards it already; `None`: not any more.
    Guard {
        /// The directory.
        ino: InodeId,
        /// How.
        guard: Option<Guard>,
    },
    /// Makes written data part of the file. Bytes of stripes must be durable before this is proposed.
    Commit {
        /// The file.
        ino: InodeId,
        /// Stripes that extents of this command refer to for the first time; later ones may refer to
        /// further parts of them.
        stripes: Vec<NewStripe>,
        /// The runs, in order, without overlap.
        extents: Vec<Extent>,
        /// The whole content instead of extents, up to 4 KiB.
        inline: Option<Bytes>,
        /// The file is at least this long afterwards.
        size_at_least: u64,
        /// The change attribute is at least this afterwards: what readers of the unwritten data saw.
        change_at_least: u64,
        /// When the data were written; `None` where nobody's write but a rearrangement.
        written: Option<Time>,
        /// The caller writes: setuid, setgid and capabilities fall as they do for it. Asked for before
        /// the bytes are taken, as what they allowed must not outlive the content it was given for.
        drop_privileges: bool,
    },
    /// Reserves, frees or zeroes a range.
    Space {
        /// The file.
        ino: InodeId,
        /// Which bytes.
        range: ByteRange,
        /// What to do with them.
        space: Space,
        /// Extend the file over the range.
        extend: bool,
    },
    /// Shares a range of one file with another, by reference.
    CloneRange {
        /// The source.
        from: InodeId,
        /// Its first byte.
        from_offset: u64,
        /// The destination.
        to: InodeId,
        /// Its first byte.
        to_offset: u64,
        /// Bytes.
        length: u64,
    },
    /// Moves bytes of files into a stripe, which must be durable before this is proposed. Nobody sees a
    /// change: neither size nor times nor change attribute. What is not any more as it was seen stays where it is.
    Relocate {
        /// The key of the digests in `moves`, drawn at random by the proposer.
        key: [u8; 16],
        /// Where they go, in the slot of the files.
        stripe: StripeId,
        /// The stripe itself, in the first command that refers to it; taken over if any move has an effect.
        new: Option<NewStripe>,
        /// What goes where in the stripe, in order and without overlap, there and in each file; nothing is of the stripe itself.
        moves: Vec<Move>,
    },
    /// Grants stripe identities in the slot of an inode.
    GrantStripes {
        /// The inode whose slot they are of.
        near: InodeId,
        /// How many.
        count: u32,
    },
    /// The orphan is no longer open.
    DropOrphan {
        /// The inode.
        ino: InodeId,
    },
    /// Goes on with what is left to be done about an inode.
    Drain {
        /// The inode.
        ino: InodeId,
    },
    /// The chunks of these garbage stripes are gone from their drives.
    ForgetStripes {
        /// The stripes.
        stripes: Vec<StripeId>,
    },
    /// Moves stripes to the object tier, or keeps its records.
    Tier(crate::tier::TierAction),
    /// A live stripe has been re-encoded: its record gets the new place, and its pieces and extents stay.
    Restripe {
        /// The group that the record must name, unless it has the new place already.
        from: types::GroupId,
        /// The stripe and its new place.
        new: NewStripe,
    },
    /// Whichever of these stripes of one slot, granted before, no filesystem knows will never be committed: see
    /// [`crate::Reply::Buried`]. What drives have of them may be freed then.
    Bury {
        /// The stripes.
        stripes: Vec<StripeId>,
    },
    /// Who was granted these stripes of one slot is gone: nobody could commit them any more.
    Unbury {
        /// The stripes.
        stripes: Vec<StripeId>,
    },
    /// Notes how far the stripes of the slot of `near` have been read again.
    NoteScrub {
        /// An inode of the slot.
        near: InodeId,
        /// What to note.
        scrub: Scrub,
    },
    /// Nobody will retry what was sent on these channels: replays in the slot of `near` are forgotten.
    ForgetReplays {
        /// At most [`types::limits::COMMAND_KEYS_MAX`].
        channels: Vec<Channels>,
        /// An inode of the slot.
        near: InodeId,
    },
    /// Remembers a client over restarts; what is `None` stays as it is. A client of whom there is nothing to know is
    /// forgotten.
    KeepClient {
        /// The client.
        client: u128,
        /// The kinds of state that it may have.
        holds: Option<Holds>,
        /// What a head has to know of it.
        kept: Option<Kept>,
    },
    /// These clients have nothing any more; what heads keep of them stays.
    DisownClients {
        /// At most [`types::limits::COMMAND_KEYS_MAX`].
        clients: Vec<u128>,
    },
    /// The clients have ended, and are remembered only until their replays are forgotten.
    EndClients {
        /// At most [`types::limits::COMMAND_KEYS_MAX`].
        clients: Vec<u128>,
    },
    /// Of clients that have ended nothing is left.
    DropClients {
        /// At most [`types::limits::COMMAND_KEYS_MAX`].
        clients: Vec<u128>,
    },
    /// Replaces the records of clients in the slot in which a shard group keeps them. An empty record is deleted.
    PutClients {
        /// The slot.
        slot: Slot,
        /// At most [`types::limits::COMMAND_KEYS_MAX`], or one with `kept`.
        clients: Vec<u128>,
        /// The kinds of state that each may have.
        holds: Holds,
        /// The rest of the record.
        kept: Option<Kept>,
    },
    /// [`Action::EndClients`] in any slot.
    EndClientsIn {
        /// The slot.
        slot: Slot,
        /// At most [`types::limits::COMMAND_KEYS_MAX`].
        clients: Vec<u128>,
    },
    /// [`Action::DropClients`] in any slot.
    DropClientsIn {
        /// The slot.
        slot: Slot,
        /// At most [`types::limits::COMMAND_KEYS_MAX`].
        clients: Vec<u128>,
    },
    /// Creates a regular file without a name, which [`Action::Link`] can give it.
    CreateUnnamed {
        /// The directory that it inherits from.
        near: InodeId,
        /// Its permission bits after the umask, and before.
        modes: (Mode, Mode),
        /// Its owner: the caller, unless that is root.
        uid: u32,
    },
    /// Makes a shard's new inodes and stripes continue above a floor. In slot 0, it also skips the numbers of
    /// filesystems and snapshots.
    SkipIds {
        /// The shard's first slot.
        slot: types::Slot,
        /// The highest sequence that may have been given out.
        floor: u64,
    },
    /// Sets a regular file's access time to the command's time, and nothing else.
    NoteRead {
        /// The file.
        ino: InodeId,
    },
    /// Sets a directory's access time to the command's time, and nothing else.
    NoteListed {
        /// The directory.
        ino: InodeId,
    },
    /// The time of the last change of a file is at least what was said of it.
    Touch {
        /// The file.
        ino: InodeId,
        /// When it was changed last.
        at: Time,
        /// The change attribute is at least this afterwards.
        change_at_least: u64,
    },
    /// From now on new names of a directory go to parts of it in other slots. Nobody sees a change.
    SplitDirectory {
        /// The directory.
        dir: InodeId,
    },
    /// Reserves inode numbers for the batches of the request's channel, in the slot of a directory.
    ReserveInodes {
        /// The directory. For a first range it must be empty, and the caller's.
        root: InodeId,
        /// Add a range to the channel's reservation.
        extends: bool,
    },
    /// Like a first [`Action::ReserveInodes`], in a directory that may have entries and another owner.
    ReserveInExisting {
        /// The directory. The caller must be allowed to list it and to add files.
        root: InodeId,
    },
    /// Makes changes below a directory in order, all or none, within the reservation of the request's channel.
    Batch {
        /// The directory.
        root: InodeId,
        /// Each change with its time.
        steps: Vec<(Time, crate::BatchStep)>,
    },
    /// Removes a name, into or out of the recycle bin.
    Recycle(crate::recycle::Recycle),
    /// As [`Action::RefreshBin`], but seals a bin whose entries further users could then reach.
    RefreshOrSealBin {
        /// The index of the recycle bin.
        index: InodeId,
        /// The directory.
        dir: InodeId,
    },
    /// As [`Action::RefreshOrSealBin`], which names no barriers.
    RefreshBinBelow {
        /// The index of the recycle bin.
        index: InodeId,
        /// The directory.
        dir: InodeId,
        /// The barriers above it.
        above: Vec<crate::recycle::barriers::Barrier>,
    },
    /// Gives a directory's bin, if it has one, the directory's permissions and project.
    RefreshBin {
        /// The index of the recycle bin.
        index: InodeId,
        /// The directory.
        dir: InodeId,
    },
    /// A step of replication into the filesystem.
    Replica {
        /// See [`crate::replica::Replication::epoch`].
        epoch: u64,
        /// The step.
        action: crate::replica::ReplicaAction,
    },
    /// Stores the sizes of directories, and deletes the records of those that are gone.
    SetSizes {
        /// At most [`crate::sizes::PER_COMMAND`]. The command is at home with the first.
        sizes: Vec<(InodeId, crate::sizes::Size)>,
    },
    /// Like [`Action::MakeSystem`], but keeps the root's modification time, since no client sees the new entry.
    MakeSystemKeepingMtime,
    /// One step of `plexus fsck --repair`.
    Repair(crate::repair::Patch),
}

/// Channels of a client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Channels {
    /// The client.
    pub client: u128,
    /// The first channel.
    pub first: u32,
    /// The last one.
    pub last: u32,
}

impl Action {
    /// The names that it changes, each with its directory; it is at home where the first one is.
    #[must_use]
    pub fn names(&self) -> [Option<(InodeId, &Name)>; 2] {
        match self {
            Action::Create(Create { dir, name, .. })
            | Action::Link { dir, name, .. }
            | Action::Recycle(crate::recycle::Recycle { dir, name, .. })
            | Action::Remove { dir, name, .. } => [Some((*dir, name)), None],
            Action::Rename { from_dir, from_name, to_dir, to_name, .. } => {
                [Some((*from_dir, from_name)), Some((*to_dir, to_name))]
            }
            Action::Put(put) => {
                [Some((put.dir, &put.name)), put.aside.as_ref().map(|(dir, name)| (*dir, name))]
            }
            _ => [None, None],
        }
    }

    /// What it asks of the space that is left for logs and maps.
    #[must_use]
    pub fn claim(&self) -> Claim {
        match self {
            Action::MakeFilesystem { .. }
            | Action::Create(_)
            | Action::Link { .. }
            | Action::Stage { .. }
            | Action::CreateUnnamed { .. }
            | Action::CreateStream { .. }
            | Action::MakeSystem
            | Action::MakeSystemKeepingMtime
            | Action::SplitDirectory { .. }
            | Action::SetSizes { .. }
            | Action::ReserveInodes { .. }
            | Action::ReserveInExisting { .. }
            | Action::CloneRange { .. } => Claim::New,
            // What is staged has been taken already; without a name it would be lost.
            Action::Put(put) if matches!(put.source, PutSource::Staged(_)) => Claim::Other,
            Action::Clone(crate::clones::CloneAction::Create { .. }) => Claim::New,
            // A mount has acknowledged it already.
            Action::Batch { .. } => Claim::Other,
            Action::Arrival(crate::arrival::ArrivalAction::Declare { .. }) => Claim::New,
            Action::SetArchive { .. } | Action::Arrival(_) => Claim::Other,
            Action::Replica { action, .. } => action.claim(),
            Action::Snapshot(action) if action.is_new() => Claim::New,
            Action::Encoding(crate::encoding::EncodingAction::MakeFilesystem { .. }) => Claim::New,
            Action::Put(_) => Claim::New,
            Action::SetSystem { value, .. } if value.is_some() => Claim::New,
            Action::SetXattr { value, .. } if value.is_some() => Claim::New,
            Action::Space { space, .. } if *space != Space::Punch => Claim::New,
            Action::Rename { exists: Exists::Whiteout, .. } => Claim::New,
            Action::SetAttr { set, .. } if set.size.is_none() => Claim::Other,
            Action::Rename { .. }
            | Action::Retain { .. }
            | Action::Guard { .. }
            | Action::NoteRead { .. }
            | Action::NoteListed { .. }
            | Action::Quota(_)
            | Action::Relocate { .. }
            | Action::RenameStream { .. }
            | Action::Restripe { .. }
            | Action::NoteScrub { .. }
            | Action::Tier(_)
            | Action::Repair(_)
            | Action::Bury { .. }
            | Action::Unbury { .. } => Claim::Other,
            // What is committed was promised, and what a client may have has to be known before it can remove anything.
            _ => Claim::Freeing,
        }
    }
}

/// What a command asks of the space that is left for logs and maps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Claim {
    /// It is for something new: refused where space is short.
    New,
    /// It neither needs nor frees anything to speak of: refused where it could use up what freeing needs. An NFS client
    /// that removes an open file renames it.
    Other,
    /// It frees space, or was promised that it fits.
    Freeing,
}

/// An inode to make.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Create {
    /// The directory.
    pub dir: InodeId,
    /// The name.
    pub name: Name,
    /// What to make.
    pub node: NodeSpec,
    /// Permission bits, after the umask.
    pub mode: Mode,
    /// Further attributes.
    pub set: SetAttr,
    /// What to do about an existing one.
    pub exists: Exists,
    /// Of an exclusive create (RFC 8881 18.16.3).
    pub verifier: Option<[u8; 8]>,
}

/// What to make.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NodeSpec {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link to this.
    Symlink(Bytes),
    /// A FIFO.
    Fifo,
    /// A socket.
    Socket,
    /// A character device.
    CharDevice(Device),
    /// A block device.
    BlockDevice(Device),
    /// A directory that shares its slot with others, where it would have one of its own: it gets one of so many, a power of
    /// two, which lie evenly apart.
    DirectoryAmong(u32),
    /// A directory in this slot, at any depth.
    DirectoryIn(Slot),
}

impl NodeSpec {
    /// Whether it is any kind of directory.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        matches!(self, NodeSpec::Directory | NodeSpec::DirectoryAmong(_) | NodeSpec::DirectoryIn(_))
    }
}

/// What to do about an existing name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Exists {
    /// Fail.
    Fail,
    /// Create: take it as it is. Rename: replace it.
    Accept,
    /// Rename: the two change places.
    Exchange,
    /// Rename: fail. A file is moved also when it is retained, as heads do with versions.
    Restore,
    /// Rename: replace it, and leave a whiteout (character device 0:0) at the old name.
    Whiteout,
}

/// A whole file and the name that it gets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Put {
    /// The directory.
    pub dir: InodeId,
    /// The name.
    pub name: Name,
    /// The file.
    pub source: PutSource,
    /// System attributes that it gets.
    pub values: Vec<(Name, Bytes)>,
    /// The condition.
    pub only: PutIf,
    /// The inode that the proposer saw at the name. Another one is answered with [`crate::Failure::Moved`].
    pub seen: Option<InodeId>,
    /// Keep it as an orphan if this was its last name.
    pub keep: bool,
    /// Give it this name in this directory instead, whoever may change that, and also when it is retained.
    pub aside: Option<(InodeId, Name)>,
    /// What keeps the new file as it is from now on.
    pub retention: Retention,
}

/// The file of a [`Put`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PutSource {
    /// An orphan that [`Action::Stage`] has made.
    Staged(InodeId),
    /// A new one, of at most 4 KiB.
    Content {
        /// All of it.
        data: Bytes,
        /// Permission bits, after the umask.
        mode: Mode,
    },
    /// A new one, whose bytes are in this command or in stripes in the slot of the directory or of a part of it, durable before this is
    /// proposed.
    Laid {
        /// Stripes that its extents refer to.
        stripes: Vec<NewStripe>,
        /// Its runs, in order, without overlap.
        extents: Vec<Extent>,
        /// Permission bits, after the umask.
        mode: Mode,
    },
}

/// The condition of a [`Put`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PutIf {
    /// None.
    Any,
    /// The name is free.
    Absent,
    /// It is this inode's, with this content.
    Is {
        /// The inode.
        ino: InodeId,
        /// Its content.
        content: u64,
    },
}

/// What happens to a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Space {
    /// Holes become reserved.
    Reserve,
    /// Data become holes.
    Punch,
    /// Everything becomes reserved zeros.
    Zero,
}
