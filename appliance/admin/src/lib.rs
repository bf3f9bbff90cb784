//! The administration interface of the daemon: JSON over HTTP, and a client for it.
//!
//! Two doors to the same routes: a Unix socket in the data folder, open to whoever may open the
//! folder, and a TCP address, open to whoever can read the token in the data folder. What happens
//! behind them is a [`Control`], which the daemon implements; a method that it leaves out answers
//! "not yet".

#![forbid(unsafe_code)]

mod addresses;
mod bounded;
mod client;
mod cluster;
mod control;
mod mount_tokens;
mod report;
mod routes;
mod server;
mod shares;
mod socket;
mod token;
mod users;

pub use addresses::{AddAddress, AddressProblem, AddressReport, AddressState, Addresses};
pub use client::{Client, ClientError};
pub use cluster::{ClusterStatus, CreateCluster, JoinCluster, JoinTokenReport, NodeReport, NodeState, Nodes};
pub use control::{Control, ControlCall, ControlError, ErrorKind};
pub use mount_tokens::{CreateMountToken, MountTokenReport, MountTokens};
pub use report::{
    Background, Capacity, ChunkPlace, ChunkPlaces, CreateFilesystem, CreateS3Key, Damage, DataCache,
    DeleteFilesystem, Drive, DriveFault, DriveState, Drives, ExportReport, ExportSource, Exports,
    FailuresLeft, FilesystemReport, Filesystems, FsckReport, Health, Integrity, Job, Recounted, Removal,
    S3KeyReport, S3Keys, Scrubbed, SetExport, Status, Webhook,
};
pub use server::{AdminDoors, AdminError};
pub use shares::{SetShare, ShareReport, Shares};
pub use socket::socket_path;
pub use users::{CreateUser, Password, SetPassword, UserReport, Users};
