//! A directory of this machine as a source, read with the rights of this process.
//!
//! Each name is opened with `O_PATH | O_NOFOLLOW` in its directory's descriptor, and must be the inode that was listed.
//! All else goes through `/proc/self/fd`, so a link, FIFO or device that is swapped in is never followed or opened.

use crate::origin::hash;
use crate::source::check_foreign_acl;
use crate::{Entry, Error, Inode, Permissions, PosixEntry, Result, Source, Stat, Xattrs, check_listing};
use access::PosixKind;
use bytes::Bytes;
use rustix::fs::{
    self, AtFlags, FileType, Mode, OFlags, SeekFrom, Statx, StatxAttributes, StatxFlags, StatxTimestamp,
};
use rustix::io::Errno;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use types::{Device, FileKind, Name, Time};

const POSIX_ACLS: [(&str, PosixKind); 2] =
    [("system.posix_acl_access", PosixKind::Access), ("system.posix_acl_default", PosixKind::Default)];
/// Mounts of SMB shares and NTFS have these attributes, but do not list them.
const WINDOWS_ACLS: [&str; 3] = ["system.cifs_acl", "system.ntfs_acl", "system.ntfs_security"];
/// The kernel's limit on a value, and on the list of names.
const XATTR_BYTES: usize = 64 << 10;

/// The top directory.
pub struct LocalDirectory(Arc<OwnedFd>);

impl LocalDirectory {
    /// Opens a directory. Only the links in `path` itself are followed.
    ///
    /// # Errors
    /// It is no directory, or the caller may not read it.
    pub fn open(path: &Path) -> std::io::Result<LocalDirectory> {
        Ok(LocalDirectory(Arc::new(fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)))
    }
}

fn failed(error: Errno) -> Error {
    if error == Errno::NOENT {
        Error::Vanished
    } else {
        Error::Refused(format!("the source answers: {error}"))
    }
}

fn statx(dir: &OwnedFd, name: &[u8]) -> Result<Statx> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH;
    fs::statx(dir, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME).map_err(failed)
}

fn stat_of(status: &Statx) -> Stat {
    let time = |time: &StatxTimestamp| Time { seconds: time.tv_sec, nanoseconds: time.tv_nsec };
    let kind = match FileType::from_raw_mode(status.stx_mode.into()) {
        FileType::RegularFile => FileKind::File,
        FileType::Directory => FileKind::Directory,
        FileType::Symlink => FileKind::Symlink,
        FileType::Fifo => FileKind::Fifo,
        FileType::CharacterDevice => FileKind::CharDevice,
        FileType::BlockDevice => FileKind::BlockDevice,
        _ => FileKind::Socket,
    };
    Stat {
        kind,
        filesystem: (u64::from(status.stx_dev_major) << 32) | u64::from(status.stx_dev_minor),
        volume_id: None,
        is_mount_root: Some(status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)),
        number: status.stx_ino,
        links: status.stx_nlink,
        size: status.stx_size,
        is_sparse: status.stx_blocks.saturating_mul(512) < status.stx_size,
        device: Device { major: status.stx_rdev_major, minor: status.stx_rdev_minor },
        atime: Some(time(&status.stx_atime)),
        mtime: Some(time(&status.stx_mtime)),
        btime: (status.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(time(&status.stx_btime)),
        version: (u128::from(status.stx_ctime.tv_sec.cast_unsigned()) << 32)
            | u128::from(status.stx_ctime.tv_nsec),
    }
}

/// The UUID or serial number that udev has read from a block device.
fn uuid_of(device: fs::Dev) -> Option<String> {
    let mut links = std::fs::read_dir("/dev/disk/by-uuid").ok()?.flatten();
    let link = links.find(|link| std::fs::metadata(link.path()).is_ok_and(|it| it.rdev() == device))?;
    link.file_name().into_string().ok()
}

/// The `HOST:PATH` from which the file system with these device numbers is mounted.
fn remote_address_of(major: u32, minor: u32) -> Option<String> {
    let (bytes, device) = (std::fs::read("/proc/self/mountinfo").ok()?, format!("{major}:{minor}"));
    let mounts = String::from_utf8_lossy(&bytes);
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(device.as_str()))?;
    let source = line.split_once(" - ")?.1.split(' ').nth(1)?;
    (source.contains(':') && !source.starts_with('/')).then(|| source.to_owned())
}

/// An inode that is held without being open for reading.
struct Pinned {
    fd: OwnedFd,
    status: Statx,
    is_top: bool,
}

impl Pinned {
    fn new(entry: &Entry) -> Result<Pinned> {
        let parent = entry.parent.as_deref().ok_or(Error::Vanished)?;
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = fs::openat(parent, &entry.name[..], flags, Mode::empty()).map_err(failed)?;
        let status = statx(&fd, b"")?;
        let identity = |stat: Stat| (stat.kind, stat.filesystem, stat.number);
        if entry.stat.is_some_and(|listed| identity(listed) != identity(stat_of(&status))) {
            return Err(Error::Vanished);
        }
        Ok(Pinned { fd, status, is_top: entry.name == "." })
    }

    /// The next volume that is mounted gets the same device number, and many file systems report that as their id.
    fn volume_id(&self) -> Option<u64> {
        let (major, minor) = (self.status.stx_dev_major, self.status.stx_dev_minor);
        let device = fs::makedev(major, minor);
        let id = fs::fstatvfs(&self.fd).ok().map(|it| it.f_fsid).filter(|id| ![0, device].contains(id));
        id.or_else(|| uuid_of(device).or_else(|| remote_address_of(major, minor)).as_deref().map(hash))
    }

    fn stat(&self) -> Stat {
        let mut stat = stat_of(&self.status);
        if self.is_top || stat.is_mount_root == Some(true) {
            stat.volume_id = self.volume_id();
        }
        stat
    }

    fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd())
    }

    /// Only the owner and root may leave the access time as it is.
    fn open(&self) -> Result<OwnedFd> {
        let open = |flags: OFlags| fs::open(self.path(), flags | OFlags::CLOEXEC, Mode::empty());
        open(OFlags::NOATIME).or_else(|_| open(OFlags::RDONLY)).map_err(failed)
    }

    fn list(&self) -> Result<Vec<Entry>> {
        let (parent, mut entries) = (Arc::new(self.open()?), Vec::new());
        for found in fs::Dir::new(self.open()?).map_err(failed)? {
            let name = Bytes::copy_from_slice(found.map_err(failed)?.file_name().to_bytes());
            if name != "." && name != ".." {
                let stat = statx(&parent, &name).ok().as_ref().map(stat_of);
                entries.push(Entry { name, handle: Bytes::new(), parent: Some(parent.clone()), stat });
                check_listing(&entries)?;
            }
        }
        Ok(entries)
    }

    fn xattr(&self, name: &[u8]) -> Result<Vec<u8>> {
        let mut value = vec![0_u8; XATTR_BYTES];
        let length = fs::getxattr(self.path(), name, &mut value[..]).map_err(failed)?;
        value.truncate(length);
        Ok(value)
    }

    fn permissions(&self, kind: FileKind, names: &[&[u8]]) -> Result<Permissions> {
        names.iter().try_for_each(|name| check_foreign_acl(name))?;
        let mut all =
            Permissions::plain(self.status.stx_uid, self.status.stx_gid, self.status.stx_mode.into());
        for (name, which) in POSIX_ACLS {
            if names.contains(&name.as_bytes()) {
                let (value, mut entries) = (self.xattr(name.as_bytes())?, Vec::<PosixEntry>::new());
                for &[tag, _, bits, _, a, b, c, d] in value.get(4..).unwrap_or_default().as_chunks::<8>().0 {
                    entries.push((tag, u32::from_le_bytes([a, b, c, d]), bits.into()));
                }
                all = all.with_posix(kind, which, &entries)?;
            }
        }
        Ok(all)
    }

    fn xattrs(&self, names: &[&[u8]], omissions: &mut Vec<String>) -> Result<Xattrs> {
        let mut all = Xattrs::below("");
        for &name in names {
            if !name.starts_with(b"system.") {
                all.add(name, &self.xattr(name)?)?;
            } else if !name.starts_with(b"system.posix_acl_") {
                omissions
                    .push(format!("copied without {}: import from the server's URL", name.escape_ascii()));
            }
        }
        Ok(all)
    }

    fn inspect(&self) -> Result<Inode> {
        let (mut inode, mut list) = (Inode::new(self.stat()), vec![0_u8; XATTR_BYTES]);
        let length = match fs::listxattr(self.path(), &mut list[..]) {
            Err(Errno::NOTSUP) => 0,
            length => length.map_err(failed)?,
        };
        let names: Vec<&[u8]> =
            list[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()).collect();
        let xattrs = self.xattrs(&names, &mut inode.omissions);
        inode.xattrs = inode.unless_refused("extended attributes", xattrs)?;
        inode.set_permissions(self.permissions(inode.stat.kind, &names))?;
        if self.status.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND) {
            inode.omissions.push("copied without its immutable or append-only flag".to_owned());
        }
        if inode.stat.kind == FileKind::Directory
            && WINDOWS_ACLS.iter().any(|name| self.xattr(name.as_bytes()).is_ok())
        {
            inode
                .warnings
                .push("the mounted source has Windows ACLs, which only an import from smb:// keeps");
        }
        if inode.stat.kind == FileKind::Symlink {
            inode.link = fs::readlinkat(&self.fd, "", Vec::<u8>::new()).map_err(failed)?.into_bytes().into();
        }
        Ok(inode)
    }

    fn read(&self, offset: u64, length: usize) -> Result<Bytes> {
        let (file, mut data, mut done) = (self.open()?, vec![0_u8; length], 0);
        while done < data.len() {
            match rustix::io::pread(&file, &mut data[done..], offset + done as u64).map_err(failed)? {
                0 => data.truncate(done),
                count => done += count,
            }
        }
        Ok(data.into())
    }

    fn next_data(&self, offset: u64) -> Result<Option<u64>> {
        match fs::seek(self.open()?, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => Ok(None),
            found => Ok(Some(found.unwrap_or(offset))),
        }
    }
}

type Work<T> = Box<dyn FnOnce(Pinned) -> Result<T> + Send>;

async fn on_thread<T: Send + 'static>(entry: &Entry, work: Work<T>) -> Result<T> {
    let entry = entry.clone();
    let done = tokio::task::spawn_blocking(move || Pinned::new(&entry).and_then(work)).await;
    done.map_err(|error| Error::Fatal(error.to_string()))?
}

#[env::boxed]
impl Source for LocalDirectory {
    async fn root(&self) -> Result<Entry> {
        Ok(Entry { name: Bytes::from_static(b"."), parent: Some(self.0.clone()), ..Entry::default() })
    }

    async fn list(&self, directory: &Entry) -> Result<Vec<Entry>> {
        on_thread(directory, Box::new(|it: Pinned| it.list())).await
    }

    async fn find(&self, directory: &Entry, name: &Name, _: &[u8]) -> Result<Option<Stat>> {
        let name = name.clone();
        let find = move |it: Pinned| match statx(&it.fd, name.as_bytes()) {
            Err(Error::Vanished) => Ok(None),
            found => found.map(|status| Some(stat_of(&status))),
        };
        on_thread::<Option<Stat>>(directory, Box::new(find)).await
    }

    async fn stat(&self, entry: &Entry) -> Result<Stat> {
        on_thread(entry, Box::new(|it: Pinned| Ok(it.stat()))).await
    }

    async fn inspect(&self, entry: &Entry) -> Result<Inode> {
        on_thread(entry, Box::new(|it: Pinned| it.inspect())).await
    }

    async fn read(&self, entry: &Entry, offset: u64, length: usize) -> Result<Bytes> {
        on_thread(entry, Box::new(move |it: Pinned| it.read(offset, length))).await
    }

    async fn next_data(&self, entry: &Entry, offset: u64) -> Result<Option<u64>> {
        on_thread(entry, Box::new(move |it: Pinned| it.next_data(offset))).await
    }
}
