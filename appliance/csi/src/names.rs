//! Names and ids, as docs/formats/csi.md specifies them. Only what is checked here becomes part of a path.

use aws_lc_rs::digest::{SHA256, digest};
use std::net::IpAddr;
use tonic::{Result, Status};

/// With its suffix, an id then fits the 64 bytes of a name in Plexus.
const KEY_BYTES_MAX: usize = 45;
const SUFFIX_BYTES: usize = 6;
const TENANT_TAG_BYTES: usize = 2;

fn hash(text: &str) -> String {
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..16])
}

fn consists_of(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// The key for the name that the caller has given to a volume or snapshot.
pub(crate) fn key(name: &str) -> String {
    if name.len() <= KEY_BYTES_MAX && consists_of(name, "-") {
        name.into()
    } else {
        format!("_{}", hash(name))
    }
}

pub(crate) fn random() -> Result<String> {
    let mut bytes = [0; SUFFIX_BYTES - TENANT_TAG_BYTES];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Status::internal("the system gives no random numbers"))?;
    Ok(hex::encode(bytes))
}

/// The end of all ids of a tenant. It detects a wrong secret, and grants nothing.
pub(crate) fn tenant_tag(tenant: &str) -> String {
    hash(tenant)[..2 * TENANT_TAG_BYTES].into()
}

/// The random part makes it a name that nobody else has used.
pub(crate) fn new_id(key: &str, tenant: &str) -> Result<String> {
    Ok(format!("{key}.{}{}", random()?, tenant_tag(tenant)))
}

/// The key in an id, if that is well-formed.
pub(crate) fn key_of(id: &str) -> Option<&str> {
    let (key, suffix) = id.split_once('.')?;
    let has_suffix = hex::decode_to_slice(suffix, &mut [0; SUFFIX_BYTES]).is_ok();
    (has_suffix && key.len() <= KEY_BYTES_MAX && consists_of(key, "-_")).then_some(key)
}

/// The name and the address in a node's id.
pub(crate) fn node(id: &str) -> Option<(&str, IpAddr)> {
    let (name, address) = id.split_once('@')?;
    (id.len() <= 255 && consists_of(name, "-_.")).then_some((name, address.parse().ok()?))
}

pub(crate) fn mount_token(volume: &str, node_name: &str) -> String {
    format!("csi-{}", hash(&format!("{volume}@{node_name}")))
}

pub(crate) fn export_tag(volume: &str, node_name: &str) -> String {
    hash(&format!("{volume}@{node_name}"))
}

/// The path of an export for one node. It has a colon because mounters of all releases, which an upgrade does not
/// restart, mount and recognise only a source that ends in `:/VOLUME`.
pub(crate) fn own_export(volume: &str, node_name: &str) -> String {
    format!("/{}:/{volume}", export_tag(volume, node_name))
}
