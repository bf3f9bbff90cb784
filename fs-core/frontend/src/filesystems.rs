//! Creates and lists filesystems.

use crate::{Frontend, propose};
use env::Random;
use map::OrderedMap;
use namespace::queries::{Answer, accounts, highest_id};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use types::{FsError, FsId, Slot};

/// Inodes in one step of a scan for ids, and the pause that leaves the processor to clients.
const SCAN_STEP: usize = 1024;
const SCAN_PAUSE: Duration = Duration::from_millis(2);
const SCAN_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Waits for a shard that has no owner, so that a fail-over does not make a long scan begin again.
async fn scan_step<T>(
    frontend: &Frontend,
    query: impl Fn(&dyn OrderedMap) -> Answer<T> + Copy,
) -> Result<T, FsError> {
    loop {
        match frontend.query_stale(query).await {
            Err(FsError::Delay) => {}
            done => return done,
        }
        tokio::time::sleep(SCAN_RETRY_PAUSE).await;
    }
}

impl Frontend {
    /// Finds the filesystem `name`, or creates it with a root owned by the superuser.
    ///
    /// # Errors
    /// Any error from the shard.
    #[env::boxed]
    pub async fn make_filesystem(&self, name: &str, random: &dyn Random) -> Result<types::FsId, FsError> {
        self.make_filesystem_for(types::Cred::root(), name, random).await
    }

    /// Finds the filesystem `name`, or makes it with a root that belongs to `owner`.
    ///
    /// # Errors
    /// Those of the shard.
    #[env::boxed]
    pub async fn make_filesystem_for(
        &self,
        owner: types::Cred,
        name: &str,
        random: &dyn Random,
    ) -> Result<types::FsId, FsError> {
        let mut hash_key = [0; 16];
        random.fill(&mut hash_key);
        if let Some((_, fs)) = self.filesystems().await?.into_iter().find(|(known, _)| known == name) {
            return Ok(fs);
        }
        let action = namespace::Action::MakeFilesystem { name: name.to_owned(), hash_key };
        match self.propose_as(owner, types::FsId(0), action).await? {
            namespace::Reply::Filesystem(fs) => {
                self.note_new_filesystem().await;
                Ok(fs)
            }
            reply => Err(propose::unexpected(&reply)),
        }
    }

    /// Includes a filesystem that was just created in `statfs` and in its tenant's quota.
    pub(crate) async fn note_new_filesystem(&self) {
        self.peers().announce_filesystem().await;
        // The background task does this too, and repeats it if it fails.
        let _ = Box::pin(self.quotas().meter_tenants()).await;
    }

    /// For each filesystem by name, the highest id within `ids` that is an owner or in an ACL there or in its snapshots.
    /// It reads all inodes, also those of a deleted filesystem that has clones.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn highest_ids(&self, ids: Range<u32>) -> Result<Vec<(String, u32)>, FsError> {
        let (mut highest, mut next) = (BTreeMap::<FsId, Option<u32>>::new(), Some(Slot(0)));
        while let Some(from) = next
            && let Some(slot) = scan_step(self, |map| accounts::used_slot(map, from)).await?
        {
            for fs in scan_step(self, |map| accounts::filesystems_in(map, slot)).await? {
                let mut spans = highest_id::spans(fs, slot).to_vec();
                while let Some(span) = spans.pop() {
                    let (found, rest) =
                        scan_step(self, |map| highest_id::page(map, &span, &ids, SCAN_STEP)).await?;
                    let known = highest.entry(fs).or_default();
                    *known = found.max(*known);
                    if let Some(rest) = rest {
                        spans.push(rest);
                        tokio::time::sleep(SCAN_PAUSE).await;
                    }
                }
            }
            tokio::task::consume_budget().await;
            next = slot.0.checked_add(1).map(Slot);
        }
        let all = scan_step(self, namespace::queries::inode::filesystems).await?;
        Ok(all.into_iter().filter_map(|fs| Some((fs.name, (*highest.get(&fs.id)?)?))).collect())
    }

    /// Names of all filesystems.
    ///
    /// # Errors
    /// [`FsError::Io`].
    #[env::boxed]
    pub async fn filesystems(&self) -> Result<Vec<(String, types::FsId)>, FsError> {
        let found = self.query_stale(namespace::queries::inode::filesystems).await?;
        Ok(found.into_iter().filter(|fs| !fs.is_retired()).map(|fs| (fs.name, fs.id)).collect())
    }
}
