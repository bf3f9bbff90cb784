//! An S3 bucket as a source. Its prefixes are directories, and an entry's handle is its key or its prefix.

use crate::url::Url;
use crate::{PAGES_MAX, Settings, endless, unavailable};
use bytes::Bytes;
use import::{Entry, Error, Inode, Result, Source, Stat, Xattrs, check_listing, digest};
use objects::{Bucket, ObjectInfo, Provider, StoreError, StoreSettings};
use types::{FileKind, Name, Time};

pub(crate) struct Objects {
    bucket: Bucket,
    /// Empty, or with a final slash.
    prefix: String,
}

impl Objects {
    pub(crate) fn new(url: Url, access_key: String, secret: String, settings: Settings) -> Result<Objects> {
        let store = StoreSettings {
            provider: Provider::S3,
            endpoint: settings.endpoint,
            region: settings.region,
            bucket: url.host,
            prefix: String::new(),
            access_key,
            secret,
            ca_certificate: settings.ca_certificate,
            session_token: settings.session_token,
            is_virtual_hosted: settings.virtual_hosted,
            is_read_only: true,
        };
        let prefix = url.names.into_iter().map(|name| name + "/").collect();
        Ok(Objects { bucket: store.open_bucket().map_err(Error::refused)?, prefix })
    }
}

fn failed(error: StoreError) -> Error {
    match error {
        StoreError::NotFound => Error::Vanished,
        StoreError::Failed(_) if !error.is_refusal() => unavailable(error),
        _ => Error::refused(error),
    }
}

fn key(entry: &Entry) -> &str {
    str::from_utf8(&entry.handle).unwrap_or_default()
}

fn stat_of(object: &ObjectInfo) -> Stat {
    let mtime = Some(Time { seconds: object.modified, nanoseconds: 0 });
    Stat { size: object.size, mtime, version: digest(object.etag.as_bytes()), ..Stat::of(FileKind::File) }
}

/// A key that is not below `prefix` gets an empty name, which the pass refuses.
fn entry_of(prefix: &str, key: &str, stat: Stat) -> Entry {
    let name = key.strip_prefix(prefix).unwrap_or_default().to_owned();
    let handle = if stat.kind == FileKind::Directory { format!("{key}/") } else { key.to_owned() };
    Entry { name: name.into(), handle: handle.into(), parent: None, stat: Some(stat) }
}

#[env::boxed]
impl Source for Objects {
    async fn root(&self) -> Result<Entry> {
        let page = self.bucket.page(&self.prefix, None).await.map_err(failed)?;
        if page.prefixes.is_empty() && page.objects.is_empty() && page.next.is_none() {
            return Err(Error::refused("the source has no objects"));
        }
        Ok(Entry {
            handle: self.prefix.clone().into(),
            stat: Some(Stat::of(FileKind::Directory)),
            ..Entry::default()
        })
    }

    async fn list(&self, directory: &Entry) -> Result<Vec<Entry>> {
        let (prefix, mut entries, mut token) = (key(directory), Vec::<Entry>::new(), None);
        for _ in 0..PAGES_MAX {
            let page = self.bucket.page(prefix, token).await.map_err(failed)?;
            for below in &page.prefixes {
                entries.push(entry_of(prefix, below, Stat::of(FileKind::Directory)));
                check_listing(&entries)?;
            }
            for object in &page.objects {
                let is_marker = object.size == 0 && prefix.strip_suffix('/') == Some(object.key.as_str());
                if !is_marker {
                    entries.push(entry_of(prefix, &object.key, stat_of(object)));
                    check_listing(&entries)?;
                }
            }
            if page.next.is_none() {
                // Of an object and a prefix with one name, the pass takes the first.
                entries.sort_by_key(|entry| !entry.handle.ends_with(b"/"));
                return Ok(entries);
            }
            token = page.next;
        }
        Err(endless())
    }

    async fn find(&self, directory: &Entry, name: &Name, below: &[u8]) -> Result<Option<Stat>> {
        let path = [&directory.handle[..], name.as_bytes(), below].concat();
        let path = String::from_utf8(path).map_err(Error::refused)?;
        // A prefix is requested as a key too: a store may refuse that where it lists nothing.
        let object = match self.bucket.head(path.trim_end_matches('/')).await {
            Err(StoreError::NotFound) => None,
            object => Some(object.map_err(failed)?),
        };
        if below.is_empty() {
            return Ok(object.as_ref().map(stat_of));
        }
        let exists = if path.ends_with('/') {
            let page = self.bucket.page(&path, None).await.map_err(failed)?;
            !page.prefixes.is_empty() || !page.objects.is_empty() || page.next.is_some()
        } else {
            object.is_some()
        };
        Ok(exists.then_some(Stat::of(FileKind::Directory)))
    }

    async fn stat(&self, entry: &Entry) -> Result<Stat> {
        Ok(self.inspect(entry).await?.stat)
    }

    async fn inspect(&self, entry: &Entry) -> Result<Inode> {
        if let Some(stat) = entry.stat.filter(|stat| stat.kind == FileKind::Directory) {
            return Ok(Inode::new(stat));
        }
        let (object, mut xattrs) =
            (self.bucket.head(key(entry)).await.map_err(failed)?, Xattrs::below("user.s3."));
        for (name, value) in &object.headers {
            xattrs.add(name.as_bytes(), value.as_bytes())?;
        }
        let warnings =
            vec!["S3 policies, ACLs and locks are not copied: the files inherit the target's permissions"];
        Ok(Inode { xattrs: Some(xattrs), warnings, ..Inode::new(stat_of(&object)) })
    }

    async fn read(&self, entry: &Entry, offset: u64, length: usize) -> Result<Bytes> {
        self.bucket.read(key(entry), offset..offset + length as u64).await.map_err(failed)
    }

    async fn next_data(&self, _: &Entry, offset: u64) -> Result<Option<u64>> {
        Ok(Some(offset))
    }
}
