//! What each command means to a watch.

use super::Watches;
use namespace::snapshots::SnapshotAction;
use namespace::{Action, BatchStep, Command, Exists, NodeSpec, Removed, Reply, Space};
use types::{FileId, FileKind, FsError, FsId, InodeId, Name, SetAttr};
use vfs::EntryChange::{Added, Modified, Removed as Gone, RenamedFrom, RenamedTo};
use vfs::change_filter::{
    ATTRIBUTES, CREATION, DIR_NAME, EA, FILE_NAME, LAST_ACCESS, LAST_WRITE, SECURITY, SIZE, STREAM_NAME,
};

const CONTENT: u32 = SIZE | LAST_WRITE;
/// `FILE_NOTIFY_CHANGE_STREAM_SIZE` and `FILE_NOTIFY_CHANGE_STREAM_WRITE`.
const STREAM_CONTENT: u32 = 0x400 | 0x800;

impl Watches<'_> {
    /// Queues the events of a command that has taken effect. This precedes the command's reply, so events are in the
    /// order in which a client made its changes.
    pub(crate) async fn announce(self, command: &Command, reply: &Reply) {
        if !self.state.edit(|table| table.counts.contains_key(&command.fs)) {
            return;
        }
        match self.unless_stalled(Box::pin(self.events_of(command, reply))).await {
            // The entry's directory has been removed since, which has an event of its own.
            Ok(()) | Err(FsError::Stale) => {}
            Err(_) => self.state.overflow(command.fs),
        }
        self.pass_events_on().await;
    }

    async fn events_of(self, command: &Command, reply: &Reply) -> Result<(), FsError> {
        let file = |ino: InodeId| FileId { fs: command.fs, ino };
        if let Action::Snapshot(SnapshotAction::Thaw { complete: true, .. }) = command.action {
            // A restore may have changed anything.
            self.state.overflow(command.fs);
        }
        if let Action::Batch { steps, .. } = &command.action {
            for (_, step) in steps {
                match Box::pin(self.events_of_step(command.fs, step)).await {
                    // A later step has removed the inode.
                    Ok(()) | Err(FsError::Stale) => {}
                    failed => return failed,
                }
            }
        }
        if let Some((ino, filter)) = modification(&command.action) {
            let base = self.state.table.lock().streams.get(&file(ino)).copied();
            let (changed, filter) = base.map_or((file(ino), filter), |base| (base, STREAM_CONTENT));
            return self.report_inode(changed, filter).await;
        }
        let [Some((dir, name)), second] = command.action.names() else { return Ok(()) };
        let dir = file(dir);
        let added = async |inode: FileId, filter, action| {
            self.state.hint(inode, dir, name);
            self.report(dir, filter, &[(action, name)]).await
        };
        match (&command.action, reply) {
            (_, Reply::Created { attr, created: true, .. }) => {
                added(attr.file, of_name(attr.kind), Added).await
            }
            (Action::Link { ino, .. }, _) => added(file(*ino), FILE_NAME, Added).await,
            (_, Reply::Put { attr, removed }) if removed.is_some() || second.is_some() => {
                added(attr.file, FILE_NAME | CONTENT, Modified).await
            }
            (_, Reply::Put { attr, .. }) => added(attr.file, FILE_NAME, Added).await,
            (_, Reply::Removed { removed, .. }) => {
                self.note_removal(removed);
                self.report(dir, of_name(removed.kind), &[(Gone, name)]).await
            }
            (action, Reply::Renamed { moved, removed, .. }) => {
                removed.iter().for_each(|removed| self.note_removal(removed));
                let (Some((to_dir, to_name)), Some(moved)) = (second, moved.first()) else { return Ok(()) };
                if let Action::Rename { exists: Exists::Exchange, .. } = action {
                    self.report(dir, !0, &[(Modified, name)]).await?;
                    return self.report(file(to_dir), !0, &[(Modified, to_name)]).await;
                }
                self.report_rename(file(*moved), (dir, name), (file(to_dir), to_name)).await
            }
            _ => Ok(()),
        }
    }

    async fn events_of_step(self, fs: FsId, step: &BatchStep) -> Result<(), FsError> {
        let file = |ino: &InodeId| FileId { fs, ino: *ino };
        match step {
            BatchStep::Create { dir, name, ino, node, .. } => {
                self.state.hint(file(ino), file(dir), name);
                let filter = if matches!(node, NodeSpec::Directory) { DIR_NAME } else { FILE_NAME };
                self.report(file(dir), filter, &[(Added, name)]).await
            }
            BatchStep::Append { ino, .. } => self.report_inode(file(ino), CONTENT).await,
            BatchStep::SetAttr { ino, set } => self.report_inode(file(ino), of_attributes(set)).await,
            BatchStep::Remove { dir, name, directory, .. } => {
                self.report(file(dir), if *directory { DIR_NAME } else { FILE_NAME }, &[(Gone, name)]).await
            }
            BatchStep::Rename { from_dir, from_name, to_dir, to_name, moved, .. } => {
                self.report_rename(file(moved), (file(from_dir), from_name), (file(to_dir), to_name)).await
            }
        }
    }

    async fn report_rename(
        self,
        moved: FileId,
        (from_dir, from_name): (FileId, &Name),
        (to_dir, to_name): (FileId, &Name),
    ) -> Result<(), FsError> {
        self.state.hint(moved, to_dir, to_name);
        // Another client may have removed it already.
        let filter = self.stored_inode(moved).await.map_or(FILE_NAME | DIR_NAME, |inode| of_name(inode.kind));
        if from_dir == to_dir {
            return self.report(to_dir, filter, &[(RenamedFrom, from_name), (RenamedTo, to_name)]).await;
        }
        let left = self.report(from_dir, filter, &[(Gone, from_name)]).await;
        self.report(to_dir, filter, &[(Added, to_name)]).await.and(left)
    }

    fn note_removal(self, removed: &Removed) {
        if removed.kind == FileKind::Directory {
            self.state.deleted(removed.file);
        }
    }
}

fn of_name(kind: FileKind) -> u32 {
    if kind == FileKind::Directory { DIR_NAME } else { FILE_NAME }
}

/// The inode that an action changes without naming it, and the kinds of change.
fn modification(action: &Action) -> Option<(InodeId, u32)> {
    Some(match action {
        Action::SetAttr { ino, set, .. } => (*ino, of_attributes(set)),
        Action::SetXattr { ino, .. } => (*ino, EA),
        Action::Commit { ino, written: Some(_), .. } | Action::CloneRange { to: ino, .. } => (*ino, CONTENT),
        Action::Space { ino, space, extend, .. } if *extend || *space != Space::Reserve => (*ino, CONTENT),
        Action::CreateStream { ino, .. }
        | Action::RemoveStream { ino, .. }
        | Action::RenameStream { ino, .. } => (*ino, STREAM_NAME),
        _ => return None,
    })
}

fn of_attributes(set: &SetAttr) -> u32 {
    let kinds = [
        // The mode decides on the read-only attribute too.
        (set.mode.is_some(), SECURITY | ATTRIBUTES),
        (set.uid.is_some() || set.gid.is_some() || set.acl.is_some(), SECURITY),
        (set.flags.is_some() || set.windows_ctime.is_some(), ATTRIBUTES),
        (set.size.is_some(), CONTENT),
        (set.atime.is_some(), LAST_ACCESS),
        (set.mtime.is_some(), LAST_WRITE),
        (set.btime.is_some(), CREATION),
    ];
    kinds.into_iter().filter(|(is_set, _)| *is_set).fold(0, |all, (_, bits)| all | bits)
}
