//! Finds a directory's servers in DNS, and connects to the first that answers.

use crate::connection::Connection;
use crate::{Account, Error, Site, transport};
use env::SpawnIn;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use ldap3::{LdapConnAsync, LdapConnSettings, StdStream};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// For discovery, and for one server's address, TCP and TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The next server is tried when the previous one has taken this long.
const HEAD_START: Duration = Duration::from_millis(500);
const SERVERS_MAX: usize = 16;
const AUTHORITIES_BYTES_MAX: usize = 64 << 10;

pub(crate) fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

/// An `ldaps` server, or an `ldap` server that is used with StartTLS.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    host: String,
    port: u16,
    is_ldaps: bool,
}

impl Server {
    fn parse(text: &str) -> Result<Server, Error> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("ldap", text));
        let (is_ldaps, rest) = (scheme == "ldaps", rest.trim_end_matches('/'));
        let (host, port) = rest.split_once(':').unwrap_or((rest, if is_ldaps { "636" } else { "389" }));
        match port.parse() {
            Ok(port) if (is_ldaps || scheme == "ldap") && is_dns_name(host) => {
                Ok(Server { host: host.to_ascii_lowercase(), port, is_ldaps })
            }
            _ => Err(Error::Invalid(format!(
                "{text:?} is no server: give HOST, ldap://HOST[:PORT] or ldaps://HOST[:PORT]"
            ))),
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("{}://{}:{}", if self.is_ldaps { "ldaps" } else { "ldap" }, self.host, self.port)
    }
}

/// The servers of a site.
#[derive(Clone, Debug)]
pub(crate) struct Servers {
    site: Arc<Site>,
    is_active_directory: bool,
    listed: Vec<Server>,
    tls: Arc<ClientConfig>,
}

impl Servers {
    pub(crate) fn new(site: &Site, is_active_directory: bool) -> Result<Servers, Error> {
        if !is_dns_name(&site.domain) {
            return Err(Error::Invalid(format!("{:?} is no DNS name of a domain", site.domain)));
        }
        if site.servers.len().max(site.dns_servers.len()) > SERVERS_MAX {
            return Err(Error::Invalid(format!("give at most {SERVERS_MAX} servers")));
        }
        let listed = site.servers.iter().map(|text| Server::parse(text)).collect::<Result<_, _>>()?;
        let tls = Arc::new(tls_config(site.authorities.as_deref())?);
        Ok(Servers { site: Arc::new(site.clone()), is_active_directory, listed, tls })
    }

    /// A new one each time, so that nothing of an outage stays in its cache.
    fn resolver(&self) -> Result<TokioResolver, String> {
        let own: Vec<_> = self.site.dns_servers.iter().map(|ip| NameServerConfig::udp_and_tcp(*ip)).collect();
        let builder = if own.is_empty() {
            TokioResolver::builder_tokio().map_err(|error| error.to_string())?
        } else {
            TokioResolver::builder_with_config(
                ResolverConfig::from_name_servers(own),
                TokioRuntimeProvider::default(),
            )
        };
        builder.build().map_err(|error| error.to_string())
    }

    /// The servers, the preferred one first.
    pub(crate) async fn list(&self) -> Result<Vec<Server>, Error> {
        if !self.listed.is_empty() {
            return Ok(self.listed.clone());
        }
        let domain = &self.site.domain;
        let name =
            format!("_ldap._tcp.{}{domain}.", if self.is_active_directory { "dc._msdcs." } else { "" });
        let failed = |why: String| {
            Error::Unreachable(format!("cannot find the servers of {domain} in DNS ({name}): {why}"))
        };
        let resolver = self.resolver().map_err(failed)?;
        let found = timeout(CONNECT_TIMEOUT, resolver.srv_lookup(name.as_str())).await;
        let found =
            found.map_err(|_| failed("timed out".to_owned()))?.map_err(|error| failed(error.to_string()))?;
        let mut servers = Vec::new();
        for record in found.answers() {
            let RData::SRV(srv) = &record.data else { continue };
            let host = srv.target.to_ascii().trim_end_matches('.').to_ascii_lowercase();
            // DNS is not authenticated, and anybody can get a certificate for a host outside the domain.
            if is_dns_name(&host) && host.ends_with(&format!(".{domain}")) {
                let order = (srv.priority, std::cmp::Reverse(srv.weight));
                servers.push((order, Server { host, port: srv.port, is_ldaps: false }));
            }
        }
        if servers.is_empty() {
            return Err(failed("no record names a host in that domain".to_owned()));
        }
        servers.sort_by_key(|(order, _)| *order);
        Ok(servers.into_iter().take(SERVERS_MAX).map(|(_, server)| server).collect())
    }

    async fn addresses(&self, Server { host, port, .. }: &Server) -> Result<Vec<SocketAddr>, String> {
        if self.site.dns_servers.is_empty() || host.parse::<std::net::IpAddr>().is_ok() {
            let found = tokio::net::lookup_host((host.as_str(), *port)).await;
            return Ok(found.map_err(|error| error.to_string())?.collect());
        }
        let found =
            self.resolver()?.lookup_ip(format!("{host}.")).await.map_err(|error| error.to_string())?;
        Ok(found.iter().map(|ip| SocketAddr::new(ip, *port)).collect())
    }

    /// A connection with verified TLS that is not bound yet.
    pub(crate) async fn open(&self, server: &Server) -> Result<Connection, Error> {
        let url = server.url();
        let open = async {
            let addresses = self.addresses(server).await?;
            let mut stream = TcpStream::connect(&addresses[..]).await?;
            stream.set_nodelay(true)?;
            let address = stream.peer_addr()?.ip();
            if !server.is_ldaps {
                transport::start_tls(&mut stream).await?;
            }
            let socket = transport::secure(stream, &server.host, self.tls.clone()).await?;
            let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(socket));
            let (driver, ldap) = LdapConnAsync::with_settings(settings, "ldapi://relay").await?;
            env::spawn(driver.drive());
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>((ldap, address))
        };
        let opened = timeout(CONNECT_TIMEOUT, open).await.unwrap_or_else(|_| Err("timed out".into()));
        let (ldap, address) =
            opened.map_err(|error| Error::Unreachable(format!("{url}: cannot connect with TLS: {error}")))?;
        Ok(Connection { ldap, url, host: server.host.clone(), address })
    }

    pub(crate) async fn bind(&self, connection: &Connection, account: &Account) -> Result<(), Error> {
        match account {
            Account::Anonymous => Ok(()),
            Account::Reader { dn, password } => connection.bind(dn, password).await,
            Account::Machine(machine) => {
                let mut bound = Err(Error::Invalid("the machine account has no password".to_owned()));
                for password in machine.likely_passwords() {
                    bound =
                        connection.bind(&format!("{}$@{}", machine.name, self.site.domain), password).await;
                    if !matches!(bound, Err(Error::Credentials(_))) {
                        break;
                    }
                }
                bound
            }
        }
    }

    /// A bound connection to the first server that answers. The server `failed` is tried last.
    pub(crate) async fn connect(&self, account: &Account, failed: Option<&str>) -> Result<Connection, Error> {
        let mut servers = self.list().await?;
        servers.sort_by_key(|server| Some(&*server.url()) == failed);
        let mut attempts = JoinSet::new();
        for (server, index) in servers.into_iter().zip(0..) {
            let this = self.clone();
            attempts.spawn_boxed(async move {
                tokio::time::sleep(HEAD_START * index).await;
                this.open(&server).await
            });
        }
        let mut failures = Vec::new();
        while let Some(opened) = attempts.join_next().await {
            let bound = match opened {
                Ok(Ok(connection)) => self.bind(&connection, account).await.map(|()| connection),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(Error::Unreachable("a server's reply is malformed".to_owned())),
            };
            match bound {
                Ok(connection) => return Ok(connection),
                // Trying on would lock a person out. A machine's password may not have reached this server yet.
                Err(error @ Error::Credentials(_)) if !matches!(account, Account::Machine(_)) => {
                    return Err(error);
                }
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(Error::Unreachable(failures.join("; ")))
    }
}

fn tls_config(authorities: Option<&str>) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    if let Some(pem) = authorities {
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
        if roots.is_empty() || pem.len() > AUTHORITIES_BYTES_MAX || pem.contains("PRIVATE KEY") {
            return Err(Error::Invalid(
                "the CA file must hold certificates in PEM, no key, and at most 64 KiB".to_owned(),
            ));
        }
    } else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ldap_urls_of_a_host_are_servers() {
        let url = |text| Server::parse(text).ok().map(|server| server.url());
        assert_eq!(url("DC.corp.test").as_deref(), Some("ldap://dc.corp.test:389"));
        assert_eq!(url("ldaps://dc/").as_deref(), Some("ldaps://dc:636"));
        for bad in ["", "ldap://", "ldapi://run", "http://dc", "dc:99999", "ldap://a@dc", "ldap://dc/dc=corp"]
        {
            assert_eq!(url(bad), None, "{bad}");
        }
    }
}
