//! RPC authentication and export rules: the one place where every program and version learns who calls.
//!
//! A [`Caller`] exists for each call whose credential was accepted. [`Shared::enter`] turns a file handle into a
//! [`FileRef`], which exists only if the export admits the caller, and which carries the squashed identity.

use crate::clients::Principal;
use crate::compound::{FileRef, OrStatus, Place};
use crate::exports::{ExportRoot, Exported};
use crate::handle::Handle;
use crate::line::Line;
use crate::server::Shared;
use nfs_wire::Status;
use serve::{Peer, Refusal, Security};
use siphasher::sip::SipHasher13;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use types::{Cred, FileId};
use vfs::audit::{Origin, Protocol, Record};
use xdr::rpc::AuthSys;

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
    /// The generation of the exports in which the connection was opened.
    pub(crate) generation: u64,
    /// The back channel.
    pub(crate) line: Arc<Line>,
}

/// A caller whose RPCSEC_GSS context has verified the call.
pub(crate) struct Authenticated {
    pub(crate) client: Arc<kerberos::Client>,
    pub(crate) security: Security,
    /// `None` for a machine that is no user.
    pub(crate) user: Result<Option<kerberos::Identity>, identity::Unavailable>,
}

/// What a call says or proves about its sender.
pub(crate) enum Sender {
    Nobody,
    Sys(AuthSys),
    Kerberos(Authenticated),
}

/// Whether a call depends on the caller's permissions on files. The export's rules apply to every call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Permissions {
    /// The call is delayed while the caller's user or groups cannot be looked up.
    Needed,
    /// The call does not wait for the directory. Its identity may be incomplete, and must decide no access.
    Unneeded,
}

/// The sender of a call whose credential was accepted.
pub(crate) struct Caller {
    sender: Sender,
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
    pub(crate) fn new(sender: Sender, link: Link, protocol: Protocol) -> Caller {
        Caller { sender, link, protocol }
    }

    /// The flavor of the call; `None` for AUTH_NONE.
    pub(crate) fn security(&self) -> Option<Security> {
        match &self.sender {
            Sender::Nobody => None,
            Sender::Sys(_) => Some(Security::Sys),
            Sender::Kerberos(it) => Some(it.security),
        }
    }

    pub(crate) fn uses_kerberos(&self) -> bool {
        matches!(self.sender, Sender::Kerberos(_))
    }

    /// The client's address, with IPv4 as such.
    pub(crate) fn ip(&self) -> IpAddr {
        self.peer.address.ip().to_canonical()
    }

    /// The address that was called, with IPv4 as such.
    pub(crate) fn called(&self) -> SocketAddr {
        SocketAddr::new(self.local.ip().to_canonical(), self.local.port())
    }

    fn origin(&self) -> Origin {
        let user = match &self.sender {
            Sender::Kerberos(Authenticated { user: Ok(Some(user)), .. }) => Some(user.name.clone()),
            Sender::Kerberos(it) => Some(it.client.principal().into()),
            Sender::Nobody | Sender::Sys(_) => None,
        };
        Origin { protocol: self.protocol, address: Some(self.ip()), user }
    }

    /// Audits that `export` does not admit this caller.
    pub(crate) fn audit_refusal(&self, tenant: &str, export: &Exported, refusal: Refusal) {
        let Some(log) = vfs::audit::log() else { return };
        let reason = match refusal {
            Refusal::Address => "address not admitted",
            Refusal::Security(_) => "security flavor not admitted",
            _ => "port not admitted",
        };
        let record = Record::refusal(self.origin(), "mount", reason.to_owned());
        log.record(
            &vfs::tenant::qualified(tenant, export.rules.filesystem_name()),
            &Record { details: Some(export.rules.path.clone()), ..record },
        );
    }

    /// The identity to which client ids and cached replies belong.
    pub(crate) fn principal(&self) -> Principal {
        match &self.sender {
            Sender::Nobody => None,
            Sender::Sys(sys) => Some(sys.uid.into()),
            // The high bit keeps it apart from every uid. The hash is stable, because client records hold it.
            Sender::Kerberos(it) => Some(1 << 63 | SipHasher13::new().hash(it.client.principal().as_bytes())),
        }
    }
}

impl Shared {
    /// Resolves a handle, if it is served to this caller.
    pub(crate) async fn enter(
        &self,
        caller: &Caller,
        handle: Handle,
        permissions: Permissions,
    ) -> Result<Place, Status> {
        match handle {
            Handle::Pseudo(id) if self.exports().exists(id) => Ok(Place::Pseudo(id)),
            Handle::Pseudo(_) => Err(Status::Stale),
            Handle::File { export, file, path_tag, signature } => {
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
                let admitted = self.admit(caller, export, root, file, permissions).await?;
                self.check_inside(root, file).await?;
                Ok(Place::File(FileRef { path_tag, ..admitted }))
            }
        }
    }

    /// As [`Self::enter`], for the versions that have no pseudo directories.
    pub(crate) async fn enter_file(
        &self,
        caller: &Caller,
        handle: &[u8],
        permissions: Permissions,
    ) -> Result<FileRef, Status> {
        match self.enter(caller, Handle::decode(handle).ok_or(Status::BadHandle)?, permissions).await? {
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
        permissions: Permissions,
    ) -> Result<FileRef, Status> {
        let root = self.export_root(export).await?;
        self.admit(caller, Arc::clone(export), root, root.dir, permissions).await
    }

    /// The root of an export as its anonymous user, whatever the caller's flavor. It is for MOUNT, which clients call
    /// without Kerberos to learn the flavors.
    pub(crate) async fn enter_export_anonymously(
        &self,
        caller: &Caller,
        export: &Arc<Exported>,
    ) -> Result<FileRef, Status> {
        self.check_peer(caller, export)?;
        let (root, cred) = (self.export_root(export).await?, export.anonymous());
        Ok(FileRef {
            admission: None,
            export: Arc::clone(export),
            root,
            file: root.dir,
            path_tag: 0,
            cred,
            origin: caller.origin(),
            tenant: self.vfs.tenant(),
        })
    }

    fn check_peer(&self, caller: &Caller, export: &Exported) -> Result<(), Status> {
        export.rules.check(&caller.peer).map_err(|refusal| {
            self.refuse(caller, export, refusal);
            Status::Access
        })
    }

    fn refuse(&self, caller: &Caller, export: &Exported, refusal: Refusal) {
        self.refusals.record(&caller.peer, export.id, &export.rules, refusal);
        caller.audit_refusal(self.vfs.tenant(), export, refusal);
    }

    async fn admit(
        &self,
        caller: &Caller,
        export: Arc<Exported>,
        root: ExportRoot,
        file: FileId,
        permissions: Permissions,
    ) -> Result<FileRef, Status> {
        self.check_peer(caller, &export)?;
        let security = caller.security().ok_or(Status::WrongSec)?;
        if !export.rules.security.contains(&security) {
            self.refuse(caller, &export, Refusal::Security(security));
            return Err(Status::WrongSec);
        }
        let is_needed = permissions == Permissions::Needed;
        let cred = match &caller.sender {
            Sender::Sys(sys) if !is_needed => export.cred(Cred::user(sys.uid, sys.gid)),
            Sender::Sys(sys) => {
                let groups = self.groups_of(sys).await.map_err(|_| Status::Delay)?;
                export.cred(Cred { uid: sys.uid, gid: sys.gid, groups })
            }
            Sender::Kerberos(Authenticated { user: Ok(Some(user)), .. }) => export.cred(user.cred.clone()),
            Sender::Kerberos(Authenticated { user: Err(_), .. }) if is_needed => return Err(Status::Delay),
            Sender::Kerberos(_) | Sender::Nobody => export.anonymous(),
        };
        Ok(FileRef {
            admission: crate::admission::of(self, &caller.link, &export),
            export,
            root,
            file,
            path_tag: 0,
            cred: cred.with_traverse_bypass(false),
            origin: caller.origin(),
            tenant: self.vfs.tenant(),
        })
    }
}
