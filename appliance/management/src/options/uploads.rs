//! Checks and describes uploaded certificates.

use super::pfx;
use crate::certificate::{expiry_of, usable};
use admin::{CertificateFacts, Password, SetCertificate, TlsService};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use settings::options::{Certificate, NodeOptions};
use std::net::IpAddr;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

const NO_CERTIFICATE: &str =
    "it is not an X.509 certificate in DER, or in PEM, which begins with -----BEGIN CERTIFICATE-----";

/// The certificate and the key of a request, in PEM.
pub(super) async fn decode(request: SetCertificate) -> Result<Certificate, String> {
    let SetCertificate { content, private_key, password, .. } = request;
    if private_key.as_ref().is_some_and(|key| pfx::detect(&key.0).is_some()) {
        return Err("give the .pfx file as the certificate, and no separate key".to_owned());
    }
    match pfx::detect(&content.0) {
        Some(_) if private_key.is_some() => {
            Err("a .pfx file contains its key; give no separate key".to_owned())
        }
        Some(file) => pfx::open(file, password).await,
        None if password.is_some() => Err("only a .pfx file takes a password".to_owned()),
        None => {
            let private_key = in_pem(private_key.unwrap_or_else(|| content.clone()));
            Ok(Certificate { private_key, chain: in_pem(content) })
        }
    }
}

/// Converts a certificate or a key from DER in Base64 to PEM. Any other text is left to [`check`].
fn in_pem(text: Password) -> Password {
    let base64: String = text.0.split_whitespace().collect();
    let Ok(der) = data_encoding::BASE64.decode(base64.as_bytes()) else { return text };
    if let Ok(pem) = directory::authorities_in_pem(&base64) {
        return Password(pem);
    }
    let label = match PrivateKeyDer::try_from(der.as_slice()) {
        Ok(PrivateKeyDer::Pkcs1(_)) => "RSA PRIVATE KEY",
        Ok(PrivateKeyDer::Sec1(_)) => "EC PRIVATE KEY",
        Ok(_) => "PRIVATE KEY",
        Err(_) => return text,
    };
    Password(pfx::pem(label, &der))
}

/// Refuses a certificate that no client would accept at the time `now`.
pub(super) fn check(upload: &Certificate, now: i64) -> Result<(), String> {
    let der = CertificateDer::from_pem_slice(upload.chain.0.as_bytes()).map_err(|_| NO_CERTIFICATE)?;
    let (_, parsed) = parse_x509_certificate(&der).map_err(|_| NO_CERTIFICATE)?;
    usable(upload.chain.0.as_bytes(), upload.private_key.0.as_bytes())?;
    let validity = parsed.validity();
    if now < validity.not_before.timestamp() {
        return Err(format!("it is not valid before {}", validity.not_before));
    }
    if now > validity.not_after.timestamp() {
        return Err(format!("it expired on {}", validity.not_after));
    }
    if parsed.extended_key_usage().ok().flatten().is_some_and(|it| !it.value.server_auth && !it.value.any) {
        return Err("its extended key usage does not include server authentication".to_owned());
    }
    Ok(())
}

pub(super) fn facts(upload: &Certificate) -> Option<CertificateFacts> {
    let der = CertificateDer::from_pem_slice(upload.chain.0.as_bytes()).ok()?;
    let (_, parsed) = parse_x509_certificate(&der).ok()?;
    let names = parsed.subject_alternative_name().ok().flatten();
    let names = names.map(|it| it.value.general_names.iter().filter_map(host).collect()).unwrap_or_default();
    Some(CertificateFacts {
        subject: parsed.subject().to_string(),
        issuer: parsed.issuer().to_string(),
        names,
        expires: parsed.validity().not_after.timestamp(),
        fingerprint: admin::fingerprint(&der),
    })
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    }
}

/// When the certificate that this node presents for S3 expires, unless it is self-signed.
pub(crate) fn s3_expiry(options: &NodeOptions) -> Option<i64> {
    let wanted = Some(options.effective()).filter(|it| it.config.s3_tls_listen.is_some())?;
    match &wanted.config.s3_tls_certificate {
        Some(path) => expiry_of(&config::text_file::read(path).ok()?),
        None => expiry_of(wanted.certificates.get(&TlsService::S3)?.chain.0.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(der: &[u8]) -> Password {
        in_pem(Password(data_encoding::BASE64.encode(der)))
    }

    #[test]
    fn der_is_converted() {
        let made = rcgen::generate_simple_self_signed(vec!["nas.test".to_owned()]).unwrap();
        let upload = Certificate {
            chain: converted(made.cert.der()),
            private_key: converted(&made.signing_key.serialize_der()),
        };
        assert_eq!(check(&upload, admin::unix_now()), Ok(()));
        assert_eq!(in_pem(Password(made.cert.pem())).0, made.cert.pem());
    }
}
