//! Named streams: each record leads to a hidden regular file in the slot of its inode.

use crate::damage::Kind;
use crate::keys::Key;
use crate::records::{self, Record};
use crate::walk::Walk;
use serde::Deserialize;
use types::{InodeId, Name};

#[derive(Deserialize)]
pub(crate) struct Stream {
    pub(crate) ino: u64,
}

impl Record for Stream {}

impl Walk<'_> {
    pub(crate) fn stream(&mut self, raw: &[u8], key: Key<'_>, value: &[u8]) {
        let named = key.inode_and_name().filter(|(_, name)| Name::new(name.to_vec()).is_ok());
        let Some((ino, name)) = named else {
            self.unreadable(raw, "its key has no name");
            return;
        };
        let (file, name) = (self.part.file(ino), name.escape_ascii());
        let Some(owner) = self.part.inode(ino) else {
            self.findings
                .add(Kind::Xattr, None, || format!("stream {name} of inode {file}, which does not exist"));
            return;
        };
        owner.xattrs = owner.xattrs.saturating_add(1);
        // While the inode is being deleted, the record outlasts the hidden file's link, and possibly the file.
        let is_deleted = owner.says.is_some_and(|says| says.links == 0);
        let Some(stream) = self.read::<Stream>(raw, value) else { return };
        let hidden = self.part.file(InodeId(stream.ino));
        match self.part.inode(hidden.ino) {
            Some(seen) => {
                let says = seen.says;
                if !is_deleted || says.is_none_or(|says| says.links > 0) {
                    seen.names = seen.names.saturating_add(1);
                }
                let is_file = says.is_none_or(|says| says.kind == records::Kind::File);
                self.findings.must(is_file, Kind::WrongKind, file, || {
                    format!(
                        "stream {name} of inode {file} refers to inode {hidden}, which is no regular file"
                    )
                });
            }
            None => self.findings.must(is_deleted, Kind::DanglingEntry, file, || {
                format!("stream {name} of inode {file} refers to inode {hidden}, which is not in its slot")
            }),
        }
    }
}
