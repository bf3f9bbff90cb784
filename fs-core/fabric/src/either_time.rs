//! Accepts a certificate that is valid by the wall clock or by steady time. A node whose clock has jumped must still
//! reach the other nodes, since it corrects its clock by theirs.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use std::time::Duration;

/// Wraps a verifier of clients, which makes all checks.
#[derive(Debug)]
pub(crate) struct EitherTime(pub(crate) Arc<dyn ClientCertVerifier>);

pub(crate) fn at_either<T>(now: UnixTime, verify: impl Fn(UnixTime) -> Result<T, Error>) -> Result<T, Error> {
    verify(now).or_else(|error| match u64::try_from(env::steady::time(now.as_secs().cast_signed())) {
        Ok(steady) if steady != now.as_secs() => {
            verify(UnixTime::since_unix_epoch(Duration::from_secs(steady)))
        }
        _ => Err(error),
    })
}

impl ClientCertVerifier for EitherTime {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        at_either(now, |time| self.0.verify_client_cert(certificate, chain, time))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
