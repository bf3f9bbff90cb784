//! `plexus fsck --repair`: joins the checker, the planner and the frontend, which do not see each other.

use super::{Checker, Stored, Subject, blocking, listing, snapshot};
use admin::errors::failed;
use admin::{ControlError, ErrorKind, FsckReport, FsckStep};
use drive::Shape;
use frontend::Frontend;
use map::{MapError, OrderedMap};
use namespace::records::Stripe;
use namespace::repair::{self, Locate, Location, Step};
use server::Coherent;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{FsId, StripeId, Time};

/// The id of the step that frees orphan chunks, which is the usage audit and no command.
const AUDIT_ID: u128 = 0;

/// The interval of the checks for a requested repair.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// After an automatic repair without a step, the pause doubles from the first value to the second.
const PAUSES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(3600));
/// A repair reads all metadata, so the pause is also at least this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;

/// What a repair examines.
#[derive(Clone)]
pub(crate) enum Scope {
    All,
    /// See [`repair::keep_shared`]. The first step sets `recounts`, since a rebuilt count begins at zero. So no count
    /// changes unless all voters have confirmed an undecodable record.
    SharedRecords {
        recounts: Arc<AtomicBool>,
    },
}

/// Plans in new views of the shards.
#[derive(Clone)]
struct Views {
    parts: Arc<dyn Subject>,
    read: Arc<AtomicU64>,
    files: Arc<Frontend>,
}

impl Views {
    /// Runs `work` on a view. The drives are listed only if it looks for a stripe.
    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Views, &fsck::Shards<Stored>, &Locate<'_>, Time) -> Result<T, MapError>
        + Send
        + 'static,
    ) -> Result<T, ControlError> {
        let this = self.clone();
        blocking(move || {
            this.read.store(0, Ordering::Relaxed);
            let listed = OnceCell::new();
            let locate = |stripe: StripeId| {
                let (chunks, saw_all_drives) = listed.get_or_init(|| listing(&*this.parts));
                location(&chunks.places(stripe), *saw_all_drives)
            };
            work(&this, &snapshot(&*this.parts, &this.read)?, &locate, this.files.maintenance().now())
        })
        .await
    }

    async fn describe(&self, steps: Vec<Step>) -> Result<Vec<FsckStep>, ControlError> {
        if steps.is_empty() {
            return Ok(Vec::new());
        }
        self.with(move |_, view, _, _| {
            let paths = fsck::paths_of(view, &steps.iter().filter_map(|step| step.file).collect())?;
            let described = steps.into_iter().map(|step| FsckStep {
                id: format!("{:032x}", step.id()),
                path: step.file.and_then(|file| paths.get(&file).cloned()),
                loses_data: step.is_lossy,
                what: step.what,
            });
            Ok(described.collect())
        })
        .await
    }
}

fn location(places: &[(types::GroupId, Shape)], saw_all_drives: bool) -> Location {
    match *places {
        [(group, Shape { data, parity, cells, stripe_length })] => Location::Found(Stripe {
            group,
            data_chunks: data,
            parity_chunks: parity,
            cells,
            length: stripe_length,
            pieces: 0,
            live: 0,
            encoding: None,
        }),
        [] if saw_all_drives => Location::Nowhere,
        _ => Location::Unknown,
    }
}

fn has(report: &FsckReport, kind: fsck::Kind) -> bool {
    report.damage.iter().any(|damage| damage.kind == kind.word())
}

fn audit_step() -> FsckStep {
    let what = "free the chunks that then still belong to no stripe".to_owned();
    FsckStep { id: format!("{AUDIT_ID:032x}"), what, path: None, loses_data: true }
}

/// The ids in a request.
pub(crate) fn parse_ids(ids: &[String]) -> Result<BTreeSet<u128>, ControlError> {
    let invalid = |_| ControlError::new(ErrorKind::Invalid, "an accepted step must be an id from the plan");
    ids.iter().map(|id| u128::from_str_radix(id, 16).map_err(invalid)).collect()
}

impl Checker {
    fn views(&self, files: &Arc<Frontend>) -> Views {
        Views { parts: self.parts.clone(), read: self.read.clone(), files: files.clone() }
    }

    /// What a repair would do about the damage in `report`.
    #[env::boxed]
    pub(crate) async fn plan(
        &self,
        files: &Arc<Frontend>,
        report: &FsckReport,
    ) -> Result<Vec<FsckStep>, ControlError> {
        if report.damage.is_empty() {
            return Ok(Vec::new());
        }
        let (_one, views) = (self.one.lock().await, self.views(files));
        let planning = views.with(|this, view, locate, now| {
            let check = |view: &dyn OrderedMap| fsck::suspects(view, this.parts.map());
            repair::preview(view, &check, locate, now).map(|all| all.steps)
        });
        let mut steps = views.describe(planning.await?).await?;
        if has(report, fsck::Kind::OrphanChunk) || steps.iter().any(|step| step.loses_data) {
            steps.push(audit_step());
        }
        Ok(steps)
    }

    /// Repairs the metadata, and returns the steps. It goes on if the caller is cancelled, so that no cache misses a step.
    #[env::boxed]
    pub(crate) async fn repair(
        &self,
        files: &Arc<Frontend>,
        shared: &Arc<Coherent>,
        scope: Scope,
        accepted: BTreeSet<u128>,
    ) -> Result<Vec<FsckStep>, ControlError> {
        let (_one, views, shared) = (self.one.lock().await, self.views(files), shared.clone());
        let repairing =
            frontend::run_to_completion(async move { Ok(passes(&views, &shared, scope, accepted).await) });
        repairing.await.map_err(|error| failed("repair", error))?
    }
}

#[env::boxed]
async fn passes(
    views: &Views,
    shared: &Coherent,
    scope: Scope,
    accepted: BTreeSet<u128>,
) -> Result<Vec<FsckStep>, ControlError> {
    let mut session = views.files.maintenance().begin_repair(accepted).await;
    loop {
        let of_pass = scope.clone();
        let planning = views.with(move |this, view, locate, now| {
            let mut suspects = fsck::suspects(view, this.parts.map())?;
            if let Scope::SharedRecords { recounts } = of_pass {
                repair::keep_shared(&mut suspects, recounts.load(Ordering::Relaxed));
            }
            repair::plan(view, &suspects, locate, now)
        });
        let pass = planning.await?;
        let has_more = session.apply(pass).await;
        if let Scope::SharedRecords { recounts } = &scope {
            recounts.fetch_or(!session.changed.is_empty(), Ordering::Relaxed);
        }
        for fs in session.changed.clone() {
            // The recall ends with a write-back, which fails for a file that is still damaged.
            if fs != FsId(0)
                && let Err(error) = shared.recall_filesystem(fs).await
            {
                tracing::warn!(fs = fs.0, %error, "the recall of clients' caches after a repair is incomplete");
            }
        }
        if !has_more.map_err(|error| failed("the repair is incomplete; run it again", error))? {
            break;
        }
    }
    let done = std::mem::take(&mut session.done);
    drop(session);
    views.describe(done).await
}

/// Rebuilds the records that many files share whenever an owner has met damage. It takes no step that gives up
/// anything. Runs until the checker is dropped.
pub(crate) async fn rebuild_shared_records(
    checker: Weak<Checker>,
    files: Weak<Frontend>,
    shared: Weak<Coherent>,
) {
    let (mut pause, recounts) = (PAUSES.0, Arc::new(AtomicBool::new(false)));
    loop {
        sleep(POLL_INTERVAL).await;
        let (Some(checker), Some(files), Some(shared)) =
            (checker.upgrade(), files.upgrade(), shared.upgrade())
        else {
            return;
        };
        // No owner notices the counts that an interrupted repair has left too low.
        if !files.peers().take_repair_request() && !recounts.load(Ordering::Relaxed) {
            pause = PAUSES.0;
            continue;
        }
        let (begun, scope) = (Instant::now(), Scope::SharedRecords { recounts: recounts.clone() });
        match checker.repair(&files, &shared, scope, BTreeSet::new()).await {
            Ok(steps) => {
                recounts.store(false, Ordering::Relaxed);
                if !steps.is_empty() {
                    pause = PAUSES.0;
                }
            }
            Err(error) => tracing::warn!(%error, "the automatic repair of metadata has failed; will retry"),
        }
        // An owner that still knows of damage repeats its request.
        files.peers().take_repair_request();
        drop((checker, files, shared));
        sleep(pause.max(begun.elapsed() * PAUSE_FACTOR)).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

/// Frees the orphan chunks in `report`, if that was accepted and no damaged record is left that may refer to them.
#[env::boxed]
pub(crate) async fn free_orphans(
    files: &Frontend,
    report: &FsckReport,
    accepted: &BTreeSet<u128>,
) -> Result<Option<FsckStep>, ControlError> {
    let kinds = [fsck::Kind::Record, fsck::Kind::Stripe, fsck::Kind::MissingPiece];
    let may_refer = kinds.into_iter().any(|kind| has(report, kind));
    if may_refer || !has(report, fsck::Kind::OrphanChunk) || !accepted.contains(&AUDIT_ID) {
        return Ok(None);
    }
    files.maintenance().audit_usage().await.map_err(|error| failed("freeing orphan chunks", error))?;
    Ok(Some(audit_step()))
}
