//! Checks a caller against the newest exports when its change leaves for an owner. Design: docs/internals/csi.md.
//!
//! Exports know only addresses, and a request can wait unread in a socket while its address is withdrawn and admitted
//! again. So the server counts its changes of the exports, each connection has the *generation* in which it was opened,
//! and a change from a connection that is older than a withdrawal carries the revision from before that withdrawal.

use crate::auth::Link;
use crate::exports::{ExportTable, Exported};
use crate::server::Shared;
use serve::{ClientRule, Export, Peer};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use vfs::Admission;

/// The generation of the transports of rpcbind and of the lock manager's datagrams, which carry no writes.
pub(crate) const ALWAYS_CURRENT: u64 = u64::MAX;
/// Older withdrawals count as if they had concerned every client.
const WITHDRAWALS_MAX: usize = 1024;

/// See [`crate::Server::refresh_exports_with`].
pub(crate) type Refresh = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// A time in which clients may have been without an export.
#[derive(Clone, Copy, Debug)]
struct Interruption {
    /// A revision of the cluster's documents before it.
    revision: u64,
    /// The first generation whose connections were opened after it.
    until: u64,
}

impl Interruption {
    fn and(self, other: Option<Interruption>) -> Interruption {
        let other = other.unwrap_or(self);
        Interruption { revision: self.revision.min(other.revision), until: self.until.max(other.until) }
    }
}

#[derive(Clone, Debug)]
struct Withdrawal {
    export: u32,
    rule: ClientRule,
    interruption: Interruption,
}

/// The clients that have lost an export while this server ran.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    generation: u64,
    withdrawals: Vec<Withdrawal>,
    /// Covers the changes that this server has missed or no longer lists.
    unknown: Option<Interruption>,
}

impl History {
    /// The history after `new` has replaced `old`. See [`crate::Server::set_exports_after`] for the other arguments.
    pub(crate) fn after(old: &ExportTable, new: &ExportTable, revision: u64, may_skip: bool) -> History {
        let lists = |table: &ExportTable, export: u32, rule: &ClientRule| {
            table.by_id(export).is_some_and(|it| it.rules.clients.contains(rule))
        };
        let History { generation, mut withdrawals, mut unknown } = History::clone(&old.history);
        let now = Interruption { revision, until: generation + 1 };
        for Withdrawal { export, rule, interruption } in &mut withdrawals {
            if lists(old, *export, rule) != lists(new, *export, rule) {
                interruption.until = now.until;
            }
        }
        for export in old.all() {
            for rule in export.rules.clients.iter().filter(|rule| !lists(new, export.id, rule)) {
                if !withdrawals.iter().any(|it| it.export == export.id && it.rule == *rule) {
                    withdrawals.push(Withdrawal { export: export.id, rule: *rule, interruption: now });
                }
            }
        }
        let excess = withdrawals.len().saturating_sub(WITHDRAWALS_MAX);
        for interruption in
            withdrawals.drain(..excess).map(|it| it.interruption).chain(may_skip.then_some(now))
        {
            unknown = Some(interruption.and(unknown));
        }
        History { generation: now.until, withdrawals, unknown }
    }

    /// The revision that the changes on a connection of this `generation` carry, if it is not the newest one.
    fn outdated_revision(&self, generation: u64, export: u32, client: IpAddr) -> Option<u64> {
        if generation >= self.generation {
            return None;
        }
        let own = self.withdrawals.iter().filter(|it| it.export == export && it.rule.admits(client));
        let all = own.map(|it| it.interruption).chain(self.unknown);
        all.filter(|it| it.until > generation).map(|it| it.revision).min()
    }
}

/// The generation of the connections that one listener accepts. They may have waited in its backlog, so it rises only when
/// the backlog has been emptied after a change of the exports.
pub(crate) struct AcceptGeneration(AtomicU64);

impl AcceptGeneration {
    pub(crate) fn new(shared: &Shared) -> AcceptGeneration {
        AcceptGeneration(AtomicU64::new(shared.exports.borrow().history.generation))
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Never returns. Poll it right after the loop that accepts, in the same task.
    pub(crate) async fn follow(&self, shared: &Shared) {
        let mut changes = shared.exports.subscribe();
        loop {
            let generation = changes.borrow_and_update().history.generation;
            // The runtime polls the sockets between two timers.
            for _ in 0..2 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            self.0.store(generation, Ordering::Relaxed);
            // `shared` has a sender, so this cannot fail.
            let _ = changes.changed().await;
        }
    }
}

struct Admitted {
    peer: Peer,
    /// That of the request's connection.
    generation: u64,
    /// Ends that connection.
    close: Arc<Notify>,
    is_fenced: AtomicBool,
    export: Arc<Exported>,
    exports: watch::Sender<ExportTable>,
    refresh: Refresh,
}

impl Admitted {
    fn outdated_revision(&self, exports: &ExportTable) -> Option<u64> {
        exports.history.outdated_revision(self.generation, self.export.id, self.peer.address.ip())
    }
}

impl fmt::Debug for Admitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.peer.address, self.export.rules.path)
    }
}

impl Admission for Admitted {
    fn confirm(&self) -> Option<u64> {
        let revision = (self.refresh)()?;
        let exports = self.exports.borrow();
        let now = exports.by_id(self.export.id)?;
        let holds = Arc::ptr_eq(now, &self.export)
            || now.rules.check(&self.peer).is_ok()
                && now.rules == Export { clients: now.rules.clients.clone(), ..self.export.rules.clone() };
        let holds = holds && !self.is_fenced.load(Ordering::Relaxed);
        holds.then(|| self.outdated_revision(&exports).unwrap_or(revision))
    }

    fn note_outdated(&self) {
        if self.outdated_revision(&self.exports.borrow()).is_some() {
            // This discards the unread requests. A client that still runs sends its requests again.
            tracing::info!(client = ?self, "closing an NFS connection that is older than a fence");
            self.is_fenced.store(true, Ordering::Relaxed);
            self.close.notify_one();
        }
    }
}

/// Records that `export` has admitted a request that came over `link`.
pub(crate) fn of(shared: &Shared, link: &Link, export: &Arc<Exported>) -> Option<Arc<dyn Admission>> {
    let refresh = shared.refresh.get()?.clone();
    Some(Arc::new(Admitted {
        peer: link.peer,
        generation: link.generation,
        close: link.line.broken.clone(),
        is_fenced: AtomicBool::new(false),
        export: export.clone(),
        exports: shared.exports.clone(),
        refresh,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEWEST: u64 = 50;
    const ONE: &str = "10.0.0.1";
    const TWO: &str = "10.0.0.2";

    fn table(clients: &[&str]) -> ExportTable {
        let clients = clients.iter().map(|it| it.parse().unwrap()).collect();
        ExportTable::new(vec![Export { clients, ..Export::new("/volume", "volume") }]).unwrap()
    }

    fn set(exports: &watch::Sender<ExportTable>, new: ExportTable, revision: u64, may_skip: bool) {
        exports.send_modify(|old| old.replace(new, revision, may_skip));
    }

    /// A request that is read now, from a connection of this generation.
    fn request(exports: &watch::Sender<ExportTable>, client: &str, generation: u64) -> Admitted {
        let export = exports.borrow().all()[0].clone();
        Admitted {
            peer: Peer {
                address: (client.parse::<IpAddr>().unwrap(), 700).into(),
                origin: serve::Origin::Remote,
            },
            generation,
            close: Arc::default(),
            is_fenced: AtomicBool::new(false),
            export,
            exports: exports.clone(),
            refresh: Arc::new(|| Some(NEWEST)),
        }
    }

    #[test]
    fn an_address_that_is_admitted_again_does_not_revive_its_old_requests() {
        let exports = watch::Sender::new(table(&[ONE, TWO]));
        let (held, innocent) = (request(&exports, ONE, 0), request(&exports, TWO, 0));
        set(&exports, table(&[TWO]), 10, false);
        assert_eq!(held.confirm(), None);
        set(&exports, table(&[ONE, TWO]), 20, false);
        assert_eq!(held.confirm(), Some(10));
        let stamps = [0, 1, 2].map(|generation| request(&exports, ONE, generation).confirm());
        assert_eq!(stamps, [Some(10), Some(10), Some(NEWEST)]);
        innocent.note_outdated();
        assert_eq!(innocent.confirm(), Some(NEWEST));
    }

    #[tokio::test]
    async fn a_server_that_has_missed_changes_closes_the_connections_that_a_fence_refuses() {
        let exports = watch::Sender::new(table(&[ONE]));
        set(&exports, table(&[ONE]), 10, true);
        let unread = request(&exports, ONE, 0);
        assert_eq!(unread.confirm(), Some(10));
        unread.note_outdated();
        assert_eq!(unread.confirm(), None);
        tokio::time::timeout(Duration::ZERO, unread.close.notified()).await.unwrap();
        assert_eq!(request(&exports, ONE, 1).confirm(), Some(NEWEST));
    }

    #[test]
    fn a_withdrawal_counts_after_it_has_left_the_bounded_list() {
        let exports = watch::Sender::new(table(&[ONE]));
        let others: Vec<String> =
            (0..WITHDRAWALS_MAX).map(|n| format!("10.1.{}.{}", n / 256, n % 256)).collect();
        set(&exports, table(&others.iter().map(String::as_str).collect::<Vec<_>>()), 10, false);
        set(&exports, table(&[ONE]), 20, false);
        assert_eq!(exports.borrow().history.withdrawals.len(), WITHDRAWALS_MAX);
        assert_eq!(request(&exports, ONE, 0).confirm(), Some(10));
    }
}
