//! The computer's address records, in a DNS zone that Active Directory stores (MS-DNSP 2.3).
//!
//! They are written through LDAP as the computer account, so the domain protects the records of others.

use crate::connection::{Connection, Entry};
use crate::{Error, Machine, Site};
use ldap3::Mod;
use std::collections::HashSet;
use std::net::IpAddr;

const TOMBSTONE: u8 = 0;
const A: u8 = 1;
const CNAME: u8 = 5;
const AAAA: u8 = 28;
const VERSION: u8 = 5;
const RANK_ZONE: u8 = 0xf0;
const TTL_SECONDS: u32 = 600;
const HEADER_BYTES: usize = 24;
const RECORDS: &str = "dnsRecord";

/// A value of dnsRecord (MS-DNSP 2.3.2.2). It has no timestamp, so it is never scavenged and needs no refresh.
fn record(address: IpAddr) -> Vec<u8> {
    let (kind, data) = match address.to_canonical() {
        IpAddr::V4(address) => (A, address.octets().to_vec()),
        IpAddr::V6(address) => (AAAA, address.octets().to_vec()),
    };
    let mut record = vec![data.len() as u8, 0, kind, 0, VERSION, RANK_ZONE, 0, 0, 1, 0, 0, 0];
    record.extend(TTL_SECONDS.to_be_bytes());
    record.resize(HEADER_BYTES, 0);
    record.extend(data);
    record
}

fn is_any(record: &[u8], kinds: &[u8]) -> bool {
    matches!(record, [_, _, kind, 0, ..] if kinds.contains(kind))
}

/// The computer's name in the domain's zone.
pub(crate) struct DnsName<'a> {
    connection: &'a Connection,
    dn: String,
    entry: Option<Entry>,
}

impl<'a> DnsName<'a> {
    pub(crate) async fn find(
        connection: &'a Connection,
        site: &Site,
        machine: &Machine,
    ) -> Result<DnsName<'a>, Error> {
        let root = connection.read("", &["rootDomainNamingContext"]).await?.unwrap_or_default();
        let domain = Site::base_of(&site.domain);
        let forest = root.text("rootDomainNamingContext").unwrap_or(&domain);
        for partition in [
            format!("DC=DomainDnsZones,{domain}"),
            format!("DC=ForestDnsZones,{forest}"),
            format!("CN=System,{domain}"),
        ] {
            let zone = format!("DC={},CN=MicrosoftDNS,{partition}", site.domain);
            match connection.read(&zone, &["dc"]).await {
                Ok(Some(_)) => {}
                Ok(None) | Err(Error::Refused(_)) => continue,
                Err(error) => return Err(error),
            }
            let dn = format!("DC={},{zone}", machine.name.to_ascii_lowercase());
            let entry = connection.read(&dn, &[RECORDS]).await?;
            return Ok(DnsName { connection, dn, entry });
        }
        Err(Error::Refused(format!("{} does not store the DNS zone {}", connection.url, site.domain)))
    }

    fn records(&self) -> &[Vec<u8>] {
        self.entry.as_ref().map(|entry| entry.values(RECORDS)).unwrap_or_default()
    }

    /// Whether the name leads to any address.
    pub(crate) fn is_in_use(&self) -> bool {
        self.records().iter().any(|record| is_any(record, &[A, AAAA, CNAME]))
    }

    pub(crate) fn has(&self, address: IpAddr) -> bool {
        let wanted = record(address);
        self.records()
            .iter()
            .any(|it| is_any(it, &[A, AAAA]) && it.get(HEADER_BYTES..) == wanted.get(HEADER_BYTES..))
    }

    /// Replaces the addresses, and keeps records of other types.
    pub(crate) async fn set(&self, addresses: &[IpAddr]) -> Result<(), Error> {
        if self.records().iter().any(|record| is_any(record, &[CNAME])) {
            return Err(Error::Refused("the computer's name is an alias (CNAME) in DNS".to_owned()));
        }
        let mut records: HashSet<Vec<u8>> =
            self.records().iter().filter(|it| !is_any(it, &[TOMBSTONE, A, AAAA])).cloned().collect();
        records.extend(addresses.iter().copied().map(record));
        let (what, mut ldap) = (format!("write {}", self.dn), self.connection.ldap.clone());
        let name = RECORDS.as_bytes().to_vec();
        match (self.entry.is_some(), records.is_empty()) {
            (false, true) => Ok(()),
            (true, true) => self.connection.request(&what, ldap.delete(&self.dn)).await,
            (false, false) => {
                let class = (b"objectClass".to_vec(), HashSet::from([b"dnsNode".to_vec()]));
                self.connection.request(&what, ldap.add(&self.dn, vec![class, (name, records)])).await
            }
            (true, false) => {
                let alive = Mod::Replace(b"dNSTombstoned".to_vec(), HashSet::from([b"FALSE".to_vec()]));
                self.connection
                    .request(&what, ldap.modify(&self.dn, vec![Mod::Replace(name, records), alive]))
                    .await
            }
        }
    }
}
