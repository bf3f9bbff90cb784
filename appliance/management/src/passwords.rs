//! Password hashes and random secrets.
//!
//! An Argon2id hash takes 19 MiB, so only [`HASHING_MAX`] run at once.

use super::{failed, invalid};
use admin::{ControlError, ErrorKind, Password};
use argon2::Argon2;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use aws_lc_rs::digest::{SHA256, digest};
use env::{Random, SystemRandom};
use std::ops::RangeInclusive;
use tokio::sync::{Semaphore, SemaphorePermit};

const HASHING_MAX: usize = 2;
/// Logins that run or wait; further ones are refused.
const LOGINS_MAX: usize = 32;
const PASSWORD_CHARACTERS: RangeInclusive<usize> = 8..=256;
/// Five bits each, without the characters that look alike.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

static HASHING: Semaphore = Semaphore::const_new(HASHING_MAX);
static LOGINS: Semaphore = Semaphore::const_new(LOGINS_MAX);

/// A place in the queue of logins.
pub(super) fn admit_login() -> Result<SemaphorePermit<'static>, ControlError> {
    LOGINS
        .try_acquire()
        .map_err(|_| ControlError::new(ErrorKind::Unavailable, "too many logins at once; try again"))
}

/// Runs `work`, which hashes, on a thread when its turn has come.
pub(super) async fn in_turn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ControlError> {
    let turn = HASHING.acquire().await.map_err(failed)?;
    let work = move || {
        let _turn = turn;
        work()
    };
    tokio::task::spawn_blocking(work).await.map_err(failed)
}

/// Checks a new password and returns its hash as a PHC string.
pub(super) async fn hash(Password(password): Password) -> Result<String, ControlError> {
    if !PASSWORD_CHARACTERS.contains(&password.chars().count()) || password.contains(char::is_control) {
        return Err(invalid("a password has 8 to 256 characters and no control characters"));
    }
    in_turn(move || hash_now(&password)).await?
}

fn hash_now(password: &str) -> Result<String, ControlError> {
    let mut salt = [0; 16];
    SystemRandom.fill(&mut salt);
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    hash.map(|hash| hash.to_string()).map_err(failed)
}

/// Whether `password` has this hash. Without a hash it takes as long, and fails. Blocks.
pub(super) fn verify(password: &str, hash: Option<&str>) -> bool {
    match hash {
        Some(hash) => Argon2::default().verify_password(password.as_bytes(), hash).is_ok(),
        None => {
            drop(std::hint::black_box(hash_now(password)));
            false
        }
    }
}

/// A random text of five bits per character.
pub(super) fn random_text(characters: usize) -> String {
    let mut bytes = vec![0; characters];
    SystemRandom.fill(&mut bytes);
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect()
}

/// The form in which a random secret is stored and compared. Comparing digests leaks nothing through timing.
pub(super) fn sha256(secret: &str) -> String {
    hex::encode(digest(&SHA256, secret.as_bytes()))
}
