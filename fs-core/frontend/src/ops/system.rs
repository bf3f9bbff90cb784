//! Storage for heads: the system directory and system attributes.

use super::list::seen_value;
use crate::Frontend;
use crate::propose::unexpected;
use namespace::queries::inode::attr_of;
use namespace::queries::system as queries;
use namespace::{Action, Reply};
use types::{Cred, Feature, FsError};
use vfs::{Ctx, GetAttrReply, GetSystem, GetSystemReply, SetSystem, System, SystemReply};

pub(crate) async fn system(fe: &Frontend, _: &Ctx, request: System) -> Result<SystemReply, FsError> {
    let look = || fe.query_across(|map| queries::directory(map, request.fs));
    if let Some(dir) = fe.unlocked(look).await? {
        return Ok(SystemReply { dir });
    }
    let keeps_mtime = fe.supports(Feature::SystemDirectoryTimes);
    let make = if keeps_mtime { Action::MakeSystemKeepingMtime } else { Action::MakeSystem };
    match fe.propose_as(Cred::root(), request.fs, make).await? {
        Reply::Created { attr, .. } => Ok(SystemReply { dir: attr.file }),
        reply => Err(unexpected(&reply)),
    }
}

pub(crate) async fn getsystem(fe: &Frontend, _: &Ctx, request: GetSystem) -> Result<GetSystemReply, FsError> {
    let look = || async {
        let (inode, values) = fe.query(|map| queries::all(map, request.file)).await?;
        let attr = fe.with_dirty_data(attr_of(request.file, &inode));
        let seen = |(name, value)| (name, seen_value(value, attr.content));
        let values = values.into_iter().map(seen).collect();
        Ok(GetSystemReply { values, attr, retention: inode.retention(), guard: inode.guard() })
    };
    fe.read_stable(look).await
}

pub(crate) async fn setsystem(fe: &Frontend, ctx: &Ctx, request: SetSystem) -> Result<GetAttrReply, FsError> {
    let SetSystem { file, name, value, if_content, if_value } = request;
    if let Some(active) = fe.inodes.find(file) {
        // The content that the attribute describes must be in the metadata store.
        fe.write_back().flush(&active).await?;
    }
    let action = Action::SetSystem { ino: file.ino, name, value, if_content, if_value };
    fe.propose_change(ctx, file, action).await
}
