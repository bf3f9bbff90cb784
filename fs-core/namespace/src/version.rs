//! The cluster version that each command needs (`docs/formats/README.md`).

use crate::Action;

/// The commands of formats 1 and 2.
pub const VERSION_1: u32 = 1;
/// The commands of format 3.
pub const VERSION_2: u32 = 2;
/// The commands of format 4.
pub const VERSION_3: u32 = 3;
/// Format 5: several owners, and writers other than the owner.
pub const VERSION_4: u32 = 4;
/// Format 6: batches of metadata write-behind.
pub const VERSION_5: u32 = 5;
/// Format 7: the records that keep repair, retries and recovery from destroying data.
pub const VERSION_6: u32 = 6;
/// Format 8: privileges, audit entries, trusted domains and further settings of shares.
pub const VERSION_7: u32 = 7;
/// Format 9: a cluster of one, options as settings, and further ways to sign in.
pub const VERSION_8: u32 = 8;
/// Format 10: independent shard groups, and heartbeats through the first owner.
pub const VERSION_9: u32 = 9;
/// Format 11: replication to another cluster, and compound requests.
pub const VERSION_10: u32 = 10;
/// Format 12: metadata write-behind in existing directories.
pub const VERSION_11: u32 = 11;
/// Format 13: large clusters.
pub const VERSION_12: u32 = 12;
/// Format 14: the records that keep features safe together.
pub const VERSION_13: u32 = 13;
/// The highest cluster version that this release implements.
pub const NEWEST_VERSION: u32 = VERSION_13;

impl Action {
    /// The lowest cluster version at which this may be logged.
    #[must_use]
    pub fn required_version(&self) -> u32 {
        match self {
            Action::ReserveInodes { .. } | Action::Batch { .. } => VERSION_5,
            Action::ReserveInExisting { .. } => VERSION_11,
            Action::Create(crate::Create { node: crate::NodeSpec::DirectoryIn(_), .. }) => VERSION_12,
            Action::Clone(_) | Action::SetArchive { .. } => VERSION_3,
            Action::Snapshot(crate::snapshots::SnapshotAction::Reconcile { .. }) => VERSION_13,
            Action::Snapshot(_) => VERSION_2,
            Action::Arrival(_) => VERSION_5,
            Action::MakeSystemKeepingMtime => VERSION_13,
            Action::Replica { action, .. } if action.marks_missing() => VERSION_13,
            Action::Replica { .. } => VERSION_10,
            Action::Relocate { moves, .. } if moves.iter().any(|it| it.seen == crate::Seen::Archived) => {
                VERSION_5
            }
            Action::Quota(crate::quotas::QuotaAction::SkipProjects) => VERSION_7,
            Action::Quota(_) => VERSION_3,
            Action::Recycle(_) | Action::RefreshBin { .. } => VERSION_7,
            Action::PutClients { .. } | Action::EndClientsIn { .. } | Action::DropClientsIn { .. } => {
                VERSION_9
            }
            Action::SetSizes { .. } => VERSION_12,
            Action::NoteListed { .. } => VERSION_8,
            Action::SkipIds { .. } => VERSION_6,
            Action::CreateStream { .. } | Action::RemoveStream { .. } | Action::RenameStream { .. } => {
                VERSION_2
            }
            Action::Encoding(_) => VERSION_3,
            action if action.has_encoded_stripe() => VERSION_3,
            Action::Tier(_) | Action::CreateUnnamed { .. } | Action::NoteRead { .. } => VERSION_3,
            Action::Restripe { .. } => VERSION_2,
            _ => VERSION_1,
        }
    }
}
