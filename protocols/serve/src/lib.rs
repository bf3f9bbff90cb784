//! What every head needs of the world: listeners, connection budget, shutdown, and who may mount what.

#![forbid(unsafe_code)]

mod export;
mod listener;
mod peer;
mod security;
mod share;
mod shutdown;
mod sock_diag;

pub use export::{Anonymous, ClientPorts, ClientRule, Export, ExportAccess, Refusal, Squash};
pub use listener::{Limits, run};
pub use peer::{Origin, Peer};
pub use security::Security;
pub use share::{Share, ShareOptions, Shares};
pub use shutdown::{Shutdown, Trigger, shutdown};
