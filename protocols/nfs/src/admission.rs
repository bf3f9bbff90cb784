//! Checks a caller against the newest exports when its change leaves for an owner. Design: docs/internals/csi.md.

use crate::exports::{ExportTable, Exported};
use crate::server::Shared;
use serve::{Export, Peer};
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;
use vfs::Admission;

/// See [`crate::Server::refresh_exports_with`].
pub(crate) type Refresh = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

struct Admitted {
    peer: Peer,
    export: Arc<Exported>,
    exports: watch::Sender<ExportTable>,
    refresh: Refresh,
}

impl fmt::Debug for Admitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.peer.address, self.export.rules.path)
    }
}

impl Admission for Admitted {
    fn confirm(&self) -> Option<u64> {
        let revision = (self.refresh)()?;
        let now = self.exports.borrow().by_id(self.export.id).cloned()?;
        let holds = Arc::ptr_eq(&now, &self.export)
            || now.rules.check(&self.peer).is_ok()
                && now.rules == Export { clients: now.rules.clients.clone(), ..self.export.rules.clone() };
        holds.then_some(revision)
    }
}

/// Records that `export` has admitted `peer`.
pub(crate) fn of(shared: &Shared, peer: Peer, export: &Arc<Exported>) -> Option<Arc<dyn Admission>> {
    let refresh = shared.refresh.get()?.clone();
    Some(Arc::new(Admitted { peer, export: export.clone(), exports: shared.exports.clone(), refresh }))
}
