//! Names as clients spell them and as they are stored.
//!
//! Characters that Windows forbids in names travel as private-use code points, in the mapping that macOS and
//! Linux clients use ("Services for Macintosh"), so that files named through other protocols can be reached. So does a
//! final space or period, and so do bytes that are not UTF-8.
//!
//! Stored names can hold those code points too, so one spelling has several [`readings`]. A name that its usual
//! spelling does not lead to is listed by its [`exact`] one.

use icu_normalizer::{ComposingNormalizer, DecomposingNormalizer};
use smb_wire::{SmbResult, Status};
use types::Name;
pub(crate) use types::upper_case as upper;

/// Control characters map to `PRIVATE_BASE` plus their code, and these to the code points after them.
const FORBIDDEN: [char; 8] = ['"', '*', ':', '<', '>', '?', '\\', '|'];
const PRIVATE_BASE: u32 = 0xF000;
/// What Windows drops from the end of a name, and its spelling there.
pub(crate) const ENDS: [(char, char); 2] = [(' ', '\u{F028}'), ('.', '\u{F029}')];
/// A byte is escaped as this plus its value.
const BYTE_BASE: u32 = 0xEF00;

/// The Unicode forms in which a name is looked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forms {
    AsSent,
    /// Then also composed and decomposed.
    Any,
}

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

fn escape(bytes: &[u8]) -> impl Iterator<Item = char> {
    bytes.iter().filter_map(|byte| char::from_u32(BYTE_BASE + u32::from(*byte)))
}

fn escaped_byte(c: char) -> Option<u8> {
    u8::try_from(u32::from(c).checked_sub(BYTE_BASE)?)
        .ok()
        .filter(|byte| matches!(*byte, b' ' | b'.' | 0x80..))
}

/// Undoes all mappings but that of the last character.
fn decode(component: &str) -> Option<Name> {
    let mut bytes = Vec::with_capacity(component.len());
    for c in component.chars() {
        match escaped_byte(c) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(from_private(c).unwrap_or(c).encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Name::new(bytes).ok()
}

/// Fails for a component that no name is spelled as.
pub(crate) fn check(component: &str) -> SmbResult<()> {
    if matches!(component, "" | "." | "..") || component.chars().any(|c| to_private(c).is_some()) {
        return Err(Status::OBJECT_NAME_INVALID);
    }
    Ok(())
}

/// The name under which one component of a client's path is created.
pub fn stored(component: &str) -> SmbResult<Name> {
    check(component)?;
    let plain =
        |(plain, private): (char, char)| decode(&format!("{}{plain}", component.strip_suffix(private)?));
    ENDS.into_iter().find_map(plain).or_else(|| decode(component)).ok_or(Status::OBJECT_NAME_INVALID)
}

/// The stored names that a component can mean, best first.
pub(crate) fn readings(component: &str, forms: Forms) -> SmbResult<Vec<Name>> {
    if component.is_ascii() {
        return Ok(vec![stored(component)?]);
    }
    check(component)?;
    let mut texts = vec![component.to_owned()];
    if forms == Forms::Any {
        texts.extend([composed(component), decomposed(component)]);
    }
    let mut names = Vec::new();
    for text in texts {
        // Earlier releases stored the last character as it arrived, so that reading comes first.
        for name in [decode(&text), stored(&text).ok(), Name::new(text).ok()].into_iter().flatten() {
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }
    Ok(names)
}

/// The composed form (NFC).
pub(crate) fn composed(text: &str) -> String {
    normalized(text, |run| ComposingNormalizer::new_nfc().normalize(run).into_owned())
}

fn decomposed(text: &str) -> String {
    normalized(text, |run| DecomposingNormalizer::new_nfd().normalize(run).into_owned())
}

/// Like macOS, this keeps the signs and ideographs that Unicode would replace by other characters, such as the ohm sign.
fn normalized(text: &str, normalize: fn(&str) -> String) -> String {
    let is_kept = |c: char| matches!(u32::from(c), 0x2000..=0x2FFF | 0xF900..=0xFAFF | 0x2_F800..=0x2_FAFF);
    let mut result = String::with_capacity(text.len());
    for run in text.split_inclusive(is_kept) {
        let (changed, kept) = run.split_at(run.trim_end_matches(is_kept).len());
        result.push_str(&normalize(changed));
        result.push_str(kept);
    }
    result
}

/// How clients spell a stored name.
pub(crate) fn spelled(name: &Name) -> String {
    let mut text = encode(name, |_| false);
    if let Some((_, private)) = ENDS.into_iter().find(|(plain, _)| text.ends_with(*plain)) {
        text.pop();
        text.push(private);
    }
    text
}

/// Whether `name` is the first reading of `spelled`, so that no other entry can hide it.
pub(crate) fn is_first_reading(name: &Name, spelled: &str) -> bool {
    spelled.is_ascii() || decode(spelled).as_ref() == Some(name)
}

/// A spelling whose first reading is `name`.
pub(crate) fn exact(name: &Name) -> String {
    let mut text = encode(name, |c| from_private(c).is_some() || escaped_byte(c).is_some());
    if text.ends_with([' ', '.']) {
        let end = text.split_off(text.len() - 1);
        text.extend(escape(end.as_bytes()));
    }
    text
}

fn encode(name: &Name, is_escaped: fn(char) -> bool) -> String {
    let mut text = String::with_capacity(name.as_bytes().len());
    for chunk in name.as_bytes().utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_escaped(c) {
                text.extend(escape(c.encode_utf8(&mut [0; 4]).as_bytes()));
            } else {
                text.push(to_private(c).unwrap_or(c));
            }
        }
        text.extend(escape(chunk.invalid()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_characters_make_a_round_trip() {
        let name = Name::new("a:b\\c?\u{1}é").unwrap();
        assert_eq!(spelled(&name), "a\u{F022}b\u{F026}c\u{F025}\u{F001}é");
        assert_eq!(stored(&spelled(&name)), Ok(name));
    }

    #[test]
    fn every_name_has_a_spelling_that_windows_can_send() {
        let texts = ["", "a", ".", " ", ":", "e\u{301}", "\u{F022}", "\u{F029}", "\u{EFFF}", "\u{EF2E}"];
        let parts: Vec<&[u8]> = texts.iter().map(|text| text.as_bytes()).chain([&b"\xff"[..]]).collect();
        let count = parts.len();
        for n in 0..count.pow(3) {
            let bytes = [parts[n % count], parts[n / count % count], parts[n / count / count]].concat();
            let Ok(name) = Name::new(bytes) else { continue };
            assert_eq!(readings(&exact(&name), Forms::Any).unwrap()[0], name);
            for text in [spelled(&name), exact(&name)] {
                assert!(check(&text).is_ok() && !text.ends_with([' ', '.']), "{name}");
            }
        }
    }

    #[test]
    fn components_that_are_no_names_are_refused() {
        for component in ["", ".", "..", "a/b", "a:b", "a*", "a\0", &"x".repeat(256)] {
            assert!(stored(component).is_err(), "{component:?}");
        }
    }
}
