//! The bytes of the document `topology` (docs/formats/cluster.md).

use super::drive_replicas::DriveReplicas;
use super::groups::GroupLayout;
use super::{Adopted, Topology};
use crate::snapshot;
use bytes::Bytes;
use placement::Table;
use std::collections::BTreeSet;

/// Begins a topology that uses anything of cluster version 2. Older releases read it as a format that they refuse.
const EXTENDED: u8 = 2;
/// Begins one that also lists the drive replicas of voter 1, from cluster version 8 on.
const WITH_DRIVE_REPLICAS: u8 = 3;
/// Begins one with voters for each shard group, from cluster version 12 on.
const WITH_GROUPS: u8 = 12;
/// Begins one in which nodes are entering racks, from cluster version 12 on.
const WITH_ENTERING: u8 = 13;

impl Topology {
    /// The document's content, in format 1 if that can hold it.
    pub fn encode(&self) -> Bytes {
        let rest = self.encode_without_entering();
        if self.entering.is_empty() {
            return rest;
        }
        [&[WITH_ENTERING][..], &snapshot::encode(&(rest, &self.entering))].concat().into()
    }

    fn encode_without_entering(&self) -> Bytes {
        let rest = self.encode_without_groups();
        match &self.groups {
            Some(groups) => [&[WITH_GROUPS][..], &snapshot::encode(&(rest, groups))].concat().into(),
            None => rest,
        }
    }

    fn encode_without_groups(&self) -> Bytes {
        let tables = self.layout.as_ref().map_or(&[][..], |layout| &layout.map.tables);
        if tables.is_empty() && self.adopted.is_none() {
            return snapshot::encode(self);
        }
        let extended = (self, tables, &self.adopted);
        match self.adopted.as_ref().and_then(|adopted| adopted.replicas.as_ref()) {
            Some(replicas) => {
                [&[WITH_DRIVE_REPLICAS][..], &snapshot::encode(&(extended, replicas))].concat().into()
            }
            None => [&[EXTENDED][..], &snapshot::encode(&extended)].concat().into(),
        }
    }

    /// The inverse of [`Topology::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Topology, String> {
        let mut topology = match bytes {
            [WITH_ENTERING, body @ ..] => {
                let (rest, entering) = snapshot::decode::<(Bytes, BTreeSet<u32>)>(body)?;
                Topology { entering, ..Topology::decode_stored_fields(&rest)? }
            }
            _ => Topology::decode_stored_fields(bytes)?,
        };
        topology.locate_drives();
        Ok(topology)
    }

    fn decode_stored_fields(bytes: &[u8]) -> Result<Topology, String> {
        type Extended = (Topology, Vec<Table>, Option<Adopted>);
        let ((mut topology, tables, adopted), replicas) = match bytes {
            [EXTENDED, body @ ..] => (snapshot::decode::<Extended>(body)?, None),
            [WITH_DRIVE_REPLICAS, body @ ..] => {
                let (extended, replicas) = snapshot::decode::<(Extended, DriveReplicas)>(body)?;
                (extended, Some(replicas))
            }
            [WITH_GROUPS, body @ ..] => {
                let (rest, groups) = snapshot::decode::<(Bytes, GroupLayout)>(body)?;
                if rest.starts_with(&[WITH_GROUPS]) || !groups.is_valid() {
                    return Err("the shard groups in the cluster's topology are damaged".to_owned());
                }
                return Ok(Topology { groups: Some(groups), ..Topology::decode_stored_fields(&rest)? });
            }
            _ => return snapshot::decode(bytes),
        };
        let adopted = adopted.map(|adopted| Adopted { replicas, ..adopted });
        if let Some(layout) = &mut topology.layout {
            layout.map.tables = tables;
        }
        Ok(Topology { adopted, ..topology })
    }
}
