//! Frees the chunks that failed writes, commits and frees have left, without waiting for the usage audit.
//!
//! A drive that did not answer may store its chunk at any later time. So each such place is checked at doubling
//! intervals, by the audit's rules. Time in which a drive cannot be listed does not count.

use super::Maintenance;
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
    /// The round of its next check.
    due: u32,
}

impl Maintenance<'_> {
    /// Has the chunks at these places freed in the background, unless their stripes turn out to be committed.
    pub fn suspect(self, places: &[PlacedStripe]) {
        let mut suspects = self.state.suspects.lock();
        let room = PLACES_MAX - suspects.len();
        suspects.extend(places.iter().take(room));
    }

    fn take_suspects(self) -> Vec<PlacedStripe> {
        let mut places = self.core.stripes.take_abandoned();
        places.append(&mut self.state.suspects.lock());
        places
    }
}

pub(super) async fn run(weak: Weak<Core>) {
    let mut suspects: Vec<Suspect> = Vec::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(places) = weak.upgrade().map(|core| Frontend(core).maintenance().take_suspects()) else {
            return;
        };
        for place in places {
            if suspects.iter().all(|suspect| suspect.place != place) {
                suspects.push(Suspect { place, round: 1, due: 1 });
            }
        }
        let excess = suspects.len().saturating_sub(PLACES_MAX);
        suspects.drain(..excess);
        for suspect in &mut suspects {
            let Some(this) = weak.upgrade().map(Frontend) else { return };
            if this.write_back().in_flight.has(suspect.place.stripe) {
                continue;
            }
            if suspect.round >= suspect.due {
                match free_if_orphan(&this, suspect.place).await {
                    // Their free may have failed, or they were spared for a widening.
                    Ok(true) => suspect.due += suspect.round.div_ceil(8),
                    Ok(false) => suspect.due *= 2,
                    Err(error) => {
                        tracing::debug!(%error, "cannot check the chunks of a failed write; will retry");
                        break;
                    }
                }
            }
            suspect.round += 1;
        }
        suspects.retain(|suspect| suspect.due <= LAST_ROUND);
    }
}

/// Returns whether it has found chunks that no record names.
async fn free_if_orphan(this: &Frontend, place: PlacedStripe) -> Result<bool, String> {
    if !this.stripes.may_free() || !this.peers().owns_stripe(place.stripe) {
        return Ok(false);
    }
    let mut orphans = Orphans::default();
    let found = look_again(this, &place, &mut orphans).await?;
    let freed = this.maintenance().free_orphans(&orphans.unknown, &orphans.elsewhere).await;
    freed.map(|()| found.orphan > 0).map_err(|error| error.to_string())
}
