//! Checks of the fields that several requests have.

use crate::wire::{CapacityRange, VolumeCapability};
use tonic::{Result, Status};

const SINGLE_NODE_WRITER: i32 = 1;
const SINGLE_NODE_READER_ONLY: i32 = 2;
const MULTI_NODE_READER_ONLY: i32 = 3;
const MULTI_NODE_MULTI_WRITER: i32 = 5;

pub(crate) fn required<'a>(what: &str, value: &'a str) -> Result<&'a str> {
    if value.is_empty() { Err(Status::invalid_argument(format!("{what} is missing"))) } else { Ok(value) }
}

/// What a supported volume capability asks for.
pub(crate) struct Access {
    pub(crate) single_node: bool,
    pub(crate) read_only: bool,
    pub(crate) mount_flags: Vec<String>,
}

pub(crate) fn access(capability: Option<&VolumeCapability>) -> Result<Access> {
    let Some(VolumeCapability { mount: Some(mount), access_mode: Some(mode) }) = capability else {
        return Err(Status::invalid_argument("a volume needs an access mode, and cannot be a block device"));
    };
    let (single_node, read_only) = match mode.value {
        SINGLE_NODE_WRITER => (true, false),
        SINGLE_NODE_READER_ONLY => (true, true),
        MULTI_NODE_READER_ONLY => (false, true),
        MULTI_NODE_MULTI_WRITER => (false, false),
        other => return Err(Status::invalid_argument(format!("access mode {other} is not supported"))),
    };
    Ok(Access { single_node, read_only, mount_flags: mount.mount_flags.clone() })
}

pub(crate) fn all_supported(capabilities: &[VolumeCapability]) -> Result<()> {
    if capabilities.is_empty() {
        return Err(Status::invalid_argument("the volume capabilities are missing"));
    }
    let modes = capabilities.iter().map(|it| access(Some(it))).collect::<Result<Vec<_>>>()?;
    // The kubelet mounts with the first mode, and the attacher refuses many readers beside a single writer.
    let mixed = modes.iter().any(|it| it.read_only != modes[0].read_only);
    if mixed && (modes[0].read_only || modes.iter().all(|it| it.read_only || it.single_node)) {
        let message = "beside other access modes, ReadOnlyMany needs ReadWriteMany and must not come first";
        return Err(Status::invalid_argument(message));
    }
    Ok(())
}

/// The least and the greatest size in bytes that a request accepts.
pub(crate) fn sizes(range: Option<CapacityRange>) -> Result<(i64, i64)> {
    let CapacityRange { required_bytes: least, limit_bytes } = range.unwrap_or_default();
    let most = if limit_bytes == 0 { i64::MAX } else { limit_bytes };
    if least < 0 || most < least {
        return Err(Status::invalid_argument("the capacity range is negative or empty"));
    }
    Ok((least, most))
}
