//! Follows an LDAP directory's referrals (RFC 4511, 4.1.10 and 4.5.3), for one hop.
//!
//! Only configured servers and hosts inside the domain get a connection, and so credentials. TLS verifies them.

use super::{SERVERS_MAX, Server, Servers};
use crate::connection::{Connection, Entry, is_below};
use crate::{Account, Error};
use ldap3::Scope;
use std::collections::HashMap;

/// The connections to which one connection has been referred.
#[derive(Debug)]
pub(crate) struct Referrals {
    servers: Servers,
    account: Account,
    connections: parking_lot::Mutex<HashMap<String, Connection>>,
}

impl Servers {
    /// The server and the base that a referral names, if both lie within the configured ones.
    fn referred(&self, url: &str, base: &str) -> Option<(Server, String)> {
        let (scheme, rest) = url.split_once("://")?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let server = Server::parse(&format!("{scheme}://{host}")).ok()?;
        let dn = percent_encoding::percent_decode_str(path.split('?').next()?).decode_utf8().ok()?;
        let dn = if dn.is_empty() { base } else { &*dn };
        let is_ours = self.is_in_domain(&server.host) || self.listed.iter().any(|it| it.host == server.host);
        (is_ours && is_below(dn, base)).then(|| (server, dn.to_owned()))
    }

    /// The server to which a search for this entry was referred.
    pub(super) fn holder_of(&self, dn: &str) -> Option<Server> {
        let learned = self.learned.lock();
        let holders = learned.subtrees.iter().filter(|(base, _)| is_below(dn, base));
        holders.max_by_key(|(base, _)| base.len()).map(|(_, server)| server.clone())
    }
}

impl Referrals {
    pub(super) fn new(servers: Servers, account: Account) -> Referrals {
        Referrals { servers, account, connections: parking_lot::Mutex::default() }
    }

    /// Continues a search. The URLs with one base are alternatives. If none of them answers, the search fails: a
    /// missing group could be one that an ACL denies.
    #[env::boxed]
    pub(crate) async fn search(
        &self,
        urls: &[String],
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: &[String],
    ) -> Result<Vec<Entry>, Error> {
        let targets: Vec<_> = urls.iter().filter_map(|url| self.servers.referred(url, base)).collect();
        if targets.len() > SERVERS_MAX {
            return Err(Error::Refused(format!("a search of {base:?} has over {SERVERS_MAX} referrals")));
        }
        let mut subtrees: HashMap<String, Result<Vec<Entry>, Error>> = HashMap::new();
        for (server, base) in targets {
            if matches!(subtrees.get(&base), Some(Ok(_))) {
                continue;
            }
            let found = match self.connection(&server).await {
                Ok(connection) => connection.find_here(&base, scope, filter, attributes).await,
                Err(error) => Err(Error::Unreachable(error.to_string())),
            };
            let mut learned = self.servers.learned.lock();
            if found.is_err() {
                self.connections.lock().remove(&server.url());
            } else if learned.subtrees.len() < SERVERS_MAX || learned.subtrees.contains_key(&base) {
                learned.subtrees.insert(base.clone(), server);
            }
            subtrees.insert(base, found.map(|(entries, _)| entries));
        }
        Ok(subtrees.into_values().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    }

    async fn connection(&self, server: &Server) -> Result<Connection, Error> {
        let kept = self.connections.lock().get(&server.url()).cloned();
        if let Some(connection) = kept {
            return Ok(connection);
        }
        let connection = self.servers.bind(self.servers.dial(server).await?, &self.account).await?;
        let mut connections = self.connections.lock();
        if connections.len() < SERVERS_MAX {
            connections.insert(server.url(), connection.clone());
        }
        Ok(connection)
    }
}
