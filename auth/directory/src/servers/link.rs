//! Connects to one server and binds: with a password inside TLS, or with a Kerberos ticket that seals the connection.

use super::{CONNECT_TIMEOUT, HEAD_START, LDAP_PORT, SERVERS_MAX, Server, Servers, is_dns_name};
use crate::connection::Connection;
use crate::kdc::{FOREIGN_USER, Kdc, Ticket};
use crate::ping::{Controller, ping};
use crate::transport::{self, Stream};
use crate::{Account, Error, Machine, Secret, sasl};
use env::SpawnIn;
use rustls::pki_types::ServerName;
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// ERROR_ACCOUNT_RESTRICTION in a refused simple bind, as members of Protected Users get it.
const RESTRICTED: &str = "data 52f";

/// The two ends of a connection.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) server: Server,
    pub(crate) address: IpAddr,
    pub(crate) local_address: IpAddr,
    pub(crate) controller: Option<Controller>,
}

/// A connection that has carried no credentials yet.
pub(super) struct Link {
    stream: Stream,
    pub(super) peer: Peer,
}

fn unreachable(error: io::Error) -> Error {
    Error::Unreachable(error.to_string())
}

/// Bounds the time of a step, and names it in its error.
async fn step<T>(
    server: &Server,
    what: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let done = timeout(CONNECT_TIMEOUT, work)
        .await
        .unwrap_or_else(|_| Err(Error::Unreachable("timed out".to_owned())));
    done.map_err(|error| error.within(&format!("{}: cannot {what}", server.url())))
}

/// A controller registers the addresses of all its interfaces, and some of them may lead nowhere.
async fn race(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut attempts: JoinSet<io::Result<TcpStream>> = JoinSet::new();
    for (address, index) in addresses.iter().copied().take(SERVERS_MAX).zip(0u32..) {
        attempts.spawn_boxed(async move {
            // The second address comes before the next server.
            tokio::time::sleep(HEAD_START / 5 * index).await;
            TcpStream::connect(address).await
        });
    }
    let mut failure = io::Error::other("the server has no address");
    while let Some(attempt) = attempts.join_next().await {
        match attempt.map_err(io::Error::other)? {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn tcp(addresses: &[SocketAddr]) -> io::Result<(Stream, IpAddr, IpAddr)> {
    let stream = race(addresses).await?;
    stream.set_nodelay(true)?;
    let (address, local_address) = (stream.peer_addr()?.ip(), stream.local_addr()?.ip());
    Ok((Box::new(stream), address, local_address))
}

/// The name and the passwords to bind with, the likeliest first.
fn secrets(account: &Account) -> (String, Vec<&Secret>) {
    match account {
        Account::Anonymous => (String::new(), Vec::new()),
        Account::Reader { dn, password } => (dn.clone(), vec![password]),
        Account::Machine(machine) => (format!("{}$", machine.name), machine.likely_passwords().collect()),
    }
}

impl Servers {
    /// [`Error::Invalid`] if the server has no address, or answers and is not the right one.
    #[env::boxed]
    pub(super) async fn dial(&self, server: &Server) -> Result<Link, Error> {
        let dial = async {
            let addresses = self.addresses(server).await.map_err(Error::Invalid)?;
            let (mut stream, address, local_address) = tcp(&addresses).await.map_err(unreachable)?;
            if !self.site.sealed {
                stream = self.secure(stream, server).await?;
            }
            let controller =
                if self.is_active_directory { ping(&mut stream).await.map_err(unreachable)? } else { None };
            let is_fit = match &controller {
                Some(it) => it.domain == self.site.domain,
                None => !self.site.sealed,
            };
            if !is_fit {
                return Err(Error::Invalid(format!(
                    "it is no Active Directory domain controller of {}",
                    self.site.domain
                )));
            }
            Ok(Link { stream, peer: Peer { server: server.clone(), address, local_address, controller } })
        };
        step(server, if self.site.sealed { "connect" } else { "connect with TLS" }, dial).await
    }

    async fn secure(&self, mut stream: Stream, server: &Server) -> Result<Stream, Error> {
        if !server.is_ldaps && !transport::start_tls(&mut stream).await.map_err(unreachable)? {
            return Err(Error::Invalid("the server refuses StartTLS; it may have no certificate".to_owned()));
        }
        let name =
            ServerName::try_from(server.host.clone()).map_err(|error| Error::Invalid(error.to_string()))?;
        match TlsConnector::from(self.tls.clone()).connect(name, stream).await {
            Ok(secured) => Ok(Box::new(secured)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Error::Invalid(error.to_string()))
            }
            Err(error) => Err(unreachable(error)),
        }
    }

    /// Returns `None` if the server, verified by TLS, lets this account use only Kerberos.
    async fn bind_simply(&self, link: Link, account: &Account) -> Result<Option<Connection>, Error> {
        let connection = Connection::new(link.stream, link.peer).await?;
        let (mut name, passwords) = secrets(account);
        if self.is_active_directory && !name.contains(['@', '\\', '=']) {
            name = format!("{name}@{}", self.site.domain);
        }
        let mut bound = Ok(());
        for password in passwords {
            bound = connection.bind(&name, password).await;
            if !matches!(bound, Err(Error::Credentials(_))) {
                break;
            }
        }
        match bound {
            Err(Error::Credentials(why)) if self.is_active_directory && why.contains(RESTRICTED) => Ok(None),
            bound => bound.map(|()| Some(connection)),
        }
    }

    /// A ticket-granting ticket from the KDC of this controller.
    async fn log_on(&self, peer: &Peer, name: &str, passwords: &[&Secret]) -> Result<Ticket, Error> {
        if name.contains('=') {
            return Err(Error::Credentials(
                "Kerberos needs NAME or NAME@DOMAIN, not a distinguished name".to_owned(),
            ));
        }
        let (domain, name) = name.split_once('\\').unwrap_or((self.site.domain.as_str(), name));
        let is_short_name =
            peer.controller.as_ref().is_some_and(|it| it.short_domain.eq_ignore_ascii_case(domain));
        if !is_short_name && !self.site.domain.eq_ignore_ascii_case(domain) {
            return Err(Error::Credentials(FOREIGN_USER.to_owned()));
        }
        let mut granted = Err(Error::Credentials("the name or the password is empty".to_owned()));
        for password in passwords {
            if matches!(granted, Err(Error::Credentials(_))) && !name.is_empty() && !password.0.is_empty() {
                granted = Kdc::new(peer.address, &self.site.domain).log_on(name, password).await;
            }
        }
        granted
    }

    /// Asks only for service principals with three parts. Any member of the domain can register `ldap/HOST`, and could
    /// then pose as a controller.
    async fn controller_ticket(&self, peer: &Peer, granting: &Ticket) -> Result<Ticket, Error> {
        let host = match &peer.controller {
            Some(controller) if is_dns_name(&controller.host) => controller.host.as_str(),
            _ => peer.server.host.as_str(),
        };
        let domain = self.site.domain.as_str();
        if let Some(ticket) = granting.for_service(&["ldap", host, domain]).await? {
            return Ok(ticket);
        }
        // Samba has only this one until `samba_spnupdate` has run.
        let ticket = granting.for_service(&["host", host, host]).await?;
        ticket.ok_or_else(|| {
            Error::Refused(format!("the domain has no service principal ldap/{host}/{domain}"))
        })
    }

    #[env::boxed]
    pub(super) async fn bind(&self, link: Link, account: &Account) -> Result<Connection, Error> {
        let peer = link.peer.clone();
        let plain = if self.site.sealed {
            Some(link.stream)
        } else if let Some(connection) = self.bind_simply(link, account).await? {
            return Ok(connection);
        } else {
            // Active Directory allows no sealing inside TLS.
            None
        };
        let (name, passwords) = secrets(account);
        let seal = async {
            let granting = self.log_on(&peer, &name, &passwords).await?;
            let ticket = self.controller_ticket(&peer, &granting).await?;
            let plain = match plain {
                Some(plain) => plain,
                None => tcp(&[SocketAddr::new(peer.address, LDAP_PORT)]).await.map_err(unreachable)?.0,
            };
            sasl::bind(plain, ticket).await.map_err(unreachable)
        };
        let sealed = step(&peer.server, &format!("bind as {name}"), seal).await?;
        Connection::new(sealed, peer).await
    }

    /// Has a controller check the password of `user`, whose account name is `name`.
    #[env::boxed]
    pub(super) async fn authenticate(
        &self,
        link: Link,
        machine: &Machine,
        name: &str,
        user: &Account,
    ) -> Result<(), Error> {
        let peer = link.peer.clone();
        if !self.site.sealed && self.bind_simply(link, user).await?.is_some() {
            return Ok(());
        }
        let verify = async {
            let granting = self.log_on(&peer, name, &secrets(user).1).await?;
            // Whoever typed the password can also pose as a KDC that accepts it, but lacks the computer's key.
            let service = format!("{}$", machine.name);
            match granting.for_service(&[service.as_str()]).await? {
                Some(ticket) if ticket.proves(name, &machine.account(&self.site.domain)) => Ok(()),
                _ => Err(Error::Refused(format!(
                    "the KDC issues no ticket that the AES keys of {service} verify"
                ))),
            }
        };
        step(&peer.server, &format!("log on as {name}"), verify).await
    }
}
