//! The receiving end on the first owner. A sender's key alone decides the filesystem.

use super::tables::ReplicaRow;
use super::transport::{self, Call, OWNER_SERVICE, REVOKED, Reply, Request};
use super::{Site, carried, history};
use admin::ControlError;
use admin::errors::{conflict, failed};
use archive::message::{self, Confirmed, Response};
use bytes::Bytes;
use fabric::{Access, Handler, Peer, Registration};
use frontend::Offer;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{FsError, FsId, InodeId};

/// The state of the replicas in this tenure.
#[derive(Default)]
pub(super) struct Inboxes(Mutex<BTreeMap<FsId, Inbox>>);

#[derive(Default)]
pub(super) struct Inbox {
    /// Held from the check of an offer to its answer, and while the replica gets a snapshot.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Settings that are stored once their source's offer is admitted.
    settings: Option<Bytes>,
    /// Why the last offer was refused.
    refusal: Option<String>,
    /// The `diverged-` snapshot that was taken because this site seems to be an older copy.
    kept: Option<String>,
    /// The files that lack data, and the paths of the first.
    missing: BTreeSet<InodeId>,
    pub(super) missing_files: Vec<String>,
    /// Expired snapshots that have the last whole version of such a file.
    pub(super) spared: BTreeSet<String>,
}

impl Inboxes {
    pub(super) fn with<T>(&self, fs: FsId, use_it: impl FnOnce(&mut Inbox) -> T) -> T {
        use_it(self.0.lock().entry(fs).or_default())
    }

    pub(super) fn remove(&self, fs: FsId) {
        self.0.lock().remove(&fs);
    }

    async fn turn(&self, fs: FsId) -> tokio::sync::OwnedMutexGuard<()> {
        self.with(fs, |it| it.turn.clone()).lock_owned().await
    }
}

/// Serves the requests that the nodes pass on.
pub(super) fn serve(site: &Arc<Site>) -> Registration {
    site.local.node.port().register::<Call, Reply, Site>(
        OWNER_SERVICE,
        Access::Nodes,
        site.clone(),
        transport::limits(64),
    )
}

impl Handler<Call, Reply> for Site {
    async fn handle(&self, _: &Peer, call: Call, payload: Bytes) -> (Reply, Bytes) {
        transport::reply(Box::pin(answer(self, call, payload)).await.map_err(|error| error.message))
    }
}

async fn answer(site: &Site, call: Call, payload: Bytes) -> Result<Bytes, ControlError> {
    let _receiving = site.receiving.read().await;
    let found = site.local.replicas.rows().into_iter().find(|row| row.key.is_some() && row.key == call.key);
    let row = found.filter(|row| site.is_read_only(row.fs())).ok_or_else(|| conflict(REVOKED))?;
    match call.request {
        Request::Hello { is_encrypted } => {
            if is_encrypted && !site.is_encrypted(row.fs()).await? {
                return Err(conflict("the source is encrypted, so the replica must be encrypted too"));
            }
        }
        Request::Settings => {
            carried::check(site, &payload)?;
            site.local.check_carried(row.fs(), &payload)?;
            site.inboxes.with(row.fs(), |it| it.settings = Some(Bytes::copy_from_slice(&payload)));
        }
        Request::Transfer => {
            let now = site.now();
            let locked_until =
                (row.lock_seconds > 0).then_some(now.saturating_add_unsigned(row.lock_seconds));
            let keep = archive::Keep { schedule: Some(history::arrival_mark(now)), locked_until };
            return Ok(transfer(site, row.fs(), &payload, &keep).await?.encode());
        }
    }
    Ok(Bytes::new())
}

async fn transfer(
    site: &Site,
    fs: FsId,
    payload: &[u8],
    keep: &archive::Keep,
) -> Result<Response, ControlError> {
    let (request, data) = match message::Request::decode(payload) {
        Ok(decoded) => decoded,
        Err(error) => return Ok(Response::Refused(error.to_string())),
    };
    let finishes = matches!(request, message::Request::Finish { .. });
    let is_exclusive = finishes || matches!(request, message::Request::Offer(_));
    let _turn = if is_exclusive { Some(site.inboxes.turn(fs).await) } else { None };
    if let message::Request::Offer(offer) = &request {
        let refusal = check_offer(site, fs, offer, Confirmed::decode(&data)).await?;
        let settings = site.inboxes.with(fs, |it| {
            it.refusal.clone_from(&refusal);
            it.settings.take()
        });
        if let Some(why) = refusal {
            return Ok(Response::Refused(why));
        }
        if let Some(settings) = settings {
            site.local.put_carried(fs, settings).await?;
        }
    }
    let response = site.engine.respond(fs, request, data, keep).await;
    if finishes {
        refresh_missing(site, fs).await;
    }
    Ok(response)
}

/// Returns the refusal, unless the source proves that it has all that the replica shows.
async fn check_offer(
    site: &Site,
    fs: FsId,
    offer: &Offer,
    confirmed: Option<Confirmed>,
) -> Result<Option<String>, ControlError> {
    // Reads the catalog again: the reply to the last change may have been lost.
    site.files.snapshots().replica_state(fs).await.map_err(|error| failed("the replica", error))?;
    let all = site.snapshots(fs);
    let Some(shown) = history::required(&all) else { return Ok(None) };
    if offer.snapshot == shown.mark() || offer.bases.contains(&shown.mark()) {
        return Ok(None);
    }
    // Only an administrator gives up objects under object lock.
    let may_rewind = !has_retained(site, fs).await?;
    match confirmed {
        // The source has deleted the snapshot.
        Some(last) if last.name == shown.name && last.created == shown.created.seconds => Ok(None),
        // This site has lost a snapshot that it confirmed. Only a clock says that it was later, so nothing is dropped.
        Some(last)
            if may_rewind
                && last.created > shown.created.seconds
                && all.iter().all(|it| it.name != last.name) =>
        {
            let name = history::new_name(history::DIVERGED, site.now());
            keep_shown(site, fs, &name).await?;
            site.inboxes.with(fs, |it| it.kept = Some(name));
            Ok(None)
        }
        _ => Ok(Some(format!(
            "{}: the source lacks snapshot {}, so it is an older copy or another filesystem. Promote the replica, \
             or run `plexus replication accept --replace` at the receiver to follow this source",
            message::DIVERGED,
            shown.name
        ))),
    }
}

/// Whether the files that clients see may include objects under object lock.
pub(super) async fn has_retained(site: &Site, fs: FsId) -> Result<bool, ControlError> {
    site.files.removals().has_retained(fs).await.map_err(|error| failed("object locks", error))
}

async fn keep_shown(site: &Site, fs: FsId, name: &str) -> Result<(), ControlError> {
    let kept = site.files.snapshots().keep_shown(fs, name).await;
    kept.map_err(|error| failed("cannot keep the replica's files in a snapshot", error))
}

/// Lets a replica follow any source, by keeping what it shows in the `diverged-` snapshot `name`.
pub(super) async fn release(site: &Site, fs: FsId, name: &str) -> Result<(), ControlError> {
    let _turn = site.inboxes.turn(fs).await;
    if site.snapshots(fs).iter().all(|it| it.name != name) {
        keep_shown(site, fs, name).await?;
    }
    Ok(())
}

/// What the receiver's administrator has to decide, if the replica and its source differ in their history.
pub(super) fn divergence(site: &Site, fs: FsId) -> Option<String> {
    let (refusal, kept) = site.inboxes.with(fs, |it| (it.refusal.clone(), it.kept.clone()));
    refusal.map(|why| format!("the replica refuses: {why}")).or_else(|| {
        let kept = kept.filter(|name| site.snapshots(fs).iter().any(|it| it.name == *name))?;
        Some(format!(
            "the replica seems to be an older copy, and follows its source again. Check and delete snapshot {kept}, \
             which has its earlier files"
        ))
    })
}

async fn missing_in(site: &Site, fs: FsId) -> Result<BTreeSet<InodeId>, FsError> {
    Ok(site.files.snapshots().missing_ranges(fs, false).await?.into_iter().map(|(ino, _)| ino).collect())
}

/// Finds the files that lack data in a replica or a former one. After an error, the last result stays.
pub(super) async fn refresh_missing(site: &Site, fs: FsId) {
    let Ok(ranges) = site.files.snapshots().missing_ranges(fs, false).await else { return };
    let names = site.files.snapshots().name_files(fs, &ranges).await;
    let missing: BTreeSet<InodeId> = ranges.into_iter().map(|(ino, _)| ino).collect();
    site.inboxes.with(fs, |it| {
        if it.missing != missing {
            it.spared.clear();
        }
        (it.missing, it.missing_files) = (missing, names);
    });
}

/// Whether an expired snapshot must stay, because a file that lacks data now has lacked them since the next snapshot.
pub(super) async fn is_spared(site: &Site, fs: FsId, name: &str) -> Result<bool, FsError> {
    let mut all = site.snapshots(fs);
    all.retain(|it| it.name == name || history::arrival(it).is_some());
    let Some([old, next]) = all.windows(2).find(|two| two[0].name == name) else { return Ok(false) };
    let lost = &missing_in(site, next.id).await? - &missing_in(site, old.id).await?;
    let is_spared = !lost.is_empty() && !lost.is_disjoint(&missing_in(site, fs).await?);
    site.inboxes.with(fs, |it| it.spared.extend(is_spared.then(|| name.to_owned())));
    Ok(is_spared)
}

/// Stores a replica's row. On return, no request of an earlier token is running.
pub(super) async fn store(site: &Site, row: ReplicaRow) -> Result<(), ControlError> {
    let fs = row.fs();
    let has_other_token = site.local.replica(fs).is_some_and(|old| old.key != row.key);
    site.local.put_replica(fs, Some(row)).await?;
    drop(site.receiving.write().await);
    if has_other_token {
        site.inboxes.with(fs, |it| (it.refusal, it.settings) = (None, None));
    }
    Ok(())
}
