//! The cluster key, wrapped by each master key that is in force. It is no secret.

use base64_simd::STANDARD;
use crypto::Key;

const HEADER: &str = "plexus-cluster-key 1 ";

/// The content of the file and of the document `cluster-key`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// Grows with every change.
    pub generation: u64,
    /// Under the current master key, and during a rotation also under the next.
    wrapped: Vec<Vec<u8>>,
}

impl Envelope {
    /// Wraps `cluster_key` by each of `masters`.
    #[must_use]
    pub fn new(generation: u64, cluster_key: &Key, masters: &[Key]) -> Envelope {
        Envelope {
            generation,
            wrapped: masters.iter().map(|master| crate::wrap(master, cluster_key)).collect(),
        }
    }

    /// The ids of its master keys.
    #[must_use]
    pub fn masters(&self) -> Vec<u64> {
        self.wrapped.iter().filter_map(|wrapped| crate::master_of(wrapped)).collect()
    }

    /// The cluster key, if any of `masters` fits.
    #[must_use]
    pub fn open(&self, masters: &[Key]) -> Option<Key> {
        self.wrapped.iter().find_map(|wrapped| crate::unwrap(masters, wrapped))
    }

    /// Its stored form.
    #[must_use]
    pub fn encode(&self) -> String {
        let lines = self.wrapped.iter().map(|wrapped| STANDARD.encode_to_string(wrapped) + "\n");
        format!("{HEADER}{}\n{}", self.generation, lines.collect::<String>())
    }

    /// `None` for another version, and for damage.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Envelope> {
        let mut lines = str::from_utf8(bytes).ok()?.lines();
        let generation = lines.next()?.strip_prefix(HEADER)?.parse().ok()?;
        let wrapped: Vec<_> = lines.map(|line| STANDARD.decode_to_vec(line).ok()).collect::<Option<_>>()?;
        (!wrapped.is_empty()).then_some(Envelope { generation, wrapped })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_frozen() {
        let text = "plexus-cluster-key 1 5\n\
                    tgIGYm7R3FZ5DZxrxzhZSEQXTWTZJ5rR0cBuN1Cr0sh4FaLX6lRyF6ydusDGPggYd+MwK7YybdcAAAAAAAAAAAAAAAA=\n";
        let (envelope, master) =
            (Envelope::decode(text.as_bytes()).unwrap(), Key::from_bytes(&[7; 32]).unwrap());
        assert_eq!((envelope.encode(), envelope.masters()), (text.to_owned(), vec![master.id()]));
        assert_eq!(envelope.open(&[Key::generate(), master]), Key::from_bytes(&[8; 32]));
        assert_eq!(envelope.open(&[Key::generate()]), None);
        assert_eq!(Envelope::decode(text.replace("key 1", "key 2").as_bytes()), None);
    }
}
