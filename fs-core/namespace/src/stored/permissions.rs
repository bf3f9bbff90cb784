//! The stored layout of ACLs, and of the fields that format 3 adds to commands and replies.
//!
//! A command of version 4 has the layout of version 3, with the new fields of its `SetAttr`, if it has one, after
//! the action. A reply of version 2 has the new fields of its `Attr` after the outcome.

use super::{Decoded, Stored};
use crate::command::{Action, Create, Exists};
use crate::outcome::{Outcome, Reply};
use std::borrow::Cow;
use std::sync::Arc;
use types::{Ace, Acl, AclChange, Attr, FlagChange, Flags, SetAttr, Sid, Who};

impl Action {
    /// Whether it sets an ACL or a time that needs [`types::Feature::WindowsRules`].
    #[must_use]
    pub fn needs_windows_rules(&self) -> bool {
        set_of(self)
            .is_some_and(|set| set.windows_ctime.is_some() || set.new_acl().is_some_and(Acl::is_extended))
    }

    /// Whether it has fields or values that only a command of version 4 can carry.
    pub(crate) fn is_extended(&self) -> bool {
        set_of(self).is_some_and(SetAttr::is_extended)
            || matches!(self, Action::Rename { exists: Exists::Whiteout, .. })
    }
}

fn set_of(action: &Action) -> Option<&SetAttr> {
    match action {
        Action::Create(Create { set, .. }) | Action::SetAttr { set, .. } => Some(set),
        _ => None,
    }
}

/// The action as it is logged ([`SetAttr::pack`]).
pub(super) fn pack(action: &Action) -> Cow<'_, Action> {
    let mut action = Cow::Borrowed(action);
    if set_of(&action).is_some_and(|set| set.windows_ctime.is_some())
        && let Action::SetAttr { set, if_ctime, .. } = action.to_mut()
    {
        set.pack(if_ctime);
    }
    action
}

pub(super) fn write_action_tail(action: &Action, out: &mut Vec<u8>) {
    if let Some(set) = set_of(action) {
        set.flags.write(out);
        set.project.write(out);
        set.acl.write(out);
        set.mode_before_umask.write(out);
    }
}

pub(super) fn read_action_tail(action: &mut Action, input: &mut &[u8]) -> Decoded<()> {
    if let Action::Create(Create { set, .. }) | Action::SetAttr { set, .. } = action {
        (set.flags, set.project) = Stored::read(input)?;
        (set.acl, set.mode_before_umask) = Stored::read(input)?;
    }
    Ok(())
}

/// The attributes in a reply, if it needs version 2 for them.
pub(super) fn extended_attr(outcome: &Outcome) -> Option<&Attr> {
    let Ok(Reply::Created { attr, .. } | Reply::Put { attr, .. } | Reply::Attr { attr, .. }) = outcome else {
        return None;
    };
    (attr.flags.0 != 0 || attr.project != 0 || attr.acl.is_some()).then_some(attr)
}

pub(super) fn write_attr_tail(attr: &Attr, out: &mut Vec<u8>) {
    (attr.flags.0, attr.project).write(out);
    attr.acl.write(out);
}

pub(super) fn read_attr_tail(outcome: &mut Outcome, input: &mut &[u8]) -> Decoded<()> {
    let Ok(Reply::Created { attr, .. } | Reply::Put { attr, .. } | Reply::Attr { attr, .. }) = outcome else {
        return Err("a reply of version 2 has no attributes".into());
    };
    (attr.flags.0, attr.project) = Stored::read(input)?;
    attr.acl = Stored::read(input)?;
    Ok(())
}

pub(crate) fn encode_acl(acl: &Arc<Acl>) -> Vec<u8> {
    let mut out = Vec::new();
    acl.write(&mut out);
    out
}

pub(crate) fn decode_acl(mut bytes: &[u8]) -> Decoded<Arc<Acl>> {
    let acl = Stored::read(&mut bytes)?;
    if bytes.is_empty() { Ok(acl) } else { Err("an ACL has bytes left over".into()) }
}

impl Stored for FlagChange {
    fn write(&self, out: &mut Vec<u8>) {
        (self.mask.0, self.values.0).write(out);
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        Ok(FlagChange { mask: Flags(Stored::read(input)?), values: Flags(Stored::read(input)?) })
    }
}

impl Stored for AclChange {
    fn write(&self, out: &mut Vec<u8>) {
        let AclChange { acl, mode } = self;
        acl.write(out);
        mode.write(out);
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        Ok(AclChange { acl: Stored::read(input)?, mode: Stored::read(input)? })
    }
}

impl Stored for Arc<Acl> {
    fn write(&self, out: &mut Vec<u8>) {
        let Acl { entries, masked, default_mode, control, foreign_owner, foreign_group } = &**self;
        entries.write(out);
        (*masked, *default_mode).write(out);
        control.write(out);
        foreign_owner.write(out);
        foreign_group.write(out);
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        let (entries, masked) = Stored::read(input)?;
        let (default_mode, control) = Stored::read(input)?;
        let (foreign_owner, foreign_group) = Stored::read(input)?;
        Ok(Arc::new(Acl { entries, masked, default_mode, control, foreign_owner, foreign_group }))
    }
}

impl Stored for Ace {
    fn write(&self, out: &mut Vec<u8>) {
        let Ace { allow, flags, mask, who } = self;
        ((*allow, *flags), *mask).write(out);
        match who {
            Who::Owner => out.push(0),
            Who::OwningGroup => out.push(1),
            Who::Everyone => out.push(2),
            Who::User(uid) => (3u8, *uid).write(out),
            Who::Group(gid) => (4u8, *gid).write(out),
            Who::Sid(sid) => (5u8, sid.clone()).write(out),
        }
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        let ((allow, flags), mask) = Stored::read(input)?;
        let who = match u8::read(input)? {
            0 => Who::Owner,
            1 => Who::OwningGroup,
            2 => Who::Everyone,
            3 => Who::User(Stored::read(input)?),
            4 => Who::Group(Stored::read(input)?),
            5 => Who::Sid(Stored::read(input)?),
            other => return Err(format!("unknown variant {other} of Who")),
        };
        Ok(Ace { allow, flags, mask, who })
    }
}

impl Stored for Sid {
    fn write(&self, out: &mut Vec<u8>) {
        (self.authority, self.parts.clone()).write(out);
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        Ok(Sid { authority: Stored::read(input)?, parts: Stored::read(input)? })
    }
}
