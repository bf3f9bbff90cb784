//! Where a bucket's lifecycle configuration is stored: in its attribute, or in a file if it is too large for that.

use crate::bucket::Bucket;
use crate::error::{from_fs, from_staged};
use crate::head::Head;
use crate::records::{self, decode, encode, of_bucket};
use bytes::Bytes;
use s3s::dto::{BucketLifecycleConfiguration, LifecycleRule};
use s3s::xml::{Deserialize, Deserializer};
use s3s::{S3Result, s3_error};
use types::limits::{IO_BYTES_MAX, XATTR_VALUE_BYTES_MAX};
use types::{Cred, FsError, Mode, Retention};
use vfs::{Put, PutIf, PutSource};

/// The directory of the file, among those that the server has for the bucket.
const DIRECTORY: &[u8] = b"config";

/// The attribute's value while the configuration is in the file.
#[derive(serde::Serialize, serde::Deserialize)]
struct InFile {
    /// Differs for each configuration, so that a pass notices a change by the attribute alone.
    generation: u64,
}

impl Head {
    /// The bucket's rules, as the client sent them.
    pub(crate) async fn lifecycle_rules(&self, bucket: &Bucket) -> S3Result<Option<Vec<LifecycleRule>>> {
        let Some(value) = bucket.value(of_bucket::LIFECYCLE) else { return Ok(None) };
        let mut xml = Vec::new();
        if decode::<InFile>(value).is_some() {
            let root = self.files(Cred::root());
            let Some(dir) = self.kept_dir(bucket, DIRECTORY, false).await? else { return Ok(None) };
            let Some(attr) = root.find(dir, &records::name(of_bucket::LIFECYCLE)).await? else {
                return Ok(None);
            };
            let file = root.open(attr.file).await.map_err(from_fs)?;
            crate::sharing::read(&root, &file, |data| xml.extend_from_slice(data)).await?;
        } else {
            xml.extend_from_slice(value);
        }
        let parsed = BucketLifecycleConfiguration::deserialize(&mut Deserializer::new(&xml));
        let parsed = parsed.map_err(|error| {
            s3_error!(InternalError, "The stored lifecycle rules are unreadable: {}", error)
        })?;
        Ok(Some(parsed.rules))
    }

    /// Replaces or removes the configuration.
    pub(crate) async fn store_lifecycle(&self, bucket: &Bucket, xml: Option<Bytes>) -> S3Result<()> {
        let no_key = crate::key::ObjectPath { dirs: Vec::new(), file: None };
        let _lock = self.lock_path(bucket.dir, &no_key).await?;
        let Some(large) = xml.as_ref().filter(|xml| xml.len() > XATTR_VALUE_BYTES_MAX) else {
            self.keep_with(bucket, of_bucket::LIFECYCLE, xml).await?;
            return self.remove_lifecycle_file(bucket).await;
        };
        let root = self.files(Cred::root());
        let dir = self.kept_dir(bucket, DIRECTORY, true).await?.ok_or_else(|| from_fs(FsError::Delay))?;
        let file = root.stage(dir, Mode(0o600)).await.map_err(from_fs)?;
        for (index, chunk) in large.chunks(IO_BYTES_MAX).enumerate() {
            crate::body::write(&root, &file, (index * IO_BYTES_MAX) as u64, large.slice_ref(chunk)).await?;
        }
        root.commit(&file).await?;
        let put = Put {
            dir,
            name: records::name(of_bucket::LIFECYCLE),
            source: PutSource::Staged(file.file),
            values: Vec::new(),
            only: PutIf::Any,
            keep: None,
            retention: Retention::default(),
        };
        root.put(put).await.map_err(from_staged)?;
        self.keep_with(bucket, of_bucket::LIFECYCLE, Some(encode(&InFile { generation: self.random() })))
            .await
    }

    pub(crate) async fn remove_lifecycle_file(&self, bucket: &Bucket) -> S3Result<()> {
        let Some(dir) = self.kept_dir(bucket, DIRECTORY, false).await? else { return Ok(()) };
        match self.files(Cred::root()).unlink(dir, &records::name(of_bucket::LIFECYCLE)).await {
            Ok(()) | Err(FsError::NotFound | FsError::Stale) => Ok(()),
            Err(error) => Err(from_fs(error)),
        }
    }
}
