//! The background work for a joined directory: probing its servers, alerts, and rotating the machine's password.
//!
//! Every node does all of it. A rotation stores the new password by compare-and-set before it sends it, so nodes that
//! rotate at once all send the same one.

use super::{Row, failure, invalid, not_joined};
use crate::table::Table;
use admin::ControlError;
use directory::{Account, Machine, Service};
use env::SpawnOn;
use identity::DirectorySource;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use telemetry::alerts::{self, Severity};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const ROTATION_RETRY: Duration = Duration::from_secs(600);
/// Kerberos fails at 300.
const SKEW_SECONDS_MAX: i64 = 120;
const UNREACHABLE: &str = "directory_unreachable";
const CLOCK_SKEW: &str = "directory_clock_skew";
const ROTATION_FAILED: &str = "directory_rotation_failed";

/// Works until it is dropped.
pub(super) struct Keeper {
    pub(super) service: Service,
    alerts: Arc<Alerts>,
    task: AbortHandle,
}

/// The subject of a keeper's alerts; `None` once it has stopped.
struct Alerts(parking_lot::Mutex<Option<String>>);

impl Alerts {
    fn set(&self, kind: &'static str, severity: Severity, message: Option<String>) {
        match (&*self.0.lock(), message) {
            (Some(subject), Some(message)) => alerts::raise(kind, subject, severity, message),
            (Some(subject), None) => alerts::clear(kind, subject),
            (None, _) => {}
        }
    }
}

impl Keeper {
    /// `place` is the table's stored name, which keeps the alerts of tenants apart.
    pub(super) fn start(service: Service, rows: Weak<Table<Row>>, place: &str, runtime: &Handle) -> Keeper {
        let account =
            service.machine_account().map(|account| format!(" as {}", account.name)).unwrap_or_default();
        let alerts = Arc::new(Alerts(Some(format!("{place} {}{account}", service.domain().name)).into()));
        let task = runtime.spawn_boxed(keep(service.clone(), rows, alerts.clone())).abort_handle();
        Keeper { service, alerts, task }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(subject) = self.alerts.0.lock().take() {
            [UNREACHABLE, CLOCK_SKEW, ROTATION_FAILED]
                .into_iter()
                .for_each(|kind| alerts::clear(kind, &subject));
        }
    }
}

async fn keep(service: Service, rows: Weak<Table<Row>>, alerts: Arc<Alerts>) {
    let mut next_rotation = Instant::now();
    loop {
        let probed = service.probe().await;
        let outage = probed.as_ref().err().map(|error| {
            format!("no server can be used, so known users keep their cached groups and others cannot log on: {error}")
        });
        alerts.set(UNREACHABLE, Severity::Critical, outage);
        let skew = service.health().clock_skew_seconds.map(i64::abs).filter(|skew| *skew > SKEW_SECONDS_MAX);
        let skew = skew.map(|skew| {
            format!("the domain controller's clock differs from this node's by {skew} s, and Kerberos fails at 300 s; set up NTP")
        });
        alerts.set(CLOCK_SKEW, Severity::Warning, skew);

        if let Some(rows) = rows.upgrade() {
            if !rows.rows().iter().filter_map(|row| row.membership.machine()).any(Machine::is_rotation_due) {
                alerts.set(ROTATION_FAILED, Severity::Warning, None);
            } else if probed.is_ok() && Instant::now() >= next_rotation {
                next_rotation = Instant::now() + ROTATION_RETRY;
                let failed = rotate(&service, &rows, false).await.err();
                let failed =
                    failed.map(|error| format!("the computer account keeps its old password: {error}"));
                alerts.set(ROTATION_FAILED, Severity::Warning, failed);
            }
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

fn machine(rows: &mut [Row]) -> Result<&mut Machine, ControlError> {
    match &mut rows.first_mut().ok_or_else(not_joined)?.membership.account {
        Account::Machine(machine) => Ok(machine),
        _ => Err(invalid("an LDAP directory has no computer account")),
    }
}

/// Changes the machine's password if it is due or `is_forced`, or finishes an interrupted change.
pub(super) async fn rotate(
    service: &Service,
    rows: &Arc<Table<Row>>,
    is_forced: bool,
) -> Result<(), ControlError> {
    let begin = move |rows: &mut Vec<Row>| {
        let machine = machine(rows)?;
        if is_forced || machine.is_rotation_due() {
            machine.begin_rotation(&env::SystemRandom);
        }
        Ok(machine.clone())
    };
    let begun = rows.update(begin).await?;
    if !begun.rotating {
        return Ok(());
    }
    let (kvno, password) = service.send_password(&begun).await.map_err(failure)?;
    rows.update(move |rows| machine(rows).map(|machine| machine.finish_rotation(kvno, &password))).await?;
    tracing::info!("changed the password of the computer account {}", begun.name);
    Ok(())
}
