//! A bucket: a directory below the one that buckets are in, with what is kept with it.

use crate::account::Account;
use crate::acl::{Acl, Of};
use crate::error::{from_fs, slow_down};
use crate::files::Files;
use crate::head::Head;
use crate::object::Object;
use crate::records::{self, BucketRecord, Versioning, decode, encode, of_bucket};
use bytes::Bytes;
use s3s::{S3Result, s3_error};
use types::{Attr, Cred, FileId, FsError, Mode, Name};
use vfs::SystemValue;

/// How often a change is tried again that others have come in the way of.
pub(crate) const CHANGE_TRIES: usize = 64;

/// A bucket as it is now.
#[derive(Clone)]
pub(crate) struct Bucket {
    pub(crate) name: String,
    pub(crate) dir: FileId,
    pub(crate) attr: Attr,
    pub(crate) record: BucketRecord,
    /// Where an administrator has published it; `None` below `s3.root`.
    pub(crate) published_at: Option<crate::Location>,
    pub(crate) values: Vec<(Name, SystemValue)>,
    pub(crate) warnings: std::sync::Arc<crate::warnings::Warnings>,
}

impl Bucket {
    pub(crate) fn owner(&self) -> Of<'_> {
        Of { id: &self.record.owner, name: &self.record.owner_name }
    }

    pub(crate) fn is_owned_by(&self, caller: Option<&Account>) -> bool {
        caller.is_some_and(|caller| caller.canonical_id == self.record.owner)
    }

    /// Logs a problem of the bucket's configuration, once.
    pub(crate) fn warn(&self, problem: &str, consequence: &'static str) {
        self.warnings.log_once(&self.name, problem, consequence);
    }

    /// One of the attributes of [`of_bucket`].
    pub(crate) fn value(&self, name: &'static str) -> Option<&Bytes> {
        find(&self.values, name).map(|value| &value.value)
    }

    /// As a text.
    pub(crate) fn text(&self, name: &'static str) -> Option<&str> {
        self.value(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    pub(crate) fn acl(&self) -> Acl {
        let acl = self.value(of_bucket::ACL).and_then(|value| decode(value));
        acl.unwrap_or_else(|| Acl::private(self.owner()))
    }
}

/// The value of this name.
pub(crate) fn find<'a>(values: &'a [(Name, SystemValue)], name: &'static str) -> Option<&'a SystemValue> {
    values.iter().find(|(own, _)| own.as_bytes() == name.as_bytes()).map(|(_, value)| value)
}

fn no_such_bucket() -> s3s::S3Error {
    s3_error!(NoSuchBucket, "The specified bucket does not exist")
}

impl Head {
    /// The directory that buckets are in, made when it is not there.
    pub(crate) async fn buckets(&self) -> S3Result<FileId> {
        let known = self.0.buckets.lock().last().copied();
        if let Some(known) = known.filter(|_| !self.is_clustered()) {
            return Ok(known);
        }
        self.way_to_buckets().await?.pop().ok_or_else(|| s3_error!(InternalError))
    }

    /// The directories from the filesystem's root to the one that buckets are in; missing ones are created. A head in
    /// a cluster caches only the root: after a rename or removal of the others, all heads must find the same buckets.
    pub(crate) async fn way_to_buckets(&self) -> S3Result<Vec<FileId>> {
        self.cached_way(true).await.map_err(from_fs)
    }

    /// Without `create`, fails with [`FsError::NotFound`] if a directory is missing.
    async fn cached_way(&self, create: bool) -> Result<Vec<FileId>, FsError> {
        let known = self.0.buckets.lock().clone();
        if !known.is_empty() && !self.is_clustered() {
            return Ok(known);
        }
        let way = match self.way_from(known.first().copied(), create).await {
            Err(FsError::Stale) => self.way_from(None, create).await?,
            way => way?,
        };
        self.0.buckets.lock().clone_from(&way);
        Ok(way)
    }

    /// The root of the filesystem that buckets are in.
    pub(crate) async fn filesystem_root(&self) -> S3Result<FileId> {
        let known = self.0.buckets.lock().first().copied();
        if let Some(root) = known.filter(|_| !self.is_clustered()) {
            return Ok(root);
        }
        let request = vfs::Filesystem { name: self.0.config.filesystem.clone() };
        Ok(self.0.vfs.filesystem(&self.files(Cred::root()).ctx, request).await.map_err(from_fs)?.root)
    }

    /// As [`Self::buckets`], but creates nothing: all but CreateBucket must leave an unused filesystem empty, or its
    /// node could no longer form a cluster.
    pub(crate) async fn existing_buckets(&self) -> S3Result<Option<FileId>> {
        match self.cached_way(false).await {
            Err(FsError::NotFound) => Ok(None),
            way => Ok(way.map_err(from_fs)?.pop()),
        }
    }

    /// The parts of `s3.root`.
    fn root_names(&self) -> Result<Vec<Name>, FsError> {
        let parts = self.0.config.root.split('/').filter(|part| !part.is_empty());
        parts.map(|part| Name::new(part.as_bytes().to_vec()).map_err(|_| FsError::Invalid)).collect()
    }

    async fn way_from(&self, root: Option<FileId>, create: bool) -> Result<Vec<FileId>, FsError> {
        let (files, config) = (self.files(Cred::root()), &self.0.config);
        let names = self.root_names()?;
        // Only a lookup in the cached root shows that it is stale.
        let mut dir = match root.filter(|_| !names.is_empty()) {
            Some(root) => root,
            None => {
                let request = vfs::Filesystem { name: config.filesystem.clone() };
                self.0.vfs.filesystem(&files.ctx, request).await?.root
            }
        };
        let mut way = vec![dir];
        for name in names {
            dir = if create {
                files.sub(dir, &name, Mode(0o755)).await?.0.file
            } else {
                self.0.vfs.lookup(&files.ctx, vfs::Lookup { dir, name }).await?.attr.file
            };
            way.push(dir);
        }
        Ok(way)
    }

    /// The bucket of this name.
    ///
    /// # Errors
    /// `NoSuchBucket`, also for a directory that nobody has published.
    pub(crate) async fn bucket(&self, name: &str) -> S3Result<Bucket> {
        if let Some(location) = self.0.config.published.get(name) {
            return Box::pin(self.published_bucket(name, &location)).await?.ok_or_else(no_such_bucket);
        }
        let found = self.directory_of(name).await?.ok_or_else(no_such_bucket)?;
        let bucket = self.bucket_at(name, found.file).await?;
        bucket.ok_or_else(no_such_bucket)
    }

    /// The directory of a bucket's name, whether it is a bucket or not.
    pub(crate) async fn directory_of(&self, name: &str) -> S3Result<Option<Attr>> {
        let files = self.files(Cred::root());
        let name = Name::new(name.as_bytes().to_vec()).map_err(|_| no_such_bucket())?;
        for _ in 0..2 {
            let Some(buckets) = self.existing_buckets().await? else { return Ok(None) };
            match self.0.vfs.lookup(&files.ctx, vfs::Lookup { dir: buckets, name: name.clone() }).await {
                Ok(reply) => return Ok(Some(reply.attr)),
                Err(FsError::NotFound) => return Ok(None),
                // The directory was removed since it was found.
                Err(FsError::Stale) => self.0.buckets.lock().clear(),
                Err(error) => return Err(from_fs(error)),
            }
        }
        Err(from_fs(FsError::Delay))
    }

    /// Decodes a bucket's record. Account ids depend on the cluster, so the owner of a bucket that has come from another
    /// one is the account of the same name.
    pub(crate) fn bucket_record(&self, stored: &[u8]) -> Option<BucketRecord> {
        let mut record: BucketRecord = decode(stored)?;
        if self.0.accounts.account(&record.owner).is_none()
            && let Some(namesake) = self.0.accounts.only(|account| account.name == record.owner_name)
        {
            record.owner.clone_from(&namesake.canonical_id);
        }
        Some(record)
    }

    /// What is kept with a directory, if it makes it a bucket.
    pub(crate) async fn bucket_at(&self, name: &str, dir: FileId) -> S3Result<Option<Bucket>> {
        let kept = match self.files(Cred::root()).kept(dir).await {
            Ok(kept) => kept,
            Err(FsError::Stale) => return Ok(None),
            Err(error) => return Err(from_fs(error)),
        };
        let record = find(&kept.values, of_bucket::RECORD).and_then(|value| self.bucket_record(&value.value));
        Ok(record.map(|record| Bucket {
            name: name.to_owned(),
            dir,
            attr: kept.attr,
            record,
            published_at: self.0.config.published.get(name),
            values: kept.values,
            warnings: self.0.warnings.clone(),
        }))
    }

    /// Fails if versioning was enabled since the request read `bucket`, and has given `there` an id. Without this check a
    /// slow upload would replace that version for good.
    pub(crate) async fn check_versioning(&self, bucket: &Bucket, there: Option<&Object>) -> S3Result<()> {
        let has_id = there.and_then(|there| there.record.as_ref()).is_some_and(|own| !own.version.is_empty());
        if bucket.record.versioning != Versioning::Never || !has_id {
            return Ok(());
        }
        // Another protocol may also have moved the file here from a bucket with versions.
        match self.bucket_at(&bucket.name, bucket.dir).await? {
            Some(now) if now.record.versioning != Versioning::Never => Err(slow_down()),
            _ => Ok(()),
        }
    }

    /// Changes a bucket's record, in one step, whoever else changes something in it.
    pub(crate) async fn change_record(
        &self,
        bucket: &Bucket,
        change: impl Fn(&mut BucketRecord) -> S3Result<()>,
    ) -> S3Result<()> {
        let root = self.files(Cred::root());
        let own = records::name(of_bucket::RECORD);
        for _ in 0..CHANGE_TRIES {
            let there = self.bucket_at(&bucket.name, bucket.dir).await?.ok_or_else(no_such_bucket)?;
            let seen = there.value(of_bucket::RECORD).cloned();
            let mut record = there.record;
            change(&mut record)?;
            match root.keep_if(bucket.dir, own.clone(), encode(&record), seen).await {
                Ok(_) => return Ok(()),
                Err(FsError::Busy) => {}
                Err(error) => return Err(from_fs(error)),
            }
        }
        Err(s3_error!(OperationAborted, "Too many concurrent changes to this bucket. Please try again."))
    }

    /// Keeps something else with a bucket from now on.
    pub(crate) async fn keep_with(
        &self,
        bucket: &Bucket,
        name: &'static str,
        value: Option<Bytes>,
    ) -> S3Result<()> {
        if value.as_ref().is_some_and(|value| value.len() > types::limits::XATTR_VALUE_BYTES_MAX) {
            return Err(s3_error!(MaxMessageLengthExceeded, "The configuration is larger than 64 KiB."));
        }
        self.files(Cred::root()).keep(bucket.dir, records::name(name), value).await.map_err(from_fs)?;
        Ok(())
    }

    /// The file system on behalf of whoever acts in a bucket: its owner for itself, and for everybody whom the bucket
    /// lets in.
    pub(crate) fn acting(&self, bucket: &Bucket) -> S3Result<Files> {
        let cred = match self.0.accounts.account(&bucket.record.owner) {
            Some(owner) => owner.user()?.clone(),
            // A published directory may belong to any user, even the superuser.
            None if bucket.published_at.is_some() => return Err(crate::error::access_denied()),
            // Its owner has no key any more.
            None => Cred::user(bucket.attr.uid, bucket.attr.gid),
        };
        Ok(self.files(cred))
    }
}
