//! The files that a recovery at one owner concerns.

use super::Member;
use crate::connection::Address;
use crate::session::Shared;
use bytes::Bytes;
use fabric::FabricError;
use rpc::wire::{Answer, Call, LOCATE_FILES_MAX};
use std::collections::BTreeSet;
use types::FileId;
use vfs::{OwnerId, OwnerMap};

/// The files of one owner.
pub(crate) enum Scope {
    /// It is the only owner.
    All,
    Slots(OwnerMap, OwnerId),
    /// For a mount with a token: those of which the mount has any state.
    Files(BTreeSet<FileId>),
}

impl Scope {
    /// Call with the recovery lock of `owner`, so that none of its files gets state meanwhile.
    pub(crate) async fn of(shared: &Shared, owner: OwnerId, member: &Member) -> Result<Scope, FabricError> {
        if shared.links.count() == 1 {
            return Ok(Scope::All);
        }
        if !matches!(shared.address, Address::Token(_)) {
            return Ok(Scope::Slots(shared.links.map(), owner));
        }
        let mut files: Vec<FileId> = shared.opens.all().into_iter().map(|(_, open)| open.file).collect();
        files.extend(shared.retained.known_files());
        files.extend(shared.behind.known_files());
        files.extend(shared.trees.roots());
        files.extend(shared.unanswered.files());
        files.sort_unstable();
        files.dedup();
        let mut own = BTreeSet::new();
        for part in files.chunks(LOCATE_FILES_MAX) {
            let located = locate(member.clone(), part.to_vec()).await?;
            own.extend(located.iter().filter(|(_, at)| *at == owner).map(|(file, _)| *file));
            shared.links.learn(shared.links.generation(), located);
        }
        Ok(Scope::Files(own))
    }

    pub(crate) fn has(&self, file: FileId) -> bool {
        match self {
            Scope::All => true,
            Scope::Slots(map, owner) => map.of_file(file) == *owner,
            Scope::Files(files) => files.contains(&file),
        }
    }

    pub(crate) fn is_all(&self) -> bool {
        matches!(self, Scope::All)
    }
}

/// Asks for the owner of each file.
pub(crate) async fn locate(
    member: Member,
    files: Vec<FileId>,
) -> Result<Vec<(FileId, OwnerId)>, FabricError> {
    match member.call(Call::Locate(files.clone()), Bytes::new(), None).await?.0 {
        Answer::Located(owners) if owners.len() == files.len() => Ok(files.into_iter().zip(owners).collect()),
        _ => Err(FabricError::Protocol("unexpected reply type")),
    }
}
