//! The administrators' operations on sources and replicas. Each can be repeated after an interruption.

use super::history::{self, DIVERGED, SWITCH};
use super::tables::{ReplicaRow, SourceRow, check_room};
use super::{ReplicationAdmin, Site, carried, internal, monitor, not_found, replica, source};
use crate::archives::refused;
use crate::filesystems::CoreAdmin;
use admin::errors::{conflict, failed};
use admin::{
    AcceptReplica, AcceptedReplica, CarriedSettings, ControlError, CreateFilesystem, FilesystemHandler,
    Password, PendingSnapshot, ReplicaPolicy, ReplicationHandler, Replications, SetReplication,
};
use control::tokens::ReplicationToken;
use tokio::sync::MutexGuard;
use types::FsId;

/// The snapshots of one source that may wait to be sent.
const PENDING_MAX: usize = 16;

impl ReplicationAdmin {
    async fn lock(&self) -> (&Site, MutexGuard<'_, ()>) {
        (&*self.site, self.changing.lock().await)
    }
}

fn not_sent(name: &str) -> ControlError {
    not_found(format!("{name} is not replicated from here"))
}

async fn source_row(site: &Site, name: &str) -> Result<SourceRow, ControlError> {
    let fs = site.filesystem(name).await?;
    site.local.source(fs).ok_or_else(|| not_sent(name))
}

async fn active_source(site: &Site, name: &str) -> Result<SourceRow, ControlError> {
    let row = source_row(site, name).await?;
    if row.paused {
        Err(conflict(format!("the replication of {name} is paused: resume it first")))
    } else {
        Ok(row)
    }
}

async fn replica_row(site: &Site, name: &str) -> Result<ReplicaRow, ControlError> {
    let fs = site.filesystem(name).await?;
    site.local.replica(fs).ok_or_else(|| not_found(format!("{name} is not a replica")))
}

fn require_writable(site: &Site, name: &str, fs: FsId) -> Result<(), ControlError> {
    if site.is_read_only(fs) {
        Err(conflict(format!("{name} is read-only: promote it first")))
    } else {
        Ok(())
    }
}

/// Two sources with one token would replace each other's files in the replica, and both report success.
fn require_unused_token(site: &Site, row: &SourceRow) -> Result<(), ControlError> {
    match site.local.sources.rows().into_iter().find(|it| it.fs() != row.fs() && it.shares_token_with(row)) {
        Some(other) => Err(conflict(format!(
            "{} uses this token: run `plexus replication accept` at the receiver for each filesystem",
            other.filesystem
        ))),
        None => Ok(()),
    }
}

/// Takes a snapshot if a new token would otherwise begin with an old one. A replica that has been promoted since it
/// received that snapshot would refuse it in every round.
async fn supersede_pending(site: &Site, row: &SourceRow) {
    if site.is_read_only(row.fs()) || source::pending(site, row).is_empty() {
        return;
    }
    // Sending the old snapshot may be what frees the space for a new one.
    if let Err(error) = source::take_snapshot(site, row.fs()).await {
        tracing::warn!(%error, filesystem = %row.filesystem, "replication continues with an earlier snapshot");
    }
}

/// Refuses to give objects under object lock up to another source, unless the request allows it.
async fn check_retained(site: &Site, fs: FsId, request: &AcceptReplica) -> Result<(), ControlError> {
    if request.replace && !request.retained && replica::has_retained(site, fs).await? {
        return Err(conflict(
            "objects in the filesystem are retained or on hold: use --retained to replace them anyway",
        ));
    }
    Ok(())
}

/// Checks that an existing filesystem may become a replica.
async fn check_existing(
    site: &Site,
    name: &str,
    fs: FsId,
    request: &AcceptReplica,
) -> Result<(), ControlError> {
    if !request.replace && !site.is_read_only(fs) {
        return Err(conflict(format!(
            "{name} exists and is writable: --replace makes it a replica, and keeps its present state in a snapshot"
        )));
    }
    if !request.replace && site.local.source(fs).is_some_and(|row| !source::pending(site, &row).is_empty()) {
        return Err(conflict(format!(
            "the last snapshot of {name} has not arrived: wait for the switch, or use --replace"
        )));
    }
    if request.encrypted && !site.is_encrypted(fs).await? {
        return Err(conflict(format!("{name} exists and is not encrypted: see `plexus filesystem set`")));
    }
    Ok(())
}

#[env::boxed]
impl ReplicationHandler for CoreAdmin {
    async fn replications(&self) -> Result<Replications, ControlError> {
        Ok(Replications { replications: monitor::reports(&self.replication.site).await? })
    }

    async fn replication_create(&self, name: String, request: SetReplication) -> Result<(), ControlError> {
        let (site, _one) = self.replication.lock().await;
        let fs = site.filesystem(&name).await?;
        if site.local.source(fs).is_some() {
            return Err(conflict(format!(
                "{name} is replicated already: change that with `plexus replication set`"
            )));
        }
        require_writable(site, &name, fs)?;
        check_room(site.local.sources.rows().len())?;
        let mut row = SourceRow::new(name, fs, site.now());
        row.change(request)?;
        require_unused_token(site, &row)?;
        source::connect(site, &row).await?;
        supersede_pending(site, &row).await;
        site.local.change_source(fs, Box::new(move |_| Ok(Some(row.clone())))).await?;
        site.rounds.hurry(fs);
        Ok(())
    }

    async fn replication_set(&self, name: String, request: SetReplication) -> Result<(), ControlError> {
        let (site, _one) = self.replication.lock().await;
        let mut row = source_row(site, &name).await?;
        row.change(request.clone())?;
        if request.to.is_some() || request.token.is_some() {
            source::connect(site, &row).await?;
        }
        if request.token.is_some() {
            require_unused_token(site, &row)?;
            supersede_pending(site, &row).await;
        }
        // A round may have been confirmed meanwhile.
        let change = move |old: Option<SourceRow>| -> Result<Option<SourceRow>, ControlError> {
            let mut row = old.ok_or_else(|| not_sent(&name))?;
            row.change(request.clone())?;
            Ok(Some(row))
        };
        site.local.change_source(row.fs(), Box::new(change)).await?;
        site.rounds.restart(row.fs());
        Ok(())
    }

    async fn replication_delete(&self, name: String) -> Result<(), ControlError> {
        let (site, _one) = self.replication.lock().await;
        let fs = site.filesystem(&name).await?;
        if site.local.source(fs).is_some() {
            site.local.remove_source(fs).await?;
            site.rounds.restart(fs);
            return Ok(());
        }
        if site.is_read_only(fs) {
            return Err(conflict(format!(
                "{name} is a replica: revoke its token, promote it, or delete the filesystem"
            )));
        }
        site.local.replica(fs).ok_or_else(|| not_sent(&name))?;
        site.local.remove_replica(fs).await
    }

    async fn replication_sync(&self, name: String) -> Result<PendingSnapshot, ControlError> {
        let (site, _one) = self.replication.lock().await;
        let row = active_source(site, &name).await?;
        require_writable(site, &name, row.fs())?;
        // A newer snapshot is the way past a blocked one, and replaces it.
        if source::pending(site, &row).len()
            >= PENDING_MAX + usize::from(site.rounds.trouble(row.fs()).blocked.is_some())
        {
            return Err(conflict(format!(
                "{PENDING_MAX} snapshots of {name} wait already: see `plexus replication list`"
            )));
        }
        let snapshot = source::take_snapshot(site, row.fs()).await?;
        site.rounds.hurry(row.fs());
        Ok(PendingSnapshot { snapshot })
    }

    async fn replication_switch(&self, name: String) -> Result<PendingSnapshot, ControlError> {
        let (site, _one) = self.replication.lock().await;
        let row = active_source(site, &name).await?;
        let (fs, last) = (row.fs(), history::new_name(SWITCH, site.now()));
        // Clients keep writing if the receiver is away.
        source::connect(site, &row).await?;
        site.engine.make_copy(fs, Some(last.as_str())).await.map_err(|error| {
            match site.is_read_only(fs) {
                true => conflict(format!(
                    "{error}; {name} is read-only now: switch again, or promote it with --force"
                )),
                false => refused(error),
            }
        })?;
        site.rounds.restart(fs);
        let snapshot = history::pending(&site.snapshots(fs), None, true).pop();
        let gone =
            || conflict(format!("the last snapshot of {name} is gone: promote it here, and switch again"));
        Ok(PendingSnapshot { snapshot: snapshot.ok_or_else(gone)? })
    }

    async fn replica_accept(
        &self,
        name: String,
        request: AcceptReplica,
    ) -> Result<AcceptedReplica, ControlError> {
        let (site, _one) = self.replication.lock().await;
        let existing = site.find(&name).await?;
        let old = existing.and_then(|fs| site.local.replica(fs));
        if old.is_none() {
            check_room(site.local.replicas.rows().len())?;
        }
        let row = old.unwrap_or_default().with(request.policy)?;
        if let Some(fs) = existing {
            check_existing(site, &name, fs, &request).await?;
            check_retained(site, fs, &request).await?;
        }
        site.local.open_port().await?;
        let authority = site.local.node.authority().map_err(crate::control_error)?;
        let credentials = authority.issue_for_sender(site.wall_time()).map_err(internal)?;
        let has_own_files =
            |fs: &FsId| !site.is_read_only(*fs) || history::required(&site.snapshots(*fs)).is_some();
        let kept = existing
            .filter(|fs| request.replace && has_own_files(fs))
            .map(|_| history::new_name(DIVERGED, site.now()));
        let fs = match existing {
            Some(fs) => fs,
            None => {
                let new =
                    CreateFilesystem { name, encrypted: request.encrypted, ..CreateFilesystem::default() };
                FsId(self.filesystem_create(new).await?.id)
            }
        };
        let was_writable = !site.is_read_only(fs);
        site.engine.make_copy(fs, kept.as_deref()).await.map_err(refused)?;
        // Clients could lock objects until now.
        if let Some(kept) = kept.as_deref().filter(|_| was_writable)
            && let Err(refusal) = check_retained(site, fs, &request).await
        {
            site.engine.promote(fs).await.map_err(refused)?;
            site.files.snapshots().delete_snapshot(fs, kept).await.map_err(|error| failed(kept, error))?;
            return Err(refusal);
        }
        if let Some(kept) = &kept {
            replica::release(site, fs, kept).await?;
        }
        site.local.remove_source(fs).await?;
        site.rounds.restart(fs);
        let key = fabric::key_fingerprint(&credentials.certificate);
        replica::store(site, ReplicaRow { filesystem_id: fs.0, key, since: site.now(), ..row }).await?;
        let token = ReplicationToken(credentials, site.local.node.port().identity().newest_anchor());
        Ok(AcceptedReplica { token: Password(token.to_string()), kept })
    }

    async fn replica_set(&self, name: String, request: ReplicaPolicy) -> Result<(), ControlError> {
        let (site, _one) = self.replication.lock().await;
        let row = replica_row(site, &name).await?.with(request)?;
        replica::store(site, row).await
    }

    async fn replica_revoke(&self, name: String) -> Result<(), ControlError> {
        let (site, _one) = self.replication.lock().await;
        let row = replica_row(site, &name).await?;
        replica::store(site, ReplicaRow { key: None, ..row }).await
    }

    async fn replica_promote(&self, name: String, force: bool) -> Result<(), ControlError> {
        let (site, _one) = self.replication.lock().await;
        let fs = site.filesystem(&name).await?;
        if !site.is_read_only(fs) {
            return Err(conflict(format!("{name} is writable already")));
        }
        // A source that has called its switch off sends again.
        let state = site.files.snapshots().replica_state(fs).await.map_err(|error| failed(&name, error))?;
        let has_switched = state.is_some_and(|it| it.incoming.is_none())
            && history::newest_received(&site.snapshots(fs))
                .is_some_and(|it| history::is_named(&it.name, SWITCH));
        if !force && !has_switched {
            return Err(conflict(format!(
                "the other site may have changes that {name} lacks: run `plexus replication switch` there, or use --force"
            )));
        }
        if let Some(row) = site.local.replica(fs) {
            replica::store(site, ReplicaRow { key: None, ..row }).await?;
        }
        site.engine.promote(fs).await.map_err(refused)?;
        replica::refresh_missing(site, fs).await;
        site.rounds.restart(fs);
        Ok(())
    }

    async fn replica_settings(&self, name: String) -> Result<CarriedSettings, ControlError> {
        let site = &*self.replication.site;
        let fs = replica_row(site, &name).await?.fs();
        let all = carried::decode(&site.local.carried(fs))?;
        let mut settings: Vec<_> = all.iter().filter_map(carried::Setting::report).collect();
        settings.extend(carried::clashes(site, &name, &all).await);
        Ok(CarriedSettings { settings })
    }

    async fn replica_activate(&self, name: String) -> Result<CarriedSettings, ControlError> {
        let (site, _one) = self.replication.lock().await;
        let fs = replica_row(site, &name).await?.fs();
        Ok(CarriedSettings { settings: carried::activate(site, &name, fs).await? })
    }
}
