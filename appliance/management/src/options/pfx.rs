//! Converts a `.pfx` file (PKCS #12, RFC 7292) to the PEM in which certificates are stored.

use crate::certificate::usable;
use admin::Password;
use data_encoding::BASE64;
use p12_keystore::error::Error;
use p12_keystore::{Pkcs12Archive, Pkcs12Limits};
use settings::options::Certificate;

/// For all key derivations of a file together. Windows uses 2,000 for each of three, and Firefox 600,000.
const ITERATIONS_MAX: u64 = 2_000_000;
const DAMAGED: &str = "the .pfx file is damaged or not in DER; export it again, or convert it to PEM";

/// The file, if `text` is one in Base64. It begins like a key in PKCS #8, but with version 3.
pub(super) fn detect(text: &str) -> Option<Vec<u8>> {
    let base64: String = text.split_whitespace().collect();
    let file = BASE64.decode(base64.as_bytes()).ok()?;
    let [0x30, length @ 0x80..=0x84, rest @ ..] = file.as_slice() else { return None };
    let is_pfx = rest.get(usize::from(*length - 0x80)..)?.starts_with(&[2, 1, 3]);
    is_pfx.then_some(file)
}

/// Runs on a thread of its own, because the key derivations can take seconds.
pub(super) async fn open(file: Vec<u8>, password: Option<Password>) -> Result<Certificate, String> {
    let password = password.map(|it| it.0).unwrap_or_default();
    tokio::task::spawn_blocking(move || convert(&file, &password)).await.map_err(|_| DAMAGED.to_owned())?
}

fn convert(file: &[u8], password: &str) -> Result<Certificate, String> {
    let limits = Pkcs12Limits::default().max_kdf_cost(ITERATIONS_MAX).allow_scrypt(false);
    let archive = Pkcs12Archive::from_pkcs12_with_limits(file, password, &limits)
        .map_err(|error| explain(&error, password).to_owned())?;
    let key = match archive.keys.as_slice() {
        [only] => pem("PRIVATE KEY", only.key.as_der()),
        [] => return Err("the .pfx file has no private key; export it with its key".to_owned()),
        _ => return Err("the .pfx file has several private keys; export only one certificate".to_owned()),
    };
    // The certificates are in any order, and the attribute that links one to the key is optional.
    let all = || archive.certs.iter().map(|bag| &bag.cert);
    let leaf = all()
        .find(|it| usable(pem("CERTIFICATE", it.as_der()).as_bytes(), key.as_bytes()).is_ok())
        .ok_or("the .pfx file has no certificate for its private key, or TLS cannot use that key")?;
    let mut chain: Vec<&p12_keystore::Certificate> = vec![leaf];
    // A renewed or cross-signed authority has several certificates with one name, and a client may need any.
    while let Some(issuer) =
        all().find(|it| !chain.contains(it) && chain.iter().any(|below| below.issuer() == it.subject()))
    {
        chain.push(issuer);
    }
    let chain: String = chain.iter().map(|it| pem("CERTIFICATE", it.as_der())).collect();
    Ok(Certificate { chain: Password(chain), private_key: Password(key) })
}

fn explain(error: &Error, password: &str) -> &'static str {
    match error {
        Error::MacError(_) | Error::UnpadError | Error::Pkcs5Error(_) => match password {
            "" => "the .pfx file needs its password",
            _ => "the password is wrong, or the .pfx file is damaged",
        },
        Error::InvalidParameters => "the .pfx file uses too many iterations, or scrypt; convert it to PEM",
        Error::UnsupportedEncryptionScheme
        | Error::UnsupportedMacAlgorithm
        | Error::UnsupportedContentType => {
            "the encryption of the .pfx file is not supported; export it with a password and AES256-SHA256"
        }
        _ => DAMAGED,
    }
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(der))
}

#[cfg(test)]
mod tests {
    use super::*;
    use p12_keystore::{KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};

    #[test]
    fn damage_never_panics_or_yields_another_certificate() {
        let made = rcgen::generate_simple_self_signed(vec!["nas.test".to_owned()]).unwrap();
        let key = PrivateKey::from_der(&made.signing_key.serialize_der()).unwrap();
        let leaf = p12_keystore::Certificate::from_der(made.cert.der()).unwrap();
        let mut store = KeyStore::new();
        store.add_entry(
            "nas",
            KeyStoreEntry::PrivateKeyChain(PrivateKeyChain::new("1".to_owned(), key, [leaf])),
        );
        let file = store.writer("secret").encryption_iterations(2).mac_iterations(2).write().unwrap();
        let expected = pem("CERTIFICATE", made.cert.der());
        assert_eq!(convert(&file, "secret").unwrap().chain.0, expected);
        assert!(detect(&BASE64.encode(&file)).is_some());
        assert!(detect(&BASE64.encode(&made.signing_key.serialize_der())).is_none());
        for at in 0..file.len() {
            assert!(convert(&file[..at], "secret").is_err());
            let mut damaged = file.clone();
            damaged[at] ^= 0x81;
            assert!(convert(&damaged, "secret").ok().is_none_or(|it| it.chain.0 == expected));
        }
    }
}
