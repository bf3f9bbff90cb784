//! The *barriers* above a directory: those of its ancestors that may not let every user search them.
//!
//! A bin records the barriers of its latest deletion. A barrier has *fallen* when it admits more users, or when the
//! directory has another path to it. The bin is then sealed behind a directory with the barrier's old permissions.

use super::name;
use crate::inodes::{Reader, Step, Work};
use crate::keys;
use crate::queries::{Answer, reader};
use crate::records::{Inode, SystemValue};
use crate::stored::{decode_barriers, encode_acl, encode_barriers};
use map::OrderedMap;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;
use std::sync::Arc;
use types::{Ace, Acl, FileId, FsError, InodeId};

/// The system attribute of a bin that holds its barriers, if it has any.
const BARRIERS: &str = "recycle.barriers";
const SEARCH_BITS: u16 = 0o111;
/// Barriers beyond this number, or beyond these bytes of ACLs, become one that admits only the superuser.
const BARRIERS_MAX: usize = 8;
const ACLS_BYTES_MAX: usize = 4 << 10;

/// The permissions of an ancestor.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Barrier {
    /// A hash of the inode numbers on the way up to it. A share, export or mount may begin at any of them.
    pub path: u64,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its mode.
    pub mode: u16,
    /// The part of its ACL that decides access to it.
    pub acl: Option<Arc<Acl>>,
}

impl Barrier {
    /// Whether it is among the `present` barriers, and admits no further user.
    #[must_use]
    pub fn stands(&self, present: &[Barrier]) -> bool {
        present.iter().any(|now| {
            (now.path, now.uid, now.gid) == (self.path, self.uid, self.gid)
                && now.acl == self.acl
                && now.mode & !self.mode & SEARCH_BITS == 0
        })
    }
}

/// Collects the barriers above a directory, nearest first.
#[derive(Default, Debug)]
pub struct Ascent {
    path: u64,
    found: Vec<Barrier>,
    /// A hash of the barriers that do not fit.
    rest: Option<u64>,
}

fn chain(hash: u64, bytes: &[u8]) -> u64 {
    SipHasher24::new_with_keys(hash, 0).hash(bytes)
}

/// The part of an ACL that decides access, if the mode alone does not. A change of a default ACL then seals no bin.
fn deciding(acl: &Acl) -> Option<Arc<Acl>> {
    let plain = |ace: &Ace| Ace { flags: ace.flags & Ace::OF_MODE, ..ace.clone() };
    let (entries, masked): (Vec<Ace>, bool) = (acl.effective().map(plain).collect(), acl.masked);
    if masked && entries.is_empty() {
        return None;
    }
    Some(Arc::new(Acl { entries, masked, ..Acl::default() }))
}

impl Ascent {
    /// Takes the next ancestor.
    pub fn pass(&mut self, ino: InodeId, inode: &Inode) {
        self.path = chain(self.path, &ino.0.to_be_bytes());
        let (uid, gid, mode) = (inode.uid, inode.gid, inode.mode.0);
        let acl = inode.extension.acl.as_deref().and_then(deciding);
        let is_open = acl.is_none() && mode & SEARCH_BITS == SEARCH_BITS;
        // Whoever comes through this ancestor also comes through a nearer one with the same permissions.
        if is_open
            || self.found.iter().any(|it| (it.uid, it.gid, it.mode) == (uid, gid, mode) && it.acl == acl)
        {
            return;
        }
        let barrier = Barrier { path: self.path, uid, gid, mode, acl: acl.clone() };
        let acls = self.found.iter().filter_map(|it| it.acl.as_ref()).chain(acl.as_ref());
        let bytes: usize = acls.map(|it| encode_acl(it).len()).sum();
        if self.found.len() < BARRIERS_MAX && bytes <= ACLS_BYTES_MAX {
            self.found.push(barrier);
        } else {
            self.rest = Some(chain(self.rest.unwrap_or(0), &encode_barriers(&[barrier])));
        }
    }

    /// The barriers. If the ascent has not reached the root, the last admits only the superuser.
    #[must_use]
    pub fn finish(mut self, is_at_root: bool) -> Vec<Barrier> {
        let rest = self.rest.or((!is_at_root).then_some(self.path));
        self.found.extend(rest.map(|path| Barrier { path, uid: 0, gid: 0, mode: 0o700, acl: None }));
        self.found
    }
}

/// The inode of a directory, without reading its parts if it is split; `None` if it is gone.
///
/// # Errors
/// Those of the map.
pub fn ancestor(map: &dyn OrderedMap, dir: FileId) -> Answer<Option<Inode>> {
    Ok(reader(map, dir.fs).record::<Inode>(&keys::inode(dir))?)
}

/// The barriers that `bin` has recorded.
///
/// # Errors
/// Those of the map.
pub fn of_bin(map: &dyn OrderedMap, bin: FileId) -> Answer<Vec<Barrier>> {
    Ok(recorded(&reader(map, bin.fs), bin.ino)?)
}

pub(super) fn recorded(read: &Reader<'_>, bin: InodeId) -> Step<Vec<Barrier>> {
    let key = keys::system(read.file(bin), &name(BARRIERS)?);
    let Some(stored) = read.record::<SystemValue>(&key)? else { return Ok(Vec::new()) };
    Ok(decode_barriers(&stored.value).map_err(|_| FsError::Io)?)
}

/// The barriers that have protected the entries of a bin, and are not among the `present` ones.
pub(super) fn fallen(
    read: &Reader<'_>,
    ino: InodeId,
    bin: &Inode,
    present: &[Barrier],
) -> Step<Vec<Barrier>> {
    let mut barriers = recorded(read, ino)?;
    barriers.retain(|it| bin.size > 0 && !it.stands(present));
    Ok(barriers)
}

/// Replaces the barriers of a bin, which the caller writes.
pub(super) fn record(work: &mut Work<'_>, ino: InodeId, bin: &mut Inode, barriers: &[Barrier]) -> Step<()> {
    if recorded(&work.read(), ino)? == barriers {
        return Ok(());
    }
    let value = (!barriers.is_empty()).then(|| encode_barriers(barriers));
    work.set_system(ino, bin, &name(BARRIERS)?, value)
}
