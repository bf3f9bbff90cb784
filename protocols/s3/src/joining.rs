//! Parts of uploads that have many are joined as they come, so that little is left to be done when one is completed. What is
//! joined is a file without a name: when the daemon ends it goes, and whoever completes the upload joins all. In a cluster,
//! only the head that receives part [`BEGIN`] joins ahead; a completion on another head joins all.

use crate::bucket::Bucket;
use crate::error::{from_fs, from_staged};
use crate::files::{FILE_MODE, Files, Held};
use crate::head::Head;
use crate::uploads::{Part, Upload};
use crypto::md5::Md5;
use parking_lot::Mutex;
use s3s::S3Result;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;
use types::{Cred, FileId, FsError};

/// The part with which joining begins: fewer are quickly joined when the upload is completed.
const BEGIN: i32 = 100;
/// Uploads whose parts are joined before they are completed.
const UPLOADS_MAX: usize = 1024;
/// Where there are so many, one to which no part has come for so long makes way.
const IDLE: Duration = Duration::from_secs(3600);
/// Parts looked at together.
const PAGE: usize = 100;
/// How often a head checks whether another has completed or aborted an upload whose parts it has joined.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);

/// Uploads that parts come to, by their directories.
#[derive(Default)]
pub(crate) struct Joining(Mutex<HashMap<FileId, Arc<Joined>>>);

/// What is joined of an upload. Who holds it locked is alone with completing it.
pub(crate) struct Joined {
    pub(crate) whole: AsyncMutex<Option<Whole>>,
    /// Somebody is about to look for further parts.
    asked: AtomicBool,
    /// A task waits for another head to end the upload.
    watched: AtomicBool,
    used: Mutex<Instant>,
}

/// A file without a name that shares the bytes of the first parts.
pub(crate) struct Whole {
    pub(crate) held: Held,
    parts: usize,
    size: u64,
    /// Follows from which parts they are.
    mark: [u8; 16],
}

impl Joining {
    pub(crate) fn of(&self, upload: &Upload) -> Arc<Joined> {
        let mut all = self.0.lock();
        if all.len() >= UPLOADS_MAX {
            all.retain(|_, one| Arc::strong_count(one) > 1 || one.used.lock().elapsed() < IDLE);
        }
        let new = || {
            let (whole, asked) = (AsyncMutex::default(), AtomicBool::default());
            Arc::new(Joined {
                whole,
                asked,
                watched: AtomicBool::default(),
                used: Mutex::new(Instant::now()),
            })
        };
        let one = all.entry(upload.dir).or_insert_with(new);
        *one.used.lock() = Instant::now();
        one.clone()
    }

    /// The upload's entry, if it has one.
    pub(crate) fn find(&self, dir: FileId) -> Option<Arc<Joined>> {
        self.0.lock().get(&dir).cloned()
    }

    fn is_full(&self) -> bool {
        self.0.lock().len() > UPLOADS_MAX
    }

    /// The upload has come to its end.
    pub(crate) fn forget(&self, dir: FileId) {
        self.0.lock().remove(&dir);
    }
}

impl Whole {
    async fn new(files: &Files, near: FileId) -> S3Result<Whole> {
        let held = files.stage(near, FILE_MODE).await.map_err(from_fs)?;
        Ok(Whole { held, parts: 0, size: 0, mark: [0; 16] })
    }

    /// Whether these are the parts that are joined, and further ones.
    fn begins(&self, chosen: &[Part]) -> bool {
        let joined = chosen.get(..self.parts);
        joined.is_some_and(|joined| joined.iter().fold([0; 16], after) == self.mark)
    }

    /// Joins the next part.
    async fn add(&mut self, root: &Files, part: &Part) -> S3Result<()> {
        let length = part.record.size;
        if length > 0 {
            let (from, to) = (((part.attr.file, None), 0), (&self.held, self.size));
            // If the part has been replaced, the client's retry compares the ETag of the new one.
            root.clone_range(from, to, length).await.map_err(from_staged)?;
        }
        self.parts += 1;
        self.size += length;
        self.mark = after(self.mark, part);
        Ok(())
    }
}

/// The mark of parts with one more.
fn after(mark: [u8; 16], part: &Part) -> [u8; 16] {
    let mut digest = Md5::default();
    digest.update(&mark);
    digest.update(&part.attr.file.ino.0.to_be_bytes());
    digest.finish()
}

impl Head {
    /// A part has come: whatever can be joined by now is, in the background.
    pub(crate) fn join_soon(&self, bucket: &Bucket, upload: Upload, part: i32) {
        let is_elsewhere = self.is_clustered() && part != BEGIN && self.0.joining.find(upload.dir).is_none();
        if part < BEGIN || is_elsewhere {
            return;
        }
        let one = self.0.joining.of(&upload);
        if self.0.joining.is_full() || one.asked.swap(true, Ordering::AcqRel) {
            return;
        }
        if self.is_clustered() && !one.watched.swap(true, Ordering::AcqRel) {
            env::spawn(self.clone().watch(upload.dir, Arc::downgrade(&one)));
        }
        let (head, bucket) = (self.clone(), bucket.clone());
        env::spawn(async move {
            let mut whole = one.whole.lock().await;
            one.asked.store(false, Ordering::Release);
            if let Err(error) = head.join_next(&bucket, &upload, &mut whole).await {
                tracing::debug!(%error, "an upload is joined when it is completed");
                *whole = None;
            }
        });
    }

    /// Drops the joined file, which pins the space of the parts, once the upload has lost them.
    async fn watch(self, dir: FileId, joined: Weak<Joined>) {
        while joined.strong_count() > 0 {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let entries = self.files(Cred::root()).kept(dir).await.map(|kept| kept.attr.size);
            if matches!(entries, Ok(0) | Err(FsError::Stale)) {
                return self.0.joining.forget(dir);
            }
        }
    }

    async fn join_next(&self, bucket: &Bucket, upload: &Upload, whole: &mut Option<Whole>) -> S3Result<()> {
        if self.upload(bucket, &upload.record.key, &upload.id).await.is_err() {
            // It has come to its end meanwhile.
            self.0.joining.forget(upload.dir);
            return Ok(());
        }
        let root = self.files(Cred::root());
        // Joined parts would count twice for as long as the upload takes.
        let space = root.vfs.statfs(&root.ctx, vfs::StatFs { fs: bucket.dir.fs, at: None }).await;
        if space.map_err(from_fs)?.has_quotas {
            *whole = None;
            return Ok(());
        }
        loop {
            let joined = whole.as_ref().map_or(0, |whole| whole.parts);
            let first = i32::try_from(joined).unwrap_or(i32::MAX);
            let there = self.parts(upload, first, PAGE).await?;
            let next: Vec<&Part> = there
                .iter()
                .zip(first + 1..)
                .take_while(|(part, next)| part.number == *next)
                .map(|(part, _)| part)
                .collect();
            if next.is_empty() {
                return Ok(());
            }
            if whole.is_none() {
                *whole = Some(Whole::new(&self.acting(bucket)?, bucket.dir).await?);
            }
            for part in next {
                if let Some(whole) = whole {
                    whole.add(&root, part).await?;
                }
            }
        }
    }

    /// A file without a name that shares the bytes of all these parts.
    pub(crate) async fn join_all(
        &self,
        bucket: &Bucket,
        joined: Option<Whole>,
        chosen: &[Part],
    ) -> S3Result<Held> {
        let root = self.files(Cred::root());
        let mut whole = match joined.filter(|joined| joined.begins(chosen)) {
            Some(joined) => joined,
            None => Whole::new(&self.acting(bucket)?, bucket.dir).await?,
        };
        for part in chosen.get(whole.parts..).unwrap_or_default() {
            whole.add(&root, part).await?;
        }
        Ok(whole.held)
    }
}
