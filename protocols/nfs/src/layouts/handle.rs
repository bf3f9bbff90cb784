//! The file handle in a layout: an ordinary handle and a lent open, signed. Format: docs/formats/nfs-handles.md.

use bytes::Bytes;
use siphasher::sip::SipHasher24;
use vfs::{ClientId, OpenId};

/// The version and kind, as in every handle, and no path tag.
pub(crate) const PREFIX: &[u8] = &[1, 4, 0, 0];

/// The open through which a data server reads or writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LentOpen {
    /// The I/O is this client's, and so does not recall its delegation.
    pub(crate) client: ClientId,
    pub(crate) open: OpenId,
}

impl LentOpen {
    /// The handle for data servers of the file whose ordinary handle is `file`.
    pub(crate) fn sign(self, file: &[u8], key: &[u8; 16]) -> Bytes {
        let mut bytes =
            [PREFIX, &self.client.0.to_be_bytes()[..], &self.open.0.to_be_bytes()[..], file].concat();
        let signature = SipHasher24::new_with_key(key).hash(&bytes);
        bytes.extend_from_slice(&signature.to_be_bytes());
        bytes.into()
    }

    /// The open and the ordinary handle, if a server of this cluster has signed `handle`.
    pub(crate) fn verify<'a>(handle: &'a [u8], key: &[u8; 16]) -> Option<(LentOpen, &'a [u8])> {
        let (signed, signature) = handle.split_last_chunk::<8>()?;
        if SipHasher24::new_with_key(key).hash(signed) != u64::from_be_bytes(*signature) {
            return None;
        }
        let (client, rest) = signed.strip_prefix(PREFIX)?.split_first_chunk::<16>()?;
        let (open, file) = rest.split_first_chunk::<8>()?;
        let (client, open) = (ClientId(u128::from_be_bytes(*client)), OpenId(u64::from_be_bytes(*open)));
        Some((LentOpen { client, open }, file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handle::Handle;
    use types::{FileId, FsId};

    #[test]
    fn the_longest_handle_fits_nfs_3_and_every_byte_is_signed() {
        let file = Handle::File { export: 1, file: FileId::root(FsId(2)), path_tag: 0, signature: Some(3) };
        let (file, lent) = (file.encode(), LentOpen { client: ClientId(4), open: OpenId(5) });
        let handle = lent.sign(&file, &[6; 16]);
        assert_eq!((handle.len(), Handle::decode(&handle)), (64, None));
        assert_eq!(LentOpen::verify(&handle, &[6; 16]), Some((lent, &file[..])));
        assert_eq!(LentOpen::verify(&handle, &[7; 16]), None);
        for at in 0..handle.len() {
            let mut changed = handle.to_vec();
            changed[at] ^= 1;
            assert_eq!(LentOpen::verify(&changed, &[6; 16]), None);
            assert_eq!(LentOpen::verify(&handle[..at], &[6; 16]), None);
        }
    }
}
