//! The operations that exist inside a tenant. One that is not listed applies to the whole cluster, and is refused
//! to the administrators of tenants.
//!
//! An operation that names a path on the server, an outbound URL or a user of the host is never open to them.

/// To whom a route is open inside a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Open {
    No,
    ToClusterAdministrators,
    ToItsAdministrators,
}

/// What keeps an operation inside the tenant.
pub(super) enum Scope {
    /// The tenant's own protocol servers answer, which see only its settings and filesystems.
    Own,
    /// The cluster answers. The JSON pointers lead to all names of filesystems, administrators and tokens, which
    /// carry the tenant's prefix there.
    Shared { arguments: &'static [&'static str], reply: &'static [&'static str] },
    /// The implementation looks at [`crate::caller`] or [`crate::tenant`].
    Aware,
}

/// One line of the table.
pub(crate) struct Rule {
    operations: &'static [&'static str],
    pub(super) scope: Scope,
    open: Open,
}

const fn rule(operations: &'static [&'static str], scope: Scope) -> Rule {
    Rule { operations, scope, open: Open::ToItsAdministrators }
}

/// As [`rule`], for cluster administrators only.
const fn reserved(operations: &'static [&'static str], scope: Scope) -> Rule {
    Rule { operations, scope, open: Open::ToClusterAdministrators }
}

const fn shared(arguments: &'static [&'static str], reply: &'static [&'static str]) -> Scope {
    Scope::Shared { arguments, reply }
}

static RULES: &[Rule] = &[
    rule(&["session", "session_set_password", "logout", "tenant"], Scope::Aware),
    rule(&["exports", "export_set", "export_remove", "shares", "share_set", "share_remove"], Scope::Own),
    rule(
        &["buckets", "bucket_set", "bucket_remove", "s3_keys", "s3_key_create", "s3_key_delete"],
        Scope::Own,
    ),
    rule(
        &["users", "user_create", "user_set_password", "user_delete", "explain_access", "locks"],
        Scope::Own,
    ),
    rule(&["groups", "group_create", "group_delete", "group_add_member", "group_remove_member"], Scope::Own),
    rule(&["kerberos", "kerberos_set", "kerberos_import", "kerberos_remove"], Scope::Own),
    rule(&["kerberos_map", "kerberos_unmap"], Scope::Own),
    rule(&["directory", "directory_test", "directory_check_login", "directory_rotate"], Scope::Own),
    rule(&["directory_role_set", "directory_role_remove", "explain_user"], Scope::Own),
    rule(&["filesystems"], shared(&[], &["/filesystems/*/name"])),
    rule(&["filesystem_create", "filesystem_delete"], shared(&["/request/name"], &["/name"])),
    rule(&["snapshots", "snapshot_create", "snapshot_delete"], shared(&["/name"], &[])),
    rule(&["snapshot_restore", "snapshot_diff"], shared(&["/name"], &[])),
    rule(&["snapshot_schedule_set", "snapshot_schedule_remove"], shared(&["/name"], &[])),
    rule(&["quotas", "quota_set", "quota_remove"], shared(&["/name"], &[])),
    rule(&["filesystem_set_encoding"], shared(&["/name"], &[])),
    // The management also drops the quotas of other tenants from this reply.
    rule(&["all_quotas"], shared(&[], &["/filesystems/*/name"])),
    // A clone is put beside its origin.
    rule(&["snapshot_clone"], shared(&["/name"], &["/name"])),
    rule(&["mount_tokens"], shared(&[], &["/tokens/*/name", "/tokens/*/filesystem"])),
    rule(
        &["mount_token_create"],
        shared(&["/request/name", "/request/filesystem"], &["/name", "/filesystem"]),
    ),
    rule(&["administrators"], shared(&[], &["/administrators/*/name"])),
    rule(&["api_tokens"], shared(&[], &["/tokens/*/name"])),
    rule(&["administrator_create", "api_token_create"], shared(&["/request/name"], &["/name"])),
    rule(&["administrator_set", "administrator_delete"], shared(&["/name"], &[])),
    rule(&["api_token_revoke", "mount_token_revoke"], shared(&["/name"], &[])),
    reserved(&["addresses", "address_add", "address_remove"], Scope::Aware),
    reserved(&["directory_join", "directory_leave"], Scope::Own),
    reserved(&["snapshot_lock"], shared(&["/name"], &[])),
    reserved(&["audits"], shared(&[], &["/audits/*/filesystem"])),
    reserved(&["audit_set", "audit_remove"], shared(&["/filesystem"], &[])),
    reserved(&["placement"], shared(&["/path"], &[])),
];

/// The fields of a request body that only cluster administrators set. A key server may be another tenant's, and a locked
/// snapshot holds space that nobody can free.
pub(super) const RESERVED_FIELDS: [&str; 3] = ["key_server", "locked_until", "lock_seconds"];

impl Rule {
    pub(super) fn of(operation: &str) -> Option<&'static Rule> {
        RULES.iter().find(|rule| rule.operations.contains(&operation))
    }

    /// To whom an operation is open inside a tenant.
    pub(crate) fn open(operation: &str) -> Open {
        Rule::of(operation).map_or(Open::No, |rule| rule.open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_is_of_one_existing_operation() {
        let listed: Vec<_> = RULES.iter().flat_map(|rule| rule.operations).collect();
        for name in &listed {
            assert!(crate::OPERATIONS.iter().any(|operation| operation.name == **name), "{name}");
            assert_eq!(listed.iter().filter(|other| *other == name).count(), 1, "{name}");
        }
    }
}
