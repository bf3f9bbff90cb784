//! The cluster version of a shard, which decides what may be logged (`docs/formats/README.md`).

use super::{Host, split, stored};
use crate::MetadataError;
use crate::command::{Command, Kind};
use crate::transaction::{Record, decode, encode};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMap, OrderedMapMut};
use types::{FIRST_VERSION, Feature};

/// The command that raises a shard to `version`.
pub(crate) fn raise(version: u32) -> Command {
    Command { kind: Kind::Version, bytes: encode(&version) }
}

/// The lowest cluster version at which `command` may be logged, or why this release cannot apply it.
pub(crate) fn required(machine: &dyn Machine, command: &Command) -> Result<u32, String> {
    match command.kind {
        Kind::Machine => machine.required_version(&command.bytes),
        Kind::Version => decode_supported(machine, &command.bytes).map(|_| FIRST_VERSION),
        Kind::Split => split::Step::decode(&command.bytes).map(|_| Feature::ShardSplits.version()),
        Kind::Record => match Record::decode(&command.bytes).map_err(|error| error.to_string())? {
            Record::Commit(commit) => machine.required_version(&commit.command),
            _ => Ok(FIRST_VERSION),
        },
    }
}

fn decode_supported(machine: &dyn Machine, bytes: &[u8]) -> Result<u32, String> {
    let version: u32 = decode("cluster version", bytes).map_err(|error| error.to_string())?;
    let newest = machine.newest_version();
    if version > newest {
        return Err(format!("cluster version {version} is newer than this release supports ({newest})"));
    }
    Ok(version)
}

pub(super) fn load(machine: &dyn Machine, map: &dyn OrderedMap) -> Result<u32, MetadataError> {
    let Some(value) = map.get(&stored::CLUSTER_VERSION)? else { return Ok(FIRST_VERSION) };
    decode_supported(machine, &value).map_err(MetadataError::Incompatible)
}

impl Host {
    pub(crate) fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// Why this release cannot apply `command` to any store, if that is so.
    pub(crate) fn incompatibility(&self, command: &Command) -> Option<String> {
        required(&*self.machine, command).err()
    }

    /// A version that is not higher than the shard's changes nothing.
    pub(super) fn raise_version(
        &mut self,
        map: &mut dyn OrderedMapMut,
        bytes: &[u8],
    ) -> Result<Bytes, MapError> {
        let version = decode_supported(&*self.machine, bytes).map_err(MapError::Broken)?;
        if version > self.cluster_version {
            map.put(&stored::CLUSTER_VERSION, encode(&version));
            self.cluster_version = version;
        }
        Ok(Bytes::new())
    }
}
