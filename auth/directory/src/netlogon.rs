//! NTLM pass-through: a sealed Netlogon secure channel to a domain controller (MS-NRPC 3.1.4, MS-APDS 3.1).
//!
//! The nodes of a cluster share one account, so each new channel replaces the session key that the domain controller
//! keeps for it. NetrLogonSamLogonEx with validation level 6 is used because it depends only on the connection's key.

#[cfg(feature = "fuzz")]
pub mod fuzz;
mod logon;
pub(crate) mod lsa;
mod rpc;
mod seal;

use crate::connection::Connection;
use crate::{Error, Machine, Secret};
use dcerpc::ndr::{Reader, Writer};
use env::Random;
use identity::{LogonError, NtlmResponse};
use logon::Validation;
use rpc::Association;
use seal::Sealer;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// For a logon, including the wait for the channel and its set-up.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Another node can replace the session key between our authentication and our bind.
const ATTEMPTS: usize = 3;
const REQUEST_CHALLENGE: u16 = 4;
const AUTHENTICATE_3: u16 = 26;
const SAM_LOGON_EX: u16 = 39;
const WORKSTATION_CHANNEL: u16 = 2;
/// Negotiable options (MS-NRPC 3.1.4.2): those that Windows members offer, and of them AES and secure RPC.
const OFFERED: u32 = 0x612f_ffff;
const REQUIRED: u32 = 0x4100_0000;

/// A connection that is set up at its first use.
#[derive(Default)]
pub(crate) struct Channel(tokio::sync::Mutex<Option<(IpAddr, Association)>>);

/// The client of one node.
pub(crate) struct Netlogon {
    own_logons: Channel,
    /// For logons that name another domain, on which the controller may have to wait.
    foreign_logons: Channel,
    random: Arc<dyn Random>,
}

fn malformed() -> io::Error {
    io::Error::other("the reply is malformed")
}

async fn in_time<T>(server: &Connection, work: impl Future<Output = io::Result<T>>) -> Result<T, Error> {
    let done =
        tokio::time::timeout(TIMEOUT, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    done.map_err(|error| Error::Unreachable(format!("Netlogon at {}: {error}", server.host)))
}

impl Netlogon {
    pub(crate) fn new(random: Arc<dyn Random>) -> Netlogon {
        Netlogon { own_logons: Channel::default(), foreign_logons: Channel::default(), random }
    }

    /// Sets up a channel to the domain controller of this LDAP connection.
    pub(crate) async fn test(&self, server: &Connection, machine: &Machine) -> Result<(), Error> {
        in_time(server, self.open(server, machine, rpc::NETLOGON)).await.map(drop)
    }

    /// The domain controller's verdict on the user. The outer error means that this controller has failed.
    pub(crate) async fn logon(
        &self,
        server: &Connection,
        machine: &Machine,
        response: NtlmResponse<'_>,
        is_foreign: bool,
    ) -> Result<Result<Validation, LogonError>, Error> {
        let Some(request) = logon::request(&server.host, &machine.name, response) else {
            return Ok(Err(LogonError::Refused("the NTLM response is too large".to_owned())));
        };
        let logons = if is_foreign { &self.foreign_logons } else { &self.own_logons };
        let call = async {
            let mut kept = logons.0.lock().await;
            let mut failure = malformed();
            for _ in 0..ATTEMPTS {
                // It is put back only after a whole exchange, so a cancelled call leaves no half-read reply.
                let mut channel = match kept.take() {
                    Some((address, channel)) if address == server.address => channel,
                    _ => self.open(server, machine, rpc::NETLOGON).await?,
                };
                match channel.call(SAM_LOGON_EX, &request).await.and_then(|reply| logon::reply(&reply)) {
                    Ok(verdict) => {
                        *kept = Some((server.address, channel));
                        return Ok(verdict);
                    }
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        };
        in_time(server, call).await
    }

    async fn open(
        &self,
        server: &Connection,
        machine: &Machine,
        interface: rpc::Syntax,
    ) -> io::Result<Association> {
        let address = rpc::endpoint(server.address, rpc::NETLOGON).await?;
        let target = if interface == rpc::NETLOGON {
            address
        } else {
            rpc::endpoint(server.address, interface).await?
        };
        let mut plain = Association::bind(address, rpc::NETLOGON, None).await?;
        for password in machine.likely_passwords() {
            if let Some(key) = self.authenticate(&mut plain, &server.host, &machine.name, password).await? {
                let sealer = Sealer::new(key, self.random.clone(), &machine.short_domain, &machine.name);
                return Association::bind(target, interface, Some(sealer)).await;
            }
        }
        Err(io::Error::other("the machine account's password is refused"))
    }

    /// The session key, if both sides have this password.
    async fn authenticate(
        &self,
        plain: &mut Association,
        host: &str,
        name: &str,
        Secret(password): &Secret,
    ) -> io::Result<Option<[u8; 16]>> {
        let (server, ours) = (format!("\\\\{host}"), self.random.next().to_le_bytes());
        let request = Writer::default().pointer().string(&server).string(name).bytes(&ours).finish();
        let reply = plain.call(REQUEST_CHALLENGE, &request).await?;
        let Some((theirs, [0, 0, 0, 0])) = reply.split_first_chunk::<8>() else {
            return Err(io::Error::other("the server gives no challenge"));
        };
        let key = seal::session_key(&mechs::nt_hash(password), &ours, theirs);
        let mut request = Writer::default();
        request.pointer().string(&server).string(&format!("{name}$")).u16(WORKSTATION_CHANNEL).string(name);
        request.bytes(&seal::credential(&key, ours)?).u32(OFFERED);
        let reply = plain.call(AUTHENTICATE_3, &request.finish()).await?;
        let mut reader = Reader::new(&reply);
        let (Some(proof), Some(options), _, Some(status)) =
            (reader.bytes(8), reader.u32(), reader.u32(), reader.u32())
        else {
            return Err(malformed());
        };
        if status != 0 {
            return Ok(None);
        }
        if proof != seal::credential(&key, *theirs)? || options & REQUIRED != REQUIRED {
            return Err(io::Error::other(
                "the server does not prove that it is a domain controller with AES",
            ));
        }
        Ok(Some(key))
    }
}
