//! The endorsement by which a node lets its mounts connect with a key of their own.
//!
//! The mounts' certificate names the node, and has a URI with the node's certificate and the node's signature of the
//! mounts' key. A port admits it for as long as it admits the node's key. The authority's key is therefore not enough
//! to make one, and the cluster needs no list of them. Format: docs/formats/cluster-sessions.md.

use crate::identity::PROVIDER;
use crate::{FabricError, key_fingerprint};
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

const PREFIX: &str = "plexus-mount:1:";

/// What a node signs to endorse the key with this [`key_fingerprint`].
#[must_use]
pub fn message(key: &[u8; 32]) -> Vec<u8> {
    [PREFIX.as_bytes(), key.as_slice()].concat()
}

/// The URI for the mounts' certificate.
#[must_use]
pub fn uri(node_certificate: &[u8], signature: &[u8]) -> String {
    format!("{PREFIX}{}:{}", hex::encode(node_certificate), hex::encode(signature))
}

/// The certificate whose key has endorsed `certificate`; `None` for a node's own certificate.
///
/// # Errors
/// The certificate or its endorsement is malformed, or the signature is wrong.
pub fn endorser(certificate: &[u8]) -> Result<Option<Vec<u8>>, FabricError> {
    let invalid = || FabricError::Protocol("a certificate with an invalid endorsement");
    let der = CertificateDer::from(certificate);
    let parsed = EndEntityCert::try_from(&der).map_err(|_| invalid())?;
    let Some(uri) = parsed.valid_uri_names().next() else { return Ok(None) };
    key_fingerprint(certificate).and_then(|key| verify(uri, &key)).map(Some).ok_or_else(invalid)
}

fn verify(uri: &str, key: &[u8; 32]) -> Option<Vec<u8>> {
    let (node, signature) = uri.strip_prefix(PREFIX)?.split_once(':')?;
    let (node, signature) = (CertificateDer::from(hex::decode(node).ok()?), hex::decode(signature).ok()?);
    let (signer, message) = (EndEntityCert::try_from(&node).ok()?, message(key));
    let mut algorithms = PROVIDER.signature_verification_algorithms.all.iter();
    let is_signed =
        algorithms.any(|algorithm| signer.verify_signature(*algorithm, &message, &signature).is_ok());
    is_signed.then(|| node.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_frozen() {
        assert_eq!(message(&[7; 32]), [&b"plexus-mount:1:"[..], &[7; 32]].concat());
        assert_eq!(uri(&[1, 0xab], &[2]), "plexus-mount:1:01ab:02");
    }
}
