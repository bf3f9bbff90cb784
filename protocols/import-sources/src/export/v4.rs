//! NFS version 4 (RFC 8881), with ACLs, and in 4.2 with holes (RFC 7862) and extended attributes (RFC 8276).

use super::rpc::{opaque, words};
use super::session::Session;
use super::{NO_ACLS, PAGE_BYTES, check, handle_of, handle_or_none, kind_of, take, waits_for};
use crate::pool::Pool;
use crate::url::Url;
use crate::{PAGES_MAX, endless, malformed, no_directory};
use bytes::Bytes;
use identity::LocalUsers;
use import::{Entry, Error, Inode, Permissions, Result, Source, Stat, Xattrs, check_listing};
use nfs_wire::{
    Attributes, Bitmap, Component, DirList, Fattr, FileHandle, IO_BYTES_MAX, Op, Stateid, Status, attr,
};
use std::sync::{Arc, OnceLock};
use types::{Device, FileKind, Name, Time};
use xdr::{Decoder, Encode, Encoder, Opaque};

const OF_STAT: [u32; 11] = [
    attr::TYPE,
    attr::CHANGE,
    attr::SIZE,
    attr::FSID,
    attr::FILEID,
    attr::NUMLINKS,
    attr::RAWDEV,
    attr::SPACE_USED,
    attr::TIME_ACCESS,
    attr::TIME_CREATE,
    attr::TIME_MODIFY,
];
const OF_INODE: [u32; 6] =
    [attr::NAMED_ATTR, attr::ACL, attr::MODE, attr::OWNER, attr::OWNER_GROUP, attr::XATTR_SUPPORT];
const IDENTIFIER_GROUP: u32 = 0x40;
const DENY: u32 = 1;
const SEEK_DATA: u32 = 0;
const SEEK_HOLE: u32 = 1;
const READ_WITHOUT_DELEGATION: u32 = 0x401;
const CLAIM_FH: u32 = 4;

pub(super) struct Client {
    url: Arc<Url>,
    users: Arc<LocalUsers>,
    pool: Pool<Session>,
    /// The attributes that the top directory supports, and the longest read.
    abilities: OnceLock<(Bitmap, usize)>,
}

fn encoded(value: &dyn Encode) -> Encoder {
    let mut arguments = Encoder::new();
    value.encode(&mut arguments);
    arguments
}

/// The arguments of READ and SEEK.
fn at(state: &Stateid, offset: u64, last: u32) -> Encoder {
    let mut arguments = encoded(state);
    arguments.u64(offset);
    arguments.u32(last);
    arguments
}

fn stat_of(all: &Attributes) -> Option<Stat> {
    let time = |time: nfs_wire::Time| Time { seconds: time.seconds, nanoseconds: time.nseconds };
    let size = all.size?;
    let filesystem = all.fsid.as_ref().map(|id| id.major ^ id.minor.rotate_left(32))?;
    Some(Stat {
        kind: kind_of(all.file_type?),
        filesystem,
        volume_id: Some(filesystem),
        is_mount_root: Some(false),
        number: all.fileid.unwrap_or(0),
        links: all.numlinks.unwrap_or(1),
        size,
        is_sparse: all.space_used.is_some_and(|used| used < size),
        device: all.rawdev.as_ref().map(|it| Device { major: it.major, minor: it.minor }).unwrap_or_default(),
        atime: all.time_access.map(time),
        mtime: Some(time(all.time_modify?)),
        btime: all.time_create.map(time),
        version: all.change?.into(),
    })
}

impl Client {
    pub(super) fn new(url: Arc<Url>, users: Arc<LocalUsers>) -> Client {
        Client { url, users, pool: Pool::new(), abilities: OnceLock::new() }
    }

    /// Runs `operation` on a file, or without a handle on the server's root. One that changes the current file
    /// handle returns the new one.
    #[env::boxed]
    async fn send(
        &self,
        handle: Option<Bytes>,
        operation: Op,
        arguments: Encoder,
    ) -> Result<(Status, Decoder)> {
        let mut operations = match handle {
            Some(handle) => vec![(Op::Putfh, opaque(&handle)), (operation, arguments)],
            None => vec![(Op::Putrootfh, Encoder::new()), (operation, arguments)],
        };
        if matches!(operation, Op::Lookup | Op::Openattr) {
            operations.push((Op::Getfh, Encoder::new()));
        }
        let mut seconds = 0;
        loop {
            let (permit, idle) = self.pool.take().await?;
            let mut session = self.session(idle).await?;
            let reply = session.compound(operations.clone()).await;
            self.pool.give_back(session, reply.as_ref().err());
            drop(permit);
            let (status, reply) = reply?;
            if !waits_for(status, &mut seconds).await {
                return Ok((status, reply));
            }
        }
    }

    async fn session(&self, idle: Option<Session>) -> Result<Session> {
        match idle {
            Some(session) => Ok(session),
            None => Session::open(&self.url).await,
        }
    }

    async fn call(&self, entry: &Entry, operation: Op, arguments: Encoder) -> Result<Decoder> {
        handle_of(entry)?;
        let (status, reply) = self.send(Some(entry.handle.clone()), operation, arguments).await?;
        check(status).map(|()| reply)
    }

    /// The attributes of a [`Stat`] and `more`. Some servers refuse a request for one that they do not know.
    fn wanted(&self, more: &[u32]) -> Encoder {
        let all = Bitmap::of(&[&OF_STAT[..], more].concat());
        encoded(&self.abilities.get().map_or(all, |(supported, _)| all.intersection(supported)))
    }

    async fn attributes(&self, entry: &Entry, wanted: Encoder) -> Result<Attributes> {
        let fattr = take::<Fattr>(&mut self.call(entry, Op::Getattr, wanted).await?)?;
        Attributes::from_fattr(&fattr).map_err(|_| malformed())
    }

    async fn lookup(&self, directory: &Entry, name: Bytes) -> Result<Bytes> {
        let name = opaque(Name::new(name).map_err(Error::refused)?.as_bytes());
        Ok(take::<FileHandle>(&mut self.call(directory, Op::Lookup, name).await?)?.0)
    }

    /// The id for a number, or for `NAME@DOMAIN` that of the directory's or else the local account `NAME`.
    #[env::boxed]
    async fn id(&self, text: &[u8], is_group: bool) -> Result<u32> {
        let text = str::from_utf8(text).map_err(|_| malformed())?;
        let (name, users) = (text.rsplit_once('@').map_or(text, |(name, _)| name), &self.users);
        if let Some(id) = text.parse::<u32>().ok().or((name == "root").then_some(0)) {
            return Ok(id);
        }
        let id = if is_group {
            let found = users.directory().group(name).await.map_err(|_| no_directory())?;
            found.map(|it| it.gid).or_else(|| users.group(name).map(|it| it.gid))
        } else {
            let found = users.directory().user(name).await.map_err(|_| no_directory())?;
            found.map(|it| it.uid).or_else(|| users.get(name).map(|it| it.uid))
        };
        id.ok_or_else(|| Error::Refused(format!("the user or group {text} is unknown here")))
    }

    async fn permissions(&self, all: Attributes, inode: &mut Inode) -> Result<Permissions> {
        let (Some(owner), Some(group), Some(mode)) = (all.owner, all.owner_group, all.mode) else {
            return Err(Error::refused("the source shows no owner or mode"));
        };
        let plain = Permissions::plain(self.id(&owner.0, false).await?, self.id(&group.0, true).await?, mode);
        let (mut wire, mut entries) = (all.acl.unwrap_or_default().0, Vec::new());
        if wire.is_empty() && matches!(inode.stat.kind, FileKind::File | FileKind::Directory) {
            inode.warnings.push(NO_ACLS);
        }
        if wire.iter().any(|ace| ace.kind > DENY) {
            inode.omissions.push("copied without the audit and alarm entries of its ACL".to_owned());
            wire.retain(|ace| ace.kind <= DENY);
        }
        for mut ace in wire {
            if nfs::decode_ace(&ace) == Err(Status::BadOwner) {
                let id = self.id(&ace.who.0, ace.flag & IDENTIFIER_GROUP != 0).await?;
                ace.who = Opaque(id.to_string().into());
            }
            entries.push(
                nfs::decode_ace(&ace).map_err(|_| Error::refused("its ACL has an unknown flag or id"))?,
            );
        }
        Ok(plain.with_entries(inode.stat.kind, entries))
    }

    async fn xattrs(&self, entry: &Entry) -> Result<Xattrs> {
        let (mut all, mut cookie) = (Xattrs::below("user."), 0_u64);
        for _ in 0..PAGES_MAX {
            let mut arguments = encoded(&cookie);
            arguments.u32(64 << 10);
            let mut reply = self.call(entry, Op::Listxattrs, arguments).await?;
            cookie = take(&mut reply)?;
            for _ in 0..take::<u32>(&mut reply)? {
                let name = take::<Component>(&mut reply)?.0;
                let mut value = self.call(entry, Op::Getxattr, opaque(&name)).await?;
                all.add(&name, &take::<Opaque<IO_BYTES_MAX>>(&mut value)?.0)?;
            }
            if take::<bool>(&mut reply)? {
                return Ok(all);
            }
        }
        Err(endless())
    }

    /// Fails if the file has named attributes. Some servers claim them for every file.
    async fn check_named_attributes(&self, entry: &Entry) -> Result<()> {
        let (status, mut reply) =
            self.send(Some(entry.handle.clone()), Op::Openattr, encoded(&0_u32)).await?;
        if matches!(status, Status::NotSupp | Status::NoEnt) {
            return Ok(());
        }
        check(status)?;
        let directory = Entry { handle: take::<FileHandle>(&mut reply)?.0, ..Entry::default() };
        if self.list(&directory).await?.is_empty() {
            Ok(())
        } else {
            Err(Error::refused("import through SMB"))
        }
    }
}

#[env::boxed]
impl Source for Client {
    async fn root(&self) -> Result<Entry> {
        let (status, mut reply) = self.send(None, Op::Getfh, Encoder::new()).await?;
        check(status)?;
        let mut entry = Entry { handle: take::<FileHandle>(&mut reply)?.0, ..Entry::default() };
        for name in &self.url.names {
            entry.handle = self.lookup(&entry, name.clone().into()).await?;
        }
        let wanted = encoded(&Bitmap::of(&[attr::SUPPORTED_ATTRS, attr::MAXREAD]));
        let all = self.attributes(&entry, wanted).await?;
        let read_bytes = all.maxread.unwrap_or(0).clamp(8192, IO_BYTES_MAX as u64) as usize;
        let mut supported = all.supported_attrs.ok_or_else(malformed)?;
        // A file system below the top may have ACLs although the top has none.
        supported.insert(attr::ACL);
        self.abilities.get_or_init(|| (supported, read_bytes));
        Ok(entry)
    }

    async fn list(&self, directory: &Entry) -> Result<Vec<Entry>> {
        let (mut entries, mut cookie, mut verifier) = (Vec::new(), 0_u64, 0_u64);
        for _ in 0..PAGES_MAX {
            let mut arguments = encoded(&cookie);
            arguments.u64(verifier);
            arguments.words(&[PAGE_BYTES, PAGE_BYTES]);
            arguments.append(self.wanted(&[attr::RDATTR_ERROR, attr::FILEHANDLE]));
            let mut reply = self.call(directory, Op::Readdir, arguments).await?;
            verifier = take(&mut reply)?;
            let page = take::<DirList>(&mut reply)?;
            for found in page.entries {
                cookie = found.cookie;
                // Slices would keep the whole reply in memory.
                let name = Bytes::copy_from_slice(&found.name.0);
                let all = Attributes::from_fattr(&found.attrs).unwrap_or_default();
                let handle = match &all.filehandle {
                    Some(handle) => Bytes::copy_from_slice(&handle.0),
                    None => handle_or_none(self.lookup(directory, name.clone()).await)?,
                };
                entries.push(Entry { name, handle, parent: None, stat: stat_of(&all) });
                check_listing(&entries)?;
            }
            if page.eof {
                return Ok(entries);
            }
        }
        Err(endless())
    }

    async fn find(&self, directory: &Entry, name: &Name, _: &[u8]) -> Result<Option<Stat>> {
        let (handle, name) = (Some(directory.handle.clone()), opaque(name.as_bytes()));
        let (status, mut reply) = self.send(handle, Op::Lookup, name).await?;
        if status == Status::NoEnt {
            return Ok(None);
        }
        check(status)?;
        let entry = Entry { handle: take::<FileHandle>(&mut reply)?.0, ..Entry::default() };
        self.stat(&entry).await.map(Some)
    }

    async fn stat(&self, entry: &Entry) -> Result<Stat> {
        stat_of(&self.attributes(entry, self.wanted(&[])).await?).ok_or_else(malformed)
    }

    async fn inspect(&self, entry: &Entry) -> Result<Inode> {
        let all = self.attributes(entry, self.wanted(&OF_INODE)).await?;
        let mut inode = Inode::new(stat_of(&all).ok_or_else(malformed)?);
        let may_have_more = matches!(inode.stat.kind, FileKind::File | FileKind::Directory);
        if may_have_more && all.xattr_support == Some(true) {
            let xattrs = self.xattrs(entry).await;
            inode.xattrs = inode.unless_refused("extended attributes", xattrs)?;
        }
        if may_have_more && all.named_attr == Some(true) {
            let checked = self.check_named_attributes(entry).await;
            inode.unless_refused("its named attributes", checked)?;
        }
        if inode.stat.kind == FileKind::Symlink {
            inode.link = take::<Component>(&mut self.call(entry, Op::Readlink, Encoder::new()).await?)?.0;
        }
        let permissions = self.permissions(all, &mut inode).await;
        inode.set_permissions(permissions)?;
        Ok(inode)
    }

    async fn read(&self, entry: &Entry, offset: u64, length: usize) -> Result<Bytes> {
        let count = self.abilities.get().map_or(length, |(_, read_bytes)| length.min(*read_bytes));
        let mut reply = self.call(entry, Op::Read, at(&Stateid::ANONYMOUS, offset, count as u32)).await?;
        take::<bool>(&mut reply)?;
        Ok(take::<Opaque<IO_BYTES_MAX>>(&mut reply)?.0)
    }

    async fn next_data(&self, entry: &Entry, offset: u64) -> Result<Option<u64>> {
        let (_permit, idle) = self.pool.take().await?;
        let mut session = self.session(idle).await?;
        let next = skip_hole(&mut session, &entry.handle, offset).await;
        self.pool.give_back(session, next.as_ref().err());
        next
    }
}

/// Seeks in an open file: without one, Ganesha reports success and does not seek. Any doubt counts as data.
async fn skip_hole(session: &mut Session, handle: &[u8], offset: u64) -> Result<Option<u64>> {
    if !session.can_seek() {
        return Ok(Some(offset));
    }
    let on_file =
        |operation: Op, arguments: Encoder| vec![(Op::Putfh, opaque(handle)), (operation, arguments)];
    // No sequence number, denial or client id, and no creation.
    let mut open = words(&[0, READ_WITHOUT_DELEGATION, 0, 0, 0]);
    open.opaque(b"import");
    open.words(&[0, CLAIM_FH]);
    let (Status::Ok, mut reply) = session.compound(on_file(Op::Open, open)).await? else {
        return Ok(Some(offset));
    };
    let (state, mut next) = (take::<Stateid>(&mut reply)?, Some(offset));
    let (status, mut reply) = session.compound(on_file(Op::Seek, at(&state, offset, SEEK_HOLE))).await?;
    if status == Status::Ok && take::<bool>(&mut reply).and(take::<u64>(&mut reply)) == Ok(offset) {
        let (status, mut reply) = session.compound(on_file(Op::Seek, at(&state, offset, SEEK_DATA))).await?;
        // Some servers set the flag for the end of the file also when they find its last data.
        next = match (status, take::<bool>(&mut reply), take::<u64>(&mut reply)) {
            (Status::Ok, _, Ok(found)) if found > offset => Some(found),
            (Status::Ok, Ok(true), Ok(_)) | (Status::NxIo, ..) => None,
            _ => Some(offset),
        };
    }
    let mut close = words(&[0]);
    state.encode(&mut close);
    session.compound(on_file(Op::Close, close)).await?;
    Ok(next)
}
