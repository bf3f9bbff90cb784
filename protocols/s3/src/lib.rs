//! S3 on the same files: a bucket is a directory, an object is a file.
//!
//! The wire is `s3s`'s; what an operation means, who may ask for it and where things are kept is here. Keys and paths
//! are described in `docs/reference/s3.md`, what is kept with files in `docs/formats/s3.md`.

#![forbid(unsafe_code)]

mod account;
mod acl;
mod answers;
mod audit;
mod body;
mod bucket;
mod budget;
mod cors;
mod crowd;
mod dates;
mod directories;
mod download;
mod error;
mod events;
mod files;

mod guards;
mod hasher;
mod head;
mod incoming;
mod joining;
mod key;
mod key_locks;
mod lasting;
mod leavings;
mod lifecycle;
mod lock;
mod object;
mod ops;
mod ownership;
mod permit;
mod place;
mod policy;

mod public_access;
mod published;
mod records;
mod request;
mod rights;
mod roles;
mod server;
mod service;
mod sharing;
mod snapshot_bucket;
mod sse;
mod sums;
mod tags;
mod tenants;
mod text;
mod tls;
mod uploads;
mod versions;
mod walk;
mod warnings;

pub use account::{AccessKey, Account, Accounts, canonical_id};
pub use events::{Webhook, WebhookState};
pub use head::{IsStandalone, S3Config};
#[cfg(feature = "fuzz")]
pub use policy::fuzz;
pub use published::{BucketSummary, Location, PublishError, Published, is_bucket};
pub use records::attribute_of_copy;
pub use roles::{Role, RoleSession, WebIdentity};
pub use server::Server;
pub use snapshot_bucket::InSnapshot;
pub use tls::{Authorities, CertificateError, Certificates};
