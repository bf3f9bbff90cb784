//! Runs a frontend whenever this node leads shards.
//!
//! Each tenure gets a runtime of its own, which is shut down when the tenure ends. That stops all its tasks
//! where they are, as a crash would, so the next owner's recovery is that of a daemon restart.

use super::{Context, STOP_TIMEOUT};
use crate::core::{repair_settings, start_frontend};
use control::documents::Documents;
use control::topology::node_of_voter;
use env::SpawnOn;
use frontend::{DataPlane, Frontend};
use metadata::Tenure;
use node::cluster_node::Ownership;
use operations::{CoreParts, OwnerService};
use serve::{Shutdown, Trigger};
use server::{Coherent, MountRegistry, SaveMounts, ServeOptions};
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

/// The document that lists the mounts and head sessions, for the next owner to wait for.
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

/// Serves each tenure of this node, until `stopped`.
pub(super) async fn run(context: Arc<Context>, mut stopped: Shutdown) {
    loop {
        let tenure = tokio::select! {
            biased;
            () = stopped.fired() => return,
            tenure = context.node.tenure() => tenure,
        };
        let served = serve_on_own_runtime(&context, &tenure, stopped.clone()).await;
        match served {
            Ok(()) => tenure.end(),
            Err(_) => tenure.end_blaming(tenure.voter(), "an owner cannot start"),
        }
        if let Some(voter) = tenure.blamed() {
            context.node.exclude_from_owners(node_of_voter(voter));
        }
        if let Err(error) = served {
            tracing::error!(%error, "cannot start as the owner; will retry");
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
            tracing::warn!("this node is no longer the owner");
            Ok(())
        }
        served = serving => served?,
        () = late => Ok(()),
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
    let of_plane = node.clone();
    let plane = DataPlane::start(ownership.store().clone(), Arc::new(move || of_plane.metadata_room())).await;
    let of_plane = node.clone();
    let plane = plane.freeing_while(Arc::new(move || !of_plane.has_unconfirmed_recovery()));
    let (shards, plane) = (
        ownership.shards().clone(),
        plane.waiting_out_outages(OUTAGE_MAX).granting(node.direct_host(config.cluster_direct_io)),
    );
    let owners = ownership.owners();
    let _answering = owners.answering();
    let files =
        start_frontend((shards, owners.clone()), plane, config, Arc::new(node.clock()), &**random).await?;
    let (peers, addresses) = (node.clone(), context.addresses.clone());
    let registry = mount_registry(&ownership).await?.with_liveness(move |session| {
        let (run, holding) = rpc::head_session::parse(session.0);
        holding.is_none_or(|it| addresses.is_current(it)) && peers.reports().values().any(|it| it.run == run)
    });
    let shared = Coherent::for_cluster(files.clone(), registry).among_owners();
    operations::follow(&files, &shared, context.object_stores.clone());
    operations::answer_checks(&ownership);
    repair::integrity::answer(ownership.store(), owners);
    let _mounts = context.clients.add(Arc::new(heads::clients::Mounts(files.clone(), shared.clone())));
    let outliving = env::spawn({
        let shared = shared.clone();
        async move { shared.outlive().await }
    });

    let options = ServeOptions { instance: ownership.instance(), client_lease: config.nfs_lease };
    let has_lease = Arc::new(move || tenure.has_lease());
    let addresses = context.addresses.clone();
    let handler = server::ClusterHandler::new(shared.clone(), options, has_lease.clone())
        .with_holdings(move |holding| addresses.is_current(holding));
    let clients = handler.serve_with_tokens(node.port(), context.mount_tokens.clone());
    let cluster_work = if owners.is_first() {
        Some(start_cluster_work(&context, &ownership, (&files, &shared), has_lease, &daemon))
    } else {
        repair::join_stores(ownership.store(), owners);
        None
    };
    match owners.is_alone() {
        true => tracing::info!(node = node.id(), "this node is the owner"),
        false => {
            tracing::info!(node = node.id(), shards = ownership.shard_count(), "this node is {owners:?}")
        }
    }
    let (admin, s3_jobs) = cluster_work.unzip();
    let drain_admin = async {
        if let Some(admin) = &admin {
            admin.drain().await;
        }
    };
    let is_leaving = tokio::select! {
        () = ownership.run(drain_admin) => false,
        () = stopped.fired() => true,
    };

    // The last replies of administration may still be on their way.
    let _admin = admin.filter(|_| !is_leaving);
    drop((clients, s3_jobs));
    outliving.abort();
    let flush = async {
        // Clients replay what this leaves unwritten, unless they are stopping too.
        if !matches!(timeout(STOP_TIMEOUT, files.write_back().flush_all()).await, Ok(Ok(()))) {
            tracing::warn!("not all buffered writes were stored; their clients must send them again");
        }
        ownership.shards().finish().await;
    };
    // The next tenure completes whatever is left.
    let _ = timeout(STOP_TIMEOUT * 3 / 2, ownership.wind_down(is_leaving, flush)).await;
    Ok(())
}

/// Starts what only the first owner does. Administration and S3 jobs stop when the result is dropped.
fn start_cluster_work(
    context: &Arc<Context>,
    ownership: &Arc<Ownership>,
    (files, shared): (&Arc<Frontend>, &Arc<Coherent>),
    has_lease: Arc<dyn Fn() -> bool + Send + Sync>,
    daemon: &tokio::runtime::Handle,
) -> (OwnerService, Trigger) {
    let Context { config, random, .. } = &**context;
    env::spawn(repair::inventory::run(ownership.clone(), files.clone()));
    let rebuilt = Arc::new(repair::Progress::default());
    env::spawn(repair::run(ownership.clone(), files.clone(), rebuilt.clone(), repair_settings(config)));
    env::spawn(addresses::assigner::run(context.addresses.clone()));
    let parts = CoreParts {
        files: files.clone(),
        shared: shared.clone(),
        object_stores: context.object_stores.clone(),
        rebuilt,
        random: random.clone(),
    };
    let admin = operations::serve_as_owner(parts, ownership.clone(), context.heads.subscribe(), has_lease);
    let (s3_jobs, s3_stopped) = serve::shutdown();
    daemon.spawn_boxed(run_s3_jobs(context.clone(), s3_stopped));
    (admin, s3_jobs)
}

async fn mount_registry(ownership: &Arc<Ownership>) -> io::Result<MountRegistry> {
    let stored = ownership.node().get(MOUNTS_DOCUMENT);
    let stored = stored.map(|document| String::from_utf8_lossy(&document.content).into_owned());
    let (owners, ownership) = (ownership.owners().clone(), ownership.clone());
    let save: SaveMounts = Arc::new(move |text| {
        let ownership = ownership.clone();
        Box::pin(async move {
            ownership.write_document(MOUNTS_DOCUMENT, text.into()).await.map_err(io::Error::other)
        })
    });
    MountRegistry::among(&owners, stored.as_deref(), save).await
}

async fn run_s3_jobs(context: Arc<Context>, stopped: Shutdown) {
    let heads =
        context.tenant_heads.subscribe().wait_for(Option::is_some).await.ok().and_then(|heads| heads.clone());
    if let Some(heads) = heads {
        heads.run_s3_jobs(stopped).await;
    }
}
