//! The records of a batch of metadata write-behind.
//!
//! A later change of the batch may rename or remove what an earlier one names. So the paths are found before the
//! batch is applied, by following its changes in order.

use super::paths::PATH_BYTES_MAX;
use super::{Audit, Pending, log_for, outcome};
use bytes::Bytes;
use std::collections::HashMap;
use types::{FileId, Mode, Name, SetAttr};
use vfs::audit::Record;
use vfs::*;

/// The paths in a tree after some changes of a batch.
struct Paths<'a> {
    audit: Audit<'a>,
    root: FileId,
    root_path: Option<Vec<u8>>,
    entries: HashMap<FileId, Option<(FileId, Name)>>,
}

impl Paths<'_> {
    /// Like [`Audit::path_of`].
    async fn of(&mut self, subject: &Subject) -> Option<Vec<u8>> {
        let (mut at, mut path) = match subject {
            Subject::File(file) => (*file, Vec::new()),
            Subject::Entry(dir, name) => (*dir, [b"/", name.as_bytes()].concat()),
        };
        while at != self.root && path.len() < PATH_BYTES_MAX {
            let entry = match self.entries.get(&at) {
                Some(entry) => entry.clone(),
                None => self.audit.entry_of(at).await,
            };
            self.entries.insert(at, entry.clone());
            let Some((dir, name)) = entry else { break };
            (at, path) = (dir, [b"/", name.as_bytes(), &path].concat());
        }
        match self.root_path.as_deref().filter(|_| at == self.root) {
            Some(start) => Some([start, &path].concat()),
            None => (!path.is_empty()).then(|| [format!("//{}", at.ino.0).as_bytes(), &path].concat()),
        }
    }
}

impl Audit<'_> {
    /// Begins to audit each change of a batch that has yet to be applied.
    #[env::boxed]
    pub(crate) async fn begin_batch(&self, ctx: &Ctx, batch: &Batch) -> Vec<Pending> {
        // A batch of a recovery is no replay: it has not run before.
        let (ctx, root, mut all) = (Ctx { restores: false, ..ctx.clone() }, batch.root, Vec::new());
        let Some(log) = log_for(&ctx) else { return all };
        if !self.is_audited(root.fs).await {
            return all;
        }
        let root_path = self.path_of(&Subject::File(root)).await;
        let mut paths = Paths { audit: *self, root, root_path, entries: HashMap::new() };
        for (time, change) in &batch.changes {
            let Some(mut pending) = self.begin_audit(log, &ctx, as_request(change.clone())).await else {
                break;
            };
            let Pending { event, record: Some(record), .. } = &mut *pending else { break };
            record.time = Some(*time);
            record.path = paths.of(&event.subject).await;
            if let Some(target) = &event.target {
                record.new_path = paths.of(target).await;
            }
            if let TreeChange::Create { dir, name, file, .. }
            | TreeChange::Rename { to_dir: dir, to_name: name, file, .. } = change
            {
                record.file = Some(*file);
                paths.entries.insert(*file, Some((*dir, name.clone())));
                self.state.0.names.insert(*file, (*dir, name.clone()));
            }
            all.push(*pending);
        }
        all
    }

    /// Records how the batch ended.
    pub(crate) fn end_batch(self, all: Vec<Pending>, result: FsResult<()>) {
        for mut pending in all {
            let Some(record) = pending.record.take() else { continue };
            let (event, error) = (&pending.event, result.err());
            let Some(outcome) = outcome(event, record.origin.protocol, error) else { continue };
            let uid = record.cred.as_ref().map_or(0, |cred| cred.uid);
            let is_due =
                |file| self.state.0.is_due((file, event.operation, uid, record.origin.clone(), error));
            if !event.is_repeated || record.file.is_none_or(is_due) {
                pending.record = Some(Record { outcome, ..record });
            }
        }
    }
}

/// A request with the same audit record.
fn as_request(change: TreeChange) -> Request {
    let set = SetAttr::default();
    match change {
        TreeChange::Create { dir, name, kind, .. } => match kind {
            NewInode::File => Mknod { dir, name, kind: NodeKind::File, mode: Mode(0), set }.into(),
            NewInode::Directory => Mkdir { dir, name, mode: Mode(0), set }.into(),
            NewInode::Symlink(target) => Symlink { dir, name, target, set }.into(),
        },
        TreeChange::Append { file, .. } => {
            let (offset, durability) = (WriteOffset::End, Durability::File);
            Write { file, open: None, offset, data: Bytes::new(), durability }.into()
        }
        TreeChange::SetAttr { file, set } => SetAttrOf { file, open: None, set, if_ctime: None }.into(),
        TreeChange::Remove { dir, name, .. } => Unlink { dir, name }.into(),
        TreeChange::Rename { from_dir, from_name, to_dir, to_name, .. } => {
            Rename { from_dir, from_name, to_dir, to_name, how: RenameHow::Replace }.into()
        }
    }
}
