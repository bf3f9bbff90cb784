//! Maps the open IDs that callers hold to those of the daemon's current run.

use crate::heads::HandleRecord;
use crate::links::Scope;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, HashSet};
use types::{FileId, FsError};
use vfs::{ClientId, Close, FsResult, HandleOp, OpenAccess, OpenId, Request, UseHandle};

/// A session counts its own IDs from 1. Those of an owner name its tenure, and are at least this.
const LENT_MIN: OpenId = OpenId(1 << 40);

#[derive(Clone, Debug)]
pub(crate) struct OpenFile {
    pub(crate) file: FileId,
    pub(crate) client: ClientId,
    pub(crate) access: OpenAccess,
    pub(crate) deny: OpenAccess,
    /// The daemon's ID for this open; `None` if it was lost in a restart, or only the mount knows the open.
    pub(crate) there: Option<OpenId>,
    /// A write or lock that was acknowledged through this open is lost.
    pub(crate) is_lost: bool,
    /// The caller has closed this open, but the close is queued or waits for the daemon.
    pub(crate) is_closing: bool,
    /// Why a write to the file, through any open, failed since this open's last fsync(2).
    pub(crate) loss: Option<FsError>,
    /// Set if the open is a handle.
    pub(crate) handle: Option<Box<HandleRecord>>,
}

/// The table of a mount's opens.
#[derive(Default)]
pub(crate) struct Opens {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    next: u64,
    opens: HashMap<OpenId, OpenFile>,
    /// See [`vfs::Vfs::revoked_opens`]. Some may have been closed since.
    revoked: BTreeSet<OpenId>,
}

impl Opens {
    pub(crate) fn add(&self, open: OpenFile) -> OpenId {
        let mut table = self.table.lock();
        table.next += 1;
        let id = OpenId(table.next);
        table.opens.insert(id, open);
        id
    }

    pub(crate) fn file(&self, id: OpenId) -> Option<FileId> {
        self.table.lock().opens.get(&id).map(|open| open.file)
    }

    pub(crate) fn client(&self, id: OpenId) -> Option<ClientId> {
        self.table.lock().opens.get(&id).map(|open| open.client)
    }

    /// Records that no error can reach the caller of this open any more, and returns its file.
    pub(crate) fn begin_close(&self, id: OpenId) -> Option<FileId> {
        let mut table = self.table.lock();
        let open = table.opens.get_mut(&id)?;
        open.is_closing = true;
        Some(open.file)
    }

    pub(crate) fn remove(&self, id: OpenId) -> FsResult<OpenFile> {
        self.table.lock().opens.remove(&id).ok_or(FsError::BadOpen)
    }

    /// Removes an open that has no ID at the daemon. Returns `false` if it has one.
    pub(crate) fn remove_unless_there(&self, id: OpenId) -> bool {
        let mut table = self.table.lock();
        let is_there = table.opens.get(&id).is_some_and(|open| open.there.is_some());
        if !is_there {
            table.opens.remove(&id);
        }
        !is_there
    }

    pub(crate) fn change(&self, id: OpenId, access: OpenAccess, deny: OpenAccess) {
        if let Some(open) = self.table.lock().opens.get_mut(&id) {
            (open.access, open.deny) = (access, deny);
        }
    }

    pub(crate) fn edit_handle<T>(&self, id: OpenId, edit: impl FnOnce(&mut HandleRecord) -> T) -> Option<T> {
        self.table.lock().opens.get_mut(&id)?.handle.as_deref_mut().map(edit)
    }

    pub(crate) fn edit_handles_of(&self, file: FileId, edit: impl FnMut(&mut HandleRecord)) {
        let mut table = self.table.lock();
        let opens = table.opens.values_mut().filter(|open| open.file == file);
        opens.filter_map(|open| open.handle.as_deref_mut()).for_each(edit);
    }

    pub(crate) fn all(&self) -> Vec<(OpenId, OpenFile)> {
        self.table.lock().opens.iter().map(|(id, open)| (*id, open.clone())).collect()
    }

    /// Whether a file that `is_wanted` accepts is open.
    pub(crate) fn has_file(&self, is_wanted: impl Fn(FileId) -> bool) -> bool {
        self.table.lock().opens.values().any(|open| is_wanted(open.file))
    }

    /// The opens of one owner's files, oldest first.
    pub(crate) fn within(&self, scope: &Scope) -> Vec<(OpenId, OpenFile)> {
        let mut opens = self.all();
        opens.retain(|(_, open)| scope.has(open.file));
        opens.sort_unstable_by_key(|(id, _)| *id);
        opens
    }

    /// The daemon's current ID for an open.
    pub(crate) fn id_there(&self, id: OpenId) -> Option<OpenId> {
        self.table.lock().opens.get(&id)?.there
    }

    /// Sets the daemon's current ID for an open. Returns `false` if the open was closed meanwhile.
    pub(crate) fn settle(&self, id: OpenId, there: Option<OpenId>) -> bool {
        match self.table.lock().opens.get_mut(&id) {
            Some(open) => {
                open.there = there;
                true
            }
            None => false,
        }
    }

    /// Makes every later use of the file's current opens fail, because an acknowledged write or lock is lost.
    pub(crate) fn lose(&self, file: FileId) {
        for open in self.table.lock().opens.values_mut().filter(|open| open.file == file) {
            open.is_lost = true;
        }
    }

    /// Like [`Self::lose`], for the opens that `is_lost` picks.
    pub(crate) fn lose_where(&self, is_lost: impl Fn(&OpenFile) -> bool) {
        for open in self.table.lock().opens.values_mut().filter(|open| is_lost(open)) {
            open.is_lost = true;
        }
    }

    /// Records that the opens that `has_lost` picks have lost a lock or a share reservation.
    pub(crate) fn revoke_where(&self, has_lost: impl Fn(&OpenFile) -> bool) {
        let Table { opens, revoked, .. } = &mut *self.table.lock();
        let picked = opens.iter().filter(|(_, open)| open.handle.is_none() && has_lost(open));
        revoked.extend(picked.map(|(id, _)| *id));
    }

    /// See [`vfs::Vfs::revoked_opens`].
    pub(crate) fn revoked(&self) -> Vec<(ClientId, OpenId)> {
        let Table { opens, revoked, .. } = &mut *self.table.lock();
        revoked.retain(|id| opens.contains_key(id));
        revoked.iter().filter_map(|id| Some((opens.get(id)?.client, *id))).collect()
    }

    /// Whether any of [`Self::revoked`] is an open of `client`.
    pub(crate) fn has_revoked(&self, client: ClientId) -> bool {
        self.revoked().iter().any(|(other, _)| *other == client)
    }

    /// Records that these clients have lost their opens in `scope`. Returns the clients that had some.
    pub(crate) fn orphan(&self, clients: &HashSet<ClientId>, scope: &Scope) -> HashSet<ClientId> {
        let mut table = self.table.lock();
        let opens =
            table.opens.values_mut().filter(|open| clients.contains(&open.client) && scope.has(open.file));
        opens.filter_map(|open| open.there.take().map(|_| open.client)).collect()
    }

    pub(crate) fn is_open_for_writing(&self, file: FileId) -> bool {
        self.table
            .lock()
            .opens
            .values()
            .any(|open| open.file == file && open.access.write && !open.is_closing)
    }

    /// Whether any open of the file is lost.
    pub(crate) fn has_lost(&self, file: FileId) -> bool {
        self.table
            .lock()
            .opens
            .values()
            .any(|open| open.file == file && (open.is_lost || open.there.is_none()))
    }

    /// Records that a buffered write will never reach the file. As on Linux, every open of the file gets the
    /// error.
    pub(crate) fn note_loss(&self, file: FileId, why: FsError) {
        for open in self.table.lock().opens.values_mut().filter(|open| open.file == file) {
            open.loss = Some(why);
        }
    }

    pub(crate) fn take_loss(&self, id: OpenId) -> FsResult<()> {
        self.table.lock().opens.get_mut(&id).and_then(|open| open.loss.take()).map_or(Ok(()), Err)
    }

    /// Fails if this open, or anything acknowledged through it, is lost.
    pub(crate) fn is_whole(&self, id: OpenId) -> FsResult<()> {
        match self.table.lock().opens.get(&id) {
            Some(OpenFile { there: None, .. } | OpenFile { is_lost: true, .. }) => Err(FsError::Io),
            _ => Ok(()),
        }
    }

    pub(crate) fn forget_client(&self, client: ClientId) {
        self.table.lock().opens.retain(|_, open| open.client != client);
    }

    /// See [`vfs::Vfs::lend_open`].
    pub(crate) fn lend(&self, mut id: OpenId) -> Option<OpenId> {
        self.there(&mut id).ok()?;
        (id >= LENT_MIN).then_some(id)
    }

    fn there(&self, id: &mut OpenId) -> FsResult<()> {
        let table = self.table.lock();
        let open = table.opens.get(id).ok_or(FsError::BadOpen)?;
        *id = open.there.filter(|_| !open.is_lost).ok_or(FsError::Io)?;
        Ok(())
    }

    /// Replaces the open IDs in a request with the daemon's current ones.
    pub(crate) fn translate(&self, request: &mut Request) -> FsResult<()> {
        let mut opens: [Option<&mut OpenId>; 2] = [None, None];
        // An ID that another session has lent is the daemon's already.
        let is_own = |id: &&mut OpenId| **id < LENT_MIN;
        match request {
            Request::SetAttrOf(request) => opens[0] = request.open.as_mut(),
            Request::Read(request) => opens[0] = request.open.as_mut().filter(is_own),
            Request::Write(request) => opens[0] = request.open.as_mut().filter(is_own),
            Request::ReadLayout(request) => opens[0] = request.open.as_mut().filter(is_own),
            Request::GrantWrite(request) => opens[0] = request.open.as_mut().filter(is_own),
            Request::WriteDirect(request) => opens[0] = request.open.as_mut().filter(is_own),
            Request::Allocate(request) => opens[0] = request.open.as_mut(),
            Request::Lock(request) => opens[0] = request.open.as_mut(),
            Request::Reopen(request) => opens[0] = Some(&mut request.open),
            // An open that has lost a write or a lock can still be closed.
            Request::Close(Close { open })
            | Request::UseHandle(UseHandle { open, op: HandleOp::Close | HandleOp::Forget, .. }) => {
                let there = self.table.lock().opens.get(open).and_then(|open| open.there);
                *open = there.ok_or(FsError::BadOpen)?;
            }
            Request::UseHandle(request) => opens[0] = Some(&mut request.open),
            Request::NameHandle(request) => opens[0] = Some(&mut request.open),
            Request::CloneRange(request) => {
                opens = [request.from_open.as_mut(), request.to_open.as_mut()];
            }
            Request::Filesystem(_)
            | Request::StatFs(_)
            | Request::Lookup(_)
            | Request::Find(_)
            | Request::LookupParent(_)
            | Request::GetAttr(_)
            | Request::Access(_)
            | Request::Mkdir(_)
            | Request::Symlink(_)
            | Request::Mknod(_)
            | Request::ReadLink(_)
            | Request::Link(_)
            | Request::Unlink(_)
            | Request::Rmdir(_)
            | Request::Rename(_)
            | Request::ReadDir(_)
            | Request::Open(_)
            | Request::Commit(_)
            | Request::Seek(_)
            | Request::GetXattr(_)
            | Request::SetXattr(_)
            | Request::ListXattr(_)
            | Request::RemoveXattr(_)
            | Request::Stage(_)
            | Request::Put(_)
            | Request::List(_)
            | Request::System(_)
            | Request::GetSystem(_)
            | Request::SetSystem(_)
            | Request::Retain(_)
            | Request::SetGuard(_)
            | Request::TestLock(_)
            | Request::ReleaseOwner(_)
            | Request::EndClient(_)
            | Request::KeepClient(_)
            | Request::KeptClients(_)
            | Request::Reclaimed(_)
            | Request::ForgetRequests(_)
            | Request::LookupFolded(_)
            | Request::RemoveIf(_)
            | Request::AdoptClients(_)
            | Request::OpenHandle(_)
            | Request::PollBreaks(_)
            | Request::ListHolders(_)
            | Request::CheckName(_)
            | Request::LookupPath(_)
            | Request::StatHandle(_)
            | Request::QueryProgress(_)
            | Request::CreateStream(_)
            | Request::ListStreams(_)
            | Request::UseWatcher(_)
            | Request::Tmpfile(_)
            | Request::NoteRead(_) => {}
        }
        opens.into_iter().flatten().try_for_each(|open| self.there(open))
    }
}
