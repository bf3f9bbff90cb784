//! Putting objects in their places and taking them away, with the directories that keys make.

use crate::bucket::Bucket;
use crate::directories::{make_dirs, prune_made, remove_keyless};
use crate::error::{access_denied, from_fs, name_conflict, no_such_key, precondition_failed};
use crate::files::Files;
use crate::head::Head;
use crate::key::ObjectPath;
use crate::object::Object;
use crate::records::{LockRecord, ObjectRecord, Versioning, decode, encode, name, of_object};
use crate::versions::{Old, dirs_of};
use bytes::Bytes;
use s3s::dto::ETagCondition;
use s3s::{S3Result, s3_error};
use types::{Attr, FileId, FileKind, FsError, Guard, Name, SNAPSHOTS_NAME};
use vfs::{Put, PutIf, PutSource};

/// How often a change is tried again that others have come in the way of.
const TRIES: usize = 64;

/// Conditions of a change.
#[derive(Clone, Default)]
pub(crate) struct Conditions {
    pub(crate) if_match: Option<ETagCondition>,
    pub(crate) if_none_match: Option<ETagCondition>,
}

impl Conditions {
    pub(crate) fn check(&self, there: Option<&Object>) -> S3Result<()> {
        let fits = |condition: &ETagCondition, object: &Object| object.matches(condition);
        match (&self.if_match, there) {
            (Some(_), None) => return Err(no_such_key()),
            (Some(condition), Some(object)) if !fits(condition, object) => return Err(precondition_failed()),
            _ => {}
        }
        match (&self.if_none_match, there) {
            (Some(condition), Some(object)) if fits(condition, object) => Err(precondition_failed()),
            _ => Ok(()),
        }
    }

    pub(crate) fn is_any(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }
}

/// An object to be put.
pub(crate) struct New {
    pub(crate) record: ObjectRecord,
    /// Tags, ACL and lock, each by its attribute.
    pub(crate) values: Vec<(Name, Bytes)>,
}

/// What was put.
pub(crate) struct Done {
    pub(crate) attr: Attr,
    /// Its version, in a bucket that has them.
    pub(crate) version: Option<String>,
}

impl Head {
    /// Puts an object at a key.
    pub(crate) async fn put_at(
        &self,
        files: &Files,
        bucket: &Bucket,
        path: &ObjectPath,
        source: PutSource,
        new: New,
        conditions: &Conditions,
    ) -> S3Result<Done> {
        let Some(file) = &path.file else {
            return self.put_directory(files, bucket, path, &new, conditions).await;
        };
        let (locks, values) =
            new.values.into_iter().partition::<Vec<_>, _>(|(own, _)| *own == name(of_object::LOCK));
        let lock = locks.first().and_then(|(_, lock)| decode::<LockRecord>(lock)).unwrap_or_default();
        let retention = lock.as_retention();
        let _one = self.lock_key(bucket, path).await?;
        for _ in 0..TRIES {
            let dir = make_dirs(files, bucket.dir, &path.dirs).await?;
            self.guard_way(bucket, &path.dirs, retention).await?;
            let there = match files.find(dir, file).await? {
                Some(attr) if attr.kind == FileKind::Directory => {
                    if !remove_keyless(files, dir, file, &attr).await? {
                        return Err(name_conflict());
                    }
                    continue;
                }
                Some(attr) => files.object_of(attr.file).await?,
                None => None,
            };
            conditions.check(there.as_ref())?;
            self.check_versioning(bucket, there.as_ref()).await?;
            let Some(prepared) = self.prepare_file(files, dir, &source, there.as_ref()).await? else {
                continue;
            };
            if prepared.needs_root {
                files.check_removal(bucket.dir, path, there.as_ref()).await?;
            }
            let mut record = new.record.clone();
            let mut put = Put {
                dir,
                name: file.clone(),
                source: prepared.source.clone(),
                values: values.clone(),
                only: if conditions.is_any() && !prepared.needs_root {
                    PutIf::Any
                } else {
                    seen(there.as_ref())
                },
                keep: None,
                retention,
            };
            let newer = self.new_version(bucket, path, there.as_ref()).await?;
            if bucket.record.versioning == Versioning::Enabled {
                record.version.clone_from(&newer);
            }
            let keeps = match (bucket.record.versioning, &there) {
                (Versioning::Never, _) | (_, None) => false,
                (Versioning::Enabled, Some(_)) => true,
                (Versioning::Suspended, Some(there)) => there.version() != "null",
            };
            if bucket.record.versioning != Versioning::Never {
                put.only = seen(there.as_ref());
            }
            if let Some(there) = there.as_ref().filter(|_| keeps) {
                let order = self.order_when_replaced(bucket, path, there, &newer).await?;
                put.keep = Some(self.version_place(bucket, path, &order).await?);
            }
            let version = record.version.clone();
            put.values.insert(0, (name(of_object::RECORD), encode(&record)));
            let root = self.files(types::Cred::root());
            match (if prepared.needs_root { &root } else { files }).put(put).await {
                Ok(attr) => {
                    if bucket.record.versioning == Versioning::Suspended {
                        self.forget_null(bucket, path).await?;
                    }
                    let version = match bucket.record.versioning {
                        Versioning::Enabled => Some(version),
                        Versioning::Never | Versioning::Suspended => None,
                    };
                    return Ok(Done { attr, version });
                }
                // Others have put or removed something in between.
                Err(FsError::Exists | FsError::Busy | FsError::NotFound | FsError::Stale) => {}
                Err(error) => return Err(from_fs(error)),
            }
        }
        Err(s3_error!(OperationAborted, "Too many others change this key."))
    }

    /// A directory becomes an object.
    async fn put_directory(
        &self,
        files: &Files,
        bucket: &Bucket,
        path: &ObjectPath,
        new: &New,
        conditions: &Conditions,
    ) -> S3Result<Done> {
        let _one = self.lock_key(bucket, path).await?;
        'again: for _ in 0..TRIES {
            let dir = make_dirs(files, bucket.dir, &path.dirs).await?;
            let there = files.object_of(dir).await?.filter(|there| there.record.is_some());
            conditions.check(there.as_ref())?;
            if there.as_ref().is_some_and(|there| there.lock().holds(self.earliest(), false)) {
                return Err(access_denied());
            }
            let mut values = vec![(name(of_object::RECORD), Some(encode(&new.record)))];
            for other in [of_object::ACL, of_object::TAGS, of_object::LOCK, of_object::ENCRYPTION].map(name) {
                let value = new.values.iter().find(|(own, _)| *own == other).map(|(_, value)| value.clone());
                if value.is_some() || there.is_some() {
                    values.insert(0, (other, value));
                }
            }
            let mut attr = None;
            for (name, value) in values {
                if let Some(value) = value.as_ref().filter(|_| name == self::name(of_object::LOCK)) {
                    self.guard_directory(bucket, path, dir, &decode(value).unwrap_or_default()).await?;
                }
                match files.keep(dir, name, value).await {
                    Ok(changed) => attr = Some(changed),
                    // The directory went with its last key.
                    Err(FsError::Stale) => continue 'again,
                    Err(error) => return Err(from_fs(error)),
                }
            }
            return Ok(Done { attr: attr.ok_or_else(|| s3_error!(InternalError))?, version: None });
        }
        Err(s3_error!(OperationAborted, "Too many others change this key."))
    }

    /// A directory that is an object has no content of its own: what is locked is that it is there.
    pub(crate) async fn guard_directory(
        &self,
        bucket: &Bucket,
        path: &ObjectPath,
        dir: FileId,
        lock: &LockRecord,
    ) -> S3Result<()> {
        let retention = lock.as_retention();
        self.guard_way(bucket, dirs_of(path), retention).await?;
        self.guard(dir, Guard { until: retention.guarded_until(), itself: true }).await
    }

    /// The null version that an object in a bucket without new versions takes the place of.
    async fn forget_null(&self, bucket: &Bucket, path: &ObjectPath) -> S3Result<()> {
        if let Some((old, _)) = self.old_version(bucket, path, "null").await? {
            self.forget_old(bucket, path, &old).await?;
        }
        Ok(())
    }

    /// The object that stood at a key goes to the old versions, behind a newer one.
    pub(crate) async fn set_aside(
        &self,
        bucket: &Bucket,
        path: &ObjectPath,
        there: &Object,
        newer: &str,
    ) -> S3Result<()> {
        let files = self.files(types::Cred::root());
        let Some(place) = files.place(bucket.dir, path).await? else { return Ok(()) };
        if place.attr.is_none_or(|attr| attr.file != there.attr.file) {
            return Ok(());
        }
        let order = self.order_when_replaced(bucket, path, there, newer).await?;
        let (versions, kept) = self.version_place(bucket, path, &order).await?;
        match files.restore((place.dir, &place.name), (versions, &kept)).await {
            Ok(()) | Err(FsError::NotFound) => {}
            Err(error) => return Err(from_fs(error)),
        }
        prune_made(&files, bucket.dir, dirs_of(path)).await
    }

    /// Fails if a file or another key's directory is where an old version of `path` would have to come back to.
    pub(crate) async fn check_free(&self, files: &Files, bucket: &Bucket, path: &ObjectPath) -> S3Result<()> {
        let mut dir = bucket.dir;
        for name in &path.dirs {
            match files.find(dir, name).await? {
                Some(attr) if attr.kind == FileKind::Directory => dir = attr.file,
                Some(_) => return Err(name_conflict()),
                None => return Ok(()),
            }
        }
        let Some(name) = &path.file else { return Ok(()) };
        let is_free = match files.find(dir, name).await? {
            Some(attr) if attr.kind == FileKind::Directory => remove_keyless(files, dir, name, &attr).await?,
            Some(_) => false,
            None => true,
        };
        if is_free { Ok(()) } else { Err(name_conflict()) }
    }

    /// The newest old version stands at the key again, unless it says that the key was deleted.
    pub(crate) async fn bring_back(&self, bucket: &Bucket, path: &ObjectPath) -> S3Result<()> {
        let Some(last) = &path.file else { return Ok(()) };
        let newest = self.old_versions(bucket, path, "", 1).await?.pop();
        let Some((_, Old { dir: from, name, .. }, object)) = newest else { return Ok(()) };
        if object.is_marker() {
            return Ok(());
        }
        let (mut acting, mut root) = (self.acting(bucket)?, self.files(types::Cred::root()));
        let is_reserved = |name: &Name| name.as_bytes().eq_ignore_ascii_case(SNAPSHOTS_NAME.as_bytes());
        if path.dirs.iter().chain([last]).any(is_reserved) {
            // Once there are snapshots, only the daemon's own work may create this name.
            (acting.ctx.origin, root.ctx.origin) = (None, None);
        }
        for _ in 0..TRIES {
            let dir = make_dirs(&acting, bucket.dir, &path.dirs).await?;
            self.guard_way(bucket, &path.dirs, object.retention).await?;
            match root.restore((from, &name), (dir, last)).await {
                Ok(()) | Err(FsError::Exists | FsError::NotFound) => {
                    return self.prune_versions(bucket, path).await;
                }
                // The directory went with its last key.
                Err(FsError::Stale) => {}
                Err(error) => return Err(from_fs(error)),
            }
        }
        Err(from_fs(FsError::Delay))
    }
}

impl Files {
    /// Removes the object `expected` from a key for good, and the directories that were only there for it. Returns
    /// `false`, and removes nothing, if the key's object is another one by now.
    pub(crate) async fn remove_at(
        &self,
        top: FileId,
        path: &ObjectPath,
        expected: Option<&Object>,
    ) -> S3Result<bool> {
        let (dir, last, file) = if let Some(Object { entry: Some((dir, last)), attr, .. }) = expected {
            (*dir, last.clone(), attr.file)
        } else {
            let Some(place) = self.place(top, path).await? else { return Ok(expected.is_none()) };
            let attr = place.attr.filter(|attr| place.is_directory == (attr.kind == FileKind::Directory));
            let Some(attr) = attr else { return Ok(expected.is_none()) };
            if expected.map_or(attr.kind == FileKind::File, |object| object.attr.file != attr.file) {
                return Ok(false);
            }
            (place.dir, place.name, attr.file)
        };
        let (mut emptied, mut innermost) = (dirs_of(path), dir);
        match self.remove_if(dir, &last, file).await {
            Ok(()) => {}
            Err(FsError::NotFound | FsError::Stale) => return Ok(false),
            // The directory stops being an object. Its last key may be going right now, so it is pruned too.
            Err(FsError::NotEmpty) => {
                let made = (of_object::RECORD, Some(encode(&ObjectRecord::made())));
                for (attribute, value) in [
                    (of_object::ACL, None),
                    (of_object::TAGS, None),
                    (of_object::LOCK, None),
                    (of_object::ENCRYPTION, None),
                    made,
                ] {
                    match self.keep(file, name(attribute), value).await {
                        Ok(_) | Err(FsError::Stale) => {}
                        Err(error) => return Err(from_fs(error)),
                    }
                }
                (emptied, innermost) = (&path.dirs[..], file);
            }
            Err(error) => return Err(from_fs(error)),
        }
        // Most deletes leave other keys in the directory, and need not walk the path again.
        if !emptied.is_empty() && !self.kept(innermost).await.is_ok_and(|kept| kept.attr.size > 0) {
            prune_made(self, top, emptied).await?;
        }
        Ok(true)
    }
}

/// What a put is to find.
fn seen(there: Option<&Object>) -> PutIf {
    there.map_or(PutIf::Absent, |there| PutIf::Is { file: there.attr.file, content: there.attr.content })
}

#[cfg(test)]
mod tests;
