//! A tenant as stored, and the rules for its fields. Format: docs/formats/tenants.md.

use crate::table::Format;
use crate::table_file;
use admin::errors::{conflict, invalid};
use admin::{ControlError, ErrorKind, SetTenant};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

const TENANTS_MAX: usize = 64;
/// Lower limits would delay a single request beyond the timeouts of clients.
const BANDWIDTH_MIN: u64 = 1 << 20;
const OPERATIONS_MIN: u32 = 10;
/// The event log calls API tokens `token:NAME`, and mount(8) is given `plexus:FILESYSTEM`.
const RESERVED: [&str; 3] = [vfs::tenant::DEFAULT, "token", "plexus"];

/// A tenant as stored.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    /// Its name.
    pub name: String,
    /// Random, so that a later tenant of this name has other tables and identities.
    pub id: u64,
    /// The addresses at which NFS and SMB serve it.
    pub addresses: Vec<Address>,
    /// The limit on bytes per second, on each node.
    pub bandwidth: Option<u64>,
    /// The limit on operations per second, on each node.
    pub operations: Option<u32>,
}

/// An address of a tenant.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    /// From 1, unique among all tenants; part of the id of its servers.
    pub number: u8,
}

impl Row {
    /// A tenant without addresses or limits.
    pub fn new(name: String, id: u64) -> Row {
        Row { name, id, addresses: Vec::new(), bandwidth: None, operations: None }
    }

    /// Whether `ip` is one of its addresses.
    pub fn has(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|address| address.ip == ip)
    }

    /// Its addresses.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().map(|address| address.ip)
    }
}

/// The table's format, which checks the rows when it reads them.
pub fn format() -> Format<Row> {
    Format {
        decode: |name, text| {
            let rows = table_file::decode_up_to(name, 1, text)?;
            check(&rows).map(|()| rows).map_err(|error| error.message)
        },
        ..table_file::format(super::TABLE)
    }
}

/// Checks the name of a new tenant.
pub fn check_name(name: &str) -> Result<(), ControlError> {
    if RESERVED.contains(&name) {
        return Err(invalid(format!("the name {name} is reserved")));
    }
    if !vfs::tenant::is_name(name) {
        let most = vfs::tenant::NAME_BYTES_MAX;
        let rule = "lower-case letters, digits or \"-\", and begins with a letter";
        return Err(invalid(format!("a tenant's name has 1 to {most} {rule}")));
    }
    Ok(())
}

/// Checks a whole table.
pub(crate) fn check(rows: &[Row]) -> Result<(), ControlError> {
    if rows.len() > TENANTS_MAX {
        return Err(conflict(format!("the limit of {TENANTS_MAX} tenants is reached")));
    }
    let (mut names, mut ids, mut ips) = (BTreeSet::new(), BTreeSet::from([0]), BTreeSet::new());
    let mut numbers = BTreeSet::from([0]);
    for Row { name, id, addresses, bandwidth, operations, .. } in rows {
        check_name(name)?;
        if !names.insert(name) || !ids.insert(*id) {
            return Err(conflict(format!("tenant {name} already exists")));
        }
        if let Some(twice) = addresses.iter().find(|it| !ips.insert(it.ip) || !numbers.insert(it.number)) {
            return Err(conflict(format!("{} is the address of another tenant", twice.ip)));
        }
        if bandwidth.is_some_and(|it| it < BANDWIDTH_MIN) || operations.is_some_and(|it| it < OPERATIONS_MIN)
        {
            return Err(invalid(format!(
                "the lowest limits are 1M and {OPERATIONS_MIN} operations per second"
            )));
        }
    }
    Ok(())
}

/// An address of the server.
pub fn parse_ip(text: &str) -> Result<IpAddr, ControlError> {
    let ip = text.parse().ok().map(|ip: IpAddr| ip.to_canonical());
    let is_broadcast = |ip: &IpAddr| *ip == IpAddr::from([255; 4]);
    ip.filter(|ip| !ip.is_unspecified() && !ip.is_multicast() && !is_broadcast(ip))
        .ok_or_else(|| invalid(format!("{text:?} is not an IP address of a server")))
}

/// The index of the tenant `name`.
pub fn position(rows: &[Row], name: &str) -> Result<usize, ControlError> {
    let missing = || ControlError::new(ErrorKind::NotFound, format!("there is no tenant {name:?}"));
    rows.iter().position(|row| row.name == name).ok_or_else(missing)
}

/// Gives the tenant at `at` a further address.
pub fn assign(rows: &mut [Row], at: usize, ip: IpAddr) -> Result<(), ControlError> {
    if rows[at].has(ip) {
        return Ok(());
    }
    if let Some(other) = rows.iter().find(|row| row.has(ip)) {
        return Err(conflict(format!("{ip} is an address of tenant {}", other.name)));
    }
    let taken: BTreeSet<u8> = rows.iter().flat_map(|row| &row.addresses).map(|it| it.number).collect();
    let number = (1..=u8::MAX).find(|number| !taken.contains(number));
    let number = number.ok_or_else(|| conflict(format!("the limit of {} addresses is reached", u8::MAX)))?;
    rows[at].addresses.push(Address { ip, number });
    Ok(())
}

/// Applies a request to the tenant at `at`.
pub fn change(rows: &mut [Row], at: usize, request: &SetTenant) -> Result<(), ControlError> {
    if let Some(addresses) = &request.addresses {
        let wanted = addresses.iter().map(|text| parse_ip(text)).collect::<Result<Vec<_>, _>>()?;
        // The new ones first, so that none takes the number of a server that is still running.
        wanted.iter().try_for_each(|ip| assign(rows, at, *ip))?;
        rows[at].addresses.retain(|address| wanted.contains(&address.ip));
    }
    let row = &mut rows[at];
    row.bandwidth = request.bandwidth.or(row.bandwidth).filter(|limit| *limit > 0);
    row.operations = request.operations.or(row.operations).filter(|limit| *limit > 0);
    check(rows)
}

/// The tenants of a backup, and those of `present` that it does not know, with the addresses that are left for them.
pub fn merged(mut rows: Vec<Row>, present: &[Row]) -> Result<Vec<Row>, ControlError> {
    for row in present {
        if rows.iter().all(|other| other.name != row.name) {
            let at = rows.len();
            rows.push(Row { addresses: Vec::new(), ..row.clone() });
            row.ips().for_each(|ip| drop(assign(&mut rows, at, ip)));
        }
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    check(&rows).map(|()| rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_frozen() {
        let frozen = concat!(
            "plexus-tenants 1 5b926cce\n",
            r#"[{"name":"acme","id":7,"addresses":[{"ip":"192.0.2.1","number":1}],"bandwidth":null,"operations":10}]"#,
            "\n"
        );
        let mut rows = vec![Row::new("acme".into(), 7)];
        let addresses = Some(vec!["192.0.2.1".into()]);
        let request = SetTenant { addresses, capacity: None, bandwidth: Some(0), operations: Some(10) };
        change(&mut rows, 0, &request).unwrap();
        assert_eq!((format().encode)("tenants", &rows).unwrap(), frozen);
        assert_eq!((format().decode)("tenants", frozen).unwrap(), rows);
    }
}
