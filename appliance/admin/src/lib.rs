//! The administration interface of the daemon: JSON over HTTP, and a client for it.
//!
//! `control.rs` declares each operation once. The same routes are served on a Unix socket in the data
//! directory, which needs no login, and over HTTP and HTTPS, which need a token or a session. The daemon
//! implements one handler trait for each group of operations, and a [`Control`] that passes each call to its
//! handler.
//!
//! A request that derives `clap::Args` is also the arguments of its `plexus` command, so the comment of a field is both
//! its help and its description in the API. The command fills in the skipped fields, and declares the flags that only it
//! has, such as `password_stdin`, to which a field may refer.

#![forbid(unsafe_code)]

mod acl;
mod addresses;
mod administrators;
mod alert_rules;
mod archives;
mod audit;
mod backup;
mod buckets;
mod client;
mod clients;
mod cluster;
mod control;
mod declare;
mod directory;
mod directory_policy;
mod disks;
mod encryption;
mod endpoint;
mod error;
pub mod errors;
mod event_details;
mod files;
mod guard;
mod imports;
mod kerberos;
mod layout;
mod monitoring;
mod mount_tokens;
mod network;
mod openapi;
mod operation;
mod outage;
mod permissions;
mod quotas;
mod ready;
mod recycle_bin;
#[cfg(test)]
mod reference_tests;
mod replication;
mod report;
mod routes;
mod s3_roles;
mod server;
mod settings;
mod shares;
mod sign_on;
mod snapshots;
mod socket;
mod system;
mod tenancy;
mod tenants;
mod tier;
mod token;
mod usage;
mod users;

pub use acl::*;
pub use addresses::*;
pub use administrators::*;
pub use alert_rules::*;
pub use archives::*;
pub use audit::*;
pub use backup::*;
pub use buckets::{BucketReport, Buckets, SetBucket};
pub use client::{Client, ClientError};
pub use clients::*;
pub use cluster::*;
pub use control::*;
pub use declare::{Answer, Control, GroupCall, Parameter};
pub use directory::*;
pub use directory_policy::*;
pub use disks::{
    AddDisk, DiskReport, DiskState, Disks, ReplaceDisk, Setup, SetupReport, SetupState, SmartState,
};
pub use encryption::*;
pub use endpoint::{Endpoint, Trust, fingerprint};
pub use error::{ControlError, ErrorKind};
pub use files::*;
pub use guard::{Gate, caller, unix_now};
pub use imports::*;
pub use kerberos::*;
pub use layout::*;
pub use monitoring::*;
pub use mount_tokens::*;
pub use network::*;
pub use openapi::openapi;
pub use operation::{Download, Operation};
pub use outage::*;
pub use permissions::{AccessReport, CreateGroup, GroupReport, Groups, RightReport};
pub use quotas::*;
pub use ready::ready_route;
pub use recycle_bin::*;
pub use replication::*;
pub use report::*;
pub use s3_roles::*;
pub use server::{AdminError, AdminListeners};
pub use settings::*;
pub use shares::*;
pub use sign_on::*;
pub use snapshots::*;
pub use socket::socket_path;
pub use system::*;
pub use tenancy::{DEFAULT_TENANT, TenantServers, tenant};
pub use tenants::*;
pub use tier::*;
pub use usage::*;
pub use users::*;
