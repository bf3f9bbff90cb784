//! The procedures that look up, create and remove names (RFC 1813 sections 3.3.3, 3.3.5 and 3.3.8 to 3.3.15).

use super::attrs::{fattr, settable};
use super::{Procedure, context};
use crate::compound::{FileRef, OrStatus, name};
use nfs_wire::Status;
use nfs_wire::v3::{
    self, CreateArgs, CreateOk, DirOp, Handle, LinkArgs, LinkOk, LookupOk, MkdirArgs, MknodArgs, MknodData,
    ReadlinkOk, RenameArgs, RenameOk, Sattr, SymlinkArgs, Wcc,
};
use types::{Attr, Device, FileKind, FsError, Mode, Name, SetAttr};
use vfs::{
    Create, CreateHow, Link, Lookup, LookupParent, Mkdir, Mknod, NodeKind, Open, OpenAccess, OpenTarget,
    ReadLink, Rename, RenameHow, Rmdir, Symlink, Unlink,
};

/// Permission bits when the client gives none. After an exclusive create it sets them.
const FILE_MODE: Mode = Mode(0o600);
const DIRECTORY_MODE: Mode = Mode(0o700);

/// The mode and the other attributes of something new.
fn initial(attrs: &Sattr, default: Mode) -> Result<(Mode, SetAttr), Status> {
    let mut set = settable(attrs)?;
    Ok((set.mode.take().unwrap_or(default), set))
}

/// The same for something that has no data. Some clients send a size all the same.
fn initial_without_size(attrs: &Sattr, default: Mode) -> Result<(Mode, SetAttr), Status> {
    initial(&Sattr { size: None, ..attrs.clone() }, default)
}

impl Procedure<'_> {
    /// A directory and a name to change in it; `dots` is the error for "." and "..".
    async fn entry(&self, at: &DirOp, dots: Status) -> Result<(FileRef, Name), Status> {
        let dir = self.enter(&at.dir).await?.writable()?;
        if matches!(&at.name[..], b"." | b"..") {
            return Err(dots);
        }
        Ok((dir, name(&at.name)?))
    }

    async fn created(&self, dir: &FileRef, attr: &Attr) -> CreateOk {
        let object = Some(dir.sibling(attr.file).handle().encode().into());
        CreateOk { object, attrs: Some(fattr(dir, attr)), dir: self.wcc(dir).await }
    }

    /// The root of an export is its own parent.
    pub(super) async fn parent(&self, dir: &FileRef) -> Result<Attr, Status> {
        if dir.file == dir.root.dir {
            return self.attr(dir).await;
        }
        let attr =
            self.vfs().lookup_parent(&context(dir), LookupParent { dir: dir.file }).await.or_status()?.attr;
        self.shared.check_inside(dir.root, attr.file).await?;
        Ok(attr)
    }

    pub(super) async fn lookup(&self, at: &DirOp) -> Result<LookupOk, Status> {
        let dir = self.enter(&at.dir).await?;
        let found = match &at.name[..] {
            b"." => match self.attr(&dir).await? {
                attr if attr.kind == FileKind::Directory => Ok(attr),
                _ => Err(Status::NotDir),
            },
            b".." => self.parent(&dir).await,
            _ => {
                let request = Lookup { dir: dir.file, name: name(&at.name)? };
                self.vfs().lookup(&context(&dir), request).await.map(|reply| reply.attr).or_status()
            }
        };
        let attr = found.map_err(|status| if status == Status::Symlink { Status::NotDir } else { status })?;
        if attr.file.fs != dir.file.fs {
            // In a snapshot, the directory may have been outside the export.
            self.shared.check_inside(dir.root, attr.file).await?;
        }
        let object = dir.entry(attr.file, attr.kind).handle().encode().into();
        Ok(LookupOk { object, attrs: Some(fattr(&dir, &attr)), dir: self.post_op(&dir).await })
    }

    pub(super) async fn readlink(&self, link: &Handle) -> Result<ReadlinkOk, Status> {
        let file = self.enter(link).await?;
        let target = match self.vfs().readlink(&context(&file), ReadLink { file: file.file }).await {
            Err(FsError::IsDirectory) => return Err(Status::Inval),
            reply => reply.or_status()?.target,
        };
        Ok(ReadlinkOk { attrs: self.post_op(&file).await, target: target.into() })
    }

    pub(super) async fn create(&self, args: &CreateArgs) -> Result<CreateOk, Status> {
        let (dir, name) = self.entry(&args.at, Status::Exist).await?;
        let (how, (mode, set)) = match &args.how {
            v3::CreateHow::Unchecked(attrs) => (CreateHow::Unchecked, initial(attrs, FILE_MODE)?),
            v3::CreateHow::Guarded(attrs) => (CreateHow::Guarded, initial(attrs, FILE_MODE)?),
            v3::CreateHow::Exclusive(verifier) => {
                (CreateHow::Exclusive(*verifier), (FILE_MODE, SetAttr::default()))
            }
        };
        let request = Open {
            target: OpenTarget::Entry { dir: dir.file, name },
            access: OpenAccess { read: false, write: set.size.is_some() },
            deny: OpenAccess::default(),
            truncate: how == CreateHow::Unchecked && set.size == Some(0),
            create: Some(Create { how, mode, set }),
            reclaim: false,
            for_execution: false,
        };
        let reply = match self.vfs().open(&context(&dir), request).await {
            Err(FsError::IsSymlink | FsError::WrongKind) => return Err(Status::Exist),
            reply => reply.or_status()?,
        };
        if matches!(args.how, v3::CreateHow::Exclusive(_)) {
            self.shared.first_modes.note_created(reply.attr.file, dir.file);
        }
        self.close(&dir.sibling(reply.attr.file), reply.open).await;
        Ok(self.created(&dir, &reply.attr).await)
    }

    pub(super) async fn mkdir(&self, args: &MkdirArgs) -> Result<CreateOk, Status> {
        let (dir, name) = self.entry(&args.at, Status::Exist).await?;
        let (mode, set) = initial_without_size(&args.attrs, DIRECTORY_MODE)?;
        let made =
            self.vfs().mkdir(&context(&dir), Mkdir { dir: dir.file, name, mode, set }).await.or_status()?;
        Ok(self.created(&dir, &made.attr).await)
    }

    pub(super) async fn symlink(&self, args: &SymlinkArgs) -> Result<CreateOk, Status> {
        let (dir, name) = self.entry(&args.at, Status::Exist).await?;
        let (_, set) = initial_without_size(&args.attrs, FILE_MODE)?;
        let request = Symlink { dir: dir.file, name, target: args.target.0.clone(), set };
        let made = self.vfs().symlink(&context(&dir), request).await.or_status()?;
        Ok(self.created(&dir, &made.attr).await)
    }

    pub(super) async fn mknod(&self, args: &MknodArgs) -> Result<CreateOk, Status> {
        let (dir, name) = self.entry(&args.at, Status::Exist).await?;
        let device = |data: &v3::DeviceData| Device { major: data.spec.major, minor: data.spec.minor };
        let (kind, attrs) = match &args.what {
            MknodData::Blk(data) => (NodeKind::BlockDevice(device(data)), &data.attrs),
            MknodData::Chr(data) => (NodeKind::CharDevice(device(data)), &data.attrs),
            MknodData::Sock(attrs) => (NodeKind::Socket, attrs),
            MknodData::Fifo(attrs) => (NodeKind::Fifo, attrs),
            MknodData::Reg(()) | MknodData::Dir(()) | MknodData::Lnk(()) => return Err(Status::BadType),
        };
        let (mode, set) = initial_without_size(attrs, FILE_MODE)?;
        let made = self
            .vfs()
            .mknod(&context(&dir), Mknod { dir: dir.file, name, kind, mode, set })
            .await
            .or_status()?;
        Ok(self.created(&dir, &made.attr).await)
    }

    pub(super) async fn remove(&self, at: &DirOp) -> Result<Wcc, Status> {
        let (dir, name) = self.entry(at, Status::IsDir).await?;
        self.vfs().unlink(&context(&dir), Unlink { dir: dir.file, name }).await.or_status()?;
        Ok(self.wcc(&dir).await)
    }

    pub(super) async fn rmdir(&self, at: &DirOp) -> Result<Wcc, Status> {
        let (dir, name) = self.entry(at, Status::Inval).await?;
        self.vfs().rmdir(&context(&dir), Rmdir { dir: dir.file, name }).await.or_status()?;
        Ok(self.wcc(&dir).await)
    }

    pub(super) async fn rename(&self, args: &RenameArgs) -> Result<RenameOk, Status> {
        let (from, from_name) = self.entry(&args.from, Status::Inval).await?;
        let (to, to_name) = self.entry(&args.to, Status::Inval).await?;
        if from.export.id != to.export.id {
            return Err(Status::XDev);
        }
        let request =
            Rename { from_dir: from.file, from_name, to_dir: to.file, to_name, how: RenameHow::Replace };
        self.vfs().rename(&context(&to), request).await.or_status()?;
        Ok(RenameOk { from: self.wcc(&from).await, to: self.wcc(&to).await })
    }

    pub(super) async fn link(&self, args: &LinkArgs) -> Result<LinkOk, Status> {
        let file = self.enter(&args.file).await?;
        let (dir, name) = self.entry(&args.link, Status::Exist).await?;
        if file.export.id != dir.export.id {
            return Err(Status::XDev);
        }
        let reply = self
            .vfs()
            .link(&context(&dir), Link { file: file.file, dir: dir.file, name })
            .await
            .or_status()?;
        Ok(LinkOk { attrs: Some(fattr(&dir, &reply.attr)), dir: self.wcc(&dir).await })
    }
}
