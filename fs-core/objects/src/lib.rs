//! Access to external object stores (S3, Azure Blob Storage, Google Cloud Storage) through `object_store`.
//!
//! [`StoreSettings`] opens a [`Store`], and [`Stores`] finds one by its name. Credentials come only from the settings.

#![forbid(unsafe_code)]

mod bucket;
mod clearance;
mod condemned;
mod error;
mod settings;
mod store;

pub use bucket::{Bucket, ListingPage, ObjectInfo};
pub use clearance::Clearance;
pub use condemned::{Condemned, DeletionDelay};
pub use error::StoreError;
pub use settings::{Provider, StoreSettings};
pub use store::{FailureReport, Faults, Store, Stores};
