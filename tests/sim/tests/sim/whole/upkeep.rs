//! Runs the daemon's repair task and its scrub on a simulated site.

use crate::whole::site::Core;
use frontend::stripe_place;
use placement::DriveState;
use repair::{Progress, Settings};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::StripeId;

/// Longer than any run, because the fault plan alone decides which drives are replaced.
const REPLACE_AFTER: Duration = Duration::from_secs(86_400);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Core {
    /// Runs the repair task until no cell is filling, the map is balanced and surplus copies are deleted. Adds the
    /// bytes that it moves to `moved`. Returns how many steps failed.
    pub(crate) async fn repair(&self, moved: &AtomicU64) -> u64 {
        let (files, progress) = (Arc::new(self.files.clone()), Arc::<Progress>::default());
        let settings = Settings { rate: None, replace_after: REPLACE_AFTER };
        let done = async {
            let before = moved.load(Ordering::Relaxed);
            loop {
                moved.store(before + progress.moved(), Ordering::Relaxed);
                assert!(!progress.has_met_loss(), "a live stripe cannot be rebuilt");
                self.check_nothing_is_given_up();
                if !progress.has_copies() && !self.is_filling() {
                    // The task is dropped next. Let it complete a move of replicas first.
                    self.manager.edit_map(|_| {}).await.unwrap();
                    return progress.failed_steps();
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                // Runs are short, so failed steps are repeated soon.
                self.manager.wake_repair();
            }
        };
        tokio::select! {
            biased;
            failed = done => failed,
            () = repair::run(self.manager.clone(), files, progress.clone(), settings) => unreachable!("it never ends"),
        }
    }

    fn is_filling(&self) -> bool {
        let current = self.manager.current();
        current.layout.map.drives.iter().any(|drive| current.is_filling(drive.id))
    }

    fn check_nothing_is_given_up(&self) {
        assert!(self.manager.lost_stripes().is_empty(), "a live stripe is damaged beyond repair");
        let current = self.manager.current();
        for bay in &current.bays {
            let has_failed = current.layout.map.is(bay.drive, DriveState::Failed);
            assert!(!has_failed, "drive {} was given up before cluster.replace_after", bay.number);
        }
    }

    /// Waits until the metadata survive as many failures as the stripes.
    pub(crate) async fn metadata_protected(&self) {
        let parity = self.manager.current().layout.map.scheme.parity();
        while self.manager.metadata_failures_left() != Some(parity) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs the daemon's scrub, and then checks that every live stripe has all its chunks.
    pub(crate) async fn scrub(&self) {
        self.files.write_back().stripes_landed().await.unwrap();
        self.files.maintenance().scrub().await.unwrap();
        for fs in self.files.snapshots().filesystems_with_stripes().await.unwrap() {
            for stripe in self.files.live_stripes(fs, StripeId(0), usize::MAX).await.unwrap() {
                let place = stripe_place(stripe).unwrap();
                let report = self.manager.store().repair(&place).await;
                if self.files.knows_stripe(fs, stripe.stripe).await.unwrap() {
                    let report = report.unwrap();
                    assert!(report.away.is_empty() && report.repaired.is_empty(), "{stripe:?}: {report:?}");
                } else {
                    // It was freed meanwhile, and the check may have written a chunk again.
                    let _ = self.manager.store().free(&place).await;
                }
            }
        }
    }
}
