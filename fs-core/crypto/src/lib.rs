//! Keys and authenticated ciphers for data at rest, on aws-lc-rs. Format: docs/formats/encryption.md.
//! Also MD5, for the ETags of S3.

#![forbid(unsafe_code)]

mod cipher;
pub mod cluster_key;
mod key;
mod keystream;
pub mod md5;
mod stripe;

pub use cipher::Cipher;
pub use key::{KEY_BYTES, Key};
pub use keystream::apply_keystream;
pub use stripe::{Salt, StripeCipher};

/// The length of an authentication tag.
pub const TAG_BYTES: usize = 16;

/// Bytes from the library's generator, which the kernel seeds and which is safe across `fork`.
#[expect(clippy::expect_used, reason = "the library aborts the process instead of failing")]
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("random bytes");
    bytes
}
