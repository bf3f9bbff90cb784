//! System ACLs: audit entries and integrity labels.
//!
//! A SACL is packed into entries of the inode's [`Acl`] that neither apply nor are inheritable. So it travels in the
//! existing records, messages and archives, and mounts of older releases ignore it (`docs/formats/keys.md`).

use crate::{Ace, Acl, Who};

/// An audit entry or an integrity label.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SystemAce {
    /// Whether it is a label.
    pub is_label: bool,
    /// The flags of an [`Ace`], and those for successful and failed access.
    pub flags: u8,
    /// The audited rights, or the label's policy.
    pub mask: u32,
    /// The audited principal, or the integrity level.
    pub who: Who,
}

impl SystemAce {
    /// Successful access is audited.
    pub const SUCCESS: u8 = 0x40;
}

/// A system ACL. The default value stands for none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sacl {
    /// Flags with the values of [`Acl::control`].
    pub control: u8,
    /// The entries.
    pub entries: Vec<SystemAce>,
}

impl Sacl {
    /// The most bytes of the packed form.
    pub const BYTES_MAX: usize = 2048;

    /// The entries that hold it in an ACL: one for the control flags, and two for each of its own.
    #[must_use]
    pub fn packed(&self) -> Vec<Ace> {
        let part = |who: Who, mask: u32| Ace { flags: Ace::OF_SACL, ..Ace::deny(who, mask) };
        let mut packed = vec![part(Who::Everyone, self.control.into())];
        for ace in &self.entries {
            packed.push(part(Who::Everyone, u32::from(ace.is_label) << 8 | u32::from(ace.flags)));
            packed.push(part(ace.who.clone(), ace.mask));
        }
        packed
    }
}

impl Acl {
    /// The system ACL, if one is packed into the entries.
    #[must_use]
    pub fn sacl(&self) -> Option<Sacl> {
        let mut parts = self.entries.iter().filter(|ace| ace.flags == Ace::OF_SACL);
        let mut sacl = Sacl { control: parts.next()?.mask as u8, entries: Vec::new() };
        while let (Some(head), Some(body)) = (parts.next(), parts.next()) {
            let (is_label, flags) = (head.mask >> 8 != 0, head.mask as u8);
            sacl.entries.push(SystemAce { is_label, flags, mask: body.mask, who: body.who.clone() });
        }
        Some(sacl)
    }

    /// Replaces the system ACL. In an [`crate::AclChange`], `None` keeps the inode's and an empty one removes it.
    pub fn set_sacl(&mut self, sacl: Option<&Sacl>) {
        self.entries.retain(|ace| ace.flags != Ace::OF_SACL);
        self.entries.extend(sacl.into_iter().flat_map(Sacl::packed));
    }
}
