//! Moving a name.

use crate::DirChange;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};
use types::{Attr, FileId, Name};

/// What to do about the target (renameat2).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum RenameHow {
    /// Replace it: a file by a file, an empty directory by a directory.
    Replace,
    /// Fail with [`types::FsError::Exists`] when there is one.
    NoReplace,
    /// Both exist and change places.
    Exchange,
    /// As [`Self::NoReplace`], of a file also while it is retained: only heads ask for it, for versions.
    Restore,
    /// As [`Self::Replace`], and a whiteout (character device 0:0) takes the old name, for overlayfs.
    Whiteout,
}

/// Needs the right to write and search both directories, and what sticky directories ask. A
/// directory cannot be moved below itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rename {
    /// The directory it is in.
    pub from_dir: FileId,
    /// Its name there.
    pub from_name: Name,
    /// The directory to move it to.
    pub to_dir: FileId,
    /// Its name there.
    pub to_name: Name,
    /// What to do about the target.
    pub how: RenameHow,
}

/// What became of the directories; the same twice when they are one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RenameReply {
    /// The change of `from_dir`.
    pub from_dir: DirChange,
    /// The change of `to_dir`.
    pub to_dir: DirChange,
    /// As [`crate::RemoveReply::gone`], of a directory whose place another has taken.
    pub gone: Option<Attr>,
}

operation! {
    it: Rename -> RenameReply,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.from_dir),
    effects: Effects {
        moves: true,
        directory: Some(it.from_dir).filter(|dir| *dir == it.to_dir),
        ..Effects::on([
            Target::Directory(it.from_dir),
            Target::Directory(it.to_dir),
            Target::Entry(it.from_dir, it.from_name.clone()),
            Target::Entry(it.to_dir, it.to_name.clone()),
            Target::New(it.to_dir, it.to_name.clone()),
        ])
    },
    holders: Holders::None,
    event: Some(Event::change("rename", Subject::Entry(it.from_dir, it.from_name))
        .to(Subject::Entry(it.to_dir, it.to_name))),
    heads_only: it.how == RenameHow::Restore,
    token: TokenRule::Writable(Names {
        dirs: [Some(&mut it.from_dir), Some(&mut it.to_dir)],
        ..Names::default()
    }),
}
