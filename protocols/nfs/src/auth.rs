//! RPC authentication and export rules: the one place where every program and version learns who calls.
//!
//! [`Caller::authenticate`] accepts or refuses a call's credential. [`Shared::enter`] turns a file handle into a
//! [`FileRef`], which exists only if the export admits the caller, and which carries the squashed identity.

use crate::clients::Principal;
use crate::compound::{FileRef, OrStatus, Place};
use crate::exports::{ExportRoot, Exported};
use crate::handle::Handle;
use crate::line::Line;
use crate::server::Shared;
use nfs_wire::Status;
use serve::Peer;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use types::FileId;
use vfs::Vfs;
use vfs::audit::{Origin, Protocol, Record};
use xdr::rpc::{AUTH_SYS, AuthStat, Credential};

/// The flavors that give access to files, the preferred one first.
pub(crate) const FLAVORS: [u32; 1] = [AUTH_SYS];

/// The programs that a socket serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Service {
    /// NFS and its side protocols.
    Nfs,
    /// Only rpcbind, which directs clients to `nfs_port`.
    Rpcbind { nfs_port: u16 },
}

/// The transport over which a call arrived.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) peer: Peer,
    /// The address that was called.
    pub(crate) local: SocketAddr,
    pub(crate) service: Service,
    pub(crate) is_datagram: bool,
    /// The back channel.
    pub(crate) line: Arc<Line>,
}

/// The sender of a call whose credential was accepted.
pub(crate) struct Caller {
    credential: Credential,
    link: Link,
    protocol: Protocol,
}

impl std::ops::Deref for Caller {
    type Target = Link;
    fn deref(&self) -> &Link {
        &self.link
    }
}

impl Caller {
    pub(crate) fn authenticate(
        credential: Credential,
        link: Link,
        protocol: Protocol,
    ) -> Result<Caller, AuthStat> {
        match credential {
            Credential::None | Credential::Sys(_) => Ok(Caller { credential, link, protocol }),
            Credential::Other(_) => Err(AuthStat::TooWeak),
        }
    }

    /// The client's address, with IPv4 as such.
    pub(crate) fn ip(&self) -> IpAddr {
        self.peer.address.ip().to_canonical()
    }

    fn origin(&self) -> Origin {
        Origin { protocol: self.protocol, address: Some(self.ip()), user: None }
    }

    /// Audits that `export` does not admit this caller.
    pub(crate) fn audit_refusal(&self, export: &Exported, refusal: serve::Refusal) {
        let Some(log) = vfs::audit::log() else { return };
        let reason =
            if refusal == serve::Refusal::Address { "address not admitted" } else { "port not admitted" };
        let record = Record::refusal(self.origin(), "mount", reason.to_owned());
        log.record(
            export.rules.filesystem_name(),
            &Record { details: Some(export.rules.path.clone()), ..record },
        );
    }

    /// The identity to which client ids and cached replies belong.
    pub(crate) fn principal(&self) -> Principal {
        match &self.credential {
            Credential::Sys(sys) => Some(sys.uid),
            Credential::None | Credential::Other(_) => None,
        }
    }
}

impl<V: Vfs> Shared<V> {
    /// Resolves a handle, if it is served to this caller.
    pub(crate) async fn enter(&self, caller: &Caller, handle: Handle) -> Result<Place, Status> {
        match handle {
            Handle::Pseudo(id) if self.exports().exists(id) => Ok(Place::Pseudo(id)),
            Handle::Pseudo(_) => Err(Status::Stale),
            Handle::File { export, file, signature } => {
                let export = self.exports().by_id(export).cloned().ok_or(Status::Stale)?;
                let root = match export.root() {
                    Some(root) if root.sign(file) == signature => root,
                    // Another server may already have seen a new directory at the export's path.
                    _ => match Box::pin(self.export_root(&export)).await {
                        Err(Status::NoEnt | Status::NotDir) => return Err(Status::Stale),
                        root => root?,
                    },
                };
                // A handle of an export must not lead out of it.
                let belongs = self.origins.belongs(&*self.vfs, file.fs, root.dir.fs);
                if root.sign(file) != signature || !belongs.await.or_status()? {
                    return Err(Status::Stale);
                }
                let admitted = self.admit(caller, export, root, file)?;
                self.check_inside(root, file).await?;
                Ok(Place::File(admitted))
            }
        }
    }

    /// As [`Self::enter`], for the versions that have no pseudo directories.
    pub(crate) async fn enter_file(&self, caller: &Caller, handle: &[u8]) -> Result<FileRef, Status> {
        match self.enter(caller, Handle::decode(handle).ok_or(Status::BadHandle)?).await? {
            Place::File(file) => Ok(file),
            Place::Pseudo(_) => Err(Status::BadHandle),
        }
    }

    /// Whether any export admits the caller's address and port.
    pub(crate) fn is_served(&self, caller: &Caller) -> bool {
        self.exports().all().iter().any(|export| export.rules.check(&caller.peer).is_ok())
    }

    /// Refuses a directory that has been moved out of an exported subdirectory.
    pub(crate) async fn check_inside(&self, root: ExportRoot, file: FileId) -> Result<(), Status> {
        if root.key.is_none() {
            return Ok(());
        }
        Box::pin(self.subtrees.check(&*self.vfs, root.dir, file)).await.or_status()
    }

    /// The root of an export, if it is served to this caller.
    pub(crate) async fn enter_export(
        &self,
        caller: &Caller,
        export: &Arc<Exported>,
    ) -> Result<FileRef, Status> {
        let root = self.export_root(export).await?;
        self.admit(caller, Arc::clone(export), root, root.dir)
    }

    fn admit(
        &self,
        caller: &Caller,
        export: Arc<Exported>,
        root: ExportRoot,
        file: FileId,
    ) -> Result<FileRef, Status> {
        if let Err(refusal) = export.rules.check(&caller.peer) {
            self.refusals.record(&caller.peer, export.id, &export.rules, refusal);
            caller.audit_refusal(&export, refusal);
            return Err(Status::Access);
        }
        let Credential::Sys(sys) = &caller.credential else { return Err(Status::WrongSec) };
        let cred = export.cred(sys, || self.groups_of(sys));
        Ok(FileRef { export, root, file, cred, origin: caller.origin() })
    }
}
