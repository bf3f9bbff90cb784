//! Buckets that an administrator has made of directories outside `s3.root`, in any filesystem.
//!
//! A table maps their names to paths. All else is as for any bucket: settings are system attributes of the directory,
//! and versions and uploads are in the hidden system directory of its filesystem.

use crate::bucket::Bucket;
use crate::error::from_fs;
use crate::head::Head;
use crate::records::{BucketRecord, Ownership, Versioning, decode, encode, name, of_bucket};
use crate::walk::Walk;
use parking_lot::RwLock;
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{AccessMask, Cred, FileId, FileKind, FsError, Name};

/// Where a bucket's directory is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location {
    /// The filesystem.
    pub filesystem: String,
    /// `/` or `/a/b`.
    pub path: String,
    /// Set if the bucket is that directory as it was in a snapshot.
    pub snapshot: Option<crate::InSnapshot>,
}

/// The published directories by bucket name; shared, and replaced as a whole.
#[derive(Clone, Debug, Default)]
pub struct Published(Arc<RwLock<BTreeMap<String, Location>>>);

impl Published {
    /// Puts another table in force.
    pub fn replace(&self, buckets: impl IntoIterator<Item = (String, Location)>) {
        *self.0.write() = buckets.into_iter().collect();
    }

    pub(crate) fn get(&self, name: &str) -> Option<Location> {
        self.0.read().get(name).cloned()
    }

    /// The locations by bucket name.
    #[must_use]
    pub fn all(&self) -> BTreeMap<String, Location> {
        self.0.read().clone()
    }
}

/// A bucket as administrators see it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BucketSummary {
    /// Its name.
    pub name: String,
    /// Its directory.
    pub location: Location,
    /// The account that owns it; `None` if the directory has been moved or removed.
    pub owner: Option<String>,
    /// Whether an administrator has published it, rather than an S3 client created it.
    pub is_published: bool,
}

/// Why a directory cannot become a bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PublishError {
    /// The request cannot be met as it is.
    Refused(String),
    /// The file system has failed.
    Failed(String),
}

impl From<s3s::S3Error> for PublishError {
    fn from(error: s3s::S3Error) -> PublishError {
        PublishError::Failed(error.message().unwrap_or(error.code().as_str()).to_owned())
    }
}

/// Whether these system attributes are those of a bucket's directory.
#[must_use]
pub fn is_bucket(values: &[(types::Name, vfs::SystemValue)]) -> bool {
    crate::bucket::find(values, of_bucket::RECORD).is_some()
}

impl Head {
    /// The directories from the root of the filesystem to a location; `None` if it leads to no directory.
    pub(crate) async fn way_to(&self, location: &Location) -> S3Result<Option<Vec<FileId>>> {
        let files = self.files(Cred::root());
        let request = vfs::Filesystem { name: location.filesystem.clone() };
        let mut dir = match self.0.vfs.filesystem(&files.ctx, request).await {
            Err(FsError::NotFound) => return Ok(None),
            found => found.map_err(from_fs)?.root,
        };
        if let Some(snapshot) = &location.snapshot {
            let Some(root) = self.root_of_snapshot(dir, &snapshot.name).await? else { return Ok(None) };
            dir = root;
        }
        let mut way = vec![dir];
        for part in location.path.split('/').filter(|part| !part.is_empty()) {
            let Ok(part) = Name::new(part.to_owned()) else { return Ok(None) };
            match files.find(dir, &part).await? {
                Some(attr) if attr.kind == FileKind::Directory => dir = attr.file,
                _ => return Ok(None),
            }
            way.push(dir);
        }
        Ok(Some(way))
    }

    /// The bucket at a published location, if its directory is still there.
    pub(crate) async fn published_bucket(&self, name: &str, location: &Location) -> S3Result<Option<Bucket>> {
        match (self.way_to(location).await?.and_then(|mut way| way.pop()), &location.snapshot) {
            (Some(dir), None) => self.bucket_at(name, dir).await,
            (Some(dir), Some(_)) => self.snapshot_bucket(name, dir, location).await,
            (None, _) => Ok(None),
        }
    }

    /// All published buckets whose directories are there, in the order of their names.
    pub(crate) async fn published_buckets(&self) -> S3Result<Vec<Bucket>> {
        let mut buckets = Vec::new();
        for (name, location) in self.0.config.published.all() {
            buckets.extend(self.published_bucket(&name, &location).await?);
        }
        Ok(buckets)
    }

    /// The directories above a bucket's, from the root of its filesystem.
    pub(crate) async fn way_above(&self, bucket: &Bucket) -> S3Result<Vec<FileId>> {
        let Some(location) = &bucket.published_at else { return self.way_to_buckets().await };
        let mut way = self.way_to(location).await?.unwrap_or_default();
        if way.pop() == Some(bucket.dir) { Ok(way) } else { Err(s3_error!(NoSuchBucket)) }
    }

    pub(crate) async fn summaries(&self) -> S3Result<Vec<BucketSummary>> {
        let (config, mut all) = (&self.0.config, BTreeMap::new());
        if let Some(dir) = self.existing_buckets().await? {
            let mut walk = Walk::new(self.files(Cred::root()), dir, Some(name(of_bucket::RECORD)), b"", 1000);
            while let Some(found) = walk.next().await? {
                walk.skip();
                let record = found.entry.value.and_then(|value| decode::<BucketRecord>(&value.value));
                let (Some(own), Some(record)) = (found.path.strip_suffix(b"/"), record) else { continue };
                let name = String::from_utf8_lossy(own).into_owned();
                let path = format!("{}/{name}", config.root.trim_end_matches('/'));
                let location = Location { filesystem: config.filesystem.clone(), path, snapshot: None };
                let owner = Some(record.owner_name);
                all.insert(name.clone(), BucketSummary { name, location, owner, is_published: false });
            }
        }
        for (name, location) in config.published.all() {
            let owner = self.published_bucket(&name, &location).await?.map(|bucket| bucket.record.owner_name);
            all.insert(name.clone(), BucketSummary { name, location, owner, is_published: true });
        }
        Ok(all.into_values().collect())
    }

    /// See [`crate::Server::prepare_bucket`].
    pub(crate) async fn prepare(
        &self,
        bucket: &str,
        location: &Location,
        owner: Option<&str>,
    ) -> Result<String, PublishError> {
        let refuse = |why: String| Err(PublishError::Refused(why));
        if !s3s::path::check_bucket_name(bucket) || bucket.contains(".-") || bucket.contains("-.") {
            return refuse("a bucket name has 3 to 63 lower-case letters, digits, dots and hyphens".into());
        }
        let way = self.way_to(location).await?.unwrap_or_default();
        let Some((&dir, above)) = way.split_last() else {
            if let Some(snapshot) = &location.snapshot {
                return refuse(format!("there is no snapshot {} with that directory", snapshot.name));
            }
            if location.path.split('/').any(|part| part == types::SNAPSHOTS_NAME) {
                return refuse("name the snapshot with --snapshot, not in the path".into());
            }
            return refuse("the directory has been removed".into());
        };
        if above.last().is_some() && above.last().copied() == self.existing_buckets().await? {
            let root = &self.0.config.root;
            return refuse(format!(
                "a directory in {root} becomes a bucket when its owner creates it through S3"
            ));
        }
        if let Some(found) = self.directory_of(bucket).await?
            && self.bucket_at(bucket, found.file).await?.is_some()
        {
            return refuse(format!("an S3 client has created a bucket {bucket} already"));
        }
        let published = self.published_buckets().await?;
        if let Some(other) = published.iter().find(|other| other.dir == dir && other.name != bucket) {
            return refuse(format!("the directory is the bucket {} already", other.name));
        }
        let (root, there) = (self.files(Cred::root()), self.bucket_at(bucket, dir).await?);
        let account = match (owner, &there) {
            (None, Some(there)) if location.snapshot.is_some() => {
                self.0.accounts.only(|account| account.canonical_id == there.record.owner)
            }
            (None, Some(there)) => return Ok(there.record.owner_name.clone()),
            (Some(owner), _) => self.0.accounts.only(|account| account.name == owner),
            (None, None) => {
                let uid = root.kept(dir).await.map_err(from_fs)?.attr.uid;
                let owns =
                    self.0.accounts.only(|account| account.cred.as_ref().is_some_and(|cred| cred.uid == uid));
                owns.or_else(|| self.0.accounts.only(|_| true))
            }
        };
        let Some(account) = account else {
            return refuse(match owner {
                Some(owner) => format!("there is no S3 account {owner}: create a key for it first"),
                None => "name the S3 account that is to own the bucket with --owner".into(),
            });
        };
        let (owner, owner_name) = (account.canonical_id.clone(), account.display_name.clone());
        let stored = there.as_ref().and_then(|there| decode::<BucketRecord>(there.value(of_bucket::RECORD)?));
        let access = self.0.vfs.access(&root.ctx, vfs::Access { file: dir, mask: AccessMask::WRITE }).await;
        let is_read_only = access.is_ok_and(|reply| !reply.granted.contains(AccessMask::WRITE));
        match there {
            _ if location.snapshot.is_some() => {}
            _ if stored.as_ref().is_some_and(|stored| stored.owner == owner) => {}
            Some(there) if is_read_only && there.record.owner == owner => {}
            _ if is_read_only => {
                return refuse(
                    "the directory is read-only: a replica has only its source's buckets and owners".into(),
                );
            }
            Some(there) => {
                // The old owner's grants must not let others act as the new owner's user.
                for grants in [of_bucket::POLICY, of_bucket::ACL] {
                    self.keep_with(&there, grants, None).await?;
                }
                let give = |record: &mut BucketRecord| {
                    (record.owner, record.owner_name) = (owner.clone(), owner_name.clone());
                    Ok(())
                };
                self.change_record(&there, give).await?;
            }
            None => {
                let record = BucketRecord {
                    owner,
                    owner_name,
                    created: self.now().seconds,
                    versioning: Versioning::Never,
                    ownership: Ownership::Unset,
                    lock: false,
                    location: String::new(),
                };
                root.keep_if(dir, name(of_bucket::RECORD), encode(&record), None).await.map_err(from_fs)?;
            }
        }
        Ok(account.name.clone())
    }
}
