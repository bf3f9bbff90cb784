//! READ, WRITE and COMMIT (RFC 1813 sections 3.3.6, 3.3.7 and 3.3.21), also as a data server of pNFS.

use super::{Procedure, context};
use crate::compound::{FileRef, OrStatus};
use crate::layouts::handle::{LentOpen, PREFIX};
use nfs_wire::v3::{CommitOk, PostOp, RangeArgs, ReadOk, Wcc, WriteArgs, WriteOk};
use nfs_wire::{IO_BYTES_MAX, StableHow, Status};
use types::{ByteRange, Cred, FsError, limits};
use vfs::audit::Protocol;
use vfs::{
    Close, Commit, Ctx, Durability, FsResult, GetAttr, Open, OpenAccess, OpenId, OpenTarget, Read, Write,
    WriteOffset,
};

const READ: OpenAccess = OpenAccess { read: true, write: false };
pub(super) const WRITE: OpenAccess = OpenAccess { read: false, write: true };

impl Procedure<'_> {
    /// Runs `io` without an open. The server cannot know that the client opened the file before its mode changed, or
    /// executes it. So the owner may always read and write, and the right to execute allows reading (RFC 1813 section
    /// 4.4). Those go through a brief open, and are still done as the caller.
    pub(super) async fn stateless<T, F>(
        &self,
        file: &FileRef,
        access: OpenAccess,
        io: impl Fn(Option<OpenId>) -> F,
    ) -> FsResult<T>
    where
        F: Future<Output = FsResult<T>>,
    {
        match io(None).await {
            Err(FsError::AccessDenied) => {}
            outcome => return outcome,
        }
        let mut ctx = Ctx { origin: None, ..context(file) };
        let attr = self.vfs().getattr(&ctx, GetAttr { file: file.file }).await?.attr;
        // Only the mode is overridden, not an ACL that decides alone or the read-only attribute.
        let is_by_mode = attr.acl.as_ref().is_none_or(|acl| acl.masked)
            && !(access.write && attr.flags.has(types::Flags::READ_ONLY));
        if attr.uid == file.cred.uid && is_by_mode {
            ctx.cred = Cred::root();
        } else if access.write {
            return Err(FsError::AccessDenied);
        }
        let request = Open {
            target: OpenTarget::File(file.file),
            access,
            deny: OpenAccess::default(),
            create: None,
            truncate: false,
            reclaim: false,
            for_execution: true,
        };
        let open = Box::pin(self.vfs().open(&ctx, request)).await?.open;
        let outcome = Box::pin(io(Some(open))).await;
        self.close(file, open).await;
        outcome
    }

    pub(super) async fn close(&self, file: &FileRef, open: OpenId) {
        let ctx = Ctx { impatient: false, ..context(file) };
        if let Err(error) = Box::pin(self.vfs().close(&ctx, Close { open })).await {
            tracing::warn!(file = %file.file, %error, "close failed");
        }
    }

    /// Also takes the handle of a layout, and returns its open. The export's rules apply to both kinds.
    async fn enter_for_io(&self, handle: &[u8]) -> Result<(Ctx, FileRef, Option<OpenId>), Status> {
        if !handle.starts_with(PREFIX) {
            let file = self.enter(handle).await?;
            return Ok((context(&file), file, None));
        }
        let (lent, handle) = LentOpen::verify(handle, &self.shared.layout_key()?).ok_or(Status::BadHandle)?;
        let mut file = self.enter(handle).await?;
        file.origin.protocol = Protocol::Nfs4;
        Ok((Ctx { client: lent.client, ..context(&file) }, file, Some(lent.open)))
    }

    /// Clients ignore the attributes from a data server.
    async fn post_io(&self, file: &FileRef, lent: Option<OpenId>) -> PostOp {
        if lent.is_some() { None } else { self.post_op(file).await }
    }

    pub(super) async fn read(&self, args: &RangeArgs) -> Result<ReadOk, Status> {
        let (ctx, file, lent) = self.enter_for_io(&args.file).await?;
        let length = args.count.min(IO_BYTES_MAX as u32);
        let ticket = self.caller.line.admission.admit(length as usize).await;
        let read = |open| self.vfs().read(&ctx, Read { file: file.file, open, offset: args.offset, length });
        let reply = if lent.is_some() { read(lent).await } else { self.stateless(&file, READ, read).await };
        let reply = reply.or_status()?;
        telemetry::NFS.read(reply.data.len());
        let attrs = self.post_io(&file, lent).await;
        Ok(ReadOk {
            attrs,
            count: reply.data.len() as u32,
            eof: reply.end,
            data: ticket.attach(reply.data).into(),
        })
    }

    pub(super) async fn write(&self, args: &WriteArgs) -> Result<WriteOk, Status> {
        let (ctx, file, lent) = self.enter_for_io(&args.file).await?;
        let file = file.writable()?;
        if args.count as usize != args.data.len() {
            return Err(Status::Inval);
        }
        if args.offset.saturating_add(args.count.into()) > limits::FILE_BYTES_MAX {
            return Err(Status::FBig);
        }
        let durability = match args.stable {
            StableHow::Unstable => Durability::Unstable,
            StableHow::DataSync => Durability::Data,
            StableHow::FileSync => Durability::File,
        };
        let offset = WriteOffset::At(args.offset);
        let write = |open| {
            self.vfs()
                .write(&ctx, Write { file: file.file, open, offset, data: args.data.0.clone(), durability })
        };
        let reply =
            if lent.is_some() { write(lent).await } else { self.stateless(&file, WRITE, write).await };
        let reply = reply.or_status()?;
        telemetry::NFS.wrote(args.data.len());
        let committed = match reply.durability {
            Durability::Unstable => StableHow::Unstable,
            Durability::Data => StableHow::DataSync,
            Durability::File => StableHow::FileSync,
        };
        let verifier = self.shared.write_verifier(reply.verifier).0;
        let wcc = Wcc { before: None, after: self.post_io(&file, lent).await };
        Ok(WriteOk { wcc, count: args.count, committed, verifier })
    }

    pub(super) async fn commit(&self, args: &RangeArgs) -> Result<CommitOk, Status> {
        let (ctx, file, lent) = self.enter_for_io(&args.file).await?;
        let range = ByteRange::new(args.offset, if args.count == 0 { u64::MAX } else { args.count.into() });
        let reply = self.vfs().commit(&ctx, Commit { file: file.file, range }).await.or_status()?;
        let wcc = Wcc { before: None, after: self.post_io(&file, lent).await };
        Ok(CommitOk { wcc, verifier: self.shared.write_verifier(reply.verifier).0 })
    }
}
