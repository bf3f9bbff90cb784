//! Signs the grants with which clients read and write stripes, and checks the receipts of their writes.

use super::{DataPlane, stripe_place};
use crate::PlacedStripe;
use data::StripePlace;
use direct::{GRANT_LIFETIME, Host, Permission, Target, Terms};
use std::sync::Arc;
use std::time::Duration;
use types::{DriveId, StripeId};
use vfs::{ChunkReceipt, StripeGrant};

/// A stripe that a client may write.
pub(crate) struct GrantedStripe {
    pub(crate) place: StripePlace,
    pub(crate) grant: StripeGrant,
    drives: Vec<DriveId>,
    /// The epoch of the cluster map in which it was placed.
    epoch: u64,
}

impl DataPlane {
    /// Lets clients do direct I/O on the drives of `host`'s cluster, while that offers it.
    #[must_use]
    pub fn granting(self, host: Arc<dyn Host>) -> DataPlane {
        DataPlane { host: Some(host), ..self }
    }

    pub(crate) fn is_granting(&self) -> bool {
        self.host.as_ref().is_some_and(|host| host.is_offered())
    }

    fn sign(
        &self,
        place: StripePlace,
        targets: Vec<Option<Target>>,
        permission: Permission,
    ) -> Option<StripeGrant> {
        let host = self.host.as_ref()?;
        let expires = host.now().saturating_add_unsigned(GRANT_LIFETIME.as_secs());
        host.key()?.sign(&Terms { place, targets, permission, expires })
    }

    /// `None` while too few of the stripe's chunks are in reach.
    pub(crate) fn grant_read(&self, stripe: PlacedStripe) -> Option<StripeGrant> {
        let (host, place) = (self.host.as_ref()?, stripe_place(stripe).ok()?);
        let drives = self.store.readable_drives(&place).ok()?;
        let targets: Vec<_> = drives.into_iter().map(|drive| host.locate(drive?)).collect();
        if targets.iter().flatten().count() < place.scheme.data() {
            return None;
        }
        self.sign(place, targets, Permission::Read)
    }

    /// Grants a stripe for the first of `bytes`. `None` while too few drives are in reach.
    pub(crate) fn grant_write(&self, stripe: StripeId, bytes: u32) -> Option<GrantedStripe> {
        let (host, planned) = (self.host.as_ref()?, self.store.plan(stripe, bytes).ok()?);
        let targets =
            planned.drives.iter().map(|drive| host.locate(*drive).map(Some)).collect::<Option<_>>()?;
        let grant = self.sign(planned.place, targets, Permission::Write(planned.writer))?;
        Some(GrantedStripe { place: planned.place, grant, drives: planned.drives, epoch: planned.epoch })
    }

    /// Whether `receipts` prove that all chunks of `stripes` are durable.
    pub(crate) fn are_written(&self, stripes: &[GrantedStripe], receipts: &[ChunkReceipt]) -> bool {
        let Some(key) = self.host.as_ref().and_then(|host| host.key()) else { return false };
        let mut receipts = receipts.iter();
        let is_written = |stripe: &GrantedStripe| {
            (0..stripe.place.scheme.width() as u8)
                .all(|index| receipts.next().is_some_and(|it| key.is_receipt(&stripe.grant, index, it)))
        };
        stripes.iter().all(is_written)
    }

    /// Takes over stripes that a client has written. Fails if any of their cells has moved since the grant.
    pub(crate) async fn adopt(&self, stripes: &[GrantedStripe], receipts: &[ChunkReceipt]) -> bool {
        for (drive, receipt) in stripes.iter().flat_map(|stripe| &stripe.drives).zip(receipts) {
            self.store.note_write(*drive, Duration::from_micros(receipt.took_us.into()));
        }
        for stripe in stripes {
            if let Err(error) = self.store.admit(&stripe.place, stripe.epoch).await {
                tracing::debug!(%error, "a direct write must be repeated through the owner");
                return false;
            }
            self.count_written(&stripe.place);
        }
        true
    }
}
