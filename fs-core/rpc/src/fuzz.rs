//! The decoders of what mounts and daemons say to each other, for a fuzzer.

use crate::wire::{Answer, Call};

/// Reads `bytes` as a question and as an answer.
pub fn decode(bytes: &[u8]) {
    let _ = postcard::from_bytes::<Call>(bytes);
    let _ = postcard::from_bytes::<Answer>(bytes);
}
