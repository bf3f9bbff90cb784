//! Carries a mount token in the publish context, which Kubernetes shows in the VolumeAttachment.
//!
//! The token is encrypted with a key that only the plugins have. See docs/formats/csi.md.

use crate::checks::required;
use crate::mounts::failed;
use crate::wire::Map;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use tonic::{Result, Status};

const PLAIN: &str = "token";
const SEALED: &str = "sealed-token-1";
const KEY_BYTES_MIN: usize = 32;
const KEY_BYTES_MAX: u64 = 4096;

/// Reads the file for each call, because Kubernetes replaces it when its secret changes.
fn key(path: &Path) -> Result<LessSafeKey> {
    let mut secret = Vec::new();
    File::open(path)
        .and_then(|file| file.take(KEY_BYTES_MAX).read_to_end(&mut secret))
        .map_err(|error| failed("read", path, error))?;
    if secret.len() < KEY_BYTES_MIN {
        return Err(failed("use", path, format!("a key needs at least {KEY_BYTES_MIN} bytes")));
    }
    let hash = digest(&SHA256, &secret);
    UnboundKey::new(&AES_256_GCM_SIV, hash.as_ref())
        .map(LessSafeKey::new)
        .map_err(|error| failed("use", path, error))
}

/// A repeated call must give the same context. With GCM-SIV, a fixed nonce reveals only that two tokens are equal.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// The publish context for a token.
pub(crate) fn seal(key_file: Option<&Path>, volume: &str, mut token: Vec<u8>) -> Result<Map> {
    let Some(path) = key_file else {
        return Ok(Map::from([(PLAIN.to_owned(), String::from_utf8_lossy(&token).into_owned())]));
    };
    key(path)?
        .seal_in_place_append_tag(nonce(), Aad::from(volume.as_bytes()), &mut token)
        .map_err(|_| Status::internal("cannot encrypt the mount token"))?;
    Ok(Map::from([(SEALED.to_owned(), hex::encode(token))]))
}

/// The token in a publish context. An attachment that was made without a key keeps its plain token.
pub(crate) fn open(key_file: Option<&Path>, volume: &str, context: &Map) -> Result<String> {
    let Some(sealed) = context.get(SEALED) else {
        return Ok(required("the mount token", context.get(PLAIN).map_or("", String::as_str))?.to_owned());
    };
    let wrong_key =
        || Status::failed_precondition(format!("this plugin lacks the key with which {volume} was attached"));
    let key = key(key_file.ok_or_else(wrong_key)?)?;
    let mut bytes =
        hex::decode(sealed).map_err(|_| Status::invalid_argument("the mount token is malformed"))?;
    let token =
        key.open_in_place(nonce(), Aad::from(volume.as_bytes()), &mut bytes).map_err(|_| wrong_key())?;
    Ok(String::from_utf8_lossy(token).into_owned())
}
