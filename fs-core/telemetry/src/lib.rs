//! Logs, metrics and alerts.
//!
//! Logs go to standard error, for the journal; `PLEXUS_LOG` selects what is logged, such as
//! `info,nfs=debug`. A [`Counter`] is a static that counts for a metric.

#![forbid(unsafe_code)]

pub mod alerts;
mod counter;
mod log;
mod meter;
mod prometheus;
pub mod thresholds;

pub use counter::Counter;
pub use log::{LogError, init, into_file};
pub use meter::{FUSE, METERS, Meter, NFS, S3, SMB, Timer, Totals};
pub use prometheus::{Scrape, record_metrics, render_metrics, upkeep};
