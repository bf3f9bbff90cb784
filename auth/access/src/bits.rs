//! Conversions between `rwx` bits and rights, and the mode that an ACL shows.

use crate::decision::Matches;
use types::{Ace, FileKind, right};

/// The rights that a mode never withholds.
pub(crate) const ALWAYS: u32 = right::READ_ATTRIBUTES | right::READ_ACL | right::SYNCHRONIZE;
/// The rights that a mode gives to the owner alone.
pub(crate) const OWNER_ONLY: u32 = right::WRITE_ATTRIBUTES | right::WRITE_ACL | right::WRITE_OWNER;

/// The rights that the lowest three bits stand for.
pub(crate) fn rights_of_bits(bits: u16, kind: FileKind) -> u32 {
    let delete_child = if kind == FileKind::Directory { right::DELETE_CHILD } else { 0 };
    let write = right::WRITE_DATA | right::APPEND_DATA | right::WRITE_XATTRS | right::WRITE_ATTRIBUTES;
    let of = |bit: u16, rights: u32| if bits & bit == 0 { 0 } else { rights };
    of(4, right::READ_DATA | right::READ_XATTRS) | of(2, write | delete_child) | of(1, right::EXECUTE)
}

/// The most that entries may give under a mask.
pub(crate) fn group_limit(bits: u16, kind: FileKind) -> u32 {
    rights_of_bits(bits, kind) | if bits & 2 == 0 { 0 } else { right::DELETE }
}

/// The fewest bits that cover the data rights in `rights`.
pub(crate) fn bits_of_rights(rights: u32, kind: FileKind) -> u16 {
    let write = rights_of_bits(2, kind) & (right::WRITE_DATA | right::APPEND_DATA | right::DELETE_CHILD);
    let of = |mask: u32, bit: u16| if rights & mask == 0 { 0 } else { bit };
    of(right::READ_DATA, 4) | of(write, 2) | of(right::EXECUTE, 1)
}

/// Entries as the POSIX classes see them. Group membership is unknown here, so every figure is an upper bound.
pub(crate) struct Classes<'a> {
    pub(crate) entries: Vec<&'a Ace>,
    pub(crate) kind: FileKind,
    pub(crate) masked: bool,
    /// The rights that the bits leave out.
    pub(crate) hidden: u32,
    /// The owner and group, if entries that name them count as `OWNER@` and `GROUP@`.
    pub(crate) owners: Option<(u32, u32)>,
}

impl Classes<'_> {
    /// The class of an entry.
    pub(crate) fn class(&self, ace: &Ace) -> Matches {
        match (Matches::of(&ace.who, self.masked), self.owners) {
            (Matches::User(user), Some((uid, _))) if user == uid => Matches::Owner,
            (Matches::Group(group), Some((_, gid))) if group == gid => Matches::OwningGroup,
            (class, _) => class,
        }
    }

    /// The most that a member of `class` gets. A user may be in any group.
    pub(crate) fn bits(&self, class: Matches) -> u16 {
        let is_user = matches!(class, Matches::Owner | Matches::User(_));
        let (mut allowed, mut denied) = (0, 0);
        for ace in &self.entries {
            let of = self.class(ace);
            let surely = of == class || of == Matches::Everyone;
            let perhaps = of == Matches::Authenticated
                || (is_user && matches!(of, Matches::OwningGroup | Matches::Group(_)));
            if ace.allow && (surely || perhaps) {
                allowed |= ace.mask & !denied;
            } else if !ace.allow && surely {
                denied |= ace.mask;
            }
        }
        bits_of_rights(allowed & !self.hidden, self.kind)
    }

    /// The named users and groups, each once.
    pub(crate) fn named(&self) -> Vec<Matches> {
        let mut named = Vec::new();
        for class in self.entries.iter().map(|ace| self.class(ace)) {
            if matches!(class, Matches::User(_) | Matches::Group(_)) && !named.contains(&class) {
                named.push(class);
            }
        }
        named
    }

    /// The permission bits. As with a POSIX ACL, the group bits cover all named users and groups.
    pub(crate) fn mode(&self) -> u16 {
        let group = self.named().into_iter().chain([Matches::OwningGroup]);
        let group = group.fold(0, |bits, class| bits | self.bits(class));
        self.bits(Matches::Owner) << 6 | group << 3 | self.bits(Matches::Everyone)
    }
}
