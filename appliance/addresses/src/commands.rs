//! `plexus address add`, `list` and `remove`.

use crate::Cidr;
use crate::store::{AddressStore, failed};
use crate::table::{Entry, Problem, TableError};
use admin::{AddAddress, AddressProblem, AddressReport, Addresses, ControlError, ErrorKind};
use node::cluster_node::ClusterNode;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a command waits for the nodes to carry out its change.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn refused(error: TableError) -> ControlError {
    let kind = match error {
        TableError::NotFound(_) => ErrorKind::NotFound,
        TableError::InterfaceName => ErrorKind::Invalid,
        TableError::Exists(_) | TableError::Full => ErrorKind::Conflict,
    };
    ControlError::new(kind, error.to_string())
}

fn report(entry: &Entry) -> AddressReport {
    let problem = |(node, problem): (u32, Problem)| AddressProblem { node, reason: problem.to_string() };
    AddressReport {
        address: entry.address.to_string(),
        interface: entry.interface.clone(),
        tenant: None,
        server_id: entry.server_id,
        node: entry.node,
        generation: entry.generation,
        state: match entry {
            Entry { is_removed: true, .. } => admin::AddressState::Removing,
            Entry { node: None, .. } => admin::AddressState::Unassigned,
            Entry { is_served: false, .. } => admin::AddressState::Moving,
            _ => admin::AddressState::Serving,
        },
        problems: entry.problems().map(problem).collect(),
    }
}

impl AddressStore {
    /// All floating addresses, as this node's copy of the table has them.
    pub fn list(&self) -> Result<Addresses, ControlError> {
        Ok(Addresses { addresses: self.read()?.1.entries.iter().map(report).collect() })
    }

    /// Returns once a node serves the address. An address that no node can hold is removed again.
    pub async fn add(&self, own: &ClusterNode, request: AddAddress) -> Result<AddressReport, ControlError> {
        let invalid =
            |error| ControlError::new(ErrorKind::Invalid, format!("{:?}: {error}", request.address));
        let address: Cidr = request.address.parse().map_err(invalid)?;
        let conflict = |why: String| {
            Err(ControlError::new(ErrorKind::Conflict, format!("{address} is not added: {why}")))
        };
        if let Some(member) = own.topology().members().find(|member| member.address.ip() == address.ip()) {
            return conflict(format!("it is the address of node {}", member.id));
        }
        if node::cluster_node::neighbours(own).second_addresses.values().any(|it| it.ip() == address.ip()) {
            return conflict("it is the second address of a node".to_owned());
        }
        let server_id =
            self.update(|table| table.add(address, request.interface.clone())).await?.map_err(refused)?;
        let entry =
            self.wait(server_id, |entry| entry.is_served || Self::obstacle(own, entry).is_some()).await;
        let entry = entry.ok_or_else(|| failed(format!("{address} was removed meanwhile")))?;
        let Some((node, problem)) = Self::obstacle(own, &entry) else { return Ok(report(&entry)) };
        // The only error is that it has been removed meanwhile.
        let _ = self.update(|table| table.remove(address.ip())).await?;
        self.wait(server_id, |_| false).await;
        conflict(format!("node {node} cannot hold it: {problem}"))
    }

    /// Returns once the address is gone and its NFS clients are ended.
    pub async fn remove(&self, text: &str) -> Result<(), ControlError> {
        let ip = text.parse::<IpAddr>().or_else(|_| text.parse().map(Cidr::ip));
        let ip =
            ip.map_err(|_| ControlError::new(ErrorKind::Invalid, format!("{text:?} is not an IP address")))?;
        let server_id = self.update(|table| table.remove(ip)).await?.map_err(refused)?;
        match self.wait(server_id, |_| false).await {
            None => Ok(()),
            Some(_) => Err(failed(format!("{ip} is still being removed; see `plexus address list`"))),
        }
    }

    /// Why a new address cannot be served: a node has it already, or no node that is up can hold it.
    fn obstacle(own: &ClusterNode, entry: &Entry) -> Option<(u32, Problem)> {
        let up = own.reports().into_keys().collect();
        let in_use =
            entry.problems().find(|(_, problem)| *problem == Problem::InUse && entry.generation == 0);
        let fits_none = entry.is_checked(&up) && !up.iter().any(|node| entry.fits(*node));
        in_use.or_else(|| entry.problems().find(|(node, _)| fits_none && up.contains(node)))
    }

    /// Waits until the entry is gone, `is_done`, or the time is over. Returns the entry as it is then.
    async fn wait(&self, server_id: u32, is_done: impl Fn(&Entry) -> bool) -> Option<Entry> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let entry = self.table().entry(server_id)?.clone();
            if is_done(&entry) || Instant::now() >= deadline {
                return Some(entry);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
