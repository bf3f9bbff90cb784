//! The parts of an open that only some opens use: its stream's file, its watch, its key as the source of copies.

use crate::attrs::getattr;
use crate::call::Call;
use crate::open::Open;
use crate::ops::copy::SourceKey;
use crate::watches::Watch;
use parking_lot::Mutex;
use smb_wire::SmbResult;
use smb_wire::file_info::FileInfo;
use smb_wire::flags::attribute;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use types::{Attr, FileId};

#[derive(Default)]
pub(crate) struct Extra {
    /// For a named stream, an open of its file. It has the stream's access, but no share mode beyond denying deletion.
    pub(crate) base: Option<Arc<Open>>,
    pub(crate) watch: OnceLock<Arc<Watch>>,
    pub(crate) source_key: OnceLock<SourceKey>,
    /// The symbolic link that has replaced the open's empty file or link.
    pub(crate) link: Mutex<Option<FileId>>,
    /// The index of the extended attribute that the next query starts with.
    pub(crate) next_ea: AtomicUsize,
    /// The core has already closed the handle, ahead of the CLOSE in the compound of its CREATE.
    pub(crate) is_released: bool,
}

impl Open {
    /// The open that attributes, security and extended attributes belong to: for a stream, that of its file.
    pub(crate) fn of_file(&self) -> &Open {
        self.extra.base.as_deref().unwrap_or(self)
    }

    /// The inode that the client sees through this open.
    pub(crate) fn shown(&self) -> FileId {
        self.extra.link.lock().unwrap_or(self.file)
    }

    /// The current attributes. A stream has those of its file, with its own size.
    pub(crate) async fn current_info(&self, call: &Call<'_>) -> SmbResult<FileInfo> {
        self.info_with(call, &getattr(call, self.shown()).await?).await
    }

    /// As [`Open::current_info`], if `own` has just been read.
    pub(crate) async fn info_with(&self, call: &Call<'_>, own: &Attr) -> SmbResult<FileInfo> {
        let root = call.tree.disk()?.root;
        let corrected = |attr| crate::times::corrected(call.server, self, attr);
        let Some(base) = &self.extra.base else { return Ok(self.info(&corrected(own.clone()), root)) };
        let own = self.info(own, root);
        let file = base.info(&corrected(getattr(call, base.file).await?), root);
        let attributes = file.attributes & !(attribute::DIRECTORY | attribute::SPARSE)
            | own.attributes & attribute::SPARSE;
        let attributes = if attributes == 0 { attribute::NORMAL } else { attributes };
        Ok(FileInfo { end_of_file: own.end_of_file, allocation: own.allocation, attributes, ..file })
    }

    /// The path from the root of the share, as clients spell it.
    pub(crate) fn path(&self) -> String {
        let file = self.of_file().entry().as_ref().map(crate::path::spelled).unwrap_or_default();
        match self.entry().filter(|_| self.extra.base.is_some()) {
            Some(stream) => format!("{file}:{}", String::from_utf8_lossy(stream.name.as_bytes())),
            None => file,
        }
    }
}

impl Call<'_> {
    /// Whether the dialect is 3.1.1.
    pub(crate) fn is_311(&self) -> bool {
        self.connection
            .negotiated
            .get()
            .is_some_and(|it| it.suite.dialect == smb_wire::negotiate::Dialect::Smb311)
    }
}
