//! Windows security identifiers.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// A security identifier (MS-DTYP 2.4.2).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Sid {
    /// The identifier authority, 48 bits.
    pub authority: u64,
    /// The sub-authorities, at most [`Sid::PARTS_MAX`].
    pub parts: Arc<[u32]>,
}

impl Sid {
    /// Most sub-authorities.
    pub const PARTS_MAX: usize = 15;

    /// `S-1-authority-parts...`.
    #[must_use]
    pub fn new(authority: u64, parts: &[u32]) -> Sid {
        Sid { authority, parts: parts.into() }
    }

    /// Whether this is `S-1-authority-parts...`.
    #[must_use]
    pub fn is(&self, authority: u64, parts: &[u32]) -> bool {
        self.authority == authority && *self.parts == *parts
    }

    /// Whether it has a binary form.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.authority >> 48 == 0 && self.parts.len() <= Sid::PARTS_MAX
    }

    /// Parses the text form, such as `S-1-5-11`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Sid> {
        let mut numbers = text.strip_prefix("S-1-")?.split('-');
        let authority = numbers.next()?.parse().ok()?;
        let parts = numbers.map(|part| part.parse().ok()).collect::<Option<_>>()?;
        Some(Sid { authority, parts }).filter(Sid::is_valid)
    }

    /// Reads the binary form from the start of `input`, and advances past it.
    pub fn read(input: &mut &[u8]) -> Option<Sid> {
        let (&[1, count, a, b, c, d, e, f], rest) = input.split_first_chunk::<8>()? else { return None };
        let (parts, rest) = rest.split_at_checked(usize::from(count) * 4)?;
        *input = rest;
        let parts = parts.chunks(4).map(|p| u32::from_le_bytes([p[0], p[1], p[2], p[3]])).collect();
        Some(Sid { authority: u64::from_be_bytes([0, 0, a, b, c, d, e, f]), parts }).filter(Sid::is_valid)
    }

    /// Appends the binary form.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend([1, self.parts.len() as u8]);
        out.extend_from_slice(&self.authority.to_be_bytes()[2..]);
        out.extend(self.parts.iter().flat_map(|part| part.to_le_bytes()));
    }
}

impl fmt::Display for Sid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S-1-{}", self.authority)?;
        self.parts.iter().try_for_each(|part| write!(f, "-{part}"))
    }
}
