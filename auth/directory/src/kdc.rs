//! A Kerberos client for one domain controller (RFC 4120 sections 3.1 to 3.3), over TCP and with AES only.
//!
//! It follows no referral to another realm.

use crate::ber::{Record, SEQUENCE, element, elements, integer, octets, record};
use crate::{Error, Secret};
use env::{Random, SystemRandom};
use identity::MachineAccount;
use kerberos::Key;
use std::io;
use std::net::IpAddr;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{Duration, OffsetDateTime, PrimitiveDateTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) const FOREIGN_USER: &str = "the user is of another domain, which needs --transport tls";
const PORT: u16 = 88;
const REPLY_BYTES_MAX: u32 = 1 << 20;
const VERSION: u32 = 5;
const TIME_FORMAT: &[BorrowedFormatItem<'static>] =
    format_description!("[year][month][day][hour][minute][second]Z");

// Application tags. The low five bits of a message's tag are its type.
const TICKET: u8 = 0x61;
const AUTHENTICATOR: u8 = 0x62;
const TICKET_PART: u8 = 0x63;
const AS_REQUEST: u8 = 0x6a;
const AS_REPLY: u8 = 0x6b;
const TGS_REQUEST: u8 = 0x6c;
const TGS_REPLY: u8 = 0x6d;
const AP_REQUEST: u8 = 0x6e;
const AP_REPLY: u8 = 0x6f;
const AS_REPLY_PART: u8 = 0x79;
const TGS_REPLY_PART: u8 = 0x7a;
const AP_REPLY_PART: u8 = 0x7b;
const ERROR: u8 = 0x7e;

const USAGE_TIMESTAMP: u32 = 1;
const USAGE_TICKET: u32 = 2;
const USAGE_AS_REPLY: u32 = 3;
const USAGE_TGS_CHECKSUM: u32 = 6;
const USAGE_TGS_AUTHENTICATOR: u32 = 7;
const USAGE_TGS_REPLY: u32 = 8;
const USAGE_AUTHENTICATOR: u32 = 11;
const USAGE_AP_REPLY: u32 = 12;

const PA_TGS_REQUEST: u32 = 1;
const PA_TIMESTAMP: u32 = 2;
const PA_ETYPE_INFO2: u32 = 19;
const NAME_PRINCIPAL: u32 = 1;
const NAME_SERVICE: u32 = 2;
const NAME_ENTERPRISE: u32 = 10;
const CANONICALIZE: u32 = 0x0001_0000;
const MUTUAL_REQUIRED: u32 = 0x2000_0000;
const SERVICE_UNKNOWN: u32 = 7;
const PREAUTHENTICATION_REQUIRED: u32 = 25;
const GSS_CHECKSUM: u32 = 0x8003;
/// Mutual authentication, replay and sequence checks, confidentiality and integrity (RFC 4121, 4.1.1.1).
const GSS_FLAGS: u8 = 0x3e;

fn string(text: &str) -> Vec<u8> {
    element(0x1b, text.as_bytes())
}

fn flags(bits: u32) -> Vec<u8> {
    element(0x03, &u64::from(bits).to_be_bytes()[3..])
}

fn timestamp(time: OffsetDateTime) -> Vec<u8> {
    element(0x18, time.format(TIME_FORMAT).unwrap_or_default().as_bytes())
}

fn principal(kind: u32, parts: &[&str]) -> Vec<u8> {
    let parts: Vec<u8> = parts.iter().copied().flat_map(string).collect();
    record(&[(0, integer(kind)), (1, element(SEQUENCE, &parts))])
}

/// A key or a checksum.
fn typed(kind: u32, value: &[u8]) -> Vec<u8> {
    record(&[(0, integer(kind)), (1, octets(value))])
}

fn encrypted(key: &Key, usage: u32, plaintext: &[u8]) -> Option<Vec<u8>> {
    Some(record(&[(0, integer(key.enctype())), (2, octets(&key.encrypt(usage, plaintext)?))]))
}

fn key_of(key: Record<'_>) -> Option<Key> {
    Key::new(key.number(0)?, key.bytes(1)?)
}

/// Small enough that no peer takes it for a negative number.
fn random_number() -> u32 {
    (SystemRandom.next() >> 34) as u32
}

fn malformed() -> Error {
    Error::Unreachable(
        "the KDC's reply is malformed, or is not encrypted with AES and the right key".to_owned(),
    )
}

fn error_code(reply: &[u8]) -> Option<u32> {
    Record::tagged(reply, ERROR)?.number(6)
}

/// The meaning of an error in the AS exchange (RFC 4120, 7.5.9).
fn refusal(code: u32) -> Error {
    let why = match code {
        6 | 24 | 31 => "wrong name or password",
        1 | 18 => "the account is disabled, locked or expired",
        12 => "the domain's policy forbids this logon",
        14 => "the account has no AES key; set its password again",
        23 => "the password has expired or must be changed",
        68 => FOREIGN_USER,
        _ => return Error::Unreachable(format!("the KDC answers with Kerberos error {code}")),
    };
    Error::Credentials(why.to_owned())
}

/// The key of a password, with the type and the salt that the KDC's pre-authentication data name.
fn password_key(hints: &[u8], password: &str, default_salt: &str) -> Option<Key> {
    let hint = Record::list(hints)?.into_iter().find(|hint| hint.number(1) == Some(PA_ETYPE_INFO2))?;
    let mut types = Record::list(hint.bytes(2)?)?.into_iter();
    types.find_map(|it| Key::from_password(it.number(0)?, password, it.text(1).unwrap_or(default_salt)))
}

/// The KDC of a domain controller.
#[derive(Clone)]
pub(crate) struct Kdc {
    address: IpAddr,
    realm: String,
    /// How far its clock is ahead. Using its time keeps the directory reachable, so that the skew is reported.
    skew: Duration,
}

impl Kdc {
    pub(crate) fn new(address: IpAddr, domain: &str) -> Kdc {
        Kdc { address, realm: domain.to_ascii_uppercase(), skew: Duration::ZERO }
    }

    fn now(&self) -> OffsetDateTime {
        OffsetDateTime::now_utc().saturating_add(self.skew)
    }

    fn body(&self, options: u32, client: Vec<u8>, service: Vec<u8>, nonce: u32) -> Vec<u8> {
        record(&[
            (0, flags(options)),
            (1, client),
            (2, string(&self.realm)),
            (3, service),
            (5, timestamp(self.now().saturating_add(Duration::DAY))),
            (7, integer(nonce)),
            (8, element(SEQUENCE, &Key::ENCTYPES.map(integer).concat())),
        ])
    }

    async fn ask(&self, tag: u8, proof: Option<(u32, Vec<u8>)>, body: Vec<u8>) -> Result<Vec<u8>, Error> {
        let proof =
            proof.map(|(kind, value)| element(SEQUENCE, &record(&[(1, integer(kind)), (2, octets(&value))])));
        let kind = integer(u32::from(tag & 0x1f));
        let request = element(
            tag,
            &record(&[(1, integer(VERSION)), (2, kind), (3, proof.unwrap_or_default()), (4, body)]),
        );
        let reply = self.exchange(&request).await;
        reply.map_err(|error| Error::Unreachable(format!("Kerberos on port {PORT}: {error}")))
    }

    async fn exchange(&self, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect((self.address, PORT)).await?;
        stream.write_all(&[&(request.len() as u32).to_be_bytes()[..], request].concat()).await?;
        let length = stream.read_u32().await?;
        if length > REPLY_BYTES_MAX {
            return Err(io::Error::other("the reply is too large"));
        }
        let mut reply = vec![0; length as usize];
        stream.read_exact(&mut reply).await?;
        Ok(reply)
    }

    /// A ticket-granting ticket for an account name or a user principal name.
    pub(crate) async fn log_on(mut self, name: &str, Secret(password): &Secret) -> Result<Ticket, Error> {
        let client = principal(if name.contains('@') { NAME_ENTERPRISE } else { NAME_PRINCIPAL }, &[name]);
        let service = principal(NAME_SERVICE, &["krbtgt", self.realm.as_str()]);
        let (nonce, salt) = (random_number(), format!("{}{name}", self.realm));
        let first = self
            .ask(AS_REQUEST, None, self.body(CANONICALIZE, client.clone(), service.clone(), nonce))
            .await?;
        let (key, reply) = if error_code(&first) == Some(PREAUTHENTICATION_REQUIRED) {
            let (key, proof) = self.preauthenticate(&first, password, &salt).ok_or_else(malformed)?;
            let body = self.body(CANONICALIZE, client, service, nonce);
            (Some(key), self.ask(AS_REQUEST, Some((PA_TIMESTAMP, proof)), body).await?)
        } else {
            (None, first)
        };
        if let Some(code) = error_code(&reply) {
            return Err(refusal(code));
        }
        let reply = Record::tagged(&reply, AS_REPLY).ok_or_else(malformed)?;
        let key = key.or_else(|| password_key(reply.encoded(2)?, password, &salt)).ok_or_else(malformed)?;
        self.granting_ticket(reply, &key, nonce)
    }

    /// Nothing protects the service's name in the request, so the reply's must be checked (RFC 4120, 3.1.5). Another
    /// service would know the session key, and could then pose as the KDC and as every server.
    fn granting_ticket(&self, reply: Record<'_>, key: &Key, nonce: u32) -> Result<Ticket, Error> {
        match self.ticket(reply, key, USAGE_AS_REPLY, nonce) {
            Some(ticket) if ticket.is_for(&["krbtgt", self.realm.as_str()]) => Ok(ticket),
            Some(_) => Err(Error::Unreachable(
                "the KDC's ticket is not for the service that was requested".to_owned(),
            )),
            // For an account without pre-authentication, this is where a wrong password shows.
            None => Err(Error::Credentials("wrong name or password".to_owned())),
        }
    }

    /// The password's key and an encrypted timestamp, as the KDC's first reply demands them.
    fn preauthenticate(&mut self, demand: &[u8], password: &str, salt: &str) -> Option<(Key, Vec<u8>)> {
        let demand = Record::tagged(demand, ERROR)?;
        let time = PrimitiveDateTime::parse(demand.text(4)?, TIME_FORMAT).ok()?.assume_utc();
        self.skew = time - OffsetDateTime::now_utc();
        let (key, now) = (password_key(demand.bytes(12)?, password, salt)?, self.now());
        let proof = encrypted(
            &key,
            USAGE_TIMESTAMP,
            &record(&[(0, timestamp(now)), (1, integer(now.microsecond()))]),
        )?;
        Some((key, proof))
    }

    fn ticket(&self, reply: Record<'_>, key: &Key, usage: u32, nonce: u32) -> Option<Ticket> {
        let part = key.decrypt(usage, reply.record(6)?.bytes(2)?)?;
        let part = Record::tagged(&part, AS_REPLY_PART).or_else(|| Record::tagged(&part, TGS_REPLY_PART));
        let part = part.filter(|part| part.number(2) == Some(nonce))?;
        Some(Ticket {
            kdc: self.clone(),
            client: reply.encoded(4)?.to_vec(),
            encoded: reply.encoded(5)?.to_vec(),
            key: key_of(part.record(0)?)?,
            service_realm: part.text(9)?.to_owned(),
            service: parts_of(part.record(10)?)?,
        })
    }
}

/// The components of a principal's name, in lower case.
fn parts_of(name: Record<'_>) -> Option<Vec<String>> {
    elements(name.bytes(1)?)?
        .into_iter()
        .map(|(_, part)| str::from_utf8(part).ok().map(identity::fold_name))
        .collect()
}

/// A ticket with its session key.
pub(crate) struct Ticket {
    kdc: Kdc,
    /// The client's name as the KDC has encoded it.
    client: Vec<u8>,
    service_realm: String,
    service: Vec<String>,
    encoded: Vec<u8>,
    key: Key,
}

/// A context that waits for the server's proof.
pub(crate) struct Initiator {
    ticket: Ticket,
    subkey: Key,
    time: OffsetDateTime,
    sequence: u32,
}

impl Ticket {
    fn is_for(&self, name: &[&str]) -> bool {
        let wanted: Vec<String> = name.iter().map(|part| identity::fold_name(part)).collect();
        self.service == wanted && self.service_realm.eq_ignore_ascii_case(&self.kdc.realm)
    }

    /// An AP-REQ, whose authenticator has the fields `more` besides the client and the time.
    fn request(
        &self,
        options: u32,
        usage: u32,
        time: OffsetDateTime,
        more: &[(u8, Vec<u8>)],
    ) -> Option<Vec<u8>> {
        let mut fields = vec![
            (0, integer(VERSION)),
            (1, string(&self.kdc.realm)),
            (2, self.client.clone()),
            (4, integer(time.microsecond())),
            (5, timestamp(time)),
        ];
        fields.extend_from_slice(more);
        fields.sort();
        let request = record(&[
            (0, integer(VERSION)),
            (1, integer(u32::from(AP_REQUEST & 0x1f))),
            (2, flags(options)),
            (3, self.encoded.clone()),
            (4, encrypted(&self.key, usage, &element(AUTHENTICATOR, &record(&fields)))?),
        ]);
        Some(element(AP_REQUEST, &request))
    }

    /// Trades a ticket-granting ticket for one of a service; `None` if the domain has no such service.
    pub(crate) async fn for_service(&self, name: &[&str]) -> Result<Option<Ticket>, Error> {
        let (nonce, kind) = (random_number(), if name.len() == 1 { NAME_PRINCIPAL } else { NAME_SERVICE });
        let body = self.kdc.body(0, Vec::new(), principal(kind, name), nonce);
        let (kind, checksum) = self.key.checksum(USAGE_TGS_CHECKSUM, &body).ok_or_else(malformed)?;
        let proof = self.request(0, USAGE_TGS_AUTHENTICATOR, self.kdc.now(), &[(3, typed(kind, &checksum))]);
        let proof = proof.ok_or_else(malformed)?;
        let reply = self.kdc.ask(TGS_REQUEST, Some((PA_TGS_REQUEST, proof)), body).await?;
        match error_code(&reply) {
            None => {}
            Some(SERVICE_UNKNOWN) => return Ok(None),
            Some(code) => {
                let name = name.join("/");
                return Err(Error::Refused(format!(
                    "the KDC refuses a ticket for {name} with Kerberos error {code}"
                )));
            }
        }
        let reply = Record::tagged(&reply, TGS_REPLY).ok_or_else(malformed)?;
        let ticket = self.kdc.ticket(reply, &self.key, USAGE_TGS_REPLY, nonce).ok_or_else(malformed)?;
        // A ticket for another name is a referral, whose session key the other realm knows.
        Ok(ticket.is_for(name).then_some(ticket))
    }

    /// Whether a KDC that has the computer's key has issued this ticket, with this session key, to `user`.
    pub(crate) fn proves(&self, user: &str, computer: &MachineAccount) -> bool {
        let check = |password: &str| {
            let sealed = Record::tagged(&self.encoded, TICKET)?.record(3)?;
            let key = Key::from_password(sealed.number(0)?, password, &computer.salt)?;
            let part = key.decrypt(USAGE_TICKET, sealed.bytes(2)?)?;
            let part = Record::tagged(&part, TICKET_PART)?;
            let session_key = part.record(1)?.bytes(1)?;
            aws_lc_rs::constant_time::verify_slices_are_equal(session_key, self.key.bytes()).ok()?;
            // An enterprise name is an account's principal name, which may read like another's account name.
            let client = part.record(3).filter(|name| name.number(0) != Some(NAME_ENTERPRISE))?;
            Some(
                part.text(2)?.eq_ignore_ascii_case(&computer.realm)
                    && parts_of(client)? == [identity::fold_name(user)],
            )
        };
        computer.passwords.iter().any(|it| check(&it.password) == Some(true))
    }

    /// Begins a GSS context, and returns the AP-REQ for the server.
    pub(crate) fn initiate(self) -> Option<(Initiator, Vec<u8>)> {
        let (subkey, time, sequence) = (self.key.subkey()?, self.kdc.now(), random_number());
        // The length of the channel bindings, none, and the flags.
        let mut checksum = [0; 24];
        (checksum[0], checksum[20]) = (16, GSS_FLAGS);
        let more = [
            (3, typed(GSS_CHECKSUM, &checksum)),
            (6, typed(subkey.enctype(), subkey.bytes())),
            (7, integer(sequence)),
        ];
        let request = self.request(MUTUAL_REQUIRED, USAGE_AUTHENTICATOR, time, &more)?;
        Some((Initiator { ticket: self, subkey, time, sequence }, request))
    }
}

impl Initiator {
    /// Verifies the server's AP-REP. Returns the context, and the number of the server's first message.
    pub(crate) fn finish(self, reply: &[u8]) -> Option<(kerberos::Protection, u64)> {
        let part =
            self.ticket.key.decrypt(USAGE_AP_REPLY, Record::tagged(reply, AP_REPLY)?.record(2)?.bytes(2)?)?;
        let part = Record::tagged(&part, AP_REPLY_PART)?;
        if part.encoded(0)? != timestamp(self.time).as_slice() || part.number(1)? != self.time.microsecond() {
            return None;
        }
        let protection = match part.record(2) {
            Some(key) => key_of(key)?.protect_initiator(true, self.sequence.into()),
            None => self.subkey.protect_initiator(false, self.sequence.into()),
        };
        Some((protection?, part.number(3).unwrap_or(0).into()))
    }
}

/// Reads `bytes` as each of the replies that are not authenticated.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz(bytes: &[u8]) {
    let mut kdc = Kdc::new(std::net::Ipv4Addr::LOCALHOST.into(), "corp.test");
    let _ = (error_code(bytes), kdc.preauthenticate(bytes, "password", "salt"), crate::ping::decode(bytes));
}

#[cfg(test)]
mod tests {
    use super::*;
    use identity::MachinePassword;

    #[test]
    fn a_logon_accepts_only_a_ticket_for_the_realms_own_kdc() {
        let (kdc, key) =
            (Kdc::new(IpAddr::from([127u8, 0, 0, 1]), "corp.test"), Key::new(18, &[2; 32]).unwrap());
        let accepts = |nonce: u32, realm: &str, service: &[&str]| {
            let part = record(&[
                (0, typed(18, &[1; 32])),
                (2, integer(nonce)),
                (9, string(realm)),
                (10, principal(NAME_SERVICE, service)),
            ]);
            let part = encrypted(&key, USAGE_AS_REPLY, &element(AS_REPLY_PART, &part)).unwrap();
            let fields = [(4, principal(NAME_PRINCIPAL, &["ann"])), (5, element(TICKET, &[])), (6, part)];
            let reply = element(AS_REPLY, &record(&fields));
            kdc.granting_ticket(Record::tagged(&reply, AS_REPLY).unwrap(), &key, 7).is_ok()
        };
        assert!(accepts(7, "CORP.TEST", &["krbtgt", "CORP.TEST"]));
        assert!(!accepts(8, "CORP.TEST", &["krbtgt", "CORP.TEST"]));
        assert!(!accepts(7, "CORP.TEST", &["host", "laptop.corp.test"]));
        assert!(!accepts(7, "CORP.TEST", &["krbtgt", "OTHER.TEST"]));
        assert!(!accepts(7, "OTHER.TEST", &["krbtgt", "CORP.TEST"]));
    }

    #[test]
    fn only_a_ticket_under_the_computers_key_proves_a_password() {
        let computer = MachineAccount {
            realm: "CORP.TEST".into(),
            name: "NAS".into(),
            principals: Vec::new(),
            salt: "salt".into(),
            passwords: vec![MachinePassword { kvno: 1, password: "secret".into() }],
        };
        let proves_as = |kind: u32, password: &str, session_key: u8, realm: &str, user: &str| {
            let fields =
                [(1, typed(18, &[session_key; 32])), (2, string(realm)), (3, principal(kind, &[user]))];
            let key = Key::from_password(18, password, "salt").unwrap();
            let sealed = encrypted(&key, USAGE_TICKET, &element(TICKET_PART, &record(&fields))).unwrap();
            let ticket = Ticket {
                kdc: Kdc::new(IpAddr::from([127u8, 0, 0, 1]), "corp.test"),
                client: Vec::new(),
                service_realm: String::new(),
                service: Vec::new(),
                encoded: element(TICKET, &record(&[(3, sealed)])),
                key: Key::new(18, &[1; 32]).unwrap(),
            };
            ticket.proves("ann", &computer)
        };
        assert!(!proves_as(NAME_ENTERPRISE, "secret", 1, "CORP.TEST", "ann"));
        let proves = |password, key, realm, user| proves_as(NAME_PRINCIPAL, password, key, realm, user);
        assert!(proves("secret", 1, "CORP.TEST", "Ann"));
        assert!(!proves("other", 1, "CORP.TEST", "ann"));
        assert!(!proves("secret", 2, "CORP.TEST", "ann"));
        assert!(!proves("secret", 1, "OTHER.TEST", "ann"));
        assert!(!proves("secret", 1, "CORP.TEST", "bob"));
    }
}
