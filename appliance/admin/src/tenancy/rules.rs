//! The tenant scopes that the table of operations gives to its lines.

/// To whom a route is open inside a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Open {
    No,
    ToClusterAdministrators,
    ToItsAdministrators,
}

/// What keeps an operation inside the tenant.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    /// Nothing: it applies to the whole cluster.
    Cluster,
    /// The tenant's own protocol servers answer, which see only its settings and filesystems.
    Own,
    /// The cluster answers. The JSON pointers lead to all names of filesystems, administrators and tokens, which
    /// carry the tenant's prefix there.
    Shared { arguments: &'static [&'static str], reply: &'static [&'static str] },
    /// The handler looks at [`crate::caller`] or [`crate::tenant`].
    Aware,
}

/// How an operation behaves inside a tenant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub(super) scope: Scope,
    pub(crate) open: Open,
}

/// Refused inside a tenant.
pub(crate) const CLUSTER: Rule = Rule { scope: Scope::Cluster, open: Open::No };
/// See [`Scope::Own`].
pub(crate) const OWN: Rule = Rule { scope: Scope::Own, open: Open::ToItsAdministrators };
/// See [`Scope::Aware`].
pub(crate) const AWARE: Rule = Rule { scope: Scope::Aware, open: Open::ToItsAdministrators };

/// See [`Scope::Shared`].
pub(crate) const fn shared(arguments: &'static [&'static str], reply: &'static [&'static str]) -> Rule {
    Rule { scope: Scope::Shared { arguments, reply }, open: Open::ToItsAdministrators }
}

impl Rule {
    /// The same, for cluster administrators only.
    pub(crate) const fn reserved(self) -> Rule {
        Rule { open: Open::ToClusterAdministrators, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OPERATIONS;

    #[test]
    fn only_the_protocol_servers_have_an_instance_for_each_tenant() {
        for operation in OPERATIONS.iter().filter(|it| matches!(it.tenancy.scope, Scope::Own)) {
            assert_eq!(operation.group, "Heads", "{}", operation.name);
        }
    }

    #[test]
    fn a_shared_operation_names_what_carries_the_tenant() {
        for operation in OPERATIONS {
            if let Scope::Shared { arguments, reply } = operation.tenancy.scope {
                assert!(!arguments.is_empty() || !reply.is_empty(), "{}", operation.name);
                for pointer in arguments {
                    let is_named =
                        |it: &crate::operation::Argument| pointer.split('/').nth(1) == Some(it.name);
                    assert!(operation.arguments.iter().any(is_named), "{} has no {pointer}", operation.name);
                }
            }
        }
    }
}
