//! The stored list of sessions with several owners.
//!
//! Each owner keeps a registry of its own and fences by itself. The first owner stores the sessions that all of
//! them list, so a fence at any owner keeps the session from replaying anywhere in the next tenure.

use super::{MountRegistry, Mounts, SaveMounts, cluster_content, parse_cluster};
use frontend::owners::{OwnerCall, Owners, Topic};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::sync::Mutex;
use types::FsError;
use vfs::{ClientId, OwnerId};

/// A message to the first owner.
#[derive(Serialize, Deserialize)]
enum ListCall {
    /// Asks for the text that the previous tenure left.
    Load,
    /// Replaces the list of one owner. Returns once the result is stored.
    Save(OwnerId, String),
}

impl OwnerCall for ListCall {
    const TOPIC: Topic = Topic::SessionList;
    type Reply = Option<String>;
}

/// The lists of all owners.
struct Lists {
    /// The sessions and, among them, the heads; by [`OwnerId`].
    of_owners: Vec<(Mounts, BTreeSet<ClientId>)>,
    /// The stored text, if it is certain.
    stored: Option<String>,
    save: SaveMounts,
}

impl Lists {
    async fn replace(&mut self, owner: OwnerId, text: &str) -> Result<(), FsError> {
        let list = self.of_owners.get_mut(usize::from(owner.0)).ok_or(FsError::Invalid)?;
        *list = parse_cluster(text).ok_or(FsError::Invalid)?;
        let (mut sessions, heads) = list.clone();
        sessions.retain(|session, _| self.of_owners.iter().all(|(listed, _)| listed.contains_key(session)));
        let text = cluster_content(&sessions, &heads);
        if self.stored.take().as_ref() != Some(&text) {
            (self.save)(text.clone()).await.map_err(|error| {
                tracing::debug!(%error, "cannot store the cluster's list of sessions");
                FsError::Delay
            })?;
        }
        self.stored = Some(text);
        Ok(())
    }
}

impl MountRegistry {
    /// Like [`MountRegistry::replicated`], for one of a tenure's `owners`. Only the first uses `stored` and `save`.
    ///
    /// # Errors
    /// `stored` has an unknown version, or the tenure is ending.
    #[env::boxed]
    pub async fn among(owners: &Owners, stored: Option<&str>, save: SaveMounts) -> io::Result<MountRegistry> {
        if owners.is_alone() {
            return MountRegistry::replicated(stored, save);
        }
        let lists = owners.is_first().then(|| {
            // Each owner refuses a text that cannot be parsed.
            let list = stored.and_then(parse_cluster).unwrap_or_default();
            let (of_owners, stored) = (vec![list; owners.map().count()], stored.map(str::to_owned));
            let lists = Arc::new(Mutex::new(Lists { of_owners, stored: stored.clone(), save }));
            let weak = Arc::downgrade(&lists);
            owners.handle(move |call: ListCall| {
                let (lists, stored) = (weak.upgrade(), stored.clone());
                async move {
                    let lists = lists.ok_or(FsError::Uncertain)?;
                    match call {
                        ListCall::Load => Ok(stored),
                        ListCall::Save(owner, text) => {
                            lists.lock().await.replace(owner, &text).await.map(|()| None)
                        }
                    }
                }
            });
            lists
        });
        let stored = owners.call(OwnerId::FIRST, ListCall::Load).await.map_err(io::Error::other)?;
        let caller = owners.clone();
        let save: SaveMounts = Arc::new(move |text| {
            // The registry keeps them, not the handler: `save` may hold `owners`.
            let _lists = &lists;
            let (owners, call) = (caller.clone(), ListCall::Save(caller.own(), text));
            Box::pin(
                async move { owners.call(OwnerId::FIRST, call).await.map(drop).map_err(io::Error::other) },
            )
        });
        let mut registry = MountRegistry::replicated(stored.as_deref(), save)?;
        registry.owners = owners.clone();
        Ok(registry)
    }

    /// The owners that share the list.
    pub(crate) fn owners(&self) -> &Owners {
        &self.owners
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use crate::sessions::owners::SessionCall;
    use types::Slot;
    use vfs::OwnerMap;

    #[tokio::test]
    async fn a_session_is_stored_only_while_all_owners_list_it() {
        let map = OwnerMap::new(vec![1, 2], vec![(Slot(0), OwnerId(0)), (Slot(1), OwnerId(1))]).unwrap();
        let (owners, texts) = (Owners::in_process(&map), Arc::new(parking_lot::Mutex::new(Vec::new())));
        owners.iter().for_each(|owners| owners.handle(|_: SessionCall| async { Ok(true) }));
        let saved = texts.clone();
        let save: SaveMounts = Arc::new(move |text| {
            saved.lock().push(text);
            Box::pin(async { Ok(()) })
        });
        let before = cluster_content(&Mounts::from([(ClientId(1), None)]), &BTreeSet::new());
        let first = MountRegistry::among(&owners[0], Some(&before), save.clone()).await.unwrap();
        let second = MountRegistry::among(&owners[1], None, save).await.unwrap();
        let stored = || -> Vec<u128> {
            let text = texts.lock().last().cloned().unwrap_or_else(|| before.clone());
            parse_cluster(&text).unwrap().0.into_keys().map(|client| client.0).collect()
        };
        assert!(second.may_return(ClientId(1)));
        second.enter(ClientId(2), None, true).await.unwrap();
        first.enter(ClientId(2), None, true).await.unwrap();
        assert_eq!((stored(), texts.lock().len()), (vec![1, 2], 1));

        second.pass(ClientId(1)).await.unwrap();
        assert_eq!(stored(), [2]);
        first.pass(ClientId(1)).await.unwrap();
        first.caught_up(ClientId(1), None, first.passed(ClientId(1)).unwrap()).await.unwrap();
        assert_eq!(stored(), [2], "the second owner's fence stands");
        second.caught_up(ClientId(1), None, second.passed(ClientId(1)).unwrap()).await.unwrap();
        assert_eq!(stored(), [1, 2]);
    }
}
