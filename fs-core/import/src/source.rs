//! What a pass needs from a source. Nothing in this interface can change the source.

use crate::{Error, Permissions, Result};
use bytes::Bytes;
use siphasher::sip128::SipHasher;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use types::{Device, FileKind, FlagChange, Name, Time};

const ENTRIES_MAX: usize = 2_000_000;
const NAME_BYTES_MAX: usize = 1024;
const XATTR_BYTES_MAX: usize = 4 << 20;

/// A tree that can be read. No method follows a symbolic link.
#[env::boxed]
pub trait Source: Send + Sync {
    /// Contacts the source, and finds the top directory.
    async fn root(&self) -> Result<Entry>;
    /// All entries of a directory, or an error: never a part of them.
    async fn list(&self, directory: &Entry) -> Result<Vec<Entry>>;
    /// Looks up a name that a listing lacks. Returns `None` only if the source replies that it does not exist.
    ///
    /// `below` is the rest of the path that the pass wants to delete, such as `/b/c`. It ends with a slash for a
    /// directory. A source without real directories checks that whole path, and any other source ignores `below`.
    async fn find(&self, directory: &Entry, name: &Name, below: &[u8]) -> Result<Option<Stat>>;
    /// The present state of an entry's inode.
    async fn stat(&self, entry: &Entry) -> Result<Stat>;
    /// Everything about it but its data.
    async fn inspect(&self, entry: &Entry) -> Result<Inode>;
    /// Reads a file or stream. The result is short only at its end.
    async fn read(&self, entry: &Entry, offset: u64, length: usize) -> Result<Bytes>;
    /// Skips a hole at `offset`, if the source can tell; `None` if no data follow.
    async fn next_data(&self, entry: &Entry, offset: u64) -> Result<Option<u64>>;
}

/// An entry of a source's directory.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// Its name at the target. The pass checks it before it uses the entry.
    pub name: Bytes,
    /// A file handle, path or key, by which a server finds it.
    pub handle: Bytes,
    /// The local directory that has it.
    pub parent: Option<Arc<OwnedFd>>,
    /// What the listing said of it.
    pub stat: Option<Stat>,
}

/// The identity and the state of an inode.
#[derive(Clone, Copy, Debug)]
pub struct Stat {
    /// Its type.
    pub kind: FileKind,
    /// The number of its file system.
    pub filesystem: u64,
    /// Tells its volume from others that are mounted there in turn; `None` if nothing does. Only the top directory
    /// and mount points need it.
    pub volume_id: Option<u64>,
    /// Whether something is mounted here, even if `filesystem` does not change; `None` if the source hides mounts.
    pub is_mount_root: Option<bool>,
    /// Its number there; 0 if the source has none.
    pub number: u64,
    /// The number of its names.
    pub links: u32,
    /// A file's length in bytes.
    pub size: u64,
    /// Whether it may have holes.
    pub is_sparse: bool,
    /// The numbers of a device node.
    pub device: Device,
    /// The last read.
    pub atime: Option<Time>,
    /// The last change of content.
    pub mtime: Option<Time>,
    /// Its creation.
    pub btime: Option<Time>,
    /// A further value that changes with the content, such as the change time or an ETag.
    pub version: u128,
}

impl Stat {
    /// An inode of which only the type is known.
    #[must_use]
    pub fn of(kind: FileKind) -> Stat {
        Stat {
            kind,
            filesystem: 0,
            volume_id: Some(0),
            is_mount_root: None,
            number: 0,
            links: 1,
            size: 0,
            is_sparse: false,
            device: Device::default(),
            atime: None,
            mtime: None,
            btime: None,
            version: 0,
        }
    }

    /// Equal for the same inode with the same content.
    pub(crate) fn fingerprint(&self) -> u128 {
        let Time { seconds, nanoseconds } = self.mtime.unwrap_or_default();
        let Stat { filesystem, number, size, version, .. } = self;
        digest(format!("{filesystem} {number} {size} {seconds} {nanoseconds} {version}").as_bytes())
    }
}

/// All that is copied of an inode, but its data. The target keeps what is `None` here.
#[derive(Debug)]
pub struct Inode {
    /// Its state before the rest was read.
    pub stat: Stat,
    /// Its owner, mode and ACL.
    pub permissions: Option<Permissions>,
    /// Its DOS attributes.
    pub flags: Option<FlagChange>,
    /// Where a symbolic link points.
    pub link: Bytes,
    /// Its extended attributes.
    pub xattrs: Option<Xattrs>,
    /// Its named streams.
    pub streams: Option<Vec<Stream>>,
    /// What the copy will lack, and why.
    pub omissions: Vec<String>,
    /// What the copy may lack because the source does not show it. A pass reports each text once.
    pub warnings: Vec<&'static str>,
}

impl Inode {
    /// An inode without anything further.
    #[must_use]
    pub fn new(stat: Stat) -> Inode {
        let (link, omissions) = (Bytes::new(), Vec::new());
        Inode {
            stat,
            permissions: None,
            flags: None,
            link,
            xattrs: None,
            streams: None,
            omissions,
            warnings: Vec::new(),
        }
    }

    /// Turns the refusal of a `part` into an omission.
    ///
    /// # Errors
    /// Any other error of `read`.
    pub fn unless_refused<T>(&mut self, part: &str, read: Result<T>) -> Result<Option<T>> {
        match read {
            Err(Error::Refused(why)) => {
                self.omissions.push(format!("copied without {part}: {why}"));
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Sets the permissions. A part of an ACL may allow more than the whole, so after a refusal only root has access.
    /// Extended attributes that are set by then are searched for Samba's ACLs.
    ///
    /// # Errors
    /// Any other error of `read`.
    pub fn set_permissions(&mut self, read: Result<Permissions>) -> Result<()> {
        let names = || self.xattrs.iter().flat_map(|xattrs| xattrs.values.keys());
        let read = names().try_for_each(|name| check_foreign_acl(name)).and(read);
        if names().any(|name| name == b"user.DOSATTRIB" || name.starts_with(b"user.DosStream.")) {
            self.warnings.push("Samba serves these files: only an import from smb:// keeps their Windows ACLs, DOS attributes and streams");
        }
        let read =
            self.unless_refused("its permissions, for root only", read.and_then(Permissions::checked))?;
        let mode = if self.stat.kind == FileKind::Directory { 0o700 } else { 0o600 };
        self.permissions = Some(read.unwrap_or(Permissions::plain(0, 0, mode)));
        Ok(())
    }
}

/// Refuses permissions that a server keeps in an extended attribute, beside a mode that may be open to everybody.
pub(crate) fn check_foreign_acl(name: &[u8]) -> Result<()> {
    let lower = name.to_ascii_lowercase();
    if [".ntacl", ".nfs4acl", ".nfs4acl_ndr", ".nfs4acl_xdr"]
        .iter()
        .any(|end| lower.ends_with(end.as_bytes()))
    {
        return Err(Error::Refused(format!(
            "Samba keeps its ACL in {}; import from smb://",
            name.escape_ascii()
        )));
    }
    Ok(())
}

/// A named stream.
#[derive(Debug)]
pub struct Stream {
    /// Its name, and how to read it.
    pub entry: Entry,
    /// Its length in bytes.
    pub size: u64,
}

/// All extended attributes whose names begin with a prefix.
#[derive(Debug)]
pub struct Xattrs {
    pub(crate) prefix: &'static str,
    pub(crate) values: BTreeMap<Vec<u8>, Bytes>,
    bytes: usize,
}

impl Xattrs {
    /// None yet.
    #[must_use]
    pub fn below(prefix: &'static str) -> Xattrs {
        Xattrs { prefix, values: BTreeMap::new(), bytes: 0 }
    }

    /// Adds one, whose `name` lacks the prefix.
    ///
    /// # Errors
    /// There are too many.
    pub fn add(&mut self, name: &[u8], value: &[u8]) -> Result<()> {
        self.bytes += size_of::<Bytes>() + name.len() + value.len();
        if self.bytes > XATTR_BYTES_MAX {
            return Err(Error::refused("they are larger than 4 MiB"));
        }
        self.values.insert([self.prefix.as_bytes(), name].concat(), Bytes::copy_from_slice(value));
        Ok(())
    }
}

/// Bounds the memory of a listing. A source calls it after each entry that it adds.
///
/// # Errors
/// The listing is too long.
pub fn check_listing(entries: &[Entry]) -> Result<()> {
    if entries.last().is_some_and(|last| last.name.len() > NAME_BYTES_MAX) {
        return Err(Error::Refused(format!("it has a name of more than {NAME_BYTES_MAX} bytes")));
    }
    check_count(entries.len())
}

pub(crate) fn check_count(entries: usize) -> Result<()> {
    if entries > ENTRIES_MAX {
        return Err(Error::Refused(format!("it has more than {ENTRIES_MAX} entries")));
    }
    Ok(())
}

/// A hash that is the same in every process.
#[must_use]
pub fn digest(bytes: &[u8]) -> u128 {
    SipHasher::new().hash(bytes).as_u128()
}
