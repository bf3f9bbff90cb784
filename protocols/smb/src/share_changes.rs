//! Applies the changes of a share, and of a user's groups, to the trees that are connected.
//!
//! A tree ends only if its user or address is no longer admitted, its directory is another, or its client must begin to
//! encrypt. Otherwise a tree with the new settings and the same handles takes its place.

use crate::admission::admits_address;
use crate::durable;
use crate::server::Server;
use crate::session::Session;
use crate::tree::{Disk, Tree};
use serve::Share;
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use types::Cred;

impl Session {
    /// The tree with the settings that now hold for the user.
    pub(crate) async fn current_tree(&self, server: &Server, id: u32, cred: &Cred) -> SmbResult<Arc<Tree>> {
        let tree = self.tree(id)?;
        let Some(old) = &tree.disk else { return Ok(tree) };
        let Some(definition) = server.config.shares.get(&old.share.name) else {
            return self.revoke(server, id).await;
        };
        let is_changed = definition != old.definition;
        let share = match server.config.view_of(&definition, &self.user, cred).await {
            Err(Status::ACCESS_DENIED) if is_changed => return self.revoke(server, id).await,
            share => share?,
        };
        if !is_changed && share.read_only == old.share.read_only {
            return Ok(tree);
        }
        if (&share.filesystem, &share.path) != (&old.share.filesystem, &old.share.path)
            || !self.reaches(server, &share)
        {
            return self.revoke(server, id).await;
        }
        if share.options.require_encryption && !old.is_encrypted {
            // Only TREE_CONNECT can ask the client to encrypt. It gets its durable opens back then.
            tree.release(|open| self.suite.cipher.is_some() && server.durables.preserve(open));
            return self.revoke(server, id).await;
        }
        let disk = Disk { share, definition, root: old.root, is_encrypted: old.is_encrypted };
        let (successor, lost) = {
            let mut trees = self.trees.lock();
            let place =
                trees.as_mut().and_then(|trees| trees.get_mut(&id)).ok_or(Status::NETWORK_NAME_DELETED)?;
            // Another request has been faster, and may have seen newer settings.
            if !Arc::ptr_eq(place, &tree) {
                return Err(Status::RETRY);
            }
            let (successor, lost) = tree.successor(disk);
            *place = Arc::new(successor);
            (place.clone(), lost)
        };
        lost.iter().for_each(|open| open.mark_closed());
        for open in lost {
            Box::pin(durable::close(server, &open)).await;
        }
        Ok(successor)
    }

    /// Brings the trees of an idle client up to date.
    pub(crate) async fn review_trees(&self, server: &Server, cred: Option<&Cred>) {
        let trees = self.trees.lock().clone().unwrap_or_default();
        for (id, tree) in trees {
            let Some(disk) = &tree.disk else { continue };
            match (server.config.shares.get(&disk.share.name), cred) {
                (None, _) => self.end_tree(server, id).await,
                (Some(now), Some(cred)) if now != disk.definition => {
                    // After a failure the tree has ended, or the next review tries again.
                    let _ = self.current_tree(server, id, cred).await;
                }
                _ => {}
            }
        }
    }

    /// Whether the share admits the address of one of the session's channels.
    fn reaches(&self, server: &Server, share: &Share) -> bool {
        share.options.clients.is_empty()
            || server.channels_of(self).iter().any(|channel| admits_address(share, channel.peer.ip()))
    }

    async fn revoke(&self, server: &Server, id: u32) -> SmbResult<Arc<Tree>> {
        Box::pin(self.end_tree(server, id)).await;
        Err(Status::NETWORK_NAME_DELETED)
    }
}
