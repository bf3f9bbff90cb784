//! The names that local users and groups may have.

use admin::ControlError;
use admin::errors::{conflict, invalid};
use identity::Directory;

const CHARS_MAX: usize = 64;
/// A user's name is also that of a home directory.
const BYTES_MAX: usize = 255;
/// What Windows forbids in a logon name, except for the `+` of mail addresses.
const FORBIDDEN: &str = "\"/\\[]:;|=,*?<>";

/// Characters that would let two names look alike, or reorder a line of a log.
fn is_invisible(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && !matches!(c, ' ' | '\u{3000}'))
        || matches!(c, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
}

/// Whether releases before format 8 accept a name. They take one with `@` for a directory user's.
pub fn is_plain_name(name: &str) -> bool {
    name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

pub(super) fn check_name(what: &str, name: &str, directory: &Directory) -> Result<(), ControlError> {
    if !(1..=CHARS_MAX).contains(&name.chars().count())
        || name.len() > BYTES_MAX
        || name.contains(|c: char| FORBIDDEN.contains(c) || is_invisible(c))
        || name.starts_with(['.', '-', '@'])
        || name.ends_with('@')
        || name.trim() != name
    {
        return Err(invalid(format!(
            "a {what} name has 1 to {CHARS_MAX} visible characters and none of {FORBIDDEN}; it does not begin \
             with \".\" or \"-\", nor begin or end with \"@\" or a space"
        )));
    }
    let lower = name.to_lowercase();
    if matches!(lower.split_once(' '), Some(("uid" | "gid", id)) if id.parse::<u32>().is_ok()) {
        return Err(invalid(format!("{name:?} is the name that an id without an account has")));
    }
    if what == "group" && name.starts_with('+') && name.parse::<u32>().is_ok() {
        return Err(invalid(format!("{name:?} always means a group id")));
    }
    if name.contains('@') && directory.domain().is_some_and(|domain| domain.key_name(name).is_some()) {
        return Err(conflict(format!(
            "{name} names a {what} of the directory, so a local one cannot have that name"
        )));
    }
    Ok(())
}
