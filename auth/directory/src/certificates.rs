//! The certificates that the administrator names, and TLS that trusts them.
//!
//! Each is trusted as an issuer, and as the server's own certificate. As in OpenLDAP's clients, the server's may be of
//! X.509 version 1, or have its host only in the common name. The machine's own authorities get no such leniency.

use crate::Error;
use crate::ber::{SEQUENCE, content, element, elements};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Version;

const AUTHORITIES_BYTES_MAX: usize = 64 << 10;

fn unusable() -> Error {
    Error::Invalid(
        "the CA file must hold certificates in PEM, DER or PKCS #7, no key, and at most 64 KiB".to_owned(),
    )
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    x509_parser::parse_x509_certificate(der)
        .map(|(_, parsed)| parsed)
        .map_err(|_| CertificateError::BadEncoding)
}

/// The certificates of a PKCS #7 bundle, or those among consecutive elements.
fn unpack(der: &[u8]) -> Vec<Vec<u8>> {
    let bundled = [SEQUENCE, 0xa0, SEQUENCE, 0xa0].into_iter().try_fold(der, content);
    let all = elements(bundled.unwrap_or(der)).unwrap_or_default().into_iter();
    all.map(|(tag, content)| element(tag, content)).filter(|der| parse(der).is_ok()).collect()
}

/// Converts certificates and PKCS #7 bundles in Base64, with any PEM label or none, to the plain PEM that is stored.
pub fn authorities_in_pem(text: &str) -> Result<String, Error> {
    let blocks = text.trim_start_matches('\u{feff}').split("-----");
    let decoded = blocks.filter_map(|block| base64_simd::forgiving_decode_to_vec(block.as_bytes()).ok());
    let mut pem = String::new();
    for certificate in decoded.flat_map(|der| unpack(&der)) {
        let lines: Vec<String> =
            certificate.chunks(48).map(|line| base64_simd::STANDARD.encode_to_string(line)).collect();
        pem += &format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
    }
    if pem.is_empty() || pem.len() > AUTHORITIES_BYTES_MAX || text.contains("PRIVATE KEY") {
        return Err(unusable());
    }
    Ok(pem)
}

pub(crate) fn tls_config(authorities: Option<&str>) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let (algorithms, mut roots) = (provider.signature_verification_algorithms, RootCertStore::empty());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| Error::Invalid(error.to_string()))?;
    let Some(pem) = authorities else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(builder.with_root_certificates(roots).with_no_client_auth());
    };
    let named: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect();
    roots.add_parsable_certificates(named.iter().cloned());
    if roots.is_empty() {
        return Err(unusable());
    }
    let verifier = Arc::new(NamedCertificates { named, roots, algorithms });
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct NamedCertificates {
    named: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Whether the key of `signer` has made the signature, with one of the algorithms for its kind of key.
fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = signer.public_key();
    let kind = [SEQUENCE, SEQUENCE].into_iter().try_fold(key.raw, content);
    algorithms.iter().any(|algorithm| {
        kind == Some(&algorithm.public_key_alg_id()[..])
            && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
    })
}

/// Whether the certificate lists no DNS name, and has the host as its common name (RFC 6125, 6.4.4).
fn has_common_name(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let Ok(listed) = certificate.subject_alternative_name() else { return false };
    let lists_hosts = listed
        .is_some_and(|it| it.value.general_names.iter().any(|name| matches!(name, GeneralName::DNSName(_))));
    let mut names = certificate.subject().iter_common_name();
    !lists_hosts && names.any(|name| name.as_slice().eq_ignore_ascii_case(host.as_bytes()))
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
            (issuer.is_ca() || issuer.subject().as_raw() == issuer.issuer().as_raw())
                && issuer.subject().as_raw() == certificate.issuer().as_raw()
                && has_signed(&issuer, self.algorithms.all, signed, signature)
        })
    }

    /// Whether a certificate of version 1 has signed the handshake.
    fn is_signed_by_version_1(&self, message: &[u8], der: &[u8], signed: &DigitallySignedStruct) -> bool {
        let Some(certificate) = parse(der).ok().filter(|it| it.version() == X509Version::V1) else {
            return false;
        };
        let found = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        found.is_some_and(|(_, algorithms)| has_signed(&certificate, algorithms, message, signed.signature()))
    }
}

impl ServerCertVerifier for NamedCertificates {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let (certificate, seconds) = (parse(der)?, now.as_secs() as i64);
        if seconds < certificate.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if seconds > certificate.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        let is_version_1 = certificate.version() == X509Version::V1;
        if !self.named.iter().any(|named| named[..] == der[..]) {
            if !is_version_1 {
                let parsed = ParsedCertificate::try_from(der)?;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
            } else if !self.has_issued(&certificate) {
                return Err(CertificateError::UnknownIssuer.into());
            }
        }
        let is_common_name = has_common_name(&certificate, &name.to_str())
            && self.named.iter().all(|der| is_unconstrained(der))
            && intermediates.iter().all(|der| is_unconstrained(der));
        match (is_common_name, is_version_1) {
            (true, _) => {}
            (false, true) => return Err(CertificateError::NotValidForName.into()),
            (false, false) => verify_server_name(&ParsedCertificate::try_from(der)?, name)?,
        }
        Ok(ServerCertVerified::assertion())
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
        rustls::crypto::verify_tls12_signature(message, der, signed, &self.algorithms)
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
        rustls::crypto::verify_tls13_signature(message, der, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
