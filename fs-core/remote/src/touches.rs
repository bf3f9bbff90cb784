//! What each operation changes of what clients may trust.

use crate::unsynced::Bytes;
use locking::Need;
use types::{ByteRange, FileId, Leased, Name};
use vfs::*;

/// What changes.
pub(crate) enum Place {
    /// The attributes of this inode.
    File(FileId),
    /// The attributes of this directory.
    Folder(FileId),
    /// Where this name leads, and the attributes of the inode that it has led to, if there is one.
    Entry(FileId, Name),
    /// That there is no such name.
    New(FileId, Name),
}

impl Place {
    /// The name, if it is one.
    pub(crate) fn name(&self) -> Option<Leased> {
        match self {
            Place::Entry(dir, name) | Place::New(dir, name) => Some(Leased::missing(*dir, name)),
            Place::File(_) | Place::Folder(_) => None,
        }
    }
}

/// An operation that changes attributes or names.
pub(crate) trait Touches {
    /// Which.
    fn touches(&self) -> Vec<Place>;

    /// What those must be asked for to whom the files are delegated.
    fn need(&self) -> Need {
        Need::Change
    }

    /// Which bytes of the file are replaced.
    fn replaces(&self) -> Bytes {
        Bytes::None
    }
}

/// Everything from `offset` on.
fn from(offset: u64) -> Bytes {
    Bytes::Of(ByteRange { offset, end: u64::MAX })
}

macro_rules! touch {
    ($($request:ident { $($field:ident),* } => [$($place:expr),*] $(, $replaced:expr)?;)*) => {
        $(impl Touches for $request {
            fn touches(&self) -> Vec<Place> {
                let $request { $($field,)* .. } = self;
                vec![$($place),*]
            }

            $(fn replaces(&self) -> Bytes {
                let replaced: fn(&$request) -> Bytes = $replaced;
                replaced(self)
            })?
        })*
    };
}

touch! {
    SetAttrOf { file } => [Place::File(*file)], |request| request.set.size.map_or(Bytes::None, from);
    Write { file } => [Place::File(*file)], |request| match request.offset {
        WriteOffset::At(offset) => Bytes::Of(ByteRange::new(offset, request.data.len() as u64)),
        WriteOffset::End => Bytes::AtEnd,
    };
    Allocate { file } => [Place::File(*file)], |request| match request.how {
        AllocateHow::Reserve | AllocateHow::ReserveKeepSize => Bytes::None,
        _ => Bytes::Of(request.range),
    };
    CloneRange { to } => [Place::File(*to)], |request| match request.length {
        0 => from(request.to_offset),
        length => Bytes::Of(ByteRange::new(request.to_offset, length)),
    };
    SetXattr { file } => [Place::File(*file)];
    RemoveXattr { file } => [Place::File(*file)];
    SetSystem { file } => [Place::File(*file)];
    Retain { file } => [Place::File(*file)];
    SetGuard { dir } => [Place::Folder(*dir)];
    Put { dir, name } => [
        Place::Folder(*dir),
        Place::Entry(*dir, name.clone()),
        Place::New(*dir, name.clone())
    ];
    Mkdir { dir, name } => [Place::Folder(*dir), Place::New(*dir, name.clone())];
    Mknod { dir, name } => [Place::Folder(*dir), Place::New(*dir, name.clone())];
    Symlink { dir, name } => [Place::Folder(*dir), Place::New(*dir, name.clone())];
    Link { file, dir, name } => [Place::File(*file), Place::Folder(*dir), Place::New(*dir, name.clone())];
    Unlink { dir, name } => [Place::Folder(*dir), Place::Entry(*dir, name.clone())];
    Rmdir { dir, name } => [Place::Folder(*dir), Place::Entry(*dir, name.clone())];
    Rename { from_dir, from_name, to_dir, to_name } => [
        Place::Folder(*from_dir),
        Place::Folder(*to_dir),
        Place::Entry(*from_dir, from_name.clone()),
        Place::Entry(*to_dir, to_name.clone()),
        Place::New(*to_dir, to_name.clone())
    ];
}

/// What a request of a mount changes.
pub(crate) fn places(request: &Request) -> Vec<Place> {
    match request {
        Request::Write(request) => request.touches(),
        Request::Allocate(request) => request.touches(),
        Request::CloneRange(request) => request.touches(),
        Request::SetAttrOf(request) => request.touches(),
        Request::SetXattr(request) => request.touches(),
        Request::RemoveXattr(request) => request.touches(),
        Request::Mkdir(request) => request.touches(),
        Request::Mknod(request) => request.touches(),
        Request::Symlink(request) => request.touches(),
        Request::Link(request) => request.touches(),
        Request::Unlink(request) => request.touches(),
        Request::Rmdir(request) => request.touches(),
        Request::Rename(request) => request.touches(),
        Request::Open(request) => request.touches(),
        _ => Vec::new(),
    }
}

/// Of what a request changes the inodes that it names, but for those of which it changes content: folders are among them.
pub(crate) fn inodes(places: &[Place], request: &Request) -> Vec<FileId> {
    if matches!(request, Request::Write(_) | Request::Allocate(_) | Request::CloneRange(_)) {
        return Vec::new();
    }
    let inode = |place| match place {
        &(Place::File(file) | Place::Folder(file)) => Some(file),
        Place::Entry(..) | Place::New(..) => None,
    };
    let mut inodes: Vec<FileId> = places.iter().filter_map(inode).collect();
    // Of a rename both folders, which may be one.
    inodes.dedup();
    inodes
}

/// Whether a request may also change the attributes of a folder that it has no number of.
pub(crate) fn moves(request: &Request) -> bool {
    matches!(request, Request::Rmdir(_) | Request::Rename(_))
}

/// The folder of which a request changes names and nothing that another shard has, where it can be read at once afterwards.
pub(crate) fn folder(request: &Request) -> Option<FileId> {
    match request {
        Request::Mknod(Mknod { dir, .. })
        | Request::Symlink(Symlink { dir, .. })
        | Request::Unlink(Unlink { dir, .. }) => Some(*dir),
        Request::Rename(Rename { from_dir, to_dir, .. }) => Some(*from_dir).filter(|dir| dir == to_dir),
        Request::Open(Open { target: OpenTarget::Entry { dir, .. }, create: Some(_), .. }) => Some(*dir),
        _ => None,
    }
}

impl Touches for Open {
    fn touches(&self) -> Vec<Place> {
        match (&self.target, self.truncate, &self.create) {
            (OpenTarget::File(file), true, _) => vec![Place::File(*file)],
            (OpenTarget::File(_), false, _) => Vec::new(),
            // Made, or cut when it is there: which of both is seen by who does it.
            (OpenTarget::Entry { dir, name }, _, Some(_)) => {
                vec![Place::Folder(*dir), Place::Entry(*dir, name.clone()), Place::New(*dir, name.clone())]
            }
            (OpenTarget::Entry { dir, name }, true, None) => {
                vec![Place::Folder(*dir), Place::Entry(*dir, name.clone())]
            }
            (OpenTarget::Entry { .. }, false, None) => Vec::new(),
        }
    }

    fn need(&self) -> Need {
        let changes = self.access.write || self.deny.read || self.deny.write || self.size().is_some();
        if changes { Need::Change } else { Need::Look }
    }

    fn replaces(&self) -> Bytes {
        self.size().map_or(Bytes::None, from)
    }
}
