//! Self-relative security descriptors (MS-DTYP 2.4.6).

use crate::fields::{Fields, Writer};
use crate::{SmbResult, Status};
use types::Sid;

/// SECURITY_INFORMATION: the parts of a descriptor to query or set.
pub mod part {
    pub const OWNER: u32 = 0x1;
    pub const GROUP: u32 = 0x2;
    pub const DACL: u32 = 0x4;
    pub const SACL: u32 = 0x8;
    pub const LABEL: u32 = 0x10;
    /// Resource attributes and central access policies, which are entries of the SACL.
    pub const POLICIES: u32 = 0x60;
    /// Stands for all parts.
    pub const BACKUP: u32 = 0x1_0000;
}

pub mod control {
    pub const DACL_PRESENT: u16 = 0x4;
    pub const DACL_DEFAULTED: u16 = 0x8;
    pub const SACL_PRESENT: u16 = 0x10;
    pub const SACL_DEFAULTED: u16 = 0x20;
    pub const DACL_AUTO_INHERIT_REQ: u16 = 0x100;
    pub const DACL_AUTO_INHERITED: u16 = 0x400;
    pub const SACL_AUTO_INHERITED: u16 = 0x800;
    pub const DACL_PROTECTED: u16 = 0x1000;
    pub const SACL_PROTECTED: u16 = 0x2000;
    pub const SELF_RELATIVE: u16 = 0x8000;
}

const HEADER_BYTES: usize = 20;
const ACL_HEADER_BYTES: usize = 8;
const ACE_HEADER_BYTES: usize = 8;
const ACCESS_ALLOWED: u8 = 0;
const ACCESS_DENIED: u8 = 1;
const SYSTEM_AUDIT: u8 = 2;
const MANDATORY_LABEL: u8 = 0x11;

/// The type, flags, mask and SID of an entry.
type RawAce = (u8, u8, u32, Sid);

/// An audit entry or an integrity label.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SystemAce {
    pub is_label: bool,
    pub flags: u8,
    pub mask: u32,
    pub sid: Sid,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ace {
    pub allow: bool,
    pub flags: u8,
    pub mask: u32,
    pub sid: Sid,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Descriptor {
    /// Without `SELF_RELATIVE`.
    pub control: u16,
    pub owner: Option<Sid>,
    pub group: Option<Sid>,
    /// With `DACL_PRESENT`, `None` is the NULL DACL, which allows everything.
    pub dacl: Option<Vec<Ace>>,
    pub sacl: Option<Vec<SystemAce>>,
    /// Whether a decoded SACL has entries of other types, which `sacl` leaves out.
    pub has_policies: bool,
}

impl Descriptor {
    /// Object and conditional entries of the DACL are refused with `NOT_SUPPORTED`.
    pub fn decode(bytes: &[u8]) -> SmbResult<Descriptor> {
        let whole = Fields(bytes);
        let (_header, control) = (whole.array::<HEADER_BYTES>(0)?, whole.u16(2)?);
        if whole.u8(0)? != 1 || control & control::SELF_RELATIVE == 0 {
            return Err(Status::INVALID_SECURITY_DESCR);
        }
        let part = |at: usize| match whole.size32(at)? {
            0 => Ok(None),
            1..HEADER_BYTES => Err(Status::INVALID_SECURITY_DESCR),
            offset => whole.rest(offset).map(Some),
        };
        let list = |at: usize, present: u16| if control & present == 0 { Ok(None) } else { part(at) };
        let sacl = list(12, control::SACL_PRESENT)?
            .map(|it| entries(it, [SYSTEM_AUDIT, MANDATORY_LABEL]))
            .transpose()?;
        let dacl = list(16, control::DACL_PRESENT)?
            .map(|it| entries(it, [ACCESS_ALLOWED, ACCESS_DENIED]))
            .transpose()?;
        if matches!(dacl, Some((_, true))) {
            return Err(Status::NOT_SUPPORTED);
        }
        let ace = |(kind, flags, mask, sid): RawAce| Ace { allow: kind == ACCESS_ALLOWED, flags, mask, sid };
        let system = |(kind, flags, mask, sid): RawAce| SystemAce {
            is_label: kind == MANDATORY_LABEL,
            flags,
            mask,
            sid,
        };
        Ok(Descriptor {
            control: control & !control::SELF_RELATIVE,
            owner: part(4)?.map(sid).transpose()?,
            group: part(8)?.map(sid).transpose()?,
            dacl: dacl.map(|(list, _)| list.into_iter().map(ace).collect()),
            has_policies: matches!(sacl, Some((_, true))),
            sacl: sacl.map(|(list, _)| list.into_iter().map(system).collect()),
        })
    }

    /// Fails if an ACL is larger than the 64 KiB that its header can state.
    pub fn encode(&self) -> SmbResult<Vec<u8>> {
        let (owner, group) = (self.owner.as_ref().map(sid_bytes), self.group.as_ref().map(sid_bytes));
        let ace = |it: &Ace| {
            (if it.allow { ACCESS_ALLOWED } else { ACCESS_DENIED }, it.flags, it.mask, it.sid.clone())
        };
        let system = |it: &SystemAce| {
            (if it.is_label { MANDATORY_LABEL } else { SYSTEM_AUDIT }, it.flags, it.mask, it.sid.clone())
        };
        let dacl = self.dacl.as_deref().map(|list| acl_bytes(list, ace)).transpose()?;
        let sacl = self.sacl.as_deref().map(|list| acl_bytes(list, system)).transpose()?;
        let mut out = Writer::new().u8(1).u8(0).u16(self.control | control::SELF_RELATIVE);
        let mut body = Vec::new();
        for part in [owner, group, sacl, dacl] {
            out = out.size32(if part.is_some() { HEADER_BYTES + body.len() } else { 0 });
            body.extend(part.unwrap_or_default());
        }
        Ok(out.bytes(&body).0)
    }
}

fn sid(mut bytes: &[u8]) -> SmbResult<Sid> {
    Sid::read(&mut bytes).ok_or(Status::INVALID_SID)
}

/// The entries of the `known` types, and whether there are others.
fn entries(bytes: &[u8], known: [u8; 2]) -> SmbResult<(Vec<RawAce>, bool)> {
    let acl = Fields(Fields(bytes).slice(0, Fields(bytes).size16(2)?)?);
    if !(2..=4).contains(&acl.u8(0)?) {
        return Err(Status::INVALID_ACL);
    }
    let (mut entries, mut at) = (Vec::new(), ACL_HEADER_BYTES);
    for _ in 0..acl.u16(4)? {
        let ace = Fields(acl.slice(at, acl.size16(at + 2)?)?);
        let (kind, flags, mask) = (ace.u8(0)?, ace.u8(1)?, ace.u32(4)?);
        if known.contains(&kind) {
            entries.push((kind, flags, mask, sid(ace.rest(ACE_HEADER_BYTES)?)?));
        }
        at += ace.0.len();
    }
    let has_others = entries.len() < acl.size16(4)?;
    Ok((entries, has_others))
}

fn sid_bytes(sid: &Sid) -> Vec<u8> {
    let mut bytes = Vec::new();
    sid.write(&mut bytes);
    bytes
}

fn acl_bytes<T>(entries: &[T], raw: impl Fn(&T) -> RawAce) -> SmbResult<Vec<u8>> {
    let body = entries.iter().map(raw).fold(Writer::new(), |out, (kind, flags, mask, sid)| {
        let sid = sid_bytes(&sid);
        out.u8(kind).u8(flags).size16(ACE_HEADER_BYTES + sid.len()).u32(mask).bytes(&sid)
    });
    let size = u16::try_from(ACL_HEADER_BYTES + body.0.len()).map_err(|_| Status::INSUFFICIENT_RESOURCES)?;
    Ok(Writer::new().u16(2).u16(size).size16(entries.len()).u16(0).bytes(&body.0).0)
}

/// The body of a `BUFFER_TOO_SMALL` error, which tells the client how much to ask for.
pub fn too_small(needed: usize) -> Vec<u8> {
    Writer::new().u16(9).u16(0).u32(4).size32(needed).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descriptor_survives_encoding_and_damage_is_refused_or_decoded() {
        let ace = |allow| Ace { allow, flags: 3, mask: 0x1f_01ff, sid: Sid::new(5, &[21, 1, 2, 3, 1000]) };
        let (owner, dacl) = (Some(Sid::new(1, &[0])), Some(vec![ace(false), ace(true)]));
        let system = |is_label| SystemAce { is_label, flags: 0xc3, mask: 1, sid: Sid::new(16, &[4096]) };
        let (control, sacl) =
            (control::DACL_PRESENT | control::SACL_PRESENT, Some(vec![system(false), system(true)]));
        let descriptor = Descriptor { control, sacl, owner, dacl, ..Descriptor::default() };
        let bytes = descriptor.encode().unwrap();
        assert_eq!(Descriptor::decode(&bytes), Ok(descriptor));
        for at in 0..bytes.len() {
            assert!(Descriptor::decode(&bytes[..at]).is_err(), "cut at {at}");
            for value in 0..=u8::MAX {
                let damaged = [&bytes[..at], &[value], &bytes[at + 1..]].concat();
                let entries = Descriptor::decode(&damaged).ok().and_then(|decoded| decoded.dacl);
                assert!(entries.is_none_or(|entries| entries.len() <= bytes.len() / 16));
            }
        }
    }
}
