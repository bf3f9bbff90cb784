//! Warns when the source's permissions replace the ACL of the target's top directory, which may open a restricted share.

use crate::Permissions;
use crate::pass::Pass;
use types::{Ace, Attr, Who};

fn describe(ace: &Ace) -> String {
    let who = match &ace.who {
        Who::Owner => "owner@".to_owned(),
        Who::OwningGroup => "group@".to_owned(),
        Who::Everyone => "everyone@".to_owned(),
        Who::User(uid) => format!("uid:{uid}"),
        Who::Group(gid) => format!("gid:{gid}"),
        Who::Sid(sid) => sid.to_string(),
    };
    let kind = if ace.allow { "allow" } else { "deny" };
    format!("{kind} {who} (mask {:#x}, flags {:#x})", ace.mask, ace.flags)
}

impl Pass {
    /// Call it before `top` gets the permissions `new`. An ACL that is only inherited can be inherited again.
    pub(crate) fn warn_of_replaced_acl(&self, top: &Attr, new: &Permissions) {
        let is_own = |ace: &Ace| ace.flags <= Ace::FLAGS && ace.flags & Ace::INHERITED == 0;
        let old = access::entries(&access::Object::from(top));
        if !top.acl.as_ref().is_some_and(|acl| acl.entries.iter().any(is_own))
            || old == access::entries(&new.object(top.kind))
        {
            return;
        }
        let entries = old.iter().map(describe).collect::<Vec<_>>().join(", ");
        let text = format!(
            "the source's permissions replace the ACL of the target directory; check it with `plexus acl show`. It was: {entries}"
        );
        // After a restart, the continued pass no longer sees the old ACL.
        tracing::warn!(path = ?self.target.path, "import: {text}");
        *self.progress.replaced_acl.lock() = Some(text);
    }
}
