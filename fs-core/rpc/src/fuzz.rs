//! The decoders of the messages between mounts and daemons, for a fuzzer.

use crate::wire::{Answer, Call};

/// Decodes `bytes` as a [`Call`] and as an [`Answer`].
pub fn decode(bytes: &[u8]) {
    let _ = postcard::from_bytes::<Call>(bytes);
    let _ = postcard::from_bytes::<Answer>(bytes);
}
