//! Replica sets: scenarios and seeded simulations on a simulated network, and one run on real drives.

mod appends;
mod cluster;
mod drives;
mod faults;
mod groups;
mod history;
mod journal;
mod network;
mod scenarios;
mod seeds;
mod undecodable;
mod workload;
