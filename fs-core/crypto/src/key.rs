//! A 256-bit key, the keys derived from it, and its printed form.

use aws_lc_rs::hmac;
use std::fmt;

/// The length of a key.
pub const KEY_BYTES: usize = 32;
/// Bytes of the key's id that follow it in the printed form, to catch typing errors.
const CHECK_BYTES: usize = 4;

/// A secret key. Its `Debug` form shows only its id.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; KEY_BYTES]);

impl Key {
    /// A new random key.
    #[must_use]
    pub fn generate() -> Key {
        Key(crate::random())
    }

    /// `None` unless there are [`KEY_BYTES`] bytes.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Key> {
        bytes.try_into().ok().map(Key)
    }

    /// The secret itself.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    /// An independent key: HMAC-SHA-256 of `purpose`, a NUL and `salt`.
    #[must_use]
    pub fn derive(&self, purpose: &str, salt: &[u8]) -> Key {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.0));
        for part in [purpose.as_bytes(), &[0], salt] {
            context.update(part);
        }
        let mut derived = [0; KEY_BYTES];
        derived.copy_from_slice(context.sign().as_ref());
        Key(derived)
    }

    /// A public number that identifies the key; never 0.
    #[must_use]
    pub fn id(&self) -> u64 {
        let mut id = [0; 8];
        id.copy_from_slice(&self.derive("id", &[]).0[..8]);
        u64::from_be_bytes(id).max(1)
    }

    /// The secret as nine groups of eight hexadecimal digits, of which the last is a check.
    #[must_use]
    pub fn to_text(&self) -> String {
        let bytes = [&self.0[..], &self.id().to_be_bytes()[..CHECK_BYTES]].concat();
        bytes.chunks(4).map(hex::encode).collect::<Vec<_>>().join("-")
    }

    /// The inverse of [`Key::to_text`], ignoring case, hyphens and white space. `None` for a mistyped key.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Key> {
        let digits: String = text.chars().filter(|c| *c != '-' && !c.is_whitespace()).collect();
        let mut bytes = [0; KEY_BYTES + CHECK_BYTES];
        hex::decode_to_slice(digits, &mut bytes).ok()?;
        let (key, check) = bytes.split_at(KEY_BYTES);
        Key::from_bytes(key).filter(|key| key.id().to_be_bytes().starts_with(check))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({:016x})", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_form_is_frozen_and_typing_errors_are_refused() {
        let key = Key([7; KEY_BYTES]);
        let text = key.to_text();
        assert_eq!(text, format!("{}b6020662", "07070707-".repeat(8)));
        assert_eq!(Key::from_text(&format!(" {}\n", text.to_uppercase())), Some(key));
        for wrong in [&text[1..], &text.replacen('7', "6", 1), &text.replacen('7', "é", 1), ""] {
            assert_eq!(Key::from_text(wrong), None, "{wrong}");
        }
    }
}
