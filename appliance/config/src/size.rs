//! Amounts of bytes as people write them.

use crate::quantity::Quantity;
use std::fmt;
use std::str::FromStr;

/// A number of bytes. K, M, G and T are powers of 1,024, also when written as `GB`, `Gi` or `GiB`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Size(pub u64);

const UNITS: [(char, u32); 4] = [('T', 40), ('G', 30), ('M', 20), ('K', 10)];

impl FromStr for Size {
    type Err = ();

    fn from_str(text: &str) -> Result<Size, ()> {
        let (quantity, rest) = Quantity::split(text).ok_or(())?;
        let unit = quantity.unit.to_ascii_uppercase();
        let shift = match unit.strip_suffix('B').unwrap_or(&unit) {
            "" => 0,
            unit => {
                let letter = unit.strip_suffix('I').unwrap_or(unit);
                UNITS.iter().find(|(known, _)| letter.chars().eq([*known])).ok_or(())?.1
            }
        };
        let (bytes, exact) = quantity.times(1 << shift).ok_or(())?;
        if rest.is_empty() && (exact || shift > 0) { Ok(Size(bytes)) } else { Err(()) }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, shift) in UNITS {
            if self.0 != 0 && self.0.is_multiple_of(1 << shift) {
                return write!(f, "{}{unit}", self.0 >> shift);
            }
        }
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_and_shown_alike() {
        for (text, bytes) in
            [("0", 0), ("512", 512), ("4K", 4096), ("64M", 64 << 20), ("10G", 10 << 30), ("2T", 2 << 40)]
        {
            assert_eq!(text.parse(), Ok(Size(bytes)));
            assert_eq!(Size(bytes).to_string(), text);
        }
        assert_eq!("1g".parse(), Ok(Size(1 << 30)));
        assert_eq!(Size(1536).to_string(), "1536");
    }

    #[test]
    fn what_is_no_size_is_refused() {
        for text in [
            "",
            "K",
            "-1",
            "+1",
            "1.5",
            "1,5G",
            "1.2.3G",
            ".G",
            "1 0G",
            "1G 1M",
            "1iB",
            "1P",
            "99999999999999999999",
            "16777216T",
            "1é",
        ] {
            assert_eq!(text.parse::<Size>(), Err(()), "{text}");
        }
    }
}
