//! The mode and the ACL that the shard will give a local inode. The steps are those of `namespace::permissions`.

use access::PosixKind;
use types::{Attr, Cred, FileKind, Mode, SetAttr, right};

/// Whether what a directory passes on depends on the cluster version. With no ACL or a POSIX default ACL, it does not.
pub(super) fn needs_windows_rules(dir: &Attr) -> bool {
    let is_posix = |kind| access::is_posix(&dir.into(), kind);
    !dir.acl.as_deref().is_none_or(|acl| {
        acl.masked
            && acl.default_mode.is_some()
            && !acl.is_extended()
            && is_posix(PosixKind::Access)
            && is_posix(PosixKind::Default)
    })
}

/// Whether an audit entry asks for a record of any user's reads, which only the daemon can make.
pub(super) fn audits_reads(file: &Attr) -> bool {
    access::is_audited(&Cred::root(), &file.into(), right::READ_DATA | right::EXECUTE)
}

/// `mode` with the permission bits of `other`.
fn with_bits(mode: Mode, other: Mode) -> Mode {
    Mode(mode.0 & !0o777 | other.0 & 0o777)
}

/// The attributes of `parent` with the kind, owners, mode and ACL of a new inode in it, and the mode to send.
///
/// A request has the modes from before and after the umask, but a batch has only one. Returns `None` if neither gives
/// the result of the request.
pub(super) fn inherit(
    cred: &Cred,
    parent: &Attr,
    kind: FileKind,
    asked: Mode,
    before_umask: Option<Mode>,
) -> Option<(Attr, Mode)> {
    let create = |asked: Mode, before_umask: Option<Mode>| {
        let (gid, mode) = access::inherit(cred, parent.gid, parent.mode, kind, Mode(asked.0 & 0o7777));
        let mode = if kind == FileKind::Symlink { Mode(0o777) } else { mode };
        let mut attr = Attr { kind, uid: cred.uid, gid, mode, acl: None, ..parent.clone() };
        if let Some(acl) = &parent.acl
            && let Some(change) =
                access::inherit_permissions(acl, &(&attr).into(), before_umask.unwrap_or(mode))
        {
            (attr.acl, attr.mode) = (change.acl, with_bits(mode, change.mode));
            attr.mode = access::derived_mode(&(&attr).into());
        }
        attr
    };
    let (attr, modes) =
        (create(asked, before_umask), [asked, with_bits(asked, before_umask.unwrap_or(asked))]);
    let sent = modes.into_iter().find(|mode| create(*mode, None) == attr)?;
    Some((attr, sent))
}

/// `old` with the owners and the mode in `set`. Returns `None` if the daemon has to decide.
pub(super) fn assign(cred: &Cred, old: &Attr, set: &SetAttr, has_windows_rules: bool) -> Option<Attr> {
    let mut attr = old.clone();
    if set.uid.is_some() || set.gid.is_some() {
        if old.acl.as_ref().is_some_and(|acl| acl.foreign_owner.is_some() || acl.foreign_group.is_some()) {
            return None;
        }
        attr.mode = access::kill_privileges(cred, old.kind, old.mode, old.gid, true);
        (attr.uid, attr.gid) = (set.uid.unwrap_or(old.uid), set.gid.unwrap_or(old.gid));
        attr.mode = access::derived_mode(&(&attr).into());
    }
    let Some(mode) = set.mode else { return Some(attr) };
    if access::rights(cred, &old.into()) & right::WRITE_ACL == 0 {
        return None;
    }
    let mode = access::chmod(cred, attr.gid, mode);
    if let Some(change) = access::acl_after_chmod(&(&attr).into(), mode) {
        attr.acl = change.acl;
    }
    attr.mode = mode;
    if (old.mode.0 ^ mode.0) & 0o777 == 0 {
        return Some(attr);
    }
    let acl = access::with_mode_entry(&(&attr).into());
    (has_windows_rules || acl == attr.acl).then_some(Attr { acl, ..attr })
}
