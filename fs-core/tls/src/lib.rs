//! Checks of a TLS server's certificate other than by the system's authorities.
//!
//! [`client_config`] is for directories and object stores, whose certificates the administrator names.
//! Each is trusted as an issuer, and as the server's own certificate. As in OpenLDAP's clients, the server's may be of
//! X.509 version 1, or have its host only in the common name. One that is itself named need not list any host.

#![forbid(unsafe_code)]

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::fmt;
use std::sync::{Arc, LazyLock};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Version;

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| default_provider().signature_verification_algorithms);

type Checked = Result<(), rustls::Error>;
type Check =
    dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>, UnixTime) -> Checked + Send + Sync;

/// Accepts a server whose certificate passes a check, and that proves that it has the certificate's key.
pub struct Verifier {
    check: Box<Check>,
    accepts_version_1: bool,
}

impl Verifier {
    /// `check` gets the certificate, the rest of its chain, the server's name and the time.
    pub fn new<F>(check: F) -> Verifier
    where
        F: Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>, UnixTime) -> Checked,
        F: Send + Sync + 'static,
    {
        Verifier { check: Box::new(check), accepts_version_1: false }
    }

    /// Whether an acceptable certificate of version 1 has signed the handshake.
    fn is_signed_by_version_1(&self, message: &[u8], der: &[u8], signed: &DigitallySignedStruct) -> bool {
        let Some(certificate) =
            parse(der).ok().filter(|it| self.accepts_version_1 && it.version() == X509Version::V1)
        else {
            return false;
        };
        let found = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        found.is_some_and(|(_, algorithms)| has_signed(&certificate, algorithms, message, signed.signature()))
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

/// A client that trusts only these certificates; `None` if the text has no usable one.
#[must_use]
pub fn client_config(pem: &str) -> Option<ClientConfig> {
    let named: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(named.iter().filter(|der| !is_only_a_servers(der)).cloned());
    if roots.is_empty() && named.iter().all(|der| parse(der).is_err()) {
        return None;
    }
    let (named, provider) = (NamedCertificates { named, roots }, Arc::new(default_provider()));
    let verifier = Verifier::new(move |der, chain, name, now| named.check(der, chain, name, now));
    let verifier = Arc::new(Verifier { accepts_version_1: true, ..verifier });
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().ok()?;
    Some(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    x509_parser::parse_x509_certificate(der)
        .map(|(_, parsed)| parsed)
        .map_err(|_| CertificateError::BadEncoding)
}

fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

/// Whether its issuer has stated that it is no authority (RFC 5280, 4.2.1.9). webpki does not check that of an anchor.
fn is_only_a_servers(der: &[u8]) -> bool {
    parse(der)
        .is_ok_and(|it| matches!(it.basic_constraints(), Ok(Some(_))) && !it.is_ca() && !is_self_issued(&it))
}

/// The content of the first DER element.
fn content(der: &[u8]) -> Option<&[u8]> {
    Any::from_der(der).ok().map(|(_, element)| element.data)
}

struct NamedCertificates {
    named: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

/// Whether the key of `signer` has made the signature, with one of the algorithms for its kind of key.
fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = signer.public_key();
    let kind = content(key.raw).and_then(content);
    algorithms.iter().any(|algorithm| {
        kind == Some(&algorithm.public_key_alg_id()[..])
            && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
    })
}

/// Whether it has an alternative name of some kind. Names that cannot be read may be of any.
fn lists(certificate: &X509Certificate<'_>, is_of_kind: impl Fn(&GeneralName<'_>) -> bool) -> bool {
    let Ok(listed) = certificate.subject_alternative_name() else { return true };
    listed.is_some_and(|it| it.value.general_names.iter().any(is_of_kind))
}

/// Whether the certificate lists no DNS name, and has the host as its common name (RFC 6125, 6.4.4).
fn has_common_name(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let mut names = certificate.subject().iter_common_name();
    !lists(certificate, |name| matches!(name, GeneralName::DNSName(_)))
        && names.any(|name| name.as_slice().eq_ignore_ascii_case(host.as_bytes()))
}

/// Whether an authority may issue for any name. Constraints are not applied to common names, so they rule those out.
fn is_unconstrained(der: &[u8]) -> bool {
    parse(der).is_ok_and(|it| matches!(it.name_constraints(), Ok(None)))
}

impl NamedCertificates {
    /// Whether a named authority has itself signed a certificate of version 1, which webpki cannot read.
    fn has_issued(&self, certificate: &X509Certificate<'_>) -> bool {
        let (signed, signature): (&[u8], &[u8]) =
            (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
        self.named.iter().filter_map(|der| parse(der).ok()).any(|issuer| {
            (issuer.is_ca() || is_self_issued(&issuer))
                && issuer.subject().as_raw() == certificate.issuer().as_raw()
                && has_signed(&issuer, ALGORITHMS.all, signed, signature)
        })
    }

    fn check(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Checked {
        let (certificate, seconds) = (parse(der)?, now.as_secs() as i64);
        if seconds < certificate.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if seconds > certificate.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        let is_version_1 = certificate.version() == X509Version::V1;
        if self.named.iter().any(|named| named[..] == der[..]) {
            if !lists(&certificate, |name| {
                matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_))
            }) {
                return Ok(());
            }
        } else if !is_version_1 {
            let parsed = ParsedCertificate::try_from(der)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                ALGORITHMS.all,
            )?;
        } else if !self.has_issued(&certificate) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let is_common_name = has_common_name(&certificate, &name.to_str())
            && self.named.iter().all(|der| is_unconstrained(der))
            && intermediates.iter().all(|der| is_unconstrained(der));
        match (is_common_name, is_version_1) {
            (true, _) => {}
            (false, true) => return Err(CertificateError::NotValidForName.into()),
            (false, false) => verify_server_name(&ParsedCertificate::try_from(der)?, name)?,
        }
        Ok(())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        (self.check)(der, chain, name, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.is_signed_by_version_1(message, der, signed) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        rustls::crypto::verify_tls12_signature(message, der, signed, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.is_signed_by_version_1(message, der, signed) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        rustls::crypto::verify_tls13_signature(message, der, signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
