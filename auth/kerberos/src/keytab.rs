//! Service keys, and the keytab file of MIT and Heimdal (version 0x502).

use crate::cipher::Enctype;
use std::fmt;

const MAGIC: [u8; 2] = [5, 2];
const NT_PRINCIPAL: u32 = 1;

/// One long-term key of a service principal.
#[derive(Clone, PartialEq, Eq)]
pub struct ServiceKey {
    /// The realm.
    pub realm: String,
    /// The parts of the name, such as `nfs` and a host.
    pub components: Vec<String>,
    /// The key version number.
    pub version: u32,
    /// The number of the encryption type.
    pub enctype: u16,
    /// The secret.
    pub key: Vec<u8>,
}

impl fmt::Debug for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} version {} type {}", self.principal(), self.version, self.enctype)
    }
}

impl ServiceKey {
    /// Such as `nfs/nas.example.com@EXAMPLE.COM`.
    #[must_use]
    pub fn principal(&self) -> String {
        format!("{}@{}", self.components.join("/"), self.realm)
    }

    /// The name of the encryption type; `None` unless this is a valid AES key.
    #[must_use]
    pub fn enctype_name(&self) -> Option<&'static str> {
        Enctype::of(self.enctype.into()).filter(|it| it.key_bytes == self.key.len()).map(|it| it.name)
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn counted(&mut self) -> Option<&'a [u8]> {
        let length = self.u16()?;
        self.take(length.into())
    }

    fn text(&mut self) -> Option<String> {
        let text = str::from_utf8(self.counted()?).ok()?;
        (!text.is_empty() && !text.contains(char::is_control)).then(|| text.to_owned())
    }

    fn entry(&mut self) -> Option<ServiceKey> {
        let (count, realm) = (self.u16().filter(|count| *count > 0)?, self.text()?);
        let components = (0..count).map(|_| self.text()).collect::<Option<_>>()?;
        // The name type and the time of writing.
        self.take(8)?;
        let ([short_version], enctype, key) = (self.array()?, self.u16()?, self.counted()?.to_vec());
        let version = self.array().map(u32::from_be_bytes).filter(|version| *version != 0);
        Some(ServiceKey { realm, components, version: version.unwrap_or(short_version.into()), enctype, key })
    }
}

/// All keys of a keytab file; `None` if it is none, or damaged.
#[must_use]
pub fn read_keytab(file: &[u8]) -> Option<Vec<ServiceKey>> {
    let (mut reader, mut keys) = (Reader(file.strip_prefix(&MAGIC)?), Vec::new());
    while !reader.0.is_empty() {
        // A negative length is a deleted entry, and zero is the end.
        let length = i32::from_be_bytes(reader.array()?);
        let entry = reader.take(length.unsigned_abs() as usize)?;
        match length {
            0 => break,
            1.. => keys.push(Reader(entry).entry()?),
            _ => {}
        }
    }
    Some(keys)
}

/// The keytab file of `keys`.
pub(crate) fn write_keytab(keys: &[ServiceKey]) -> Vec<u8> {
    let counted = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let mut file = MAGIC.to_vec();
    for key in keys {
        let mut entry = (key.components.len() as u16).to_be_bytes().to_vec();
        entry.extend([&key.realm].into_iter().chain(&key.components).flat_map(|it| counted(it.as_bytes())));
        entry.extend([NT_PRINCIPAL, 0].map(u32::to_be_bytes).as_flattened());
        entry.push(key.version as u8);
        entry.extend(key.enctype.to_be_bytes());
        entry.extend(counted(&key.key));
        entry.extend(key.version.to_be_bytes());
        file.extend((entry.len() as u32).to_be_bytes());
        file.extend(entry);
    }
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_are_skipped_and_truncation_is_refused() {
        let components = vec!["nfs".to_owned(), "nas".to_owned()];
        let key =
            ServiceKey { realm: "R".to_owned(), components, version: 300, enctype: 17, key: vec![9; 16] };
        let file = write_keytab(std::slice::from_ref(&key));
        let with_hole = [&MAGIC[..], &(-3i32).to_be_bytes(), &[0; 3], &file[2..]].concat();
        assert_eq!(read_keytab(&with_hole), Some(vec![key]));
        assert!((3..file.len()).all(|end| read_keytab(&file[..end]).is_none()));
    }
}
