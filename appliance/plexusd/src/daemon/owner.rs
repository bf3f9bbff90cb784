//! Runs a frontend for each shard group that this node leads.
//!
//! Each tenure gets a runtime of its own, which is shut down when the tenure ends. That stops all its tasks
//! where they are, as a crash would, so the next owner's recovery is that of a daemon restart.

use super::frontend_start::{repair_settings, start_frontend};
use super::store_health::StoreHealth;
use super::task::Task;
use super::{Context, STOP_TIMEOUT};
use control::documents::Documents;
use control::owners::OWNERS_MAX;
use env::{SpawnIn, SpawnOn};
use frontend::{DataPlane, Frontend};
use metadata::Tenure;
use node::cluster_node::Ownership;
use operations::{CoreParts, OwnerService};
use serve::Shutdown;
use server::{Coherent, Handover, MountRegistry, SaveMounts, ServeOptions};
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use vfs::OwnerId;

/// The document that lists the mounts and head sessions without `Feature::StoredSessions`.
const MOUNTS_DOCUMENT: &str = "mounts";
/// How long reads and writes wait while more nodes are out of reach than the parity covers.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// The pause after a tenure that could not start.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Failure = Box<dyn Error + Send + Sync>;

/// Can be dropped inside another runtime, and waits for nothing.
struct TenureRuntime(Option<Runtime>);

impl Drop for TenureRuntime {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// A tenure that takes requests.
pub(super) struct Serving {
    pub(super) files: Arc<Frontend>,
    pub(super) shared: Arc<Coherent>,
    outliving: JoinHandle<()>,
    /// Only a standalone node has it.
    mounts: Option<Task<()>>,
    /// Only the first owner has it.
    s3_jobs: Option<Task<()>>,
}

impl Serving {
    /// Mounts cache nothing while no daemon can invalidate it, so the next run need not wait for them.
    pub(super) async fn end_leases(&self) {
        self.outliving.abort();
        self.shared.close().await;
    }

    /// Ends the last tenure's work for clients. The protocol servers must have stopped.
    pub(super) async fn end_sessions(&self) {
        for task in [&self.mounts, &self.s3_jobs].into_iter().flatten() {
            drop(task.stop().await);
        }
        self.shared.end().await;
    }
}

/// The task that serves each tenure of this node. It fails if a standalone node cannot begin its first tenure on any
/// store replica, or cannot store its buffered writes when it is stopped.
pub(super) type Owner = Task<Result<(), String>>;

pub(super) fn start(context: &Arc<Context>) -> Owner {
    Task::start(context.node.runtime(), |stopped| run(context.clone(), stopped))
}

async fn run(context: Arc<Context>, stopped: Shutdown) -> Result<(), String> {
    let mut groups = JoinSet::new();
    for group in (0..OWNERS_MAX).map(OwnerId) {
        groups.spawn_boxed(run_group(context.clone(), group, stopped.clone()));
    }
    while let Some(ended) = groups.join_next().await {
        ended.map_err(|error| error.to_string())??;
    }
    Ok(())
}

async fn run_group(context: Arc<Context>, group: OwnerId, mut stopped: Shutdown) -> Result<(), String> {
    loop {
        let tenure = tokio::select! {
            biased;
            () = stopped.fired() => return Ok(()),
            tenure = context.node.tenure(group) => tenure,
        };
        let stores = StoreHealth::of(&context.node);
        let served = serve_on_own_runtime(&context, &tenure, stopped.clone()).await;
        let was_serving = group == OwnerId::FIRST && context.serving.send_replace(None).is_some();
        let has_served = was_serving || context.heads.borrow().is_some();
        tenure.end();
        // An error may have its cause on this node. And if it stops, its other groups may need this one to flush.
        if served.is_err() || stopped.is_fired() && tenure.generation() > 0 {
            tenure.hand_over([].into());
        }
        if let Err(error) = served {
            if context.node.is_standalone() && (!has_served || stopped.is_fired()) {
                // A read fails if it meets damage in a store, but the next attempt reads another replica.
                let replaced = timeout(RETRY_PAUSE, stores.until_replaced(&context.node));
                if stopped.is_fired() || replaced.await.is_err() {
                    return Err(error.to_string());
                }
                tracing::warn!(%error, "starting again with another replica of the metadata store");
                continue;
            }
            tracing::error!(%error, group = group.0, "cannot start as the owner; will retry");
            sleep(RETRY_PAUSE).await;
        }
    }
}

async fn serve_on_own_runtime(
    context: &Arc<Context>,
    tenure: &Tenure,
    mut stopped: Shutdown,
) -> Result<(), Failure> {
    let runtime = env::threads::runtime("owner", usize::MAX)?;
    let serving = runtime.handle().spawn_boxed(serve(
        context.clone(),
        tenure.clone(),
        stopped.clone(),
        tokio::runtime::Handle::current(),
    ));
    let _runtime = TenureRuntime(Some(runtime));
    let late = async {
        stopped.fired().await;
        sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        () = tenure.ended() => {
            if context.node.is_standalone() {
                return Err("the metadata shards have stopped".into());
            }
            tracing::warn!(group = tenure.group(), "this node is no longer the owner");
            Ok(())
        }
        served = serving => served?,
        () = late, if !context.node.is_standalone() => Ok(()),
    }
}

/// `daemon` is the runtime of the protocol servers.
async fn serve(
    context: Arc<Context>,
    tenure: Tenure,
    mut stopped: Shutdown,
    daemon: tokio::runtime::Handle,
) -> Result<(), Failure> {
    let Context { config, node, random, .. } = &*context;
    let ownership =
        Arc::new(Ownership::begin(node.clone(), tenure.clone(), config.cluster_replace_after).await?);
    let _answering = repair::join_stores(ownership.store(), ownership.owners());
    let of_plane = node.clone();
    let plane = DataPlane::start(ownership.store().clone(), Arc::new(move || of_plane.metadata_room())).await;
    let of_plane = node.clone();
    let plane = plane.freeing_while(Arc::new(move || !of_plane.has_unconfirmed_recovery()));
    let standalone = context.standalone.as_ref().filter(|_| node.is_standalone());
    let shards = ownership.shards().clone();
    let plane = match standalone {
        // It has no other nodes to wait for, or to send clients to.
        Some(_) => plane,
        None => plane.waiting_out_outages(OUTAGE_MAX).granting(node.direct_host(config.cluster_direct_io)),
    };
    let owners = ownership.owners();
    let handover = if owners.is_first() { context.handover.borrow().clone() } else { Handover::default() };
    let files = start_frontend(
        (shards, owners.clone()),
        plane,
        config,
        handover.clients(),
        Arc::new(node.clock()),
        &**random,
    )
    .await?;
    let shared = coherence(&context, &ownership, files.clone(), &handover).await?;
    if owners.is_first() {
        context.handover.send_replace(shared.hand_over(false).await);
    }
    if let Some(standalone) = standalone {
        standalone.mark_complete()?;
    }
    operations::follow(&files, &shared, context.object_stores.clone());
    operations::answer_checks(&ownership);
    repair::answer(&files);
    repair::integrity::answer(ownership.store(), owners);
    let _mounts = context.clients.add(Arc::new(heads::clients::Mounts(files.clone(), shared.clone())));
    let outliving = env::spawn({
        let shared = shared.clone();
        async move { shared.outlive().await }
    });

    let options = ServeOptions { instance: ownership.instance(), client_lease: config.nfs_lease };
    let mounts = standalone
        .map(|_| super::local_mounts::serve_standalone(&context, shared.clone(), options.clone()))
        .transpose()?;
    let has_lease = Arc::new(move || tenure.has_lease());
    let addresses = context.addresses.clone();
    let handler = server::ClusterHandler::new(shared.clone(), options, has_lease.clone())
        .with_holdings(move |holding| addresses.is_current(holding));
    let clients = handler.serve_with_tokens(node.port(), context.mount_tokens.clone());
    let cluster_work = if owners.is_first() {
        Some(start_cluster_work(&context, &ownership, (&files, &shared), has_lease, &daemon))
    } else {
        None
    };
    match owners.is_alone() {
        true if standalone.is_some() => {}
        true => tracing::info!(node = node.id(), "this node is the owner"),
        false => {
            tracing::info!(node = node.id(), shards = ownership.shard_count(), "this node is {owners:?}")
        }
    }
    let (admin, s3_jobs) = cluster_work.unzip();
    let prepare = async {
        // While clients are still served, so that their pause is short. The last flush reports any error.
        let _ = timeout(STOP_TIMEOUT, files.write_back().flush_all()).await;
        if let Some(admin) = &admin {
            admin.drain().await;
        }
    };
    let serving = Arc::new(Serving { files: files.clone(), shared, outliving, mounts, s3_jobs });
    let until_stopped = async {
        // The first poll of `Ownership::run` has announced the owner.
        if owners.is_first() {
            context.serving.send_replace(Some(serving.clone()));
        }
        stopped.fired().await;
    };
    let is_leaving = tokio::select! {
        biased;
        () = ownership.run(Box::pin(prepare)) => false,
        () = until_stopped => true,
    };

    if let Some(admin) = admin.as_ref().filter(|_| standalone.is_some()) {
        admin.drain().await;
    }
    // The last replies of administration may still be on their way.
    let _admin = admin.filter(|_| !is_leaving);
    drop(clients);
    serving.s3_jobs.iter().for_each(Task::ask_to_stop);
    serving.outliving.abort();
    if let Some(mounts) = &serving.mounts {
        mounts.stop().await?;
        files.maintenance().stop_widening().await;
        // No other owner follows, so this takes as long as it needs.
        let flushed = files.write_back().flush_all().await;
        ownership.shards().finish().await;
        context.handover.send_replace(serving.shared.hand_over(flushed.is_ok()).await);
        return Ok(flushed?);
    }
    let flush = async {
        // Clients replay what this leaves unwritten, unless they are stopping too.
        if !matches!(timeout(STOP_TIMEOUT, files.write_back().flush_all()).await, Ok(Ok(()))) {
            tracing::warn!("not all buffered writes were stored; their clients must send them again");
        }
        ownership.shards().finish().await;
    };
    // The next tenure completes whatever is left.
    let _ = timeout(STOP_TIMEOUT * 3 / 2, ownership.wind_down(Box::pin(flush))).await;
    Ok(())
}

/// Starts what only the first owner does. Administration and S3 jobs stop when the result is dropped.
fn start_cluster_work(
    context: &Arc<Context>,
    ownership: &Arc<Ownership>,
    (files, shared): (&Arc<Frontend>, &Arc<Coherent>),
    has_lease: Arc<dyn Fn() -> bool + Send + Sync>,
    daemon: &tokio::runtime::Handle,
) -> (OwnerService, Task<()>) {
    let Context { config, random, .. } = &**context;
    let keeper: Arc<dyn repair::MapKeeper> = match ownership.standalone_drives() {
        Some(drives) => drives.clone(),
        None => {
            env::spawn(repair::inventory::run(ownership.clone(), files.clone()));
            ownership.clone()
        }
    };
    let rebuilt = Arc::new(repair::Progress::default());
    env::spawn(repair::run(keeper, files.clone(), rebuilt.clone(), repair_settings(config)));
    let network = Arc::new(addresses::health::Survey::default());
    env::spawn(addresses::assigner::run(context.node.clone(), context.addresses.clone(), network.clone()));
    let tokens = context.mount_tokens.clone();
    env::spawn(operations::watch_paths(Arc::downgrade(files), context.tenant_heads.subscribe(), tokens));
    let parts = CoreParts {
        files: files.clone(),
        shared: shared.clone(),
        object_stores: context.object_stores.clone(),
        replication: context.replication.clone(),
        rebuilt,
        random: random.clone(),
    };
    let admin = operations::serve_as_owner(
        parts,
        context.importer.clone(),
        ownership.clone(),
        context.heads.subscribe(),
        network,
        has_lease,
    );
    (admin, Task::start(daemon, |stopped| run_s3_jobs(context.clone(), stopped)))
}

/// The coherence layer, which waits for the clients of the last tenure.
async fn coherence(
    context: &Context,
    ownership: &Arc<Ownership>,
    files: Arc<Frontend>,
    handover: &Handover,
) -> Result<Arc<Coherent>, Failure> {
    if context.node.is_standalone() {
        let begun = if context.heads.borrow().is_some() { std::time::Instant::now() } else { context.begun };
        let (data, session) = (&context.config.data, context.head_session().client());
        return Ok(Coherent::for_standalone(files, data, begun, session, handover)?.among_owners());
    }
    let (may_run, addresses) = (ownership.liveness(), context.addresses.clone());
    let (node, processes) = (context.node.clone(), heads::separate::Liveness::default());
    let registry = mount_registry(ownership, &files)?.with_heartbeats(move |session| {
        let (run, holding) = rpc::head_session::parse(session.0);
        may_run(run) && holding.is_none_or(|it| addresses.is_current(it) || processes.may_run(&node, run, it))
    });
    Ok(Coherent::for_cluster(files, registry.after(handover)).among_owners())
}

fn mount_registry(ownership: &Arc<Ownership>, files: &Frontend) -> io::Result<MountRegistry> {
    let stored = ownership.node().get(MOUNTS_DOCUMENT);
    let stored = stored.map(|document| String::from_utf8_lossy(&document.content).into_owned());
    let ownership = ownership.clone();
    let save: SaveMounts = Arc::new(move |text| {
        let ownership = ownership.clone();
        Box::pin(async move {
            ownership.write_document(MOUNTS_DOCUMENT, text.into()).await.map_err(io::Error::other)
        })
    });
    MountRegistry::of_group(files, stored.as_deref(), save)
}

async fn run_s3_jobs(context: Arc<Context>, stopped: Shutdown) {
    let heads =
        context.tenant_heads.subscribe().wait_for(Option::is_some).await.ok().and_then(|heads| heads.clone());
    if let Some(heads) = heads {
        // Imports, like these jobs, run once in the cluster and use the protocol servers' session.
        tokio::select! {
            () = heads.run_s3_jobs(stopped) => {}
            () = context.importer.clone().run() => {}
        }
    }
}
