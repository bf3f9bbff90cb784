//! A session's connection to one share, and the handles opened through it.

use crate::attrs::READ_ONLY_ACCESS;
use crate::open::Open;
use crate::ops::link_stream::LinkStream;
use crate::ops::pipe::OpenPipe;
use crate::server::Server;
use parking_lot::Mutex;
use serve::Share;
use smb_wire::flags::access;
use smb_wire::request::HandleId;
use smb_wire::{SmbResult, Status};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use types::{FileId, Mode, Name};

/// A share of files.
pub(crate) struct Disk {
    /// As it holds for the user, with the user's `read_only` and home directory.
    pub(crate) share: Share,
    /// As the administrator has set it.
    pub(crate) definition: Share,
    pub(crate) root: FileId,
    /// The client has encrypted its TREE_CONNECT, or the reply has asked it to encrypt.
    pub(crate) is_encrypted: bool,
}

impl Disk {
    pub(crate) fn vetoes(&self, name: &Name) -> bool {
        crate::wildcard::is_vetoed(&self.share.options.veto, name)
    }

    /// The mode of a new file or directory, which is `usual` without a mask. A read-only file stays so.
    pub(crate) fn creation_mode(&self, is_directory: bool, usual: Mode) -> Mode {
        let (mask, widest) = match (is_directory, usual.0 & 0o200 != 0) {
            (true, _) => (self.share.options.directory_mask, 0o777),
            (false, true) => (self.share.options.create_mask, 0o666),
            (false, false) => (self.share.options.create_mask, 0o444),
        };
        mask.map_or(usual, |mask| Mode(mask & widest))
    }
}

fn can_change(open: &Open) -> bool {
    open.access & access::FILE_ALL & !READ_ONLY_ACCESS != 0
}

#[derive(Clone)]
pub(crate) enum Handle {
    File(Arc<Open>),
    Pipe(Arc<OpenPipe>),
    LinkStream(Arc<LinkStream>),
}

pub(crate) struct Tree {
    /// `None` for IPC$.
    pub(crate) disk: Option<Disk>,
    /// For IPC$, the user whose view of the shares it gives.
    pub(crate) pipe_user: String,
    pub(crate) apple: Arc<crate::apple::Negotiated>,
    /// `None` once the tree is disconnected.
    handles: Arc<Mutex<Option<HashMap<HandleId, Handle>>>>,
    /// The latest successor is read-only. A CREATE that began earlier must not add an open that can write.
    has_become_read_only: Arc<AtomicBool>,
}

impl Tree {
    pub(crate) fn new(disk: Option<Disk>) -> Tree {
        Tree {
            disk,
            pipe_user: String::new(),
            apple: Default::default(),
            handles: Arc::new(Mutex::new(Some(HashMap::new()))),
            has_become_read_only: Arc::default(),
        }
    }

    /// IPC$.
    pub(crate) fn pipes(user: &str) -> Tree {
        Tree { pipe_user: user.to_owned(), ..Tree::new(None) }
    }

    pub(crate) fn disk(&self) -> SmbResult<&Disk> {
        self.disk.as_ref().ok_or(Status::INVALID_DEVICE_REQUEST)
    }

    /// A tree with the same handles and other settings, and the opens that these forbid, which the caller closes.
    pub(crate) fn successor(&self, disk: Disk) -> (Tree, Vec<Arc<Open>>) {
        self.has_become_read_only.store(disk.share.read_only, Ordering::SeqCst);
        let mut lost = self.opens();
        lost.retain(|open| disk.share.read_only && can_change(open));
        self.release(|open| disk.share.read_only && can_change(open));
        let tree = Tree {
            disk: Some(disk),
            pipe_user: String::new(),
            apple: self.apple.clone(),
            handles: self.handles.clone(),
            has_become_read_only: self.has_become_read_only.clone(),
        };
        (tree, lost)
    }

    pub(crate) fn handle(&self, id: HandleId) -> SmbResult<Handle> {
        self.handles.lock().as_ref().and_then(|handles| handles.get(&id).cloned()).ok_or(Status::FILE_CLOSED)
    }

    /// Fails if the tree was disconnected or made read-only meanwhile; the caller then closes the open.
    pub(crate) fn add(&self, id: u64, handle: Handle) -> SmbResult<HandleId> {
        let id = HandleId { persistent: id, volatile: id };
        let mut handles = self.handles.lock();
        if self.has_become_read_only.load(Ordering::SeqCst)
            && matches!(&handle, Handle::File(open) if can_change(open))
        {
            return Err(Status::ACCESS_DENIED);
        }
        handles.as_mut().ok_or(Status::NETWORK_NAME_DELETED)?.insert(id, handle);
        Ok(id)
    }

    pub(crate) fn remove(&self, id: HandleId) -> SmbResult<Handle> {
        self.handles.lock().as_mut().and_then(|handles| handles.remove(&id)).ok_or(Status::FILE_CLOSED)
    }

    pub(crate) fn opens(&self) -> Vec<Arc<Open>> {
        let file = |handle: &Handle| if let Handle::File(open) = handle { Some(open.clone()) } else { None };
        self.handles.lock().iter().flat_map(HashMap::values).filter_map(file).collect()
    }

    /// Gives up the opens that `takes` has taken over.
    pub(crate) fn release(&self, takes: impl Fn(&Arc<Open>) -> bool) {
        if let Some(handles) = self.handles.lock().as_mut() {
            handles.retain(|_, handle| !matches!(handle, Handle::File(open) if takes(open)));
        }
    }

    pub(crate) async fn close(&self, server: &Server) {
        let handles = self.handles.lock().take().unwrap_or_default();
        let opens: Vec<Arc<Open>> = handles
            .into_values()
            .filter_map(|handle| if let Handle::File(open) = handle { Some(open) } else { None })
            .collect();
        // First all of them, so that no blocked lock of one is granted by the close of another.
        opens.iter().for_each(|open| open.mark_closed());
        for open in opens {
            if let Err(status) = open.close(server).await {
                tracing::warn!(file = %open.file, ?status, "closing the file of a departed SMB client failed");
            }
        }
    }
}
