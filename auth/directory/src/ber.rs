//! The subset of ASN.1 BER that LDAP and Kerberos use: one-byte tags and definite lengths. It writes DER.

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;

/// The number of bytes that follow the first byte of a length.
pub(crate) fn more_length_bytes(first: u8) -> Option<usize> {
    match first {
        0..=0x7f => Some(0),
        0x81..=0x84 => Some(usize::from(first & 0x7f)),
        _ => None,
    }
}

pub(crate) fn length(first: u8, more: &[u8]) -> usize {
    if more.is_empty() {
        first.into()
    } else {
        more.iter().fold(0, |all, byte| all << 8 | usize::from(*byte))
    }
}

/// The tags and contents of consecutive BER elements.
pub(crate) fn elements(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (&[tag, first], rest) = bytes.split_first_chunk().filter(|([tag, _], _)| tag & 0x1f != 0x1f)?;
        let (more, rest) = rest.split_at_checked(more_length_bytes(first)?)?;
        let content;
        (content, bytes) = rest.split_at_checked(length(first, more))?;
        all.push((tag, content));
    }
    Some(all)
}

/// The content of the first of these elements that has the tag.
pub(crate) fn content(bytes: &[u8], tag: u8) -> Option<&[u8]> {
    elements(bytes)?.into_iter().find(|(own, _)| *own == tag).map(|(_, content)| content)
}

/// Encodes one element.
pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ 0..0x80 => [&[tag, short as u8][..], content].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8][..], digits, content].concat(),
    }
}

pub(crate) fn octets(bytes: &[u8]) -> Vec<u8> {
    element(OCTET_STRING, bytes)
}

pub(crate) fn integer(value: u32) -> Vec<u8> {
    // One leading bit stays, as the sign.
    let unused = (u64::from(value).leading_zeros() as usize - 1) / 8;
    element(INTEGER, &u64::from(value).to_be_bytes()[unused..])
}

/// Encodes a sequence of explicitly numbered fields. Empty ones are left out.
pub(crate) fn record(fields: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let present = fields.iter().filter(|(_, value)| !value.is_empty());
    element(
        SEQUENCE,
        &present.flat_map(|(number, value)| element(0xa0 | *number, value)).collect::<Vec<u8>>(),
    )
}

/// The content of a sequence of explicitly numbered fields.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a>(&'a [u8]);

impl<'a> Record<'a> {
    /// The sequence inside the element with this tag.
    pub(crate) fn tagged(bytes: &'a [u8], tag: u8) -> Option<Record<'a>> {
        content(content(bytes, tag)?, SEQUENCE).map(Record)
    }

    /// The members of an encoded sequence of records.
    pub(crate) fn list(bytes: &'a [u8]) -> Option<Vec<Record<'a>>> {
        Some(elements(content(bytes, SEQUENCE)?)?.into_iter().map(|(_, member)| Record(member)).collect())
    }

    /// A field, with its tag and length.
    pub(crate) fn encoded(self, number: u8) -> Option<&'a [u8]> {
        content(self.0, 0xa0 | number)
    }

    /// The content of a field.
    pub(crate) fn bytes(self, number: u8) -> Option<&'a [u8]> {
        Some(elements(self.encoded(number)?)?.first()?.1)
    }

    pub(crate) fn record(self, number: u8) -> Option<Record<'a>> {
        Record::tagged(self.0, 0xa0 | number)
    }

    pub(crate) fn text(self, number: u8) -> Option<&'a str> {
        str::from_utf8(self.bytes(number)?).ok()
    }

    /// The low 32 bits of an integer: some peers encode large unsigned numbers as negative ones.
    pub(crate) fn number(self, number: u8) -> Option<u32> {
        let digits = self.bytes(number)?;
        let sign = if *digits.first()? < 0x80 { 0 } else { u32::MAX };
        Some(digits.iter().fold(sign, |all, digit| all << 8 | u32::from(*digit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_shortest_and_positive() {
        assert_eq!([integer(0), integer(127), integer(128)].concat(), [2, 1, 0, 2, 1, 127, 2, 2, 0, 128]);
        for value in [0, 255, 0x8003, u32::MAX] {
            let message = element(0x61, &record(&[(0, octets(&[0; 300])), (3, integer(value))]));
            assert_eq!(Record::tagged(&message, 0x61).unwrap().number(3), Some(value));
            assert!((0..message.len()).all(|end| Record::tagged(&message[..end], 0x61).is_none()));
        }
    }
}
