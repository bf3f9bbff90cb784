//! Versions that are not the newest, and delete markers. They are files in the system directory, in a tree like the
//! bucket's: those of the key `a/b` are called `a/b`, U+0001 and what orders them, newest first.

use crate::bucket::Bucket;
use crate::error::from_fs;
use crate::files::Files;
use crate::head::Head;
use crate::key::ObjectPath;
use crate::object::Object;
use crate::records::{ObjectRecord, Versioning};
use crate::walk::Found;
use bytes::Bytes;
use s3s::{S3Result, s3_error};
use types::limits::{NAME_BYTES_MAX, READDIR_ENTRIES_MAX};
use types::{Cred, FileId, FsError, Mode, Name};
use vfs::List;

/// Between the last part of a key and the version.
pub(crate) const MARK: u8 = 1;
/// Hexadecimal digits of a version: a time that runs backwards, and something random.
pub(crate) const VERSION_DIGITS: usize = 32;
/// The digits of a version that are its time.
pub(crate) const TIME_DIGITS: usize = 16;
/// The longest name that leaves space for [`MARK`] and a version.
const SHORT_NAME_BYTES_MAX: usize = NAME_BYTES_MAX - 1 - VERSION_DIGITS;
/// Ends the name of the directory that stands for the start of a longer name.
const CONTINUED: u8 = 2;
/// Follows the time of what is the null version.
const NULL: &str = "-null";
/// What the head keeps is only the superuser's.
pub(crate) const MODE: Mode = Mode(0o700);

/// A version that is not the newest.
pub(crate) struct Old {
    pub(crate) dir: FileId,
    pub(crate) name: Name,
}

/// The part of a name that orders versions, for the time of a version.
fn backwards(nanoseconds: u64) -> u64 {
    u64::MAX - nanoseconds
}

/// Where the versions of a key are in the tree. A name that is too long for a version to follow it is split into a
/// directory and a name.
struct Stem {
    dirs: Vec<Name>,
    name: Vec<u8>,
}

impl Stem {
    fn of(path: &ObjectPath) -> Stem {
        let Stem { mut dirs, mut name } = Stem::unsplit(path);
        if name.len() > SHORT_NAME_BYTES_MAX {
            let rest = name.split_off(SHORT_NAME_BYTES_MAX);
            name.push(CONTINUED);
            dirs.extend(Name::new(std::mem::replace(&mut name, rest)));
        }
        Stem { dirs, name }
    }

    /// Format 1 never split a name, and so may have a null version of a long name here.
    fn unsplit(path: &ObjectPath) -> Stem {
        let name = path.file.as_ref().map(|name| name.as_bytes().to_vec());
        Stem { dirs: path.dirs.clone(), name: name.unwrap_or_default() }
    }
}

/// A key, or the start of one, as a path in the tree of versions.
pub(crate) fn tree_path(key: &[u8]) -> Vec<u8> {
    let start = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    match key.split_at_checked(start + SHORT_NAME_BYTES_MAX) {
        Some((before, rest)) if !rest.is_empty() => [before, &[CONTINUED, b'/'], rest].concat(),
        _ => key.to_vec(),
    }
}

/// The key and the order of a version that a walk of the tree has found.
pub(crate) fn key_and_order(found: &Found) -> Option<(Vec<u8>, String)> {
    let mark = found.path.iter().rposition(|byte| *byte == MARK).filter(|_| !found.is_directory())?;
    let order = String::from_utf8(found.path[mark + 1..].to_vec()).ok()?;
    let mut key = found.path[..mark].to_vec();
    let mut names = key.rsplit(|byte| *byte == b'/');
    if let (Some(rest), Some(start)) = (names.next(), names.next())
        && start.len() == SHORT_NAME_BYTES_MAX + 1
        && start.ends_with(&[CONTINUED])
    {
        let end = key.len() - rest.len();
        key.drain(end - 2..end);
    }
    Some((key, order))
}

/// Seconds since 1970 of the time in an order.
pub(crate) fn time_of(order: &str) -> i64 {
    i64::try_from(backwards(time_digits(order).unwrap_or(0)) / 1_000_000_000).unwrap_or(i64::MAX)
}

/// The time digits of a version or an order, as a number.
fn time_digits(order: &str) -> Option<u64> {
    u64::from_str_radix(order.get(..TIME_DIGITS)?, 16).ok()
}

/// The id of the version that is in the tree with this order and record.
pub(crate) fn version_of<'a>(order: &'a str, record: Option<&'a ObjectRecord>) -> &'a str {
    match record.map(|record| record.version.as_str()).filter(|version| !version.is_empty()) {
        Some(version) => version,
        None if order.ends_with(NULL) => "null",
        None => order,
    }
}

impl Head {
    /// A new version id, which sorts before (is newer than) `current` and the key's noncurrent versions and delete
    /// markers, whatever the clock says.
    pub(crate) async fn new_version(
        &self,
        bucket: &Bucket,
        path: &ObjectPath,
        current: Option<&Object>,
    ) -> S3Result<String> {
        let now = self.now();
        let seconds = u64::try_from(now.seconds).unwrap_or(0);
        let mut order = backwards(seconds.saturating_mul(1_000_000_000) + u64::from(now.nanoseconds));
        let current = current.and_then(|object| time_digits(&object.record.as_ref()?.version));
        if let Some(current) = current {
            order = order.min(current.saturating_sub(1));
        }
        if (self.is_clustered() || current.is_none())
            && bucket.record.versioning != Versioning::Never
            && let Some((newest, ..)) = self.old_versions(bucket, path, "", 1).await?.pop()
            && let Some(newest) = time_digits(&newest)
        {
            // A current null version gets the place in between.
            order = order.min(newest.saturating_sub(2));
        }
        Ok(format!("{order:016x}{:016x}", self.random()))
    }

    /// A directory that the head keeps for a bucket, made where `make` says so.
    pub(crate) async fn kept_dir(
        &self,
        bucket: &Bucket,
        what: &'static [u8],
        make: bool,
    ) -> S3Result<Option<FileId>> {
        // The bucket of a snapshot has neither old versions nor uploads.
        if !bucket.dir.fs.is_live() {
            return if make { Err(from_fs(FsError::ReadOnly)) } else { Ok(None) };
        }
        let root = self.files(Cred::root());
        let system = match self.0.vfs.system(&root.ctx, vfs::System { fs: bucket.dir.fs }).await {
            // A replica whose source has no system directory.
            Err(FsError::ReadOnly) if !make => return Ok(None),
            found => found.map_err(from_fs)?.dir,
        };
        let of_bucket = format!("{:016x}", bucket.dir.ino.0);
        'again: for _ in 0..crate::object::LOOKS {
            let mut dir = system;
            for part in [&b"s3"[..], of_bucket.as_bytes(), what] {
                let name = Name::new(Bytes::copy_from_slice(part)).map_err(|_| s3_error!(InternalError))?;
                dir = if make {
                    match root.sub(dir, &name, MODE).await {
                        // The deletion of another bucket has removed the empty directory above.
                        Err(FsError::Stale) => continue 'again,
                        made => made.map_err(from_fs)?.0.file,
                    }
                } else {
                    let Some(attr) = root.find(dir, &name).await? else { return Ok(None) };
                    attr.file
                };
            }
            return Ok(Some(dir));
        }
        Err(from_fs(FsError::Delay))
    }

    /// The directory and name for a new entry in the tree. Makes the directory.
    pub(crate) async fn version_place(
        &self,
        bucket: &Bucket,
        path: &ObjectPath,
        order: &str,
    ) -> S3Result<(FileId, Name)> {
        let (root, stem) = (self.files(Cred::root()), Stem::of(path));
        let name = Name::new([&stem.name[..], &[MARK], order.as_bytes()].concat());
        let name = name.map_err(|_| s3_error!(InvalidArgument, "The key cannot have versions."))?;
        'again: for _ in 0..crate::object::LOOKS {
            let Some(mut dir) = self.kept_dir(bucket, b"versions", true).await? else { break };
            for part in &stem.dirs {
                match root.sub(dir, part, MODE).await {
                    Ok((attr, _)) => dir = attr.file,
                    // An empty directory on the way went with its last version.
                    Err(FsError::Stale) => continue 'again,
                    Err(error) => return Err(from_fs(error)),
                }
            }
            return Ok((dir, name));
        }
        Err(from_fs(FsError::Delay))
    }

    /// The order in the tree for a current object that the version `newer` replaces.
    pub(crate) async fn order_when_replaced(
        &self,
        bucket: &Bucket,
        path: &ObjectPath,
        object: &Object,
        newer: &str,
    ) -> S3Result<String> {
        if object.version() != "null" {
            return Ok(object.version());
        }
        let time = time_digits(newer).unwrap_or(0).saturating_add(1);
        // A file that another protocol has created is a null version too, and a key has only one.
        Ok(match self.old_version(bucket, path, "null").await? {
            Some(_) => format!("{time:016x}{:016x}", self.random()),
            None => format!("{time:016x}{NULL}"),
        })
    }

    /// Up to `limit` versions of a key in the tree, newest first, from the order `from` on. Each with its order.
    pub(crate) async fn old_versions(
        &self,
        bucket: &Bucket,
        path: &ObjectPath,
        from: &str,
        limit: usize,
    ) -> S3Result<Vec<(String, Old, Object)>> {
        // A directory object has no versions.
        let Some(name) = &path.file else { return Ok(Vec::new()) };
        let mut found = self.versions_at(bucket, &Stem::of(path), from, limit).await?;
        if name.as_bytes().len() > SHORT_NAME_BYTES_MAX
            && name.as_bytes().len() + 1 + TIME_DIGITS + NULL.len() <= NAME_BYTES_MAX
        {
            found.extend(self.versions_at(bucket, &Stem::unsplit(path), from, limit).await?);
            found.sort_by(|(one, ..), (other, ..)| one.cmp(other));
            found.truncate(limit);
        }
        Ok(found)
    }

    async fn versions_at(
        &self,
        bucket: &Bucket,
        stem: &Stem,
        from: &str,
        limit: usize,
    ) -> S3Result<Vec<(String, Old, Object)>> {
        let (root, mut found) = (self.files(Cred::root()), Vec::new());
        let Some(mut dir) = self.kept_dir(bucket, b"versions", false).await? else { return Ok(found) };
        for name in &stem.dirs {
            let Some(attr) = root.find(dir, name).await? else { return Ok(found) };
            dir = attr.file;
        }
        let prefix = [&stem.name[..], &[MARK]].concat();
        let (mut from, mut past) = ([&prefix[..], from.as_bytes()].concat(), false);
        while found.len() < limit {
            let wanted = u32::try_from((limit - found.len()).min(READDIR_ENTRIES_MAX)).unwrap_or(1);
            let page = match root
                .list(List { dir, from: from.clone().into(), past, limit: wanted, value: None })
                .await
            {
                Ok(page) => page,
                Err(FsError::Stale) => break,
                Err(error) => return Err(from_fs(error)),
            };
            for entry in page.entries {
                let Some(order) = entry.name.as_bytes().strip_prefix(&prefix[..]) else { return Ok(found) };
                let is_directory = entry.attr.kind == types::FileKind::Directory;
                (from, past) =
                    ([entry.name.as_bytes(), if is_directory { b"/" } else { b"" }].concat(), true);
                // A key can contain the mark itself, and so start like the versions of another.
                if is_directory || order.contains(&MARK) {
                    continue;
                }
                let order = String::from_utf8_lossy(order).into_owned();
                if let Some(object) = root.object_of(entry.attr.file).await? {
                    found.push((order, Old { dir, name: entry.name }, object));
                }
            }
            if page.end {
                break;
            }
        }
        Ok(found)
    }

    /// The version of a key in the tree that has this id.
    pub(crate) async fn old_version(
        &self,
        bucket: &Bucket,
        path: &ObjectPath,
        version: &str,
    ) -> S3Result<Option<(Old, Object)>> {
        // An id starts with the time of its order, even if an edit has changed the rest.
        let (time, page_size) = match version {
            "null" => ("", 100),
            _ if version.len() == VERSION_DIGITS && version.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                (&version[..TIME_DIGITS], 1)
            }
            _ => return Ok(None),
        };
        let mut from = time.to_owned();
        loop {
            let page = self.old_versions(bucket, path, &from, page_size).await?;
            let Some((last, ..)) = page.last().filter(|(order, ..)| order.starts_with(time)) else {
                return Ok(None);
            };
            from = format!("{last}\u{1}");
            let mut page = page.into_iter();
            if let Some((_, old, object)) =
                page.find(|(order, _, object)| version_of(order, object.record.as_ref()) == version)
            {
                return Ok(Some((old, object)));
            }
        }
    }

    /// Removes an old version, and the directories that were only there for it.
    pub(crate) async fn forget_old(&self, bucket: &Bucket, path: &ObjectPath, old: &Old) -> S3Result<()> {
        match self.files(Cred::root()).unlink(old.dir, &old.name).await {
            Ok(()) | Err(FsError::NotFound) => self.prune_versions(bucket, path).await,
            Err(error) => Err(from_fs(error)),
        }
    }

    /// Removes the empty directories of the tree on the way to a key's versions.
    pub(crate) async fn prune_versions(&self, bucket: &Bucket, path: &ObjectPath) -> S3Result<()> {
        let Some(top) = self.kept_dir(bucket, b"versions", false).await? else { return Ok(()) };
        prune(&self.files(Cred::root()), top, &Stem::of(path).dirs).await
    }
}

/// The directories on the way to a path's last name.
pub(crate) fn dirs_of(path: &ObjectPath) -> &[Name] {
    match (&path.file, path.dirs.split_last()) {
        (None, Some((_, before))) => before,
        _ => &path.dirs,
    }
}

/// Removes the directories of a way below `top` from its end on, as long as they are empty.
pub(crate) async fn prune(files: &Files, top: FileId, names: &[Name]) -> S3Result<()> {
    let mut way = vec![top];
    for name in names {
        match way.last() {
            Some(dir) => match files.find(*dir, name).await? {
                Some(attr) => way.push(attr.file),
                None => break,
            },
            None => break,
        }
    }
    way.pop();
    for (dir, name) in way.iter().zip(names).rev() {
        match files.rmdir(*dir, name).await {
            Ok(()) | Err(FsError::NotFound | FsError::Stale) => {}
            Err(FsError::NotEmpty) => break,
            Err(error) => return Err(from_fs(error)),
        }
    }
    Ok(())
}
