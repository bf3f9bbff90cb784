//! Which names differ only in case.

use crate::Name;

/// The character by which `c` is compared when case is ignored.
///
/// As on Windows, two letters are one only if each is the other's case: `ı` and the micro sign have an upper case whose
/// lower case is another letter. Windows also lacks the pairs that Unicode has added since its table was made.
#[must_use]
pub fn upper_case(c: char) -> char {
    match u32::from(c) {
        ..0x80 => c.to_ascii_uppercase(),
        // Georgian, Cherokee, and all that takes two UTF-16 units.
        0x10D0..=0x10FF | 0x13F8..=0x13FD | 0xAB70..=0xABBF | 0x1_0000.. => c,
        _ => c.to_uppercase().next().filter(|upper| upper.to_lowercase().eq([c])).unwrap_or(c),
    }
}

impl Name {
    /// Whether the names differ at most in case. In a name that is not UTF-8, only ASCII letters have a case.
    #[must_use]
    pub fn eq_ignore_case(&self, other: &Name) -> bool {
        match (std::str::from_utf8(self.as_bytes()), std::str::from_utf8(other.as_bytes())) {
            (Ok(own), Ok(other)) => own.chars().map(upper_case).eq(other.chars().map(upper_case)),
            _ => self.as_bytes().eq_ignore_ascii_case(other.as_bytes()),
        }
    }
}
