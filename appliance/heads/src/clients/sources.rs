//! The clients of the NFS server, of the SMB server and of the service for mounts, in one form.

use super::{Listed, Source};
use admin::ClientReport;
use fabric::Who;
use frontend::Frontend;
use server::{Coherent, MountClient};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use types::FileId;
use vfs::ClientId;

type Closing<'a> = Pin<Box<dyn Future<Output = bool> + Send + 'a>>;

fn report(protocol: &str, number: u128, age: Duration, open_files: usize) -> ClientReport {
    ClientReport {
        id: format!("{protocol}-{number:x}"),
        protocol: protocol.to_owned(),
        address: None,
        user: None,
        node: None,
        since: admin::unix_now().saturating_sub_unsigned(age.as_secs()),
        open_files: open_files as u64,
    }
}

/// The number in an id of `protocol`.
fn number(protocol: &str, id: &str) -> Option<u128> {
    u128::from_str_radix(id.strip_prefix(protocol)?.strip_prefix('-')?, 16).ok()
}

impl Source for nfs::Server {
    fn list(&self, _: Option<FileId>) -> Vec<Listed> {
        let listed = |nfs::NfsClient { id, address, age, opens }| Listed {
            report: ClientReport {
                address: address.map(|it| it.to_string()),
                ..report("nfs", id.0, age, opens)
            },
            client: Some(id),
            handles: Vec::new(),
        };
        self.clients().into_iter().map(listed).collect()
    }

    fn close<'a>(&'a self, id: &'a str) -> Closing<'a> {
        Box::pin(async move {
            let Some(id) = number("nfs", id) else { return false };
            self.close_client(ClientId(id)).await
        })
    }
}

impl Source for smb::Server {
    fn list(&self, file: Option<FileId>) -> Vec<Listed> {
        let listed = |smb::SmbClient { id, address, user, age, opens }| {
            let (address, user) = (address.map(|it| it.to_string()), Some(user));
            Listed {
                report: ClientReport { address, user, ..report("smb", id.into(), age, opens.len()) },
                client: None,
                handles: opens
                    .iter()
                    .filter(|(of, _)| Some(*of) == file)
                    .map(|(_, handle)| *handle)
                    .collect(),
            }
        };
        self.clients().into_iter().map(listed).collect()
    }

    fn close<'a>(&'a self, id: &'a str) -> Closing<'a> {
        Box::pin(async move {
            let Some(id) = number("smb", id).and_then(|id| u64::try_from(id).ok()) else { return false };
            self.close_client(id).await
        })
    }
}

/// The mounts of a single node or of a cluster's owner.
pub struct Mounts(pub Arc<Frontend>, pub Arc<Coherent>);

impl Source for Mounts {
    fn list(&self, _: Option<FileId>) -> Vec<Listed> {
        let listed = |MountClient { id, who, age }| {
            let (address, user) = match who {
                Who::Unix { uid, process } => {
                    (process.map(|pid| format!("process {pid}")), Some(uid.to_string()))
                }
                Who::Guest(address) => (Some(address.to_string()), None),
                Who::Node(node) | Who::Mount(node) => (Some(format!("node {node}")), None),
                Who::InProcess => (None, None),
            };
            let report = ClientReport { address, user, ..report("fuse", id.0, age, self.0.open_count(id)) };
            Listed { report, client: Some(id), handles: Vec::new() }
        };
        self.1.mount_clients().into_iter().map(listed).collect()
    }

    fn close<'a>(&'a self, id: &'a str) -> Closing<'a> {
        Box::pin(async move {
            let Some(id) = number("fuse", id) else { return false };
            self.1.close_mount(ClientId(id)).await
        })
    }
}
