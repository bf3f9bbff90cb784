//! The subset of ASN.1 DER that SPNEGO needs: one-byte tags and definite lengths.
//!
//! It allows the longer lengths of BER and bytes after an element. It reads input from before a logon,
//! on which `yasna` can loop for ever (docs/internals/dependencies.md).

use crate::AuthError;

pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const ENUMERATED: u8 = 0x0a;
pub(crate) const GENERAL_STRING: u8 = 0x1b;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const APPLICATION_0: u8 = 0x60;

const MALFORMED: AuthError = AuthError::Malformed("SPNEGO token");

/// The tag of the explicit field `[number]`.
pub(crate) const fn field(number: u8) -> u8 {
    0xa0 | number
}

/// Reads consecutive elements.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// The content of the next element, which must have this tag.
    pub(crate) fn required(&mut self, tag: u8) -> Result<&'a [u8], AuthError> {
        self.optional(tag)?.ok_or(MALFORMED)
    }

    /// The content of the next element, if it has this tag.
    pub(crate) fn optional(&mut self, tag: u8) -> Result<Option<&'a [u8]>, AuthError> {
        let Some(rest) = self.0.strip_prefix(&[tag]) else { return Ok(None) };
        let (&first, rest) = rest.split_first().ok_or(MALFORMED)?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f)).ok_or(MALFORMED)?;
                (digits.iter().fold(0, |length, &digit| length << 8 | usize::from(digit)), rest)
            }
            _ => return Err(MALFORMED),
        };
        let (content, rest) = rest.split_at_checked(length).ok_or(MALFORMED)?;
        self.0 = rest;
        Ok(Some(content))
    }

    /// The content of the element with tag `inner` in the explicit field `[number]`, if that field is next.
    pub(crate) fn explicit(&mut self, number: u8, inner: u8) -> Result<Option<&'a [u8]>, AuthError> {
        self.optional(field(number))?.map(|content| Reader(content).required(inner)).transpose()
    }
}

/// Encodes one element.
pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ 0..0x80 => [&[tag, short as u8], content].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8], digits, content].concat(),
    }
}

/// Encodes an element inside the explicit field `[number]`.
pub(crate) fn explicit(number: u8, inner: u8, content: &[u8]) -> Vec<u8> {
    element(field(number), &element(inner, content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padded_lengths_and_trailing_bytes_are_accepted() {
        for length in [&[1][..], &[0x81, 1], &[0x82, 0, 1], &[0x84, 0, 0, 0, 1]] {
            let input = [&[OCTET_STRING], length, b"a", &[0, 0]].concat();
            assert_eq!(Reader(&input).required(OCTET_STRING), Ok(&b"a"[..]));
        }
    }

    #[test]
    fn indefinite_and_excessive_lengths_are_refused() {
        for length in [&[0x80][..], &[3], &[0x84, 0xff, 0xff, 0xff, 0xff], &[0x88; 9]] {
            let input = [&[SEQUENCE], length, &[0, 0]].concat();
            assert_eq!(Reader(&input).required(SEQUENCE), Err(MALFORMED));
        }
    }
}
