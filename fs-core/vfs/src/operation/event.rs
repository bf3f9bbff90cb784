//! What an operation is in an audit record.

use crate::{CreateReply, FindReply, LookupFoldedReply, LookupReply, OpenHandleReply, OpenReply, PutReply};
use std::any::Any;
use types::{FileId, FsId, Name};

/// What a request names.
pub enum Subject {
    /// An inode.
    File(FileId),
    /// A name in a directory.
    Entry(FileId, Name),
}

impl Subject {
    /// Its filesystem.
    #[must_use]
    pub fn fs(&self) -> FsId {
        let (Subject::File(file) | Subject::Entry(file, _)) = self;
        file.fs
    }

    /// The inode, if the request names it directly.
    #[must_use]
    pub fn file(&self) -> Option<FileId> {
        if let Subject::File(file) = self { Some(*file) } else { None }
    }
}

/// What a request does if it succeeds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing, so only its refusal is recorded.
    None,
    /// It creates a file unless there is one.
    MayCreate,
    /// It changes something.
    Changes,
}

/// A request as the audit log sees it.
pub struct Event {
    /// The name of the operation in the record.
    pub operation: &'static str,
    /// What it acts on.
    pub subject: Subject,
    /// The destination of a rename, link or clone.
    pub target: Option<Subject>,
    /// Further arguments, as text.
    pub details: Option<String>,
    /// What it does if it succeeds.
    pub effect: Effect,
    /// The rights to read that it uses. An audit entry for one of them has its success recorded.
    pub reads: u32,
    /// Clients send many of these for one change.
    pub is_repeated: bool,
    /// It accesses data without an open.
    pub is_stateless: bool,
    /// It is a step of opening a path.
    pub is_opening: bool,
    /// S3 uses it to fill a file that has no name yet. The put is then the one change that is recorded.
    pub fills_file: bool,
}

impl Event {
    pub(crate) fn read(operation: &'static str, subject: Subject) -> Event {
        Event { effect: Effect::None, ..Event::change(operation, subject) }
    }

    pub(crate) fn change(operation: &'static str, subject: Subject) -> Event {
        let (target, details, effect) = (None, None, Effect::Changes);
        let [is_repeated, is_stateless, is_opening, fills_file] = [false; 4];
        Event {
            operation,
            subject,
            target,
            details,
            effect,
            reads: 0,
            is_repeated,
            is_stateless,
            is_opening,
            fills_file,
        }
    }

    pub(crate) fn with(self, details: impl ToString) -> Event {
        Event { details: Some(details.to_string()), ..self }
    }

    pub(crate) fn to(self, target: Subject) -> Event {
        Event { target: Some(target), ..self }
    }

    pub(crate) fn reading(self, reads: u32) -> Event {
        Event { reads, ..self }
    }

    pub(crate) fn opening(self) -> Event {
        Event { is_opening: true, ..self }
    }

    pub(crate) fn io(self, is_stateless: bool) -> Event {
        Event { is_repeated: true, is_stateless, ..self }
    }

    pub(crate) fn fills_file(self) -> Event {
        Event { fills_file: true, ..self }
    }

    /// Completes the event from its reply, and returns the inode that the subject has led to.
    pub fn learn(&mut self, reply: &dyn Any) -> Option<FileId> {
        if let Some(opened) = reply.downcast_ref::<OpenReply>() {
            if opened.created {
                (self.operation, self.effect) = ("create", Effect::Changes);
            } else if self.effect == Effect::MayCreate {
                self.effect = Effect::None;
            }
            return Some(opened.attr.file);
        }
        if let (Some(found), Subject::Entry(_, name)) =
            (reply.downcast_ref::<LookupFoldedReply>(), &mut self.subject)
        {
            name.clone_from(&found.name);
            return Some(found.attr.file);
        }
        let attr = if let Some(FindReply::Entry(found)) = reply.downcast_ref() {
            Some(&found.attr)
        } else {
            (reply.downcast_ref::<LookupReply>().map(|reply| &reply.attr))
                .or_else(|| reply.downcast_ref::<CreateReply>().map(|reply| &reply.attr))
                .or_else(|| reply.downcast_ref::<OpenHandleReply>().map(|reply| &reply.attr))
                .or_else(|| reply.downcast_ref::<PutReply>().map(|reply| &reply.attr))
        };
        attr.map(|attr| attr.file)
    }
}
