//! The certificate of `admin.tls_listen`: the configured one, or a self-signed one in the data directory.

use super::host_name;
use config::Config;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use s3::Certificates;
use std::error::Error;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const CERTIFICATE: &str = "admin-certificate.pem";
const KEY: &str = "admin-certificate-key.pem";

pub(super) struct AdminCertificate {
    pub(super) in_force: Certificates,
    files: [PathBuf; 2],
    /// The chain that is in force, in PEM.
    chain: Mutex<Vec<u8>>,
}

impl AdminCertificate {
    pub(super) fn open(config: &Config) -> Result<AdminCertificate, Box<dyn Error>> {
        let files = match (&config.admin_tls_certificate, &config.admin_tls_key) {
            (Some(chain), Some(key)) => [chain.clone(), key.clone()],
            _ => {
                let files = [CERTIFICATE, KEY].map(|name| config.data.join(name));
                if !files[0].try_exists()? {
                    create(config, &files)?;
                }
                files
            }
        };
        let chain = read(&files[0])?;
        let in_force = Certificates::new(&chain, &read(&files[1])?)
            .map_err(|error| format!("cannot use the certificate {}: {error}", files[0].display()))?;
        Ok(AdminCertificate { in_force, files, chain: Mutex::new(chain) })
    }

    /// Puts a renewed certificate in force. While the files are unreadable or do not match, the old one stays.
    pub(super) fn reload(&self) {
        let Some(chain) = read(&self.files[0]).ok().filter(|chain| *chain != *self.chain.lock()) else {
            return;
        };
        let replace = |key: Vec<u8>| self.in_force.replace(&chain, &key).map_err(|error| error.to_string());
        match read(&self.files[1]).and_then(replace) {
            Ok(()) => {
                tracing::info!("administration certificate reloaded");
                *self.chain.lock() = chain;
            }
            Err(error) => tracing::warn!(%error, "cannot use the new administration certificate"),
        }
    }

    pub(super) fn fingerprint(&self) -> String {
        CertificateDer::from_pem_slice(&self.chain.lock())
            .map(|der| admin::fingerprint(&der))
            .unwrap_or_default()
    }

    pub(super) fn expiry(&self) -> Option<i64> {
        expiry_of(&self.chain.lock())
    }
}

/// When the first certificate of a PEM text expires, in seconds since 1970.
pub(super) fn expiry_of(pem: &[u8]) -> Option<i64> {
    control::authority::expiry(&CertificateDer::from_pem_slice(pem).ok()?)
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    config::text_file::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Signs a certificate for this machine's name and its present addresses.
fn create(config: &Config, [chain, key]: &[PathBuf; 2]) -> Result<(), Box<dyn Error>> {
    let entries = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let of_interfaces = entries.filter_map(|entry| addresses::host::ip_of(entry.address));
    let listens = config.admin_tls_listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    let mut names: Vec<String> = of_interfaces.chain(listens).map(|ip| ip.to_string()).collect();
    names.extend(["localhost".to_owned(), host_name()]);
    names.retain(|name| !name.is_empty() && name.is_ascii());
    names.sort();
    names.dedup();
    let (mut params, pair) = (rcgen::CertificateParams::new(names)?, rcgen::KeyPair::generate()?);
    params.distinguished_name.push(rcgen::DnType::CommonName, format!("Plexus on {}", host_name()));
    // The certificate comes last: where it is, its key is.
    env::durable::replace_secret(key, pair.serialize_pem().as_bytes())?;
    env::durable::replace(chain, params.self_signed(&pair)?.pem().as_bytes())?;
    Ok(std::fs::set_permissions(chain, PermissionsExt::from_mode(0o644))?)
}
