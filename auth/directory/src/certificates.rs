//! Reads the certificates that the administrator names, in the forms that people have.

use crate::Error;
use crate::ber::{SEQUENCE, content, element, elements};
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

const AUTHORITIES_BYTES_MAX: usize = 64 << 10;

fn unusable() -> Error {
    Error::Invalid(
        "the CA file must hold certificates in PEM, DER or PKCS #7, no key, and at most 64 KiB".to_owned(),
    )
}

/// The certificates of a PKCS #7 bundle, or those among consecutive elements.
fn unpack(der: &[u8]) -> Vec<Vec<u8>> {
    let bundled = [SEQUENCE, 0xa0, SEQUENCE, 0xa0].into_iter().try_fold(der, content);
    let all = elements(bundled.unwrap_or(der)).unwrap_or_default().into_iter();
    all.map(|(tag, content)| element(tag, content))
        .filter(|der| x509_parser::parse_x509_certificate(der).is_ok())
        .collect()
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

/// Trusts these certificates, or else the machine's authorities.
pub(crate) fn tls_config(authorities: Option<&str>) -> Result<ClientConfig, Error> {
    if let Some(pem) = authorities {
        return tls::client_config(pem).ok_or_else(unusable);
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
