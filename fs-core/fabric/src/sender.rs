//! The certificate with which another cluster connects to send a replica.
//!
//! The receiving cluster's authority issues it. It names no node, and a port admits it only to services with
//! [`Access::Senders`](crate::Access::Senders), whose handlers look its key up.

use crate::connection::Target;
use crate::identity::pinned_config;
use crate::{Client, FabricError, Limits, Message, Query, Trust, key_fingerprint, tls};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The DNS name in a sender's certificate. It is never resolved.
pub const SENDER_NAME: &str = "sender.plexus.invalid";

/// What a sender needs for mutual TLS with any node of the receiving cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderCredentials {
    /// The SHA-256 of the certificate of the receiver's authority.
    pub fingerprint: [u8; 32],
    /// The sender's certificate, in DER.
    pub certificate: Vec<u8>,
    /// Its private key (PKCS #8).
    pub key: Vec<u8>,
}

impl SenderCredentials {
    /// Connects to `service` on the port at `address`, which must prove itself under the anchor of `trust`.
    ///
    /// # Errors
    /// When nobody listens, or either side refuses the other.
    pub async fn connect<Q: Query, A: Message>(
        &self,
        address: SocketAddr,
        trust: Trust,
        service: &str,
        limits: Limits,
    ) -> Result<Client<Q, A>, FabricError> {
        let config = pinned_config(self.fingerprint, Some(self))
            .map_err(|error| FabricError::Certificate(error.to_string()))?;
        let target = Target::new::<Q, A>(service, limits);
        let wire =
            tls::connect(address, None, address.ip().into(), config, tls::Caller::Guest(trust), target)
                .await?;
        Ok(Client::over(wire.into()))
    }
}

/// The [`key_fingerprint`] of a certificate, if it is a sender's. Does not verify the certificate.
pub(crate) fn key_of(certificate: &[u8]) -> Option<[u8; 32]> {
    let der = CertificateDer::from(certificate);
    let parsed = webpki::EndEntityCert::try_from(&der).ok()?;
    let is_sender = parsed.valid_dns_names().any(|name| name == SENDER_NAME);
    key_fingerprint(certificate).filter(|_| is_sender)
}
