//! `~` at the start of a path, where no shell has expanded it.

use std::path::{Path, PathBuf};

/// `path` with a leading `~` replaced by `$HOME`; `None` for `~user` and when `$HOME` is not set.
///
/// A path that exists as written is left alone: earlier releases created a directory named `~`, and the
/// daemon must find its data there instead of starting empty elsewhere.
#[must_use]
pub fn expand_home(path: &Path) -> Option<PathBuf> {
    expand(path, std::env::var_os("HOME").as_deref().map(Path::new), path.exists())
}

fn expand(path: &Path, home: Option<&Path>, exists: bool) -> Option<PathBuf> {
    if exists || !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
        return Some(path.to_owned());
    }
    Some(home.filter(|home| home.is_absolute())?.join(path.strip_prefix("~").ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_is_the_home_directory_unless_the_path_exists_as_written() {
        let home = Some(Path::new("/h"));
        for (path, home, exists, expanded) in [
            ("~/data", home, false, Some("/h/data")),
            ("~//data/", home, false, Some("/h/data")),
            ("~", home, false, Some("/h")),
            ("./~/data", home, false, Some("./~/data")),
            ("~/data", home, true, Some("~/data")),
            ("~ann/data", home, false, None),
            ("~/data", None, false, None),
            ("~/data", Some(Path::new("")), false, None),
        ] {
            assert_eq!(expand(Path::new(path), home, exists), expanded.map(PathBuf::from), "{path}");
        }
    }
}
