//! The name `.recycle-bin`. Only the steps from a directory to its bin and back are special: the bin itself is an
//! ordinary directory, except that nothing but a deletion adds to it.

use super::{RecycleBins, is_of_file_protocol};
use map::OrderedMap;
use namespace::queries::{Answer, directory, inode};
use namespace::recycle::barriers::{self, Ascent, Barrier};
use namespace::{Action, Exists, recycle};
use types::{
    AccessMask, Attr, Cred, Feature, FileId, FsError, FsId, InodeId, Name, RECYCLE_BIN_NAME, SetAttr, SetTime,
};
use vfs::{Ctx, Open, OpenTarget};

const DEPTH_MAX: usize = 65_536;

/// The bin directly below the `index` that `dir` is or is in, and whether `cred` may search all directories from
/// there to the parent of `dir`. For most directories outside the bins this is one read.
fn outermost_bin(
    map: &dyn OrderedMap,
    cred: &Cred,
    index: InodeId,
    dir: FileId,
) -> Answer<Option<(FileId, bool)>> {
    if recycle::directory_of(map, dir)?.is_none() {
        return Ok(None);
    }
    let (mut at, mut is_open) = (dir, true);
    for _ in 0..DEPTH_MAX {
        let found = barriers::ancestor(map, at)?.filter(|found| found.links > 0 && at.ino != InodeId::ROOT);
        let Some(found) = found else { break };
        is_open &= at == dir
            || inode::access(cred, &found, AccessMask::EXECUTE) == AccessMask::EXECUTE
            || access::may_bypass_traverse(cred, &found.object());
        match found.parent() {
            Some(parent) if parent == index => return Ok(Some((at, is_open))),
            Some(parent) => at.ino = parent,
            None => break,
        }
    }
    Ok(None)
}

impl RecycleBins<'_> {
    /// The bin of `dir`, if it has one.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn bin_of(&self, dir: FileId) -> Result<Option<FileId>, FsError> {
        let Some((index, _)) = self.in_use(dir.fs).await? else { return Ok(None) };
        self.core.unlocked(|| self.core.query(|map| recycle::bin_of(map, index.ino, dir))).await
    }

    /// The new name of the entry that the deletion of `name` from `dir` would displace in the bin.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn displaced_by(&self, dir: FileId, name: &Name) -> Result<Option<Name>, FsError> {
        let Some(bin) = self.bin_of(dir).await? else { return Ok(None) };
        let older = self.core.unlocked(|| self.core.query(|map| directory::named(map, bin, name))).await?;
        older.map(|(ino, _)| recycle::displaced_name(name, ino.0)).transpose()
    }

    /// Gives the modification time of the directory `removed`, which had `name` in `dir`, to the entry that stands
    /// for it. The deletion's command does not, and its effect is part of the format.
    pub(crate) async fn keep_mtime(self, dir: FileId, name: &Name, removed: &Attr) -> Result<(), FsError> {
        let Some(bin) = self.bin_of(dir).await? else { return Ok(()) };
        let look = |map: &dyn OrderedMap| -> Answer<Option<InodeId>> {
            let Some((ino, heir)) = directory::named(map, bin, name)? else { return Ok(None) };
            let is_heir = recycle::directory_of(map, FileId { ino, ..bin })? == Some(removed.file);
            Ok((is_heir && heir.mtime != removed.mtime).then_some(ino))
        };
        let Some(ino) = self.core.unlocked(|| self.core.query(look)).await? else { return Ok(()) };
        let set = SetAttr { mtime: Some(SetTime::At(removed.mtime)), ..SetAttr::default() };
        let action = Action::SetAttr { ino, set, may_write: false, if_ctime: None };
        self.core.propose_as(Cred::root(), dir.fs, action).await.map(drop)
    }

    /// The barriers above `dir`, and those above its subdirectories. They are not cached, since a deletion may follow
    /// a `chmod` at another owner at once.
    pub(super) async fn barriers_above(self, dir: FileId) -> Result<(Vec<Barrier>, Vec<Barrier>), FsError> {
        let (mut ascent, mut from_below, mut next) = (Ascent::default(), Ascent::default(), dir.ino);
        for _ in 0..DEPTH_MAX {
            let at = FileId { ino: next, ..dir };
            let found = self.core.unlocked(|| self.core.query(|map| barriers::ancestor(map, at))).await?;
            let Some(found) = found else { break };
            from_below.pass(at.ino, &found);
            if at != dir {
                ascent.pass(at.ino, &found);
            }
            if at.ino == InodeId::ROOT {
                return Ok((ascent.finish(true), from_below.finish(true)));
            }
            let Some(parent) = found.parent() else { break };
            next = parent;
        }
        Ok((ascent.finish(false), from_below.finish(false)))
    }

    /// False for a directory in a bin, or a bin that must be sealed, if the caller may not search the bins around it.
    /// An NFS client shares its lookups among its users, so an access check is all that it asks for the second user.
    pub(crate) async fn is_reachable(self, ctx: &Ctx, dir: FileId) -> Result<bool, FsError> {
        let Some((index, _)) = self.in_use(dir.fs).await? else { return Ok(true) };
        let walk = |map: &dyn OrderedMap| outermost_bin(map, &ctx.cred, index.ino, dir);
        let Some((bin, is_open)) = self.core.unlocked(|| self.core.query(walk)).await? else {
            return Ok(true);
        };
        if !is_open {
            return Ok(false);
        }
        let origin = self.core.unlocked(|| self.core.query(|map| recycle::directory_of(map, bin))).await?;
        if !self.refresh(origin.ok_or(FsError::Stale)?, bin).await? {
            return Ok(true);
        }
        Ok(self.core.unlocked(|| self.core.query(walk)).await?.is_none_or(|(_, is_open)| is_open))
    }

    /// Gives `bin` the permissions and the project that its directory has now. Returns whether it had others, or
    /// a barrier that has fallen. The directory may then have a new bin, with `bin` sealed in it.
    ///
    /// # Errors
    /// [`FsError::Stale`] if either has been removed, and any error of the shards.
    #[env::boxed]
    pub async fn refresh(&self, dir: FileId, bin: FileId) -> Result<bool, FsError> {
        let (copy, model) = (self.core.inode(bin).await?, self.core.inode(dir).await?);
        let is_current = recycle::is_current(&copy, &model);
        let recorded = self.core.unlocked(|| self.core.query(|map| barriers::of_bin(map, bin))).await?;
        if is_current && recorded.is_empty() {
            return Ok(false);
        }
        let (above, _) = self.barriers_above(dir).await?;
        if is_current && recorded.iter().all(|it| it.stands(&above)) {
            return Ok(false);
        }
        let (index, _) = self.in_use(dir.fs).await?.ok_or(FsError::Stale)?;
        let action = match self.core.supports(Feature::SealedBins) {
            true => Action::RefreshBinBelow { index: index.ino, dir: dir.ino, above },
            false => Action::RefreshBin { index: index.ino, dir: dir.ino },
        };
        self.core.propose_as(Cred::root(), dir.fs, action).await.map(|_| true)
    }

    /// Looks up `.recycle-bin`, and returns the name as it is spelled. `None` for all other lookups, and where a
    /// file has that name. S3 does not find it, because a key below it would bypass the rules for prefixes.
    pub(crate) async fn lookup(
        self,
        ctx: &Ctx,
        dir: FileId,
        name: &Name,
        fold: bool,
    ) -> Result<Option<(Name, Attr)>, FsError> {
        let (given, own) = (name.as_bytes(), RECYCLE_BIN_NAME.as_bytes());
        let matches = if fold { given.eq_ignore_ascii_case(own) } else { given == own };
        if !matches || !is_of_file_protocol(ctx) || !self.state.apply_to(dir.fs) {
            return Ok(None);
        }
        if Box::pin(crate::ops::has_entry(self.core, ctx, dir, name, fold)).await? {
            return Ok(None);
        }
        let Some(bin) = self.bin_of(dir).await? else { return Ok(None) };
        // A barrier may have fallen, or a crash have come between a change of the directory's permissions and the bin's.
        let current = match self.refresh(dir, bin).await {
            Ok(true) => self.bin_of(dir).await?,
            Ok(false) => Some(bin),
            Err(FsError::Stale) => None,
            Err(error) => return Err(error),
        };
        let Some(bin) = current else { return Ok(None) };
        match Box::pin(self.core.attr(bin)).await {
            Err(FsError::Stale) => Ok(None),
            found => Ok(Some((recycle::name(RECYCLE_BIN_NAME)?, found?))),
        }
    }

    /// Refuses to open `.recycle-bin` as a file. An NFS client would cache the answer that there is none.
    pub(crate) async fn check_open(self, ctx: &Ctx, request: &Open) -> Result<(), FsError> {
        if let (OpenTarget::Entry { dir, name }, None) = (&request.target, &request.create)
            && self.lookup(ctx, *dir, name, false).await?.is_some()
        {
            return Err(FsError::IsDirectory);
        }
        Ok(())
    }

    /// The parent that clients see of `dir`, if it is a bin. Its `stored` parent is then the index. This confines
    /// a bin to the exports and mounts that have its directory.
    pub(crate) async fn parent_of(self, dir: FileId, stored: InodeId) -> Result<Option<Attr>, FsError> {
        let live = self.core.snapshots().live_of(dir.fs)?;
        if self.in_use(live).await?.is_none_or(|(index, _)| index.ino != stored) {
            return Ok(None);
        }
        let look = || self.core.query(|map| recycle::directory_of(map, dir));
        let parent = Box::pin(self.core.unlocked(look)).await?.ok_or(FsError::Stale)?;
        Box::pin(self.core.attr(parent)).await.map(Some)
    }

    pub(super) async fn is_in_bin(self, index: InodeId, dir: FileId) -> Result<bool, FsError> {
        self.core.unlocked(|| self.core.query(|map| recycle::is_in_bin(map, index, dir))).await
    }

    /// Refuses an action that adds to a bin. Expiry would remove files that the caller has no right to delete.
    pub(crate) async fn refuse_additions(self, fs: FsId, action: &Action) -> Result<(), FsError> {
        let gaining = match action {
            Action::Create(namespace::Create { dir, .. })
            | Action::Put(namespace::Put { dir, .. })
            | Action::ReserveInExisting { root: dir }
            | Action::Link { dir, .. } => vec![*dir],
            Action::Rename { from_dir, to_dir, exists: Exists::Exchange | Exists::Whiteout, .. } => {
                vec![*from_dir, *to_dir]
            }
            // Also within a bin, which a rename could split.
            Action::Rename { to_dir, .. } => vec![*to_dir],
            _ => return Ok(()),
        };
        let Some((index, _)) = self.in_use(fs).await? else { return Ok(()) };
        // An entry of that name would hide the bin from all users of its directory.
        let new_name = action.names()[usize::from(matches!(action, Action::Rename { .. }))];
        if new_name.is_some_and(|(_, name)| name.as_bytes().eq_ignore_ascii_case(RECYCLE_BIN_NAME.as_bytes()))
        {
            return Err(FsError::NotPermitted);
        }
        for ino in gaining {
            if self.is_in_bin(index.ino, FileId { fs, ino }).await? {
                return Err(FsError::NotPermitted);
            }
        }
        Ok(())
    }
}
