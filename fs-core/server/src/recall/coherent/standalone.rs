//! The owner of a standalone node, whose only head session is in the same process.
//!
//! That session cannot outlive the daemon. So nothing that a restart would wait for is stored of it or of its own
//! clients, and it retains no writes. It can outlive a tenure, which therefore leaves the next one a [`Handover`].

use super::Coherent;
use crate::recall::delegation_file::DelegationFile;
use crate::recall::lease_marker::LeaseMarker;
use crate::sessions::mounts::{MountRegistry, Mounts};
use frontend::{ClientRecords, Frontend};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use std::{fs, io};
use types::Cred;
use vfs::{ClientId, Ctx, ForgetRequests, Vfs};

/// Exists while mounts may hold cache leases, which the next run must wait out.
const TRUSTED_FILE: &str = "trusted";
/// Lists the mounts that the next run waits for, with their processes.
const MOUNTS_FILE: &str = "mounts";
/// Lists the delegations.
const DELEGATED_FILE: &str = "delegated";
/// Names the head session, so that the next run deletes its cached replies.
const SESSION_FILE: &str = "head-session";
const SESSION_PREFIX: &str = "plexus-head-session 1 ";
/// The kernel's boot id. Unsynced writes to files are lost when it changes.
const BOOT_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// What a standalone node's tenure leaves to the next one in the same process. The default is nothing.
#[derive(Clone, Default)]
pub struct Handover {
    /// The head session, unless it may have lost writes.
    pub(crate) session: Option<ClientId>,
    pub(crate) mounts: Mounts,
    clients: Vec<ClientId>,
}

impl Handover {
    /// The clients that may reclaim although they have no record, for [`frontend::Options::returning`].
    #[must_use]
    pub fn clients(&self) -> Vec<ClientId> {
        self.clients.clone()
    }
}

/// The head session of a standalone node.
pub(crate) struct LocalSession {
    pub(crate) id: ClientId,
    pub(crate) records: ClientRecords,
}

impl Coherent {
    /// Wraps `files` for one tenure of a standalone node with the data directory `data`. No client was served since
    /// `begun`. `session` is that of the node's heads. Call on the runtime of the tenure.
    ///
    /// # Errors
    /// A file in the data directory cannot be read or written, or has an unknown version.
    pub fn for_standalone(
        files: Arc<Frontend>,
        data: &Path,
        begun: Instant,
        session: ClientId,
        handover: &Handover,
    ) -> io::Result<Coherent> {
        // Without a boot id, every boot counts as another.
        let boot = fs::read_to_string(BOOT_FILE).unwrap_or_else(|_| "-".to_owned());
        let former = LeaseMarker::open(data.join(TRUSTED_FILE))?;
        let delegated = DelegationFile::open(data.join(DELEGATED_FILE), boot.trim())?;
        let records = ClientRecords(Frontend::clone(&files));
        let mounts = MountRegistry::of_standalone(data.join(MOUNTS_FILE), Some(records.clone()))?;
        let mounts = mounts.with_liveness(move |client| client == session).after(handover);
        handover.clients.iter().for_each(|client| records.exempt(*client));
        if let Some(ended) = replace_session(&data.join(SESSION_FILE), session) {
            env::spawn(delete_replies(files.clone(), ended));
        }
        let this = Coherent::new(files, begun).after(former).with_delegations(delegated)?.awaiting(mounts);
        Ok(Coherent { local: Some(LocalSession { id: session, records }), ..this })
    }

    /// What the next tenure in this process must know; nothing in a cluster. `is_flushed`: this tenure serves no more,
    /// and all its writes are durable. Otherwise the opens of SMB and S3 fail, since they may have lost some.
    #[env::boxed]
    pub async fn hand_over(&self, is_flushed: bool) -> Handover {
        let (Some(local), Some(registry)) = (&self.local, &self.returning) else {
            return Handover::default();
        };
        // A session that was neither handed over nor connected has yet to learn of an earlier loss.
        let is_intact = is_flushed && (self.listeners.has(local.id) || registry.may_return(local.id));
        let clients = if is_intact { local.records.exempted() } else { Vec::new() };
        Handover { session: is_intact.then_some(local.id), mounts: registry.known().await, clients }
    }
}

/// Writes `session` to `path`, and returns the session of an earlier run that was there. A failure only leaves some
/// cached replies behind.
fn replace_session(path: &Path, session: ClientId) -> Option<ClientId> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let before = text.strip_prefix(SESSION_PREFIX).and_then(|rest| rest.strip_suffix('\n'));
    let before = before.and_then(|id| u128::from_str_radix(id, 16).ok()).map(ClientId);
    if let Err(error) = fs::write(path, format!("{SESSION_PREFIX}{:032x}\n", session.0)) {
        tracing::debug!(%error, "cannot write {}", path.display());
    }
    before.filter(|before| *before != session)
}

async fn delete_replies(files: Arc<Frontend>, session: ClientId) {
    let request = ForgetRequests { client: session.0, channels: 0..=u32::MAX };
    if let Err(error) = files.forget_requests(&Ctx::new(Cred::root()), request).await {
        tracing::warn!(%error, "cannot delete the cached replies of the previous run");
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    #[test]
    fn the_session_file_is_frozen_and_names_only_an_earlier_run() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SESSION_FILE);
        assert_eq!([7, 7, 8].map(|id| replace_session(&path, ClientId(id))), [None, None, Some(ClientId(7))]);
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            "plexus-head-session 1 00000000000000000000000000000008\n"
        );
        fs::write(&path, "plexus-head-session 2 8\n").unwrap();
        assert_eq!(replace_session(&path, ClientId(9)), None);
    }
}
