//! What names and paths in options look like.

const FILESYSTEM_NAME_BYTES_MAX: usize = 64;
/// RFC 1035, section 2.3.4.
const DOMAIN_BYTES_MAX: usize = 253;
/// Entries of a list.
pub(crate) const LIST_MAX: usize = 1024;

/// Whether a filesystem can have this name.
#[must_use]
pub fn is_filesystem_name(name: &str) -> bool {
    (1..=FILESYSTEM_NAME_BYTES_MAX).contains(&name.len())
        && name != "."
        && name != ".."
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// `NAME` or `NAME/DIR/...` without doubled and trailing slashes; `None` if it cannot name a directory.
/// `NAME@SNAPSHOT` becomes `NAME/.snapshots/SNAPSHOT`, which earlier releases can read.
pub(crate) fn filesystem_path(text: &str) -> Option<String> {
    let mut path = serve::Export::normal_path(text);
    if path.split('/').next()?.split_once('@').is_some_and(|(_, snapshot)| !snapshot.is_empty()) {
        path = path.replacen('@', "/.snapshots/", 1);
    }
    let mut parts = path.split('/');
    let is_name =
        |part: &str| part.len() <= 255 && part != "." && part != ".." && !part.contains(char::is_control);
    (parts.next().is_some_and(is_filesystem_name) && parts.all(is_name) && path.len() <= 1024).then_some(path)
}

/// A domain in lower case and without its final dot; `None` when it is no host name.
pub(crate) fn domain(text: &str) -> Option<String> {
    let text = text.trim();
    let name = text.strip_suffix('.').unwrap_or(text);
    let fits = (1..=DOMAIN_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    fits.then(|| name.to_ascii_lowercase())
}

/// Whether the S3 head accepts signatures for this region.
pub(crate) fn is_signable_region(region: &str) -> bool {
    region.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

/// Whether a webhook can have this name, which stands in ARNs.
pub(crate) fn is_webhook_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Whether `path` can be a mount path: absolute, not the root, no `.`, `..`, empty or overlong part.
pub(crate) fn is_mount_path(path: &str) -> bool {
    let Some(rest) = path.strip_prefix('/') else { return false };
    let part = |part: &str| {
        !part.is_empty() && part != "." && part != ".." && part.len() <= types::limits::NAME_BYTES_MAX
    };
    path.len() <= 1024 && !path.contains(|c: char| c.is_control()) && rest.split('/').all(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_paths_are_plain() {
        assert!(is_mount_path("/default") && is_mount_path("/a/b"));
        for path in ["", "/", "a", "/a/", "/a//b", "/./a", "/a/..", "/a\n"] {
            assert!(!is_mount_path(path), "{path:?}");
        }
    }
}
