//! Keeps a tenant's administrators from ending the protection that only a cluster administrator can give to a
//! filesystem: schedules of locked snapshots, archives and replication.
//!
//! The router refuses the operations and fields that set such protection. The checks here depend on what is set.

use admin::{ArchiveReport, Control, ControlCall, ControlError, ErrorKind, SnapshotList, SnapshotSchedule};
use namespace::snapshots::SNAPSHOTS_MAX;

/// The length of `-YYYYMMDD-HHMMSS` in the name of a scheduled snapshot.
const STAMP_BYTES: usize = 16;

/// The snapshots, the schedules and the archive of one filesystem.
struct Protection {
    list: SnapshotList,
    archive: Option<ArchiveReport>,
    is_replicated: bool,
}

/// Refuses a call of a tenant's administrator or an operator that would undo such protection, or get around it.
pub(super) async fn check(daemon: &dyn Control, call: &ControlCall) -> Result<(), ControlError> {
    if admin::caller().is_none_or(|caller| caller.tenant.is_none() && caller.role == admin::Role::Admin) {
        return Ok(());
    }
    let refusal = match call {
        ControlCall::filesystem_delete { request } => {
            Protection::of(daemon, &request.name).await?.of_filesystem()
        }
        ControlCall::snapshot_schedule_remove { name, schedule } => {
            Protection::of(daemon, name).await?.of_schedule(schedule)
        }
        ControlCall::snapshot_schedule_set { name, schedule, request } => {
            let protection = Protection::of(daemon, name).await?;
            let old = protection.list.schedules.iter().find(|it| it.name == *schedule);
            let added = (u64::from(request.keep) + 1).saturating_sub(old.map_or(0, most_snapshots));
            protection.of_schedule(schedule).or_else(|| protection.of_count(added))
        }
        ControlCall::snapshot_create { name, request } => {
            let protection = Protection::of(daemon, name).await?;
            protection
                .of_name(&request.name)
                .or_else(|| protection.of_replication(&request.name))
                .or_else(|| protection.of_count(1))
        }
        ControlCall::snapshot_delete { name, snapshot } => {
            let protection = Protection::of(daemon, name).await?;
            protection.of_snapshot(snapshot).or_else(|| protection.of_replication(snapshot))
        }
        _ => None,
    };
    refusal.map_or(Ok(()), |why| {
        Err(ControlError::new(ErrorKind::Denied, format!("this needs a cluster administrator: {why}")))
    })
}

/// The most snapshots that a schedule has at one time. Locked ones stay beyond `keep`.
fn most_snapshots(schedule: &SnapshotSchedule) -> u64 {
    u64::from(schedule.keep).max(schedule.lock_seconds.div_ceil(schedule.every_seconds.max(1))) + 1
}

/// Each method `of_*` returns the reason for a refusal.
impl Protection {
    async fn of(daemon: &dyn Control, filesystem: &str) -> Result<Protection, ControlError> {
        let list = daemon.snapshots(filesystem.to_owned()).await?;
        let archive = daemon.archives().await?.archives.into_iter().find(|it| it.filesystem == filesystem);
        let is_replicated =
            daemon.replications().await?.replications.iter().any(|it| it.filesystem == filesystem);
        Ok(Protection { list, archive, is_replicated })
    }

    fn is_archived(&self, schedule: &str) -> bool {
        let archived = self.archive.as_ref().and_then(|archive| archive.schedule.as_deref());
        archived.is_some_and(|name| name.eq_ignore_ascii_case(schedule))
    }

    /// The names of snapshots collide without regard to case.
    fn of_schedule(&self, name: &str) -> Option<String> {
        if self.list.schedules.iter().any(|it| it.name.eq_ignore_ascii_case(name) && it.lock_seconds > 0) {
            return Some(format!("the schedule {name} takes locked snapshots"));
        }
        self.is_archived(name).then(|| format!("the snapshots of the schedule {name} are archived"))
    }

    fn of_any_schedule(&self) -> Option<String> {
        let of_schedule = self.list.schedules.iter().find_map(|schedule| self.of_schedule(&schedule.name));
        of_schedule.or_else(|| self.is_replicated.then(|| "the filesystem is replicated".to_owned()))
    }

    /// Replication knows its snapshots by their names.
    fn of_replication(&self, name: &str) -> Option<String> {
        let is_reserved = ["replication-", "switch-", "diverged-"].iter().any(|kind| name.starts_with(kind));
        (self.is_replicated && is_reserved).then(|| format!("a snapshot named {name} belongs to replication"))
    }

    /// A new filesystem of the same name would have no protection.
    fn of_filesystem(&self) -> Option<String> {
        self.of_any_schedule()
            .or_else(|| self.archive.as_ref().map(|_| "the filesystem has an archive".to_owned()))
    }

    /// A schedule replaces a deleted snapshot at once, so repeated deletions would push all older ones out of the archive.
    fn of_snapshot(&self, name: &str) -> Option<String> {
        let snapshot = self.list.snapshots.iter().find(|it| it.name == name)?;
        let is_needed = self.archive.as_ref()?.requested.contains(&snapshot.name)
            || snapshot.schedule.as_ref().is_some_and(|schedule| self.is_archived(schedule));
        is_needed.then(|| format!("the snapshot {name} is for the filesystem's archive"))
    }

    /// A schedule fails while the name of its next snapshot is taken.
    fn of_name(&self, name: &str) -> Option<String> {
        let (schedule, stamp) = name.split_at_checked(name.len().checked_sub(STAMP_BYTES)?)?;
        let is_stamp = stamp.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit());
        self.of_schedule(schedule).filter(|_| is_stamp).map(|why| format!("{why}, under such names"))
    }

    /// A schedule also fails while its filesystem has the most snapshots that it may have.
    fn of_count(&self, added: u64) -> Option<String> {
        let SnapshotList { snapshots, schedules, deleting, .. } = &self.list;
        let to_come = |schedule: &SnapshotSchedule| {
            let taken = snapshots.iter().filter(|it| it.schedule.as_ref() == Some(&schedule.name)).count();
            most_snapshots(schedule).saturating_sub(taken as u64)
        };
        let count = snapshots.len() as u64 + deleting + schedules.iter().map(to_come).sum::<u64>();
        let why = self.of_any_schedule().filter(|_| added > 0 && count + added > SNAPSHOTS_MAX as u64)?;
        Some(format!("{why}, and the filesystem can have only {SNAPSHOTS_MAX} snapshots"))
    }
}
