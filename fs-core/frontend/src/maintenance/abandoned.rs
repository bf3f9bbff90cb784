//! Frees the chunks of stripe writes that failed, without waiting for the usage audit.
//!
//! A drive that did not answer may store its chunk at any later time. So each such place is checked at doubling
//! intervals, by the audit's rules. Time in which a drive cannot be listed does not count.

use super::usage_audit::{Orphans, look_again};
use crate::{Core, Frontend, PlacedStripe};
use std::sync::Weak;
use std::time::Duration;

/// The pause between two rounds.
const PERIOD: Duration = Duration::from_secs(2);
/// The round of a place's last check.
const LAST_ROUND: u32 = 1024;
/// The newest places that are kept. The usage audit finds the chunks of the others.
const PLACES_MAX: usize = 1024;

struct Suspect {
    place: PlacedStripe,
    round: u32,
}

pub(super) async fn run(weak: Weak<Core>) {
    let mut suspects: Vec<Suspect> = Vec::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(places) = weak.upgrade().map(|core| core.stripes.take_abandoned()) else { return };
        for place in places {
            suspects.push(Suspect { place, round: 1 });
        }
        let excess = suspects.len().saturating_sub(PLACES_MAX);
        suspects.drain(..excess);
        for suspect in &mut suspects {
            let Some(core) = weak.upgrade() else { return };
            let this = Frontend(core);
            if this.write_back().in_flight.has(suspect.place.stripe) {
                continue;
            }
            if suspect.round.is_power_of_two()
                && let Err(error) = free_if_orphan(&this, suspect.place).await
            {
                tracing::debug!(%error, "cannot check the chunks of a failed write; will retry");
                break;
            }
            suspect.round += 1;
        }
        suspects.retain(|suspect| suspect.round <= LAST_ROUND);
    }
}

async fn free_if_orphan(this: &Frontend, place: PlacedStripe) -> Result<(), String> {
    if !this.stripes.may_free() || !this.peers().owns_stripe(place.stripe) {
        return Ok(());
    }
    let mut orphans = Orphans::default();
    look_again(this, &place, &mut orphans).await?;
    let freed = this.maintenance().free_orphans(&orphans.unknown, &orphans.elsewhere).await;
    freed.map_err(|error| error.to_string())
}
