//! What the daemon can be asked to do.

use crate::addresses::{AddAddress, AddressReport, Addresses};
use crate::cluster::{CreateCluster, JoinCluster, JoinTokenReport, NodeReport, Nodes};
use crate::mount_tokens::{CreateMountToken, MountTokenReport, MountTokens};
use crate::report::{
    ChunkPlaces, CreateFilesystem, CreateS3Key, DeleteFilesystem, Drives, Exports, FilesystemReport,
    Filesystems, FsckReport, Removal, S3KeyReport, S3Keys, SetExport, Status,
};
use crate::shares::{SetShare, ShareReport, Shares};
use crate::users::{CreateUser, SetPassword, UserReport, Users};
use serde::{Deserialize, Serialize};
use std::future::Future;

/// Why something was not done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// Nothing behind this yet.
    NotYet,
    /// There is no such thing.
    NotFound,
    /// The request makes no sense.
    Invalid,
    /// It does not fit the present state.
    Conflict,
    /// The caller may not.
    Denied,
    /// It went wrong.
    Failed,
}

/// Why something was not done, and what to do about it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ControlError {
    /// For programs.
    pub kind: ErrorKind,
    /// For people: one sentence.
    pub message: String,
}

impl ControlError {
    /// An error of a kind with its sentence.
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> ControlError {
        ControlError { kind, message: message.into() }
    }

    /// For what this daemon does not do yet.
    #[must_use]
    pub fn not_yet(what: &str) -> ControlError {
        ControlError::new(ErrorKind::NotYet, format!("{what}: not supported in this version"))
    }
}

macro_rules! control {
    ($($(#[$doc:meta])* $method:ident($($argument:ident: $type:ty),*) -> $reply:ty, $what:literal;)*) => {
        /// The daemon as its administrators see it. What it does not implement is answered with
        /// [`ErrorKind::NotYet`], never with an invention.
        pub trait Control: Send + Sync + 'static {
            $($(#[$doc])*
            fn $method(&self, $($argument: $type),*)
                -> impl Future<Output = Result<$reply, ControlError>> + Send {
                $(let _ = $argument;)*
                async { Err(ControlError::not_yet($what)) }
            })*
        }

        /// A call of a [`Control`] method as data, so that a node can forward it to another node.
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        #[allow(non_camel_case_types, reason = "each variant has the name of its method")]
        pub enum ControlCall {
            $($(#[$doc])*
            $method {
                $(#[doc = concat!("The argument `", stringify!($argument), "`.")] $argument: $type,)*
            },)*
        }

        impl ControlCall {
            /// Calls the method on `control` and returns its reply as JSON.
            ///
            /// # Errors
            /// Those of the method.
            pub async fn run<C: Control>(self, control: &C) -> Result<serde_json::Value, ControlError> {
                let reply = match self {
                    $(ControlCall::$method { $($argument),* } => {
                        serde_json::to_value(Box::pin(control.$method($($argument),*)).await?)
                    })*
                };
                reply.map_err(|error| ControlError::new(ErrorKind::Failed, format!("cannot encode a reply: {error}")))
            }
        }
    };
}

control! {
    /// Health, capacity and what was found and repaired.
    status() -> Status, "status";
    /// All drives.
    drives() -> Drives, "drive list";
    /// Takes a drive out of service, as if it had failed.
    drive_fail(id: u32) -> (), "drive fail";
    /// Puts an empty drive in the place of one that is lost.
    drive_replace(id: u32) -> (), "drive replace";
    /// Checks everything while it is in use.
    fsck() -> FsckReport, "fsck";
    /// Where the chunks of a file are; the path begins with the filesystem's name.
    placement(path: String) -> ChunkPlaces, "explain placement";
    /// All filesystems.
    filesystems() -> Filesystems, "filesystem list";
    /// Makes a filesystem.
    filesystem_create(request: CreateFilesystem) -> FilesystemReport, "filesystem create";
    /// Removes a filesystem and all that is in it.
    filesystem_delete(request: DeleteFilesystem) -> Removal, "filesystem delete";
    /// All exports.
    exports() -> Exports, "export list";
    /// Adds an export, or changes the one of the same path.
    export_set(export: SetExport) -> (), "export set";
    /// Takes back what was set of the export of this path.
    export_remove(path: String) -> (), "export remove";
    /// All S3 access keys, without their secrets.
    s3_keys() -> S3Keys, "s3 key list";
    /// Makes an S3 access key.
    s3_key_create(request: CreateS3Key) -> S3KeyReport, "s3 key create";
    /// Takes an S3 access key back.
    s3_key_delete(access_key: String) -> (), "s3 key delete";
    /// All local users.
    users() -> Users, "user list";
    /// Creates a local user.
    user_create(request: CreateUser) -> UserReport, "user create";
    /// Changes a local user's password.
    user_set_password(name: String, request: SetPassword) -> (), "user set-password";
    /// Deletes a local user.
    user_delete(name: String) -> (), "user delete";
    /// All floating addresses.
    addresses() -> Addresses, "address list";
    /// Adds a floating address.
    address_add(request: AddAddress) -> AddressReport, "address add";
    /// Removes a floating address, and ends its NFS clients.
    address_remove(ip: String) -> (), "address remove";
    /// All SMB shares.
    shares() -> Shares, "share list";
    /// Adds an SMB share, or changes the one of the same name.
    share_set(request: SetShare) -> ShareReport, "share set";
    /// Removes an SMB share.
    share_remove(name: String) -> (), "share remove";
    /// All mount tokens, without their secrets.
    mount_tokens() -> MountTokens, "mount-token list";
    /// Creates a mount token.
    mount_token_create(request: CreateMountToken) -> MountTokenReport, "mount-token create";
    /// Revokes a mount token and ends its mounts.
    mount_token_revoke(name: String) -> (), "mount-token revoke";
    /// Makes this daemon the first node of a new cluster. It restarts after the reply.
    cluster_create(request: CreateCluster) -> NodeReport, "cluster create";
    /// Issues a one-time join token.
    cluster_token() -> JoinTokenReport, "cluster token";
    /// Makes this daemon a node of an existing cluster. It restarts after the reply.
    cluster_join(request: JoinCluster) -> NodeReport, "cluster join";
    /// All nodes.
    nodes() -> Nodes, "node list";
    /// Permanently removes a node that is down.
    node_remove(id: u32) -> (), "node remove";
}
