//! The IDs of head sessions, from which an owner tells whether a session's process still runs.
//!
//! From the high end, an ID has the number of the node's run (64 bits), and the server ID and the generation of a
//! floating address (32 bits each), or zeros. Earlier releases draw IDs at random, so theirs match no run.

use crate::wire::Holding;

/// The ID of a node's own session in its run `run`, or of its session for a floating address.
#[must_use]
pub fn id(run: u64, holding: Option<Holding>) -> u128 {
    let address = holding.map_or(0, |it| u64::from(it.server_id) << 32 | u64::from(it.generation as u32));
    u128::from(run) << 64 | u128::from(address)
}

/// The inverse of [`id`].
#[must_use]
pub fn parse(id: u128) -> (u64, Option<Holding>) {
    let holding = Holding { server_id: (id >> 32) as u32, generation: u64::from(id as u32) };
    ((id >> 64) as u64, (id as u64 != 0).then_some(holding))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_frozen() {
        let holding = Some(Holding { server_id: 2, generation: 3 });
        for (holding, frozen) in [(None, 0x7_0000_0000_0000_0000), (holding, 0x7_0000_0002_0000_0003)] {
            assert_eq!((id(7, holding), parse(frozen)), (frozen, (7, holding)));
        }
    }
}
