//! Linux clients in guests against real daemons: coherence, kills, power cuts and floating addresses.

mod boot;
mod clock;
mod coherence;
mod delegations;
mod doors;
mod everyday;
mod floating;
mod kills;
mod manual;
mod pnfs;
mod power;
mod reserve;
