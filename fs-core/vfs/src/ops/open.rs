//! Opening a file.

use crate::DirChange;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{Attr, FileId, Mode, Name, SetAttr};

/// An open: the file, what may be done, on whose behalf. Unique among those of a frontend's life.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct OpenId(pub u64);

impl OpenId {
    /// An owner's ID has the owner in the top byte, then twelve bits for the tenure, and a counter of this many bits.
    pub const COUNTER_BITS: u32 = 44;

    /// Whether the same tenure of an owner has given out this ID after `earlier`.
    #[must_use]
    pub fn follows(self, earlier: OpenId) -> bool {
        self > earlier && (self.0 >> Self::COUNTER_BITS) == (earlier.0 >> Self::COUNTER_BITS)
    }
}

/// What an open may do, or denies to others (NFSv4 share reservations).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct OpenAccess {
    /// Read.
    pub read: bool,
    /// Write.
    pub write: bool,
}

/// What to open.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OpenTarget {
    /// A known file.
    File(FileId),
    /// An entry of a directory.
    Entry {
        /// The directory.
        dir: FileId,
        /// The name in it.
        name: Name,
    },
}

/// What to do when the name is there already.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum CreateHow {
    /// Open what is there (O_CREAT); its attributes stay, but `set.size` applies.
    Unchecked,
    /// Fail with [`types::FsError::Exists`] (O_CREAT | O_EXCL).
    Guarded,
    /// Open it if it was made by this very verifier, else fail with [`types::FsError::Exists`]
    /// (RFC 8881 18.16.3).
    Exclusive([u8; 8]),
}

/// A file to make when there is none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Create {
    /// What to do when there is one.
    pub how: CreateHow,
    /// Permission bits, after the umask.
    pub mode: Mode,
    /// Further attributes to give it at once.
    pub set: SetAttr,
}

/// Needs the rights that `access` says, on an existing file; none on one that it makes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Open {
    /// What to open.
    pub target: OpenTarget,
    /// What the open may do; neither is allowed (it then only holds the inode).
    pub access: OpenAccess,
    /// What it denies to others.
    pub deny: OpenAccess,
    /// Make it when it is not there; only with [`OpenTarget::Entry`].
    pub create: Option<Create>,
    /// Cut an existing file to nothing (O_TRUNC); needs the right to write.
    pub truncate: bool,
    /// The open is a claim of what this client had before a restart; [`types::FsError::NoGrace`] when it is owed
    /// nothing (any more).
    pub reclaim: bool,
    /// Execution is enough to read (a kernel client pages in a program).
    pub for_execution: bool,
}

impl Open {
    /// The size that a file is given which is there already.
    #[must_use]
    pub fn size(&self) -> Option<u64> {
        if self.truncate { Some(0) } else { self.create.as_ref()?.set.size }
    }
}

/// What was opened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenReply {
    /// The open.
    pub open: OpenId,
    /// The file.
    pub attr: Attr,
    /// Whether it was made by this request.
    pub created: bool,
    /// The change of the directory, with [`OpenTarget::Entry`].
    pub dir: Option<DirChange>,
    /// For how long from the request on nobody changes attributes or name of a file that was made without this being told
    /// before ([`crate::HeadCallback::Invalidate`]).
    pub trust: Duration,
}

/// The same open with other rights, no more than the caller has on the file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reopen {
    /// The open.
    pub open: OpenId,
    /// What it may do from now on.
    pub access: OpenAccess,
    /// What it denies from now on.
    pub deny: OpenAccess,
}

operation! {
    it: Open -> OpenReply,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: match it.target {
        OpenTarget::Entry { dir: file, .. } | OpenTarget::File(file) => Route::File(file),
    },
    effects: Effects {
        need: it.need(),
        replaces: it.size().map_or(Overwrite::None, Overwrite::from_offset),
        directory: match it.target {
            OpenTarget::Entry { dir, .. } if it.create.is_some() => Some(dir),
            OpenTarget::Entry { .. } | OpenTarget::File(_) => None,
        },
        ..Effects::on(it.targets())
    },
    holders: Holders::Caller,
    event: Some(it.into_event()),
    heads_only: false,
    token: TokenRule::writable_if(it.access.write || it.truncate || it.create.is_some(), match &mut it.target {
        OpenTarget::Entry { dir, .. } => Names::dir(dir),
        OpenTarget::File(file) => Names::file(file),
    }),
}

impl Open {
    /// What the open needs from clients that hold a delegation of the file.
    #[must_use]
    pub fn need(&self) -> Need {
        let changes = self.access.write || self.deny.read || self.deny.write || self.size().is_some();
        if changes { Need::Change } else { Need::Look }
    }

    fn targets(&self) -> Vec<Target> {
        match (&self.target, self.truncate, &self.create) {
            (OpenTarget::File(file), true, _) => vec![Target::File(*file)],
            (OpenTarget::File(_), false, _) => Vec::new(),
            // Creates the file, or truncates an existing one: only executing the request shows which.
            (OpenTarget::Entry { dir, name }, _, Some(_)) => {
                vec![
                    Target::Directory(*dir),
                    Target::Entry(*dir, name.clone()),
                    Target::New(*dir, name.clone()),
                ]
            }
            (OpenTarget::Entry { dir, name }, true, None) => {
                vec![Target::Directory(*dir), Target::Entry(*dir, name.clone())]
            }
            (OpenTarget::Entry { .. }, false, None) => Vec::new(),
        }
    }

    fn into_event(self) -> Event {
        let (truncates, creates) = (self.size().is_some(), self.create.is_some());
        let reads = if self.access.read { types::right::READ_DATA } else { 0 };
        let subject = match self.target {
            OpenTarget::File(file) => Subject::File(file),
            OpenTarget::Entry { dir, name } => Subject::Entry(dir, name),
        };
        match (truncates, creates) {
            (true, _) => Event::change("truncate", subject),
            (false, true) => Event { effect: Effect::MayCreate, ..Event::change("create", subject) },
            (false, false) => Event::read("open", subject).reading(reads),
        }
    }
}

operation! {
    it: Reopen -> (),
    read_only: false,
    cancellation: Allowed,
    retry: NotRecorded,
    route: Route::Id(it.open.0),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Refused,
}
