//! Changing attributes.

use crate::commands::retention;
use crate::extents::{EXTENTS_PER_COMMAND, shortened};
use crate::inodes::{Step, Stop, Work, allow};
use crate::keys;
use crate::outcome::{Failure, Reply};
use crate::permissions::{self, acl_gives, may_write_acl};
use crate::records::{Inode, Intent};
use types::limits::FILE_BYTES_MAX;
use types::{
    AccessMask, Acl, ByteRange, Cred, FileKind, Flags, FsError, InodeId, Mode, SetAttr, SetTime, Time, right,
};

/// Applies all of `set` or nothing.
pub(crate) fn setattr(
    work: &mut Work<'_>,
    ino: InodeId,
    set: &SetAttr,
    may_write: bool,
    if_ctime: Option<Time>,
) -> Step<Reply> {
    let mut inode = work.read().inode(ino)?;
    // A Windows change time needs the rights that setting the creation time needs, and counts as a change like that.
    let set = &SetAttr { btime: set.btime.or(set.windows_ctime.and(Some(inode.btime))), ..set.clone() };
    let before = inode.change;
    if set.size.is_some() {
        inode.as_file()?;
        if !may_write {
            allow(&work.cred, &inode, AccessMask::WRITE)?;
        }
    }
    if let Some(ctime) = if_ctime
        && ctime != work.read().attr(ino, &inode)?.ctime
    {
        return Err(FsError::Busy.into());
    }
    check(&work.cred, &inode, set, may_write)?;
    let mut drain = false;
    if *set != SetAttr::default() {
        // Whoever reads leaves a time behind.
        if *set != (SetAttr { atime: set.atime, ..SetAttr::default() }) {
            retention::refuse_retained(&inode, work.lock_time())?;
        }
        if *set != (SetAttr { flags: set.flags, ..SetAttr::default() }) {
            // As on Linux, the times of an append-only file may be set to the present.
            let now = |time: Option<SetTime>| time.map(|_| SetTime::Now);
            let touches =
                *set == SetAttr { atime: now(set.atime), mtime: now(set.mtime), ..SetAttr::default() };
            permissions::refuse_flags(&inode, if touches { Flags::IMMUTABLE } else { Flags::PROTECTING })?;
        }
        if let Some(size) = set.size {
            drain = resize(work, ino, &mut inode, size)?;
        }
        if set.size.is_some() || set.uid.is_some() || set.gid.is_some() {
            work.forget_capability(ino, &mut inode)?;
        }
        apply(work, &mut inode, set)?;
        inode.touch(work.now);
        work.tell_parts(ino, &mut inode, set.mtime.is_some())?;
        inode.extension.windows_ctime = set.windows_ctime;
        if set.size.is_some() {
            inode.mark_content();
            // The archive attribute that comes with the new size counts.
            permissions::assign(&work.cred, &mut inode, &SetAttr { flags: set.flags, ..SetAttr::default() });
        }
        work.put_inode(ino, &inode);
    }
    work.changed(ino, &inode, before, drain)
}

/// See [`crate::Action::NoteRead`].
pub(crate) fn note_read(work: &mut Work<'_>, ino: InodeId) -> Step<Reply> {
    let inode = work.read().inode(ino)?;
    inode.as_file()?;
    advance_atime(work, ino, inode)
}

/// See [`crate::Action::NoteListed`].
pub(crate) fn note_listed(work: &mut Work<'_>, ino: InodeId) -> Step<Reply> {
    let inode = work.read().directory(ino)?;
    advance_atime(work, ino, inode)
}

fn advance_atime(work: &mut Work<'_>, ino: InodeId, mut inode: Inode) -> Step<Reply> {
    allow(&work.cred, &inode, AccessMask::READ)
        .or_else(|_| allow(&work.cred, &inode, AccessMask::EXECUTE))?;
    permissions::refuse_flags(&inode, Flags::IMMUTABLE)?;
    inode.atime = work.now;
    work.put_inode(ino, &inode);
    Ok(Reply::Done)
}

/// See [`crate::Action::Touch`].
pub(crate) fn touch(work: &mut Work<'_>, ino: InodeId, at: Time, change_at_least: u64) -> Step<Reply> {
    let mut inode = work.read().inode(ino)?;
    let before = inode.change;
    inode.advance_ctime(at);
    inode.change = inode.change.max(change_at_least);
    work.keep_changed(ino, &inode, before)
}

/// Whether `set` is an owner or a mode that the file has already, given by who may: only the time of its last change moves.
pub(crate) fn changes_nothing(cred: &Cred, inode: &Inode, set: &SetAttr, now: Time) -> bool {
    // A new owner lets capabilities fall, which are attributes.
    if !set.is_of_rights() || inode.xattrs > 0 {
        return false;
    }
    let mut after = inode.clone();
    assign(cred, &mut after, set, now);
    after == *inode && check(cred, inode, set, false).is_ok() && retention::refuse(inode, now).is_ok()
}

/// Whether the caller may make all the changes of `set`; the right to change the size is asked elsewhere.
pub(crate) fn check(cred: &Cred, inode: &Inode, set: &SetAttr, may_write: bool) -> Step<()> {
    let owns = access::owns(cred, inode.uid);
    if let Some(size) = set.size {
        inode.as_file()?;
        if size > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge.into());
        }
    }
    if set.mode.is_some() && inode.kind == FileKind::Symlink {
        return Err(FsError::NotSupported.into());
    }
    let may_chown = owns || acl_gives(cred, inode, right::WRITE_OWNER);
    let uid_fits =
        set.uid.is_none_or(|uid| cred.uid == 0 || (may_chown && [inode.uid, cred.uid].contains(&uid)));
    let gid_fits =
        set.gid.is_none_or(|gid| cred.uid == 0 || (may_chown && (gid == inode.gid || cred.in_group(gid))));
    // WRITE_ACL does not let another user make a program that runs as the owner.
    let is_setid =
        |mode: Mode| mode.0 & (access::SETUID | access::SETGID) != 0 && inode.kind != FileKind::Directory;
    let mode_fits = set.mode.is_none_or(|mode| may_write_acl(cred, inode) && (owns || !is_setid(mode)));
    if !mode_fits || !uid_fits || !gid_fits {
        return Err(FsError::NotPermitted.into());
    }
    let given = |time: Option<SetTime>| if let Some(SetTime::At(time)) = time { Some(time) } else { None };
    let times = [given(set.atime), given(set.mtime), set.btime];
    let may_set_times = owns || acl_gives(cred, inode, right::WRITE_ATTRIBUTES);
    if !may_set_times && times.iter().any(Option::is_some) {
        return Err(FsError::NotPermitted.into());
    }
    if times.iter().flatten().any(|time| time.nanoseconds >= 1_000_000_000) {
        return Err(FsError::Invalid.into());
    }
    if !may_set_times && !may_write && (set.atime.is_some() || set.mtime.is_some()) {
        allow(cred, inode, AccessMask::WRITE)?;
    }
    permissions::check(cred, inode, set)
}

/// Like [`assign`], with the rules of the command's version. Only the superuser changes a system ACL.
pub(crate) fn apply(work: &Work<'_>, inode: &mut Inode, set: &SetAttr) -> Step<()> {
    if !work.windows_rules && set.new_acl().is_some_and(Acl::is_extended) {
        return Err(FsError::Invalid.into());
    }
    let (mode, acl) = (inode.mode, inode.extension.acl.clone());
    assign(&work.cred, inode, set, work.now);
    if work.windows_rules && set.acl.is_some() {
        let given = set.new_acl().and_then(Acl::sacl).filter(|_| work.cred.uid == 0);
        inode.extension.acl = access::with_sacl(set.new_acl(), given.or_else(|| acl?.sacl()));
    } else if work.windows_rules && set.mode.is_some() && (mode.0 ^ inode.mode.0) & 0o777 != 0 {
        inode.extension.acl = access::with_mode_entry(&inode.object());
    }
    Ok(())
}

/// Makes the changes of `set` that [`check`] has allowed, and what follows from them; the size itself is
/// the caller's.
fn assign(cred: &Cred, inode: &mut Inode, set: &SetAttr, now: Time) {
    if set.size.is_some() {
        inode.mode = access::kill_privileges(cred, inode.kind, inode.mode, inode.gid, false);
        inode.mtime = now;
    }
    if set.uid.is_some() || set.gid.is_some() {
        inode.mode = access::kill_privileges(cred, inode.kind, inode.mode, inode.gid, true);
        inode.uid = set.uid.unwrap_or(inode.uid);
        inode.gid = set.gid.unwrap_or(inode.gid);
        permissions::chown(inode, set);
    }
    if let Some(mode) = set.mode {
        permissions::chmod(inode, access::chmod(cred, inode.gid, mode));
    }
    permissions::assign(cred, inode, set);
    let at = |time: SetTime| if let SetTime::At(time) = time { time } else { now };
    inode.atime = set.atime.map_or(inode.atime, at);
    inode.mtime = set.mtime.map_or(inode.mtime, at);
    inode.btime = set.btime.unwrap_or(inode.btime);
}

/// Cuts or extends; says whether extents are left to be drained.
fn resize(work: &mut Work<'_>, ino: InodeId, inode: &mut Inode, size: u64) -> Step<bool> {
    let grows = size >= inode.size;
    inode.size = size;
    if grows {
        return Ok(false);
    }
    if let Some(content) = &inode.as_file()?.inline {
        let content = shortened(content, size);
        work.set_used(ino, inode, content.len() as u64);
        inode.as_file_mut()?.inline = Some(content);
        return Ok(false);
    }
    match work.punch(ino, inode, ByteRange { offset: size, end: u64::MAX }, EXTENTS_PER_COMMAND) {
        Ok(_) => return Ok(inode.as_file()?.cut.is_some()),
        Err(Stop::Fail(Failure::Split { .. })) => {}
        Err(stop) => return Err(stop),
    }
    // Too many: trim the one that straddles the end, and let what is beyond read as a hole meanwhile.
    if let Some(straddling) = work.read().runs(ino, ByteRange::new(size, 1), 1)?.pop() {
        work.punch(ino, inode, ByteRange { offset: size, end: straddling.range().end }, 1)?;
    }
    let file = inode.as_file_mut()?;
    let from = file.cut.map_or(size, |cut| cut.min(size));
    file.cut = Some(from);
    let key = keys::intent(work.file(ino));
    work.put(&key, &Intent::Cut { from });
    Ok(true)
}
