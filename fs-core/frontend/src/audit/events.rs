//! What each VFS request is in an audit record.

use std::any::Any;
use types::{FileId, FsId, Name, SetAttr};
use vfs::audit::Protocol;
use vfs::{
    CreateReply, FindReply, HandleTarget, LookupFoldedReply, LookupReply, OpenHandleReply, OpenReply,
    OpenTarget, PutReply, Request,
};

/// What a request names.
pub(super) enum Subject {
    File(FileId),
    Entry(FileId, Name),
}

impl Subject {
    pub(super) fn fs(&self) -> FsId {
        let (Subject::File(file) | Subject::Entry(file, _)) = self;
        file.fs
    }

    pub(super) fn file(&self) -> Option<FileId> {
        if let Subject::File(file) = self { Some(*file) } else { None }
    }
}

/// What a request does if it succeeds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// It changes nothing, so only its refusal is recorded.
    None,
    /// It creates a file unless there is one.
    MayCreate,
    Changes,
}

pub(super) struct Event {
    pub(super) operation: &'static str,
    pub(super) subject: Subject,
    pub(super) target: Option<Subject>,
    pub(super) details: Option<String>,
    pub(super) effect: Effect,
    /// Clients send many of these for one change.
    pub(super) is_repeated: bool,
    /// It accesses data without an open.
    pub(super) is_stateless: bool,
    /// It is a step of opening a path.
    pub(super) is_opening: bool,
}

fn read(operation: &'static str, subject: Subject) -> Event {
    Event { effect: Effect::None, ..change(operation, subject) }
}

fn change(operation: &'static str, subject: Subject) -> Event {
    let (is_repeated, is_stateless, is_opening) = (false, false, false);
    Event {
        operation,
        subject,
        target: None,
        details: None,
        effect: Effect::Changes,
        is_repeated,
        is_stateless,
        is_opening,
    }
}

/// The attributes that are set, with the values of those that decide access.
fn describe(set: &SetAttr) -> String {
    let named = |name: &str, is_set: bool| is_set.then(|| name.to_owned());
    let parts = [
        set.mode.map(|mode| format!("mode={:04o}", mode.0)),
        set.uid.map(|uid| format!("uid={uid}")),
        set.gid.map(|gid| format!("gid={gid}")),
        set.size.map(|size| format!("size={size}")),
        named("times", set.atime.is_some() || set.mtime.is_some() || set.btime.is_some()),
        named("acl", set.acl.is_some()),
        named("flags", set.flags != SetAttr::default().flags),
        set.project.map(|project| format!("project={project}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

impl Event {
    /// `None` for a request that neither changes what clients see nor can be refused.
    pub(super) fn of(request: Request, protocol: Protocol) -> Option<Event> {
        use Subject::{Entry, File};
        let with = |details: String, event| Event { details: Some(details), ..event };
        let to = |target, event| Event { target: Some(target), ..event };
        let opening = |event| Event { is_opening: true, ..event };
        let io = |is_stateless, event| Event { is_repeated: true, is_stateless, ..event };
        Some(match request {
            // S3 fills a file that has no name yet, and the put is its one change.
            Request::Write(_) | Request::WriteDirect(_) | Request::Allocate(_) | Request::CloneRange(_)
                if protocol == Protocol::S3 =>
            {
                return None;
            }
            Request::Write(it) => io(it.open.is_none(), change("write", File(it.file))),
            Request::Allocate(it) => io(false, change("allocate", File(it.file))),
            Request::CloneRange(it) => io(false, to(File(it.to), change("clone", File(it.from)))),
            Request::Read(it) => io(it.open.is_none(), read("read", File(it.file))),
            Request::ReadLayout(it) => io(it.open.is_none(), read("read", File(it.file))),
            Request::GrantWrite(it) if protocol != Protocol::S3 => {
                io(it.open.is_none(), read("write", File(it.file)))
            }
            Request::WriteDirect(it) => io(it.open.is_none(), change("write", File(it.file))),
            Request::SetAttrOf(it) => {
                let is_stateless = it.set.size.is_some() && it.open.is_none();
                Event { is_stateless, ..with(describe(&it.set), change("setattr", File(it.file))) }
            }
            Request::Mkdir(it) => change("mkdir", Entry(it.dir, it.name)),
            Request::Symlink(it) => {
                with(it.target.escape_ascii().to_string(), change("symlink", Entry(it.dir, it.name)))
            }
            Request::Mknod(it) => change("create", Entry(it.dir, it.name)),
            Request::Tmpfile(it) => change("create_unnamed", File(it.dir)),
            Request::Put(it) => change("put", Entry(it.dir, it.name)),
            Request::Link(it) => to(Entry(it.dir, it.name), change("link", File(it.file))),
            Request::Unlink(it) => change("remove", Entry(it.dir, it.name)),
            Request::Rmdir(it) => change("remove", Entry(it.dir, it.name)),
            Request::RemoveIf(it) => change("remove", Entry(it.dir, it.name)),
            Request::Rename(it) => {
                to(Entry(it.to_dir, it.to_name), change("rename", Entry(it.from_dir, it.from_name)))
            }
            Request::NameHandle(it) => {
                let source = match it.from {
                    Some((dir, name)) => change("rename", Entry(dir, name)),
                    None => change("link", File(it.file)),
                };
                to(Entry(it.to.dir, it.to.name), source)
            }
            Request::SetXattr(it) => with(it.name.to_string(), change("setxattr", File(it.file))),
            Request::RemoveXattr(it) => with(it.name.to_string(), change("removexattr", File(it.file))),
            Request::SetSystem(it) => with(it.name.to_string(), change("metadata", File(it.file))),
            Request::CreateStream(it) => with(it.name.to_string(), change("create_stream", File(it.file))),
            Request::Retain(it) => change("retention", File(it.file)),
            Request::Open(it) => {
                let (cuts, creates) = (it.size().is_some(), it.create.is_some());
                let subject = match it.target {
                    OpenTarget::File(file) => File(file),
                    OpenTarget::Entry { dir, name } => Entry(dir, name),
                };
                match (cuts, creates) {
                    (true, _) => change("truncate", subject),
                    (false, true) => Event { effect: Effect::MayCreate, ..change("create", subject) },
                    (false, false) => read("open", subject),
                }
            }
            Request::OpenHandle(it) => opening(match it.target {
                HandleTarget::New { entry, directory, .. } => {
                    change(if directory { "mkdir" } else { "create" }, Entry(entry.dir, entry.name))
                }
                HandleTarget::Existing { entry: Some(entry), .. } => {
                    read("open", Entry(entry.dir, entry.name))
                }
                _ => return None,
            }),
            Request::Lookup(it) => opening(read("lookup", Entry(it.dir, it.name))),
            Request::Find(it) => read("lookup", Entry(it.dir, it.name)),
            Request::LookupFolded(it) => opening(read("lookup", Entry(it.dir, it.name))),
            Request::ReadDir(it) => read("list", File(it.dir)),
            Request::GetXattr(it) => with(it.name.to_string(), read("getxattr", File(it.file))),
            _ => return None,
        })
    }

    /// Completes the event from its reply, and returns the inode that the subject has led to.
    pub(super) fn learn(&mut self, reply: &dyn Any) -> Option<FileId> {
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
