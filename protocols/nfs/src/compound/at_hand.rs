//! What an operation has at hand: file handles, stateids, and for whom it is done.

use super::Compound;
use crate::auth::Permissions;
use crate::exports::{ExportRoot, Exported, PseudoId};
use crate::handle::Handle;
use crate::seen::Sight;
use crate::status::{name_status, status};
use nfs_wire::{Stateid, Status};
use serve::ExportAccess;
use std::sync::Arc;
use types::{Attr, Cred, FileId, FsError, Name, RequestId};
use vfs::audit::{Origin, Record};
use vfs::{ClientId, Ctx, Vfs};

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
    /// See [`FileRef::entry`].
    pub(crate) path_tag: u16,
    pub(crate) cred: Cred,
    pub(crate) origin: Origin,
    pub(crate) admission: Option<Arc<dyn vfs::Admission>>,
    pub(crate) tenant: &'static str,
}

impl Compound<'_> {
    /// The session's client; in NFSv4.0, the one that the latest client id or stateid named.
    pub(crate) fn client(&self) -> Result<&Arc<crate::clients::Client>, Status> {
        let of_session = self.slot.as_ref().map(|slot| &slot.session.client);
        of_session.or(self.named.as_ref().map(|named| &named.0)).ok_or(Status::OpNotInSession)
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
        let client = self.client().map_or(ClientId(0), |client| client.vfs);
        Ok(Ctx { client, impatient: true, ..file.ctx() })
    }

    /// For whom and as what change number `step` of this operation is done.
    pub(crate) fn change(&self, file: &FileRef, step: u16) -> Result<Ctx, Status> {
        // NFSv4.0 has no slots: the duplicate request cache recognizes its retries.
        let Some(slot) = &self.slot else { return self.ctx(file) };
        debug_assert!(step < STEPS_PER_OP);
        let client = slot.session.client.vfs;
        let request = RequestId {
            client: client.0,
            channel: slot.channel(),
            sequence: slot.position,
            step: self.op_index * STEPS_PER_OP + step,
        };
        let again = slot.session.is_former();
        Ok(Ctx { client, request: Some(request), again, impatient: true, ..file.ctx() })
    }

    /// Whether an earlier try of this request may have taken effect.
    pub(crate) fn is_repeated(&self) -> bool {
        self.slot.as_ref().is_some_and(|slot| slot.doubtful || slot.session.is_former())
    }

    /// Writes, unless an earlier try of this request has done so.
    pub(crate) async fn write_once(&self, ctx: &Ctx, request: vfs::Write) -> vfs::FsResult<vfs::WriteReply> {
        if self.is_repeated() && !ctx.again {
            let again = Ctx { again: true, ..ctx.clone() };
            match self.vfs().write(&again, request.clone()).await {
                Err(FsError::NotDone) => {}
                first => return first,
            }
        }
        self.vfs().write(ctx, request).await
    }

    /// The offset in `file` that earlier tries have reached with change number `step`, or `u64::MAX` if they have
    /// completed it. `None` if they have changed nothing.
    pub(crate) async fn progress(&self, file: &FileRef, step: u16) -> Result<Option<u64>, Status> {
        if !self.is_repeated() {
            return Ok(None);
        }
        let again = Ctx { again: true, ..self.change(file, step)? };
        match self.vfs().query_progress(&again, vfs::QueryProgress { file: file.file }).await {
            Ok(progress) => Ok(Some(progress.reached)),
            Err(FsError::NotDone) => Ok(None),
            Err(error) => Err(status(error)),
        }
    }

    /// Reserves or frees the part of a range that earlier tries of this request have not reached.
    pub(crate) async fn allocate_once(
        &self,
        file: &FileRef,
        mut request: vfs::Allocate,
    ) -> Result<(), Status> {
        request.range.offset = request.range.offset.max(self.progress(file, 0).await?.unwrap_or(0));
        if request.range.offset >= request.range.end {
            return Ok(());
        }
        self.vfs().allocate(&self.change(file, 0)?, request).await.or_status()
    }

    /// A directory as this request finds it.
    pub(crate) fn sight(&self, attr: &Attr) -> Result<Sight, Status> {
        let slot = self.slot.as_ref().ok_or(Status::OpNotInSession)?;
        Ok(Sight { change: attr.change, channel: slot.channel(), at: env::awake::now() })
    }

    /// The file system.
    pub(crate) fn vfs(&self) -> &dyn Vfs {
        &*self.shared.vfs
    }

    /// The root of an export.
    pub(crate) async fn enter_export(&self, export: &Arc<Exported>) -> Result<Place, Status> {
        self.shared.enter_export(self.caller, export, Permissions::Needed).await.map(Place::File)
    }

    /// The stateid that is meant: "current" stands for that of an operation before.
    pub(crate) fn stateid(&self, given: Stateid) -> Result<Stateid, Status> {
        if given == Stateid::CURRENT && self.minor > 0 {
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
        self.opened = None;
    }
}

impl FileRef {
    /// The context of a request of this caller.
    pub(crate) fn ctx(&self) -> Ctx {
        Ctx {
            origin: Some(self.origin.clone()),
            admission: self.admission.clone(),
            ..Ctx::new(self.cred.clone())
        }
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.export.rules.access != ExportAccess::ReadOnly
    }

    /// Itself, unless the export is read-only.
    pub(crate) fn writable(self) -> Result<FileRef, Status> {
        if self.is_writable() {
            return Ok(self);
        }
        if let Some(log) = vfs::audit::log() {
            let FileRef { export, file, cred, origin, tenant, .. } = self;
            let record = Record::refusal(origin, "change", "read-only export".to_owned());
            let details = Some(export.rules.path.clone());
            log.record(
                &vfs::tenant::qualified(tenant, export.rules.filesystem_name()),
                &Record { cred: Some(cred), file: Some(file), details, ..record },
            );
        }
        Err(Status::Rofs)
    }

    /// Another inode of the same filesystem.
    pub(crate) fn sibling(&self, file: FileId) -> FileRef {
        FileRef { file, path_tag: if file == self.file { self.path_tag } else { 0 }, ..self.clone() }
    }

    /// An entry of this directory, or its parent.
    ///
    /// `a/.snapshots/NAME/b` and `a/b/.snapshots/NAME` are one directory. With one handle, Linux would move it from
    /// path to path under a program that walks it. So the handle tells by which `.snapshots` it was reached.
    pub(crate) fn entry(&self, file: FileId, kind: types::FileKind) -> FileRef {
        let path_tag = if kind != types::FileKind::Directory || file.fs.snapshot_number().is_none() {
            0
        } else if self.root.tags_paths
            && self.file.fs.listed().is_some()
            && self.file.ino != self.root.dir.ino
        {
            (self.file.number() as u16).max(1)
        } else {
            self.path_tag
        };
        FileRef { file, path_tag, ..self.clone() }
    }

    /// The inode number of `file` in this export.
    pub(crate) fn fileid(&self, file: FileId) -> u64 {
        vfs::inode_number(file, self.root.dir)
    }

    pub(crate) fn handle(&self) -> Handle {
        Handle::File {
            export: self.export.id,
            file: self.file,
            path_tag: self.path_tag,
            signature: self.root.sign(self.file),
        }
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
