//! Making an inode and its first name.

use crate::command::{Create, Exists, NodeSpec};
use crate::commands::setattr;
use crate::inodes::{Step, Work, allow};
use crate::outcome::{DirChange, Reply};
use crate::records::{Body, Directory, Entry, File, Inode};
use crate::split::Place;
use types::limits::SYMLINK_BYTES_MAX;
use types::{AccessMask, Device, FileKind, FsError, InodeId, Mode, SetAttr, Slot};

/// Levels below the root over which new directories spread by their names.
pub(crate) const SPREAD_DEPTH: u16 = 2;
/// All that there are.
const SLOTS: u32 = 1 << 16;

/// Makes the inode, or takes the one that stands there when `exists` and the verifier allow it.
pub(crate) fn create(work: &mut Work<'_>, place: Place, create: Create) -> Step<Reply> {
    create_numbered(work, place, create, None)
}

/// Like [`create`]. A new inode gets the `reserved` number, if there is one.
pub(crate) fn create_numbered(
    work: &mut Work<'_>,
    place: Place,
    create: Create,
    reserved: Option<InodeId>,
) -> Step<Reply> {
    if let NodeSpec::Symlink(target) = &create.node {
        check_target(target)?;
    }
    let (holder, mut dir) = work.read().holder_at(place, create.dir, &create.name)?;
    allow(&work.cred, &dir, AccessMask::EXECUTE)?;
    if let Some((_, entry)) = work.find(holder, &dir, &create.name)? {
        return found(work, &create, &dir, &entry);
    }
    let is_directory = create.node.is_directory();
    work.allow_adding(&dir, if is_directory { FileKind::Directory } else { FileKind::File })?;
    let (kind, device, body) = node(work, &create.node, &dir, create.dir)?;
    let slot = slot_of(&create, holder, dir.as_directory()?);
    let (gid, mode) = access::inherit(&work.cred, dir.gid, dir.mode, kind, Mode(create.mode.0 & 0o7777));
    let ino = match reserved {
        Some(ino) => crate::batch::count_inode(work, ino)?,
        None => work.new_inode_id(slot)?,
    };
    let mode = if kind == FileKind::Symlink { Mode(0o777) } else { mode };
    let mut inode = Inode { device, ..work.new_inode(kind, mode, (work.cred.uid, gid), body) };
    if let Body::File(file) = &mut inode.body {
        file.verifier = create.verifier;
    }
    work.inherit_from(&dir, &mut inode, create.set.mode_before_umask.unwrap_or(mode));
    work.enter(&mut inode, create.dir);
    first_attributes(work, &mut inode, &create.set)?;
    let change = work.add_entry(holder, &mut dir, Entry { name: create.name, ino, kind })?;
    work.put_holder(holder, &dir);
    work.put_inode(ino, &inode);
    let attr = work.read().attr(ino, &inode)?;
    Ok(Reply::Created { attr, dir: change, created: true })
}

fn found(work: &Work<'_>, create: &Create, dir: &Inode, entry: &Entry) -> Step<Reply> {
    let inode = work.read().inode(entry.ino)?;
    // The answer allows what the maker may; nobody else can have sent the first try.
    let same_verifier = match (&inode.body, create.verifier) {
        (Body::File(file), Some(verifier)) => {
            file.verifier == Some(verifier) && access::owns(&work.cred, inode.uid)
        }
        _ => false,
    };
    let accept = match create.verifier {
        Some(_) => same_verifier,
        None => create.exists == Exists::Accept,
    };
    if !accept {
        return Err(FsError::Exists.into());
    }
    let attr = work.read().attr(entry.ino, &inode)?;
    Ok(Reply::Created { attr, dir: DirChange::new(dir.change, dir.change), created: same_verifier })
}

/// A target that can be stored (symlink(2)).
fn check_target(target: &[u8]) -> Step<()> {
    match target.len() {
        0 => Err(FsError::NotFound.into()),
        n if n > SYMLINK_BYTES_MAX => Err(FsError::NameTooLong.into()),
        _ if target.contains(&0) => Err(FsError::Invalid.into()),
        _ => Ok(()),
    }
}

fn node(work: &Work<'_>, node: &NodeSpec, dir: &Inode, dir_ino: InodeId) -> Step<(FileKind, Device, Body)> {
    let none = Device::default();
    Ok(match node {
        NodeSpec::File => {
            (FileKind::File, none, Body::File(File { inline: Some(Default::default()), ..File::default() }))
        }
        NodeSpec::Directory | NodeSpec::DirectoryAmong(_) | NodeSpec::DirectoryIn(_) => {
            if dir.links >= u32::MAX - 1 {
                return Err(FsError::TooManyLinks.into());
            }
            let &Directory { depth, hash_key, .. } = dir.as_directory()?;
            let depth = depth.saturating_add(1);
            let body = Directory::new(dir_ino, depth, hash_key);
            (FileKind::Directory, none, Body::Directory(body))
        }
        NodeSpec::Symlink(target) => (FileKind::Symlink, none, Body::Symlink(target.clone())),
        NodeSpec::Fifo => (FileKind::Fifo, none, Body::None),
        NodeSpec::Socket => (FileKind::Socket, none, Body::None),
        NodeSpec::CharDevice(_) | NodeSpec::BlockDevice(_) if work.cred.uid != 0 => {
            return Err(FsError::NotPermitted.into());
        }
        NodeSpec::CharDevice(device) => (FileKind::CharDevice, *device, Body::None),
        NodeSpec::BlockDevice(device) => (FileKind::BlockDevice, *device, Body::None),
    })
}

/// A file lives in the slot of its entry; a directory near the root in one of its own, or in one of a few.
fn slot_of(create: &Create, holder: InodeId, parent: &Directory) -> Slot {
    let among = match create.node {
        NodeSpec::Directory => SLOTS,
        NodeSpec::DirectoryAmong(slots) => slots.clamp(1, SLOTS),
        NodeSpec::DirectoryIn(slot) => return slot,
        _ => return holder.slot(),
    };
    if parent.depth >= SPREAD_DEPTH {
        return holder.slot();
    }
    let cookie = crate::cookie::natural(&parent.hash_key, &create.name).0;
    let spread = (cookie ^ create.dir.0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48;
    let apart = SLOTS / among;
    // Below 2^16, as `spread` is.
    Slot((spread as u32 / apart * apart) as u16)
}

/// Attributes that a create carries are the maker's own choice, within what it could change afterwards.
fn first_attributes(work: &Work<'_>, inode: &mut Inode, set: &SetAttr) -> Step<()> {
    // A symbolic link has no mode of its own.
    let mode = set.mode.filter(|_| inode.kind != FileKind::Symlink);
    let set = SetAttr { mode, ..set.clone() };
    setattr::check(&work.cred, inode, &set, false)?;
    inode.size = set.size.unwrap_or(inode.size);
    setattr::apply(work, inode, &set)
}
