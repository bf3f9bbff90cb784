//! A session's connection to one share, and the handles opened through it.

use crate::open::Open;
use crate::ops::pipe::OpenPipe;
use crate::server::Server;
use parking_lot::Mutex;
use serve::{Share, Shares};
use smb_wire::request::HandleId;
use smb_wire::{SmbResult, Status};
use std::collections::HashMap;
use std::sync::Arc;
use types::FileId;

/// A share of files, as it was at TREE_CONNECT.
pub(crate) struct Disk {
    pub(crate) share: Share,
    pub(crate) root: FileId,
}

#[derive(Clone)]
pub(crate) enum Handle {
    File(Arc<Open>),
    Pipe(Arc<OpenPipe>),
}

pub(crate) struct Tree {
    /// `None` for IPC$.
    pub(crate) disk: Option<Disk>,
    /// For IPC$, the user whose view of the shares it gives.
    pub(crate) pipe_user: String,
    pub(crate) apple: crate::apple::Negotiated,
    /// `None` once the tree is disconnected.
    handles: Mutex<Option<HashMap<HandleId, Handle>>>,
}

impl Tree {
    pub(crate) fn new(disk: Option<Disk>) -> Tree {
        Tree {
            disk,
            pipe_user: String::new(),
            apple: Default::default(),
            handles: Mutex::new(Some(HashMap::new())),
        }
    }

    /// IPC$.
    pub(crate) fn pipes(user: &str) -> Tree {
        Tree { pipe_user: user.to_owned(), ..Tree::new(None) }
    }

    pub(crate) fn disk(&self) -> SmbResult<&Disk> {
        self.disk.as_ref().ok_or(Status::INVALID_DEVICE_REQUEST)
    }

    /// Whether the share was changed or removed.
    pub(crate) fn is_revoked(&self, shares: &Shares) -> bool {
        self.disk.as_ref().is_some_and(|disk| shares.get(&disk.share.name).as_ref() != Some(&disk.share))
    }

    pub(crate) fn handle(&self, id: HandleId) -> SmbResult<Handle> {
        self.handles.lock().as_ref().and_then(|handles| handles.get(&id).cloned()).ok_or(Status::FILE_CLOSED)
    }

    /// Fails if the tree was disconnected meanwhile; the caller then closes the open.
    pub(crate) fn add(&self, id: u64, handle: Handle) -> SmbResult<HandleId> {
        let id = HandleId { persistent: id, volatile: id };
        self.handles.lock().as_mut().ok_or(Status::NETWORK_NAME_DELETED)?.insert(id, handle);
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
