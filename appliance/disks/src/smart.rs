//! Raises an alert while the disk of a drive predicts its own failure.

use super::{Inventory, links};
use admin::{DiskState, Disks, SmartState};
use std::path::PathBuf;
use std::time::Duration;
use telemetry::alerts::{self, Severity};

const KIND: &str = "disk_failing";
const INTERVAL: Duration = Duration::from_secs(1800);

/// Runs for as long as the daemon.
#[env::boxed]
pub async fn watch(data: PathBuf) {
    loop {
        if !links(&data).is_empty()
            && let Ok(inventory) = Inventory::take(Some(&data), true).await
        {
            update(&inventory.report(|_| None));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// A disk that is asleep keeps its alert.
fn update(Disks { disks }: &Disks) {
    let drives = || disks.iter().filter(|disk| disk.state == DiskState::Drive);
    for alert in alerts::raised().into_iter().filter(|alert| alert.kind == KIND) {
        if !drives().any(|disk| disk.id == alert.subject && disk.smart != SmartState::Passed) {
            alerts::clear(KIND, &alert.subject);
        }
    }
    for disk in drives().filter(|disk| disk.smart == SmartState::Failing) {
        let message = format!("SMART predicts the failure of disk {} ({}); replace it", disk.id, disk.path);
        alerts::raise(KIND, &disk.id, Severity::Warning, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alert_lasts_until_the_disk_passes_or_is_no_drive() {
        let is_raised_after = |state, smart| {
            let disk = admin::DiskReport {
                id: "A1".to_owned(),
                path: "/dev/a".to_owned(),
                model: None,
                serial: None,
                bytes: 0,
                rotational: true,
                smart,
                state,
                contents: None,
                drive: None,
                set: None,
            };
            update(&Disks { disks: vec![disk] });
            alerts::raised().iter().any(|alert| alert.kind == KIND && alert.subject == "A1")
        };
        assert!(is_raised_after(DiskState::Drive, SmartState::Failing));
        assert!(is_raised_after(DiskState::Drive, SmartState::Unknown));
        assert!(!is_raised_after(DiskState::Drive, SmartState::Passed));
        assert!(is_raised_after(DiskState::Drive, SmartState::Failing));
        assert!(!is_raised_after(DiskState::Plexus, SmartState::Failing));
    }
}
