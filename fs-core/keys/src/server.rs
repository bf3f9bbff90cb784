//! A key server: one master key outside the cluster, which wraps the keys of filesystems.

use crate::{kmip, vault};
use crypto::Key;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The limit on one request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A row of the table of key servers. It holds secrets, and so has no `Debug` form.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyServer {
    /// The name by which filesystems refer to it.
    pub name: String,
    /// A URL for Vault, `HOST:PORT` for KMIP.
    pub address: String,
    /// The name of a transit key, or the unique identifier of a KMIP key.
    pub key_name: String,
    /// In PEM: the authorities that vouch for the server. Vault may do without, and then has the system's.
    pub authorities: Option<String>,
    /// The tenant whose new encrypted filesystems use it, and no other tenant's may.
    pub default_for: Option<String>,
    /// Its protocol and credentials.
    pub service: Service,
}

/// What differs between the protocols.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    /// The transit engine of HashiCorp Vault. The master key never leaves the server.
    Vault {
        /// The path at which the engine is mounted.
        mount: String,
        /// The token.
        token: String,
    },
    /// A KMIP 1.2 server, from which the master key is fetched for each use.
    Kmip {
        /// The client's certificate chain in PEM.
        certificate: String,
        /// Its private key in PEM.
        private_key: String,
    },
}

/// The state of a Vault token after an attempt to renew it.
#[derive(Default, Debug)]
pub struct TokenLease {
    /// The time until it expires; `None` if it never does.
    pub left: Option<Duration>,
    /// Why renewals do not extend that time.
    pub obstacle: Option<String>,
}

impl KeyServer {
    async fn timed<T>(&self, request: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let late = |_| Err(format!("no answer within {} s", TIMEOUT.as_secs()));
        let result = tokio::time::timeout(TIMEOUT, request).await.unwrap_or_else(late);
        result.map_err(|why| format!("key server {} ({}): {why}", self.name, self.address))
    }

    /// Wraps `key`, and proves that the result can be unwrapped with the same credentials.
    ///
    /// # Errors
    /// The server is away or refuses.
    #[env::boxed]
    pub async fn wrap(&self, key: &Key) -> Result<Vec<u8>, String> {
        let wrapped = match &self.service {
            Service::Vault { mount, token } => {
                self.timed(vault::Client { server: self, mount, token }.wrap(key)).await
            }
            Service::Kmip { certificate, private_key } => {
                self.timed(kmip::Client { server: self, certificate, private_key }.wrap(key)).await
            }
        }?;
        self.unwrap(&wrapped, key.id()).await?;
        Ok(wrapped)
    }

    /// Unwraps the key with this id.
    ///
    /// # Errors
    /// The server is away or refuses, or returns another key.
    #[env::boxed]
    pub async fn unwrap(&self, wrapped: &[u8], id: u64) -> Result<Key, String> {
        let unwrap = async {
            let key = match &self.service {
                Service::Vault { mount, token } => {
                    vault::Client { server: self, mount, token }.unwrap(wrapped).await
                }
                Service::Kmip { certificate, private_key } => {
                    kmip::Client { server: self, certificate, private_key }.unwrap(wrapped).await
                }
            }?;
            key.filter(|key| key.id() == id)
                .ok_or_else(|| "its master key is not the one that wrapped this key".to_owned())
        };
        self.timed(unwrap).await
    }

    /// Has the server make a new master key, and keep the old ones. Returns the new `key_name`.
    ///
    /// # Errors
    /// The server is away or refuses.
    #[env::boxed]
    pub async fn rotate(&self) -> Result<String, String> {
        match &self.service {
            Service::Vault { mount, token } => {
                self.timed(vault::Client { server: self, mount, token }.rotate()).await
            }
            Service::Kmip { certificate, private_key } => {
                self.timed(kmip::Client { server: self, certificate, private_key }.create()).await
            }
        }
    }

    /// Extends the lease of a Vault token.
    ///
    /// # Errors
    /// The server neither renews the token nor says how long it lasts.
    #[env::boxed]
    pub async fn renew(&self) -> Result<TokenLease, String> {
        match &self.service {
            Service::Vault { mount, token } => {
                self.timed(vault::Client { server: self, mount, token }.renew()).await
            }
            Service::Kmip { .. } => Ok(TokenLease::default()),
        }
    }
}

/// A server's own text, cut to a length that fits a message.
pub(crate) fn quoted(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(200).collect()
}
