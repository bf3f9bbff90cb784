//! The real frontend and namespace over memory.

#![expect(clippy::unwrap_used, reason = "a test fails where something is not as it must be")]

mod appends;
mod clean;
mod cleaning;
mod clock;
mod commands;
mod concurrent;
mod crossing;
mod cuts;
mod damage;
mod degraded;
mod ended;
mod folding;
mod full;
mod garbage;
mod history;
mod holds;
mod large;
mod narrow;
mod owners;
mod owners_upkeep;
mod puts;
mod quotas;
mod random;
mod removal;
mod replays;
mod restart;
mod rig;
mod scaling;
mod scrub;
mod snapshots;
mod split;
mod stopped;
mod together;
mod touched;
