//! The certificate of the S3 server: the configured one, or a self-signed one.

use config::{Config, Overrides};
use s3::Certificates;
use std::error::Error;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The self-signed certificate in the data directory, for clients that are to trust it.
const CERTIFICATE: &str = "s3-certificate.pem";
/// Its key, which only the daemon reads.
const KEY: &str = "s3-certificate-key.pem";

/// The certificate that the HTTPS listener presents.
#[derive(Clone)]
pub(crate) struct S3Certificate {
    pub(crate) in_force: Certificates,
}

impl S3Certificate {
    /// Reads the configured certificate, or the self-signed one, which is created if it is missing.
    pub(crate) fn read(config: &Config) -> Result<S3Certificate, Box<dyn Error>> {
        let (chain, key) = files(config)?;
        let in_force =
            Certificates::new(&chain, &key).map_err(|error| format!("the certificate of S3: {error}"))?;
        Ok(S3Certificate { in_force })
    }

    /// Reads the files again. On an error, which is logged, the previous certificate stays.
    pub(crate) fn reload(&self, file: Option<&Path>, overrides: &Overrides) {
        let read = || -> Result<(), Box<dyn Error>> {
            let config = Config::load(file, overrides)?;
            let (chain, key) = files(&config)?;
            Ok(self.in_force.replace(&chain, &key)?)
        };
        match read() {
            Ok(()) => tracing::info!("S3 certificate reloaded"),
            Err(error) => {
                tracing::error!(%error, "cannot reload the S3 certificate: keeping the previous one")
            }
        }
    }
}

/// Chain and key, both in PEM.
fn files(config: &Config) -> Result<(Vec<u8>, Vec<u8>), Box<dyn Error>> {
    let read = |path: &PathBuf| {
        config::text_file::read(path).map_err(|error| format!("{}: {error}", path.display()))
    };
    if let (Some(chain), Some(key)) = (&config.s3_tls_certificate, &config.s3_tls_key) {
        return Ok((read(chain)?, read(key)?));
    }
    let (chain, key) = (config.data.join(CERTIFICATE), config.data.join(KEY));
    match std::fs::metadata(&chain) {
        Ok(_) => Ok((read(&chain)?, read(&key)?)),
        Err(error) if error.kind() == ErrorKind::NotFound => make(config, &chain, &key),
        Err(error) => Err(format!("{}: {error}", chain.display()).into()),
    }
}

/// Signs a certificate for the names and addresses of the S3 server.
fn make(config: &Config, chain: &Path, key: &Path) -> Result<(Vec<u8>, Vec<u8>), Box<dyn Error>> {
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    if let Some(host) = rustix::system::uname().nodename().to_str().ok().filter(|host| !host.is_empty()) {
        names.push(host.to_owned());
    }
    let listens = config.s3_tls_listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    names.extend(listens.map(|ip| ip.to_string()));
    for domain in &config.s3_domains {
        names.extend([domain.clone(), format!("*.{domain}")]);
    }
    names.sort();
    names.dedup();
    let made = rcgen::generate_simple_self_signed(names)?;
    let (chain_pem, key_pem) = (made.cert.pem(), made.signing_key.serialize_pem());
    // The certificate comes last: where it is, its key is.
    env::durable::replace_secret(key, key_pem.as_bytes())?;
    env::durable::replace(chain, chain_pem.as_bytes())?;
    // Public: the clients of other users verify the server with it.
    std::fs::set_permissions(chain, PermissionsExt::from_mode(0o644))?;
    Ok((chain_pem.into_bytes(), key_pem.into_bytes()))
}
