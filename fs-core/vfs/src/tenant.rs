//! The names of tenants, and of what they own.
//!
//! `acme:home` is the stored name of the filesystem `home` of the tenant `acme`. A stored name without a colon
//! belongs to the tenant `default`. Administrators and tokens are named in the same way.

/// The tenant that every cluster has.
pub const DEFAULT: &str = "default";
/// The longest name of a tenant.
pub const NAME_BYTES_MAX: usize = 32;

/// Whether a tenant can have this name.
#[must_use]
pub fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

/// The tenant and the rest. What has no valid prefix is a name of the tenant `default` as a whole.
fn split(stored: &str) -> (&str, &str) {
    stored
        .split_once(':')
        .filter(|(tenant, _)| is_name(tenant) && *tenant != DEFAULT)
        .unwrap_or((DEFAULT, stored))
}

/// The tenant that owns a stored name.
#[must_use]
pub fn of(stored: &str) -> &str {
    split(stored).0
}

/// The name by which its tenant knows it.
#[must_use]
pub fn local(stored: &str) -> &str {
    split(stored).1
}

/// The stored form of a tenant's `name`, which has no colon.
#[must_use]
pub fn qualified(tenant: &str, name: &str) -> String {
    if tenant == DEFAULT { name.to_owned() } else { format!("{tenant}:{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_frozen() {
        for (stored, tenant, name) in [("acme:home", "acme", "home"), ("home", DEFAULT, "home")] {
            assert_eq!((of(stored), local(stored)), (tenant, name));
            assert_eq!(qualified(tenant, name), stored);
        }
        for stored in ["default:home", ":home", "Acme:home", "home/a:b"] {
            assert_eq!((of(stored), local(stored)), (DEFAULT, stored));
        }
    }
}
