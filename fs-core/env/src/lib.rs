//! Time, randomness, threads and block files: the only door to what is not deterministic.

#![deny(unsafe_op_in_unsafe_fn)]

pub mod aligned;
pub mod awake;
pub mod block;
pub mod clock;
pub mod cluster_clock;
pub mod device;
pub mod durable;
pub mod local;
mod memory;
pub mod process;
pub mod random;
pub mod share;
pub mod shared_memory;
pub mod sim;
pub mod space;
pub mod started;
pub mod steady;
pub mod tasks;
pub mod threads;
pub mod ticks;
pub mod workers;

pub use aligned::AlignedBuf;
pub use block::{BlockError, BlockFile, Engine, IoFuture, OpenBlockFile};
/// Makes an `async fn` return a boxed future.
///
/// The body of a plain `async fn` is compiled in every crate that awaits it, with all that it awaits in turn. A
/// crate's large entry points are therefore boxed, and compiled once.
pub use boxed::boxed;
pub use clock::{BootClock, Clock, SystemClock};
pub use cluster_clock::ClusterClock;
pub use memory::pause_trimming;
pub use process::ProcessState;
pub use random::{Random, SeededRandom, SystemRandom};
pub use started::{answer_and_go_on, start_here};
pub use tasks::{SpawnIn, SpawnOn, spawn};
pub use workers::{Running, Workers};
