//! The node service. The mounter mounts a volume once on a node, and each pod gets a bind mount of that.

use crate::busy::Busy;
use crate::checks::{self, required};
use crate::class::Class;
use crate::mounter::{self, Action, Request};
use crate::mounts::{self, failed};
use crate::wire::{NodePublishRequest, NodeStageRequest, PathRequest, VolumeStats, VolumeUsage};
use crate::{attachments, names, sealing};
use rustix::mount::MountFlags;
use std::path::PathBuf;
use tonic::{Result, Status};

const UNIT_BYTES: i32 = 1;
const UNIT_INODES: i32 = 2;

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) id: String,
    /// The mounter's socket.
    pub(crate) mounter: PathBuf,
    pub(crate) key_file: Option<PathBuf>,
}

impl Node {
    pub(crate) fn stage(&self, request: NodeStageRequest) -> Result<()> {
        let volume = required("the volume id", &request.volume_id)?.to_owned();
        let path = mounts::resolve(&request.staging_target_path)?;
        let flags = checks::access(request.volume_capability.as_ref())?.mount_flags;
        names::key_of(&volume).ok_or_else(|| Status::not_found(format!("there is no volume {volume:?}")))?;
        let Class { fuse, address, .. } = Class::parse(&request.volume_context)?;
        let options = flags.iter().fold("nosuid,nodev".to_owned(), |list, flag| list + "," + flag);
        let action = if fuse {
            let token = sealing::open(self.key_file.as_deref(), &volume, &request.publish_context)?;
            Action::Fuse { address, options, token }
        } else if let Some(tag) = request.publish_context.get(attachments::EXPORT_TAG) {
            hex::decode(tag).map_err(|_| Status::invalid_argument("the export's tag is not hexadecimal"))?;
            // The mounter appends the rest of `names::own_export`.
            Action::Nfs { address: format!("{address}:/{tag}"), options }
        } else {
            Action::Nfs { address, options }
        };
        mounter::call(&self.mounter, &Request { volume, path, action })
    }

    pub(crate) fn unstage(&self, request: PathRequest) -> Result<()> {
        let volume = required("the volume id", &request.volume_id)?.to_owned();
        mounter::call(
            &self.mounter,
            &Request { volume, path: mounts::resolve(&request.path)?, action: Action::Unmount },
        )
    }
}

pub(crate) fn publish(node: &Node, request: NodePublishRequest) -> Result<()> {
    let volume = required("the volume id", &request.volume_id)?;
    let target = &mounts::resolve(&request.target_path)?;
    let access = checks::access(request.volume_capability.as_ref())?;
    let staging = &mounts::resolve(&request.staging_target_path)?;
    let _busy = Busy::mark(target.display().to_string())?;
    if mounts::find(volume, staging)?.is_none() || mounts::is_dead(staging) {
        // The kubelet does not stage a volume again while any pod on the node wants it.
        node.stage(NodeStageRequest {
            volume_id: volume.into(),
            publish_context: request.publish_context,
            staging_target_path: request.staging_target_path,
            volume_capability: request.volume_capability,
            volume_context: request.volume_context,
        })?;
    }
    // A bind of the bare directory would put the pod's data on the node's own disk.
    let staged = mounts::find(volume, staging)?
        .ok_or_else(|| Status::failed_precondition(format!("volume {volume} is not mounted on this node")))?;
    let flags = if request.readonly || access.read_only { staged | MountFlags::RDONLY } else { staged };
    match mounts::find(volume, target)? {
        Some(_) if mounts::is_dead(target) => mounts::unmount(volume, target)?,
        Some(present) if present == flags => return Ok(()),
        Some(_) => {
            return Err(Status::already_exists(format!("{} is mounted with other flags", target.display())));
        }
        None => mounts::create_point(target)?,
    }
    mounts::bind_with(staging, target, flags)
}

pub(crate) fn unpublish(request: PathRequest) -> Result<()> {
    let volume = required("the volume id", &request.volume_id)?;
    let target = &mounts::resolve(&request.path)?;
    let _busy = Busy::mark(target.display().to_string())?;
    mounts::unmount(volume, target)?;
    mounts::remove_point(target)
}

pub(crate) fn stats(request: PathRequest) -> Result<VolumeStats> {
    let volume = required("the volume id", &request.volume_id)?;
    let path = required("the volume path", &request.path)?;
    // While the server is away, only one thread waits for each path.
    let _busy = Busy::mark(format!("the usage of {path}"))?;
    let mounted = mounts::resolve(path).ok().filter(|it| matches!(mounts::find(volume, it), Ok(Some(_))));
    let path =
        mounted.ok_or_else(|| Status::not_found(format!("volume {volume} is not mounted at {path}")))?;
    let stat = rustix::fs::statvfs(&path).map_err(|error| failed("read the usage of", &path, error))?;
    let usage = |unit, factor: u64, total: u64, free, available| {
        let [available, total, used] = [available, total, total.saturating_sub(free)]
            .map(|count| i64::try_from(factor.saturating_mul(count)).unwrap_or(i64::MAX));
        VolumeUsage { available, total, used, unit }
    };
    let bytes = usage(UNIT_BYTES, stat.f_frsize, stat.f_blocks, stat.f_bfree, stat.f_bavail);
    Ok(VolumeStats { usage: vec![bytes, usage(UNIT_INODES, 1, stat.f_files, stat.f_ffree, stat.f_ffree)] })
}
