//! A directory in a snapshot as a read-only bucket.
//!
//! Nothing can be stored with that directory, so its owner is in the table of published buckets. The policy and ACLs
//! that it had at the time of the snapshot do not count: they may have been withdrawn since.

use crate::bucket::Bucket;
use crate::error::from_fs;
use crate::head::Head;
use crate::published::Location;
use crate::records::{BucketRecord, Ownership, Versioning};
use s3s::S3Result;
use types::{Cred, FileId, FsError, Name};
use vfs::{GetAttr, Lookup};

/// The snapshot that a bucket shows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InSnapshot {
    /// The snapshot's name.
    pub name: String,
    /// The only account that may read the bucket.
    pub owner: String,
}

impl Head {
    /// The root of a snapshot of the filesystem whose root is `live`.
    pub(crate) async fn root_of_snapshot(&self, live: FileId, name: &str) -> S3Result<Option<FileId>> {
        let Ok(name) = Name::new(name.to_owned()) else { return Ok(None) };
        let dir = FileId { fs: live.fs.listing(), ..live };
        match self.0.vfs.lookup(&self.files(Cred::root()).ctx, Lookup { dir, name }).await {
            Err(FsError::NotFound | FsError::Stale) => Ok(None),
            found => Ok(Some(found.map_err(from_fs)?.attr.file)),
        }
    }

    /// `None` if the snapshot or the owner no longer exists.
    pub(crate) async fn snapshot_bucket(
        &self,
        name: &str,
        dir: FileId,
        location: &Location,
    ) -> S3Result<Option<Bucket>> {
        let owner = location.snapshot.as_ref().map(|snapshot| &snapshot.owner);
        let Some(owner) = self.0.accounts.only(|account| Some(&account.name) == owner) else {
            return Ok(None);
        };
        let attr = match self.0.vfs.getattr(&self.files(Cred::root()).ctx, GetAttr { file: dir }).await {
            Err(FsError::Stale) => return Ok(None),
            found => found.map_err(from_fs)?.attr,
        };
        let record = BucketRecord {
            owner: owner.canonical_id.clone(),
            owner_name: owner.display_name.clone(),
            created: attr.btime.seconds,
            versioning: Versioning::Never,
            ownership: Ownership::BucketOwnerEnforced,
            lock: false,
            location: String::new(),
        };
        let (name, published_at, warnings) =
            (name.to_owned(), Some(location.clone()), self.0.warnings.clone());
        Ok(Some(Bucket { name, dir, attr, record, published_at, values: Vec::new(), warnings }))
    }
}
