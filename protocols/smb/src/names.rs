//! Names as clients spell them and as they are stored.
//!
//! Characters that Windows forbids in names travel as private-use code points, in the mapping that macOS and
//! Linux clients use ("Services for Macintosh"), so that files named through other protocols can be reached.

use smb_wire::{SmbResult, Status};
use types::Name;

/// Control characters map to `PRIVATE_BASE` plus their code, and these to the code points after them.
const FORBIDDEN: [char; 8] = ['"', '*', ':', '<', '>', '?', '\\', '|'];
const PRIVATE_BASE: u32 = 0xF000;

fn to_private(c: char) -> Option<char> {
    let index = match FORBIDDEN.iter().position(|forbidden| *forbidden == c) {
        Some(position) => 0x20 + position as u32,
        None => Some(u32::from(c)).filter(|code| *code < 0x20)?,
    };
    char::from_u32(PRIVATE_BASE + index)
}

fn from_private(c: char) -> Option<char> {
    match u32::from(c).checked_sub(PRIVATE_BASE)? {
        code @ 1..0x20 => char::from_u32(code),
        index => FORBIDDEN.get(index.checked_sub(0x20)? as usize).copied(),
    }
}

/// The stored name for one component of a client's path.
pub(crate) fn stored(component: &str) -> SmbResult<Name> {
    if component == ".." {
        return Err(Status::OBJECT_PATH_SYNTAX_BAD);
    }
    if component.chars().any(|c| to_private(c).is_some()) {
        return Err(Status::OBJECT_NAME_INVALID);
    }
    let name: String = component.chars().map(|c| from_private(c).unwrap_or(c)).collect();
    Name::new(name).map_err(|_| Status::OBJECT_NAME_INVALID)
}

/// macOS and Linux clients send a final space or period as a private-use character. Such names are stored as they
/// arrive; this is the name that another protocol would have given the file.
pub(crate) fn with_plain_end(name: &Name) -> Option<Name> {
    let text = std::str::from_utf8(name.as_bytes()).ok()?;
    let plain = |(private, plain): (char, char)| Some(format!("{}{plain}", text.strip_suffix(private)?));
    Name::new([('\u{F028}', ' '), ('\u{F029}', '.')].into_iter().find_map(plain)?).ok()
}

/// How clients spell a stored name; `None` if no spelling would lead back to it.
pub(crate) fn spelled(name: &Name) -> Option<String> {
    let text = std::str::from_utf8(name.as_bytes()).ok()?;
    text.chars().map(|c| from_private(c).is_none().then(|| to_private(c).unwrap_or(c))).collect()
}

/// The simple upper case of a character, by which names are compared.
pub(crate) fn upper(c: char) -> char {
    let mut upper = c.to_uppercase();
    if upper.len() == 1 { upper.next().unwrap_or(c) } else { c }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_characters_make_a_round_trip() {
        let name = Name::new("a:b\\c?\u{1}é").unwrap();
        assert_eq!(spelled(&name).unwrap(), "a\u{F022}b\u{F026}c\u{F025}\u{F001}é");
        assert_eq!(stored(&spelled(&name).unwrap()), Ok(name));
        assert_eq!(spelled(&Name::new("a\u{F022}").unwrap()), None);
        assert_eq!(spelled(&Name::new(&b"\xff"[..]).unwrap()), None);
    }

    #[test]
    fn components_that_are_no_names_are_refused() {
        for component in ["", ".", "..", "a/b", "a:b", "a*", "a\0", &"x".repeat(256)] {
            assert!(stored(component).is_err(), "{component:?}");
        }
    }
}
