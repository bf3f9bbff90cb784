//! What a session knows, and the table from kernel requests to the functions that serve them.

use crate::answer::{Desk, Fail};
use crate::caller::Callers;
use crate::gone::Gone;
use crate::interrupts::Interrupts;
use crate::lockers::Lockers;
use crate::ops;
use crate::options::MountOptions;
use crate::owners::Owners;
use crate::pages::{Orders, Pages};
use crate::rights::Rights;
use crate::status;
use crate::translate::Numbers;
use crate::trusted::{Trusted, Trusts};
use fuser::{
    AccessFlags, BsdFileFlags, CopyFileRangeFlags, Errno, FileHandle, Filesystem, INodeNo, InitFlags,
    IoctlFlags, KernelConfig, LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyWrite, ReplyXattr, Request, RequestId, TimeOrNow, WriteFlags,
};
use std::ffi::OsStr;
use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::runtime::Handle;
use types::limits::IO_BYTES_MAX;
use types::{FileId, FsError};
use vfs::{Ctx, FsResult, Vfs};

/// A user and group without rights of their own.
pub(crate) const NOBODY: u32 = 65_534;

/// One mounted session.
pub(crate) struct Head<V> {
    pub(crate) vfs: Arc<V>,
    pub(crate) numbers: Numbers,
    pub(crate) options: MountOptions,
    pub(crate) callers: Callers,
    pub(crate) lockers: Arc<Lockers>,
    pub(crate) interrupts: Arc<Interrupts>,
    pub(crate) owners: Arc<Owners>,
    pub(crate) gone: Arc<Gone>,
    pub(crate) pages: Arc<Pages>,
    pub(crate) trusted: Arc<Trusted>,
    /// `None` unless reads set access times.
    pub(crate) access_times: Option<Arc<crate::access_times::AccessTimes>>,
    /// Whether the kernel can let go of a name and of nothing else.
    pub(crate) names_expire: bool,
    /// Whether the kernel marks the writes that must clear setuid and setgid bits.
    pub(crate) marks_setid_kills: bool,
    pub(crate) desk: Desk,
}

impl<V: Vfs> Head<V> {
    /// With the orders to the kernel that come out of it.
    pub(crate) fn new(
        vfs: Arc<V>,
        root: FileId,
        options: MountOptions,
        runtime: Handle,
    ) -> (Head<V>, Orders) {
        let (pages, orders) = Pages::new();
        let head = Head {
            vfs,
            numbers: Numbers { root },
            desk: Desk::new(runtime, options.in_flight),
            access_times: (options.relatime && !options.read_only).then(Arc::default),
            options,
            callers: Callers::default(),
            lockers: Arc::default(),
            interrupts: Arc::default(),
            owners: Arc::new(Owners::new(root)),
            gone: Arc::default(),
            pages: Arc::new(pages),
            trusted: Arc::default(),
            names_expire: false,
            marks_setid_kills: false,
        };
        (head, orders)
    }

    /// What may be trusted of names in `dir` that are asked for now.
    pub(crate) fn trusts(&self, dir: FileId) -> Trusts {
        let trusts = Trusts::new(self.trusted.clone(), dir, self.names_expire);
        if self.owners.server_decides(dir) { trusts.without_names() } else { trusts }
    }

    pub(crate) fn ctx(&self, request: &Request) -> Ctx {
        let (uid, gid) = (request.uid().unwrap_or(NOBODY), request.gid().unwrap_or(NOBODY));
        Ctx { client: self.options.client, ..Ctx::new(self.callers.cred(uid, gid, request.pid())) }
    }

    /// For a request whose permissions the server checks.
    pub(crate) fn rights(&self, request: &Request) -> Rights<V> {
        Rights { vfs: self.vfs.clone(), ctx: self.ctx(request), owners: self.owners.clone() }
    }

    /// Runs `work` with the file system, replies with `done` or the error. When the process `caller` is
    /// killed meanwhile, it is sent away and the work goes on without it.
    pub(crate) fn serve<T, R, F>(
        &self,
        caller: u32,
        reply: R,
        work: impl FnOnce(Arc<V>) -> FsResult<F>,
        done: impl FnOnce(R, T) + Send + 'static,
    ) where
        T: Send + 'static,
        R: Fail,
        F: Future<Output = FsResult<T>> + Send + 'static,
    {
        match work(self.vfs.clone()) {
            Ok(work) => self.desk.answer(caller, reply, work, done),
            Err(error) => reply.fail(status::errno(error)),
        }
    }
}

/// What the head asks the kernel for, where the kernel has it.
const WANTED: [InitFlags; 11] = [
    InitFlags::FUSE_POSIX_ACL,
    InitFlags::FUSE_DONT_MASK,
    InitFlags::FUSE_ATOMIC_O_TRUNC,
    InitFlags::FUSE_AUTO_INVAL_DATA,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_READDIRPLUS_AUTO,
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    InitFlags::FUSE_ASYNC_DIO,
    InitFlags::FUSE_EXPORT_SUPPORT,
];

impl<V: Vfs> Filesystem for Head<V> {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        for flag in WANTED {
            if config.add_capabilities(flag).is_err() {
                tracing::debug!(?flag, "this kernel does not have it");
            }
        }
        self.names_expire = config.add_capabilities(InitFlags::FUSE_HAS_EXPIRE_ONLY).is_ok();
        self.marks_setid_kills = config.add_capabilities(InitFlags::FUSE_HANDLE_KILLPRIV_V2).is_ok();
        // Refusals name the nearest value; these are within what every kernel takes.
        let _ = config.set_max_write(IO_BYTES_MAX as u32);
        let _ = config.set_max_background(64);
        let _ = config.set_congestion_threshold(48);
        Ok(())
    }

    fn interrupt(&self, _request: &Request, interrupted: RequestId) -> Result<(), Errno> {
        self.interrupts.interrupt(interrupted);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        ops::names::lookup(self, request, parent, name, reply);
    }

    fn forget(&self, _request: &Request, ino: INodeNo, lookups: u64) {
        self.owners.forget(self.numbers.file(ino), lookups);
        // Inode numbers are the file system's own; the kernel forgets one with all its look-ups.
        self.gone.forget(self.numbers.file(ino));
    }

    fn getattr(&self, request: &Request, ino: INodeNo, _open: Option<FileHandle>, reply: ReplyAttr) {
        ops::attributes::getattr(self, request, ino, reply);
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        open: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        kill_setid: bool,
        reply: ReplyAttr,
    ) {
        let set = types::SetAttr {
            mode: mode.map(crate::translate::mode),
            uid,
            gid,
            size,
            atime: atime.map(crate::translate::set_time),
            mtime: mtime.map(crate::translate::set_time),
            ..types::SetAttr::default()
        };
        ops::attributes::setattr(self, request, ino, open, (set, kill_setid), reply);
    }

    fn access(&self, request: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        ops::attributes::access(self, request, ino, mask, reply);
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        ops::attributes::statfs(self, request, ino, reply);
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        ops::names::readlink(self, request, ino, reply);
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        device: u32,
        _owner: Owner,
        reply: ReplyEntry,
    ) {
        ops::names::mknod(self, request, (parent, name), (mode, umask), device, reply);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        _owner: Owner,
        reply: ReplyEntry,
    ) {
        ops::names::mkdir(self, request, (parent, name), (mode, umask), reply);
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _owner: Owner,
        reply: ReplyEntry,
    ) {
        ops::names::symlink(self, request, (parent, name), target, reply);
    }

    fn link(&self, request: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        ops::names::link(self, request, ino, (parent, name), reply);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        ops::names::unlink(self, request, (parent, name), reply);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        ops::names::rmdir(self, request, (parent, name), reply);
    }

    fn rename(
        &self,
        request: &Request,
        from_dir: INodeNo,
        from: &OsStr,
        to_dir: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        ops::names::rename(self, request, (from_dir, from), (to_dir, to), flags, reply);
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, kill_setid: bool, reply: ReplyOpen) {
        ops::file::open(self, request, ino, (flags, kill_setid), reply);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        kill_setid: bool,
        _owner: Owner,
        reply: ReplyCreate,
    ) {
        ops::file::create(
            self,
            request,
            (parent, name),
            (mode, umask),
            (OpenFlags(flags), kill_setid),
            reply,
        );
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: u32,
        umask: u32,
        _flags: i32,
        _kill_setid: bool,
        _owner: Owner,
        reply: ReplyCreate,
    ) {
        ops::file::tmpfile(self, request, parent, (mode, umask), reply);
    }

    fn flush(&self, request: &Request, ino: INodeNo, open: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        ops::file::flush(self, request, (ino, open), owner, reply);
    }

    fn release(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        ops::file::release(self, request, ino, open, reply);
    }

    fn fsync(&self, request: &Request, ino: INodeNo, open: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        ops::file::fsync(self, request, ino, open, reply);
    }

    fn read(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        ops::data::read(self, request, (ino, open), offset, size, reply);
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        ops::data::write(self, request, (ino, open), offset, data, (how, flags), reply);
    }

    fn opendir(&self, _request: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        ops::directory::opendir(self, ino, reply);
    }

    fn releasedir(
        &self,
        _request: &Request,
        ino: INodeNo,
        _open: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        ops::directory::releasedir(self, ino, reply);
    }

    fn readdir(
        &self,
        request: &Request,
        ino: INodeNo,
        _open: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        ops::directory::readdir(self, request, ino, offset, reply);
    }

    fn readdirplus(
        &self,
        request: &Request,
        ino: INodeNo,
        _open: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        ops::directory::readdirplus(self, request, ino, offset, reply);
    }

    fn fsyncdir(
        &self,
        _request: &Request,
        _ino: INodeNo,
        _open: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        // Names are durable when they are acknowledged.
        reply.ok();
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        ops::xattr::set(self, request, ino, name, value, flags, reply);
    }

    fn getxattr(&self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        ops::xattr::get(self, request, ino, name, size, reply);
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        ops::xattr::list(self, request, ino, size, reply);
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        ops::xattr::remove(self, request, ino, name, reply);
    }

    fn getlk(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: i32,
        _pid: u32,
        reply: ReplyLock,
    ) {
        ops::lock::test(self, request, (ino, open), owner, (start, end), kind, reply);
    }

    fn setlk(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: i32,
        _pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        ops::lock::set(self, request, (ino, open), owner, Some((start, end)), (kind, sleep), reply);
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        owner: LockOwner,
        kind: i32,
        _pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        ops::lock::set(self, request, (ino, open), owner, None, (kind, sleep), reply);
    }

    fn statx(
        &self,
        request: &Request,
        ino: INodeNo,
        _open: Option<FileHandle>,
        _flags: u32,
        _mask: fuser::StatxMask,
        reply: fuser::ReplyStatx,
    ) {
        ops::attributes::statx(self, request, ino, reply);
    }

    fn ioctl(
        &self,
        request: &Request,
        ino: INodeNo,
        _open: FileHandle,
        _flags: IoctlFlags,
        command: u32,
        in_data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        ops::flags::ioctl(self, request, ino, command, in_data, reply);
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        ops::space::fallocate(self, request, (ino, open), (offset, length), mode, reply);
    }

    fn lseek(
        &self,
        request: &Request,
        ino: INodeNo,
        _open: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        ops::space::lseek(self, request, ino, offset, whence, reply);
    }

    fn copy_file_range(
        &self,
        request: &Request,
        from: INodeNo,
        from_open: FileHandle,
        from_offset: u64,
        to: INodeNo,
        to_open: FileHandle,
        to_offset: u64,
        length: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        let (from, to) = ((from, from_open, from_offset), (to, to_open, to_offset));
        ops::space::copy_file_range(self, request, from, to, length, reply);
    }
}

/// In place of a caller that may be sent away: what the answer brings must not be lost (an open), or the
/// caller is not there any more (a release).
pub(crate) const UNTIL_DONE: u32 = 0;

/// For arguments that no kernel sends.
pub(crate) const NONSENSE: FsError = FsError::Invalid;
