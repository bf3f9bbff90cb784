//! What an operation has at hand: file handles, stateids, and for whom it is done.

use super::{Caller, Compound};
use crate::exports::{ExportRoot, Exported, PseudoId};
use crate::handle::Handle;
use crate::seen::Sight;
use crate::status::{name_status, status};
use nfs_wire::{Stateid, Status};
use serve::ExportAccess;
use std::sync::Arc;
use types::{Attr, Cred, FileId, FsError, Name, RequestId};
use vfs::{Ctx, Vfs};
use xdr::rpc::Credential;

/// Changes that one operation may make on the other side of the contract.
const STEPS_PER_OP: u16 = 8;

/// A file handle that has been looked into.
#[derive(Clone)]
pub(crate) enum Place {
    Pseudo(PseudoId),
    File(FileRef),
}

/// An inode, the export that it was reached through, and who the caller is there.
#[derive(Clone)]
pub(crate) struct FileRef {
    pub(crate) export: Arc<Exported>,
    pub(crate) root: ExportRoot,
    pub(crate) file: FileId,
    pub(crate) cred: Cred,
}

impl<V: Vfs> Compound<'_, V> {
    /// The session's client.
    pub(crate) fn client(&self) -> Result<&Arc<crate::clients::Client>, Status> {
        self.slot.as_ref().map(|slot| &slot.session.client).ok_or(Status::OpNotInSession)
    }

    /// The current file handle.
    pub(crate) fn place(&self) -> Result<&Place, Status> {
        self.current.as_ref().ok_or(Status::NoFileHandle)
    }

    /// The current file handle, when it is of an inode; pseudo directories fail with `pseudo`.
    pub(crate) fn file_or(&self, pseudo: Status) -> Result<FileRef, Status> {
        match self.place()? {
            Place::Pseudo(_) => Err(pseudo),
            Place::File(file) => Ok(file.clone()),
        }
    }

    /// The current file handle for a change.
    pub(crate) fn writable(&self) -> Result<FileRef, Status> {
        self.file_or(Status::Rofs)?.writable()
    }

    /// The saved file handle, of an inode.
    pub(crate) fn saved_file(&self) -> Result<FileRef, Status> {
        match self.saved.as_ref().ok_or(Status::NoFileHandle)? {
            Place::Pseudo(_) => Err(Status::XDev),
            Place::File(file) => Ok(file.clone()),
        }
    }

    /// For whom a request without changes is done.
    pub(crate) fn ctx(&self, file: &FileRef) -> Result<Ctx, Status> {
        Ok(Ctx { client: self.client()?.vfs, impatient: true, ..Ctx::new(file.cred.clone()) })
    }

    /// For whom and as what change number `step` of this operation is done.
    pub(crate) fn change(&self, file: &FileRef, step: u16) -> Result<Ctx, Status> {
        let slot = self.slot.as_ref().ok_or(Status::OpNotInSession)?;
        debug_assert!(step < STEPS_PER_OP);
        let client = slot.session.client.vfs;
        let request = RequestId {
            client: client.0,
            channel: slot.channel(),
            sequence: slot.position,
            step: self.op_index * STEPS_PER_OP + step,
        };
        let again = slot.session.is_former();
        Ok(Ctx { client, request: Some(request), again, impatient: true, ..Ctx::new(file.cred.clone()) })
    }

    /// A directory as this request finds it.
    pub(crate) fn sight(&self, attr: &Attr) -> Result<Sight, Status> {
        let slot = self.slot.as_ref().ok_or(Status::OpNotInSession)?;
        Ok(Sight { change: attr.change, channel: slot.channel(), at: env::awake::now() })
    }

    /// The file system.
    pub(crate) fn vfs(&self) -> &V {
        &self.shared.vfs
    }

    /// Looks into a handle: is it served to this caller?
    pub(crate) async fn enter(&self, handle: Handle) -> Result<Place, Status> {
        match handle {
            Handle::Pseudo(id) if self.shared.exports().exists(id) => Ok(Place::Pseudo(id)),
            Handle::Pseudo(_) => Err(Status::Stale),
            Handle::File { export, file, signature } => {
                let export = self.shared.exports().by_id(export).cloned().ok_or(Status::Stale)?;
                let root = match export.root() {
                    Some(root) if root.sign(file) == signature => root,
                    // Another server may already have seen a new directory at the export's path.
                    _ => match Box::pin(self.shared.export_root(&export)).await {
                        Err(Status::NoEnt | Status::NotDir) => return Err(Status::Stale),
                        root => root?,
                    },
                };
                // A handle of an export must not lead out of it.
                let belongs = self.shared.origins.belongs(self.vfs(), file.fs, root.dir.fs);
                if root.sign(file) != signature || !belongs.await.or_status()? {
                    return Err(Status::Stale);
                }
                let admitted = self.admit(export, root, file)?;
                self.check_inside(root, file).await?;
                Ok(Place::File(admitted))
            }
        }
    }

    /// Refuses a directory that has been moved out of an exported subdirectory.
    pub(crate) async fn check_inside(&self, root: ExportRoot, file: FileId) -> Result<(), Status> {
        if root.key.is_none() {
            return Ok(());
        }
        Box::pin(self.shared.subtrees.check(self.vfs(), root.dir, file)).await.or_status()
    }

    /// The root of an export.
    pub(crate) async fn enter_export(&self, export: &Arc<Exported>) -> Result<Place, Status> {
        let root = self.shared.export_root(export).await?;
        self.admit(Arc::clone(export), root, root.dir).map(Place::File)
    }

    /// `file` as the caller sees it through `export`, if it may.
    pub(crate) fn admit(
        &self,
        export: Arc<Exported>,
        root: ExportRoot,
        file: FileId,
    ) -> Result<FileRef, Status> {
        let Caller { credential, peer, .. } = self.caller;
        if let Err(refusal) = export.rules.check(peer) {
            self.shared.refusals.record(peer, export.id, &export.rules, refusal);
            return Err(Status::Access);
        }
        let Credential::Sys(sys) = credential else { return Err(Status::WrongSec) };
        let cred = export.cred(sys, || self.shared.groups_of(sys));
        Ok(FileRef { export, root, file, cred })
    }

    /// The stateid that is meant: "current" stands for that of an operation before.
    pub(crate) fn stateid(&self, given: Stateid) -> Result<Stateid, Status> {
        if given == Stateid::CURRENT {
            // Whatever the number was, the latest is meant (RFC 8881 section 16.2.3.1.2).
            return self.current_stateid.ok_or(Status::BadStateId);
        }
        let reserved = given.other == [0; 12] && given.seqid != 0
            || given.other == [0xff; 12] && given.seqid != u32::MAX;
        if reserved { Err(Status::BadStateId) } else { Ok(given) }
    }

    /// The open that data of `file` are read or written through; `None` asks the caller's rights.
    pub(crate) fn io(
        &self,
        given: Stateid,
        file: FileId,
        need: crate::state::Need,
    ) -> Result<Option<vfs::OpenId>, Status> {
        if self.gives_first_answers() {
            // The right was decided at the first try.
            return Ok(None);
        }
        let stateid = self.stateid(given)?;
        if stateid == Stateid::ANONYMOUS || stateid == Stateid::BYPASS {
            return Ok(None);
        }
        self.client()?.state().table.io(&stateid, file, need)
    }

    /// Makes `place` the current file handle.
    pub(crate) fn set_current(&mut self, place: Place) {
        self.current = Some(place);
        self.current_stateid = None;
    }
}

impl FileRef {
    /// Itself, unless the export is read-only.
    pub(crate) fn writable(self) -> Result<FileRef, Status> {
        if self.export.rules.access == ExportAccess::ReadOnly { Err(Status::Rofs) } else { Ok(self) }
    }

    /// Another inode of the same filesystem.
    pub(crate) fn sibling(&self, file: FileId) -> FileRef {
        FileRef { file, ..self.clone() }
    }

    pub(crate) fn handle(&self) -> Handle {
        Handle::File { export: self.export.id, file: self.file, signature: self.root.sign(self.file) }
    }
}

/// A name off the wire.
pub(crate) fn name(component: &nfs_wire::Component) -> Result<Name, Status> {
    Name::new(component.0.clone()).map_err(name_status)
}

/// `?` from the contract's errors.
pub(crate) trait OrStatus<T> {
    fn or_status(self) -> Result<T, Status>;
}

impl<T> OrStatus<T> for Result<T, FsError> {
    fn or_status(self) -> Result<T, Status> {
        self.map_err(status)
    }
}
