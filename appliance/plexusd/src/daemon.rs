//! One run of the daemon as a node of a cluster, which may be a cluster of one.
//!
//! The node's drives, voter and protocol servers run for the whole time. The servers reach the owner through the
//! client library, in process when this node is the owner, so a change of owner is only a pause to them.

mod enrol;
mod frontend_start;
mod local_mounts;
mod node_start;
mod owner;
mod store_health;
mod task;

use crate::args::Options;
use crate::signals::Signals;
use addresses::AddressStore;
use admin::AdminListeners;
use client::{ClientOptions, VfsClient};
use config::Config;
use enrol::{Enroller, Outcome};
use env::{Random, SystemRandom};
use heads::separate::HeadsSocket;
use heads::{Heads, Host, Listeners, ServerIdentity, Settings, TenantHeads, holder};
use node::cluster_node::join::Enrolment;
use node::cluster_node::{ClusterNode, Standalone, scrub_stores};
use operations::{ClusterMember, MountTokenStore, NodeParts, ReplicationNode};
use settings::tenants::Tenants;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};
use task::Task;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use types::Cred;
use vfs::{Ctx, EndClient, Vfs};

/// How long each step of a shutdown waits for an owner, which may be stopping too.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// What follows a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Exit,
    /// The node has taken its place in a cluster, which the next run in this process opens.
    RunAgain,
    /// An administrator has asked for a new process, which reads the file and the settings again.
    Restart,
}

/// What the parts of this run share.
struct Context {
    config: Config,
    begun: Instant,
    node: Arc<ClusterNode>,
    /// Set if the node has started standalone.
    standalone: Option<Arc<Standalone>>,
    /// What the last tenure of a standalone node has left to the next.
    handover: watch::Sender<server::Handover>,
    /// The tenure that this node serves as the first owner.
    serving: watch::Sender<Option<Arc<owner::Serving>>>,
    addresses: Arc<AddressStore>,
    clients: Arc<heads::clients::ClientDirectory>,
    random: Arc<dyn Random>,
    mount_tokens: Arc<MountTokenStore>,
    replication: Arc<ReplicationNode>,
    object_stores: settings::object_stores::ObjectStoreTable,
    /// `None` until the cluster has had an owner.
    heads: watch::Sender<Option<Arc<Heads>>>,
    tenants: Arc<Tenants>,
    /// Set together with `heads`, which are those of the tenant `default`.
    tenant_heads: watch::Sender<Option<Arc<TenantHeads>>>,
    importer: Arc<operations::Importer>,
    /// Set if a separate process serves the protocols. `heads` then have no listeners.
    separate: Option<Arc<HeadsSocket>>,
}

impl Context {
    fn has_tokens(&self) -> bool {
        !self.mount_tokens.is_empty() || self.replication.has_tokens()
    }

    /// Opens a standalone node's port if it has issued tokens. Its other clients are served even if that fails.
    async fn resume_token_port(&self) {
        if let Some(standalone) = self.standalone.as_ref().filter(|_| self.has_tokens())
            && let Err(error) = standalone.resume_port().await
        {
            tracing::error!(%error, "replication and mounts with tokens cannot connect until plexusd restarts");
        }
    }

    fn head_session(&self) -> ClientOptions {
        ClientOptions::new(rpc::head_session::id(self.node.run_id(), None))
    }

    /// The identity of the servers at this node's own address.
    fn identity(&self) -> ServerIdentity {
        let (tenants, addresses, clients) =
            (self.tenants.clone(), self.addresses.clone(), self.clients.clone());
        let identity =
            ServerIdentity::new(self.node.clone(), tenants, addresses, clients, self.random.clone());
        ServerIdentity { node: self.standalone.is_none().then(|| self.node.id()), ..identity }
    }
}

/// The running parts. They are dropped in this order, the reverse of their start.
struct Daemon {
    /// The state with which the next run starts, if the node is to format its drives.
    enrolment: Option<Enrolment>,
    /// `None` until the protocol servers have started.
    head_tasks: Option<(heads::HeadTasks, Arc<TenantHeads>)>,
    files: Arc<VfsClient>,
    session: ClientOptions,
    owner: owner::Owner,
    admin: Task<std::io::Result<()>>,
    requests: mpsc::Receiver<enrol::Request>,
    context: Arc<Context>,
    _services: [fabric::Registration; 5],
    _monitors: JoinSet<()>,
    _membership: JoinSet<()>,
    /// Whether a node that founds a cluster has the same listeners afterwards.
    keeps_listeners: bool,
    /// See [`node_start::Started::prepared`].
    prepared: Option<(Listeners, Settings)>,
    live: Arc<settings::options::NodeOptions>,
}

/// Runs until a signal stops it, or until the node has to format its drives for a cluster.
pub(crate) async fn run(
    config: Config,
    options: Options,
    signals: &mut Signals,
) -> Result<Ending, Box<dyn Error>> {
    let mut daemon = Box::pin(start(config, &options)).await?;
    let ending = Box::pin(serve(&mut daemon, &options, signals)).await?;
    Box::pin(stop(daemon, ending)).await?;
    Ok(ending)
}

/// Starts the node, its administration and its owner.
async fn start(mut config: Config, options: &Options) -> Result<Daemon, Box<dyn Error>> {
    let begun = Instant::now();
    let heads_socket = crate::heads_mode::socket(&config)?.map(std::path::Path::to_owned);
    let random: Arc<dyn Random> = Arc::new(SystemRandom);
    let node_start::Started { node, live, standalone, object_stores, prepared } =
        Box::pin(node_start::start(&mut config, options, random.clone())).await?;
    // Only now is the data directory locked.
    env::spawn(env::steady::keep());
    // Roles divide the work among several nodes.
    let (starts_alone, roles) = (standalone.is_some(), config.cluster_roles);
    let (has_api, has_metrics) = (starts_alone || roles.management, starts_alone || roles.telemetry);
    let _membership = if starts_alone { JoinSet::new() } else { follow_cluster(&config, &node)? };
    let listeners =
        AdminListeners::open(&config.data, config.admin_listen).await?.offering(has_api, has_metrics);
    let management = management::Management::open(&config, Some(node.clone()), live.clone()).await?;
    let addresses = Arc::new(AddressStore::new(node.clone()));
    let mut monitors = JoinSet::new();
    monitors.spawn(addresses::health::monitor(node.clone(), addresses.clone()));
    monitors.spawn(scrub_stores(node.clone(), config.scrub_period));
    let mount_tokens = Arc::new(MountTokenStore::open(node.clone(), management.tenants())?);
    let mount_nodes = server::serve_mount_nodes(node.port(), mount_tokens.clone());
    let of_relay = node.clone();
    let [relay, token_relay] = server::serve_relay(node.port(), Arc::new(move || of_relay.voter_addresses()));
    let chunks = direct::serve(node.port(), node.direct_host(config.cluster_direct_io));
    let mut separate = None;
    if let Some(path) = &heads_socket {
        let socket =
            HeadsSocket::open(path, node.clone(), management.tenants(), management::heads_metrics::accept)
                .await?;
        // A standalone node listens only to say why it refuses.
        separate = (!starts_alone).then_some(socket);
    }
    let (clients, client_service) = heads::clients::ClientDirectory::for_cluster(&node, separate.clone());
    let tenant_heads = watch::Sender::new(None);
    let context = Arc::new(Context {
        replication: ReplicationNode::open(node.clone(), standalone.clone(), tenant_heads.subscribe())?,
        clients,
        addresses,
        config,
        mount_tokens,
        object_stores,
        begun,
        handover: watch::Sender::default(),
        standalone,
        serving: watch::Sender::new(None),
        node: node.clone(),
        random,
        heads: watch::Sender::new(None),
        tenants: management.tenants(),
        importer: Arc::new(operations::Importer::open(node.clone(), tenant_heads.subscribe())?),
        separate,
        tenant_heads,
    });
    context.resume_token_port().await;
    let of_console = context.tenant_heads.subscribe();
    let probed = Arc::new(std::sync::OnceLock::new());
    let listeners = crate::console::add(listeners, probed.clone(), move || of_console.borrow().clone());
    let (enrolment, requests) = enrol::requests();
    let parts = NodeParts {
        enrolment,
        standalone: context.standalone.clone(),
        node: node.clone(),
        heads: context.heads.subscribe(),
        addresses: context.addresses.clone(),
        mount_tokens: context.mount_tokens.clone(),
        random: context.random.clone(),
    };
    let control = Arc::new(ClusterMember::new(parts, context.config.data.clone()));
    let serve_admin = move |mut stopped: serve::Shutdown| {
        management.serve(listeners, control, Box::pin(async move { stopped.fired().await }))
    };
    let mut ready = context.heads.subscribe();
    let admin = Task::start(node.runtime(), move |mut stopped| async move {
        // Neither the administrator nor the service manager must wait for other nodes.
        if starts_alone {
            tokio::select! {
                () = async { drop(ready.wait_for(Option::is_some).await) } => {}
                () = stopped.fired() => return Ok(()),
            }
        }
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        serve_admin(stopped).await
    });
    let owner = owner::start(&context);
    if starts_alone {
        let mut serving = context.serving.subscribe();
        tokio::select! {
            _ = serving.wait_for(Option::is_some) => {}
            ended = owner.ended() => ended?.unwrap_or(Ok(()))?,
        }
    }

    let session = context.head_session();
    let owners = node.clone().owner_address();
    let files = Arc::new(VfsClient::for_heads(owners, session.clone()));
    probed.get_or_init(|| Arc::downgrade(&files));
    Ok(Daemon {
        enrolment: None,
        head_tasks: None,
        files,
        session,
        owner,
        admin,
        requests,
        context,
        _services: [client_service, chunks, relay, token_relay, mount_nodes],
        _monitors: monitors,
        _membership,
        keeps_listeners: roles.frontend && roles.management && roles.telemetry && heads_socket.is_none(),
        prepared,
        live,
    })
}

/// Starts the protocol servers, and handles signals and enrolment until the run has to end.
async fn serve(
    daemon: &mut Daemon,
    options: &Options,
    signals: &mut Signals,
) -> Result<Ending, Box<dyn Error>> {
    let (context, node, live) = (&daemon.context, &daemon.context.node, &daemon.live);
    let (heads, mut tasks) = tokio::select! {
        started = start_heads(context, live, daemon.files.clone(), daemon.prepared.take()) => started?,
        error = node.removed() => return Err(error.into()),
        () = signals.stop.recv() => return Ok(Ending::Exit),
    };
    let tenant_heads = TenantHeads::start(&context.config, &context.identity(), heads.clone()).await;
    let of_listener = Arc::downgrade(&tenant_heads);
    node.on_documents(move || of_listener.upgrade().iter().for_each(|heads| heads.refresh_settings()));
    context.tenant_heads.send_replace(Some(tenant_heads.clone()));
    context.heads.send_replace(Some(heads.clone()));
    let (stop_holder, holder_stopped) = serve::shutdown();
    let of_holder = holder::Context {
        node: node.clone(),
        addresses: context.addresses.clone(),
        tenants: context.tenants.clone(),
    };
    let holder = match context.separate.clone() {
        Some(socket) => env::spawn(socket.run(context.addresses.clone(), holder_stopped)),
        None => env::spawn(holder::run(of_holder, heads.clone(), tenant_heads.clone(), holder_stopped)),
    };
    crate::console::announce_ready(&heads, &context.config);
    let (mut ending, mut needs_restart) = (Ending::Exit, Box::pin(node.needs_restart()));
    while ending == Ending::Exit {
        tokio::select! {
            error = tasks.failed() => return Err(error),
            error = node.removed() => return Err(error.into()),
            () = signals.stop.recv() => break,
            () = live.restart_requested() => ending = Ending::Restart,
            () = &mut needs_restart, if node.is_standalone() => {
                tracing::error!("a metadata store failed and can be reopened: restarting the daemon");
                let error = crate::restart::exec_self();
                return Err(format!("cannot restart automatically; restart plexusd: {error}").into());
            }
            Some(request) = daemon.requests.recv() => match Box::pin(Enroller(context).answer(request, &mut daemon.owner)).await {
                Outcome::Refused => {}
                Outcome::Founded(tasks) if daemon.keeps_listeners => {
                    daemon._membership = tasks;
                    crate::console::announce_ready(&heads, &context.config);
                }
                // The listeners of the roles that it lacks must close.
                Outcome::Founded(_) => ending = Ending::RunAgain,
                Outcome::Format(first) => (ending, daemon.enrolment) = (Ending::RunAgain, Some(*first)),
            },
            _ = signals.hangup.recv() => heads.reload(options.config.as_deref(), options.overrides()).await,
        }
    }
    stop_holder.fire();
    holder.await?;
    daemon.head_tasks = Some((tasks, tenant_heads));
    Ok(ending)
}

/// Stops the protocol servers, then the owner and the administration, and then the node.
async fn stop(mut daemon: Daemon, ending: Ending) -> Result<(), Box<dyn Error>> {
    drop(daemon.requests);
    let (context, node, admin) = (&daemon.context, &daemon.context.node, &daemon.admin);
    let (files, session) = (&daemon.files, &daemon.session);
    if ending == Ending::Exit {
        println!("plexus is stopping");
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    } else if ending == Ending::RunAgain {
        println!("plexus is restarting as a cluster node");
    }
    // No other owner takes over a standalone node's clients.
    let last_tenure = context.serving.borrow().clone().filter(|_| node.is_standalone());
    if let Some((tasks, tenant_heads)) = daemon.head_tasks {
        let leave = async {
            tasks.drain();
            tenant_heads.stop().await;
            if let Some(tenure) = &last_tenure {
                tenure.end_leases().await;
            }
            tasks.stop().await?;
            if let Some(tenure) = &last_tenure {
                admin.stop().await?.transpose()?;
                tenure.end_sessions().await;
            }
            let ctx = Ctx { client: session.client(), ..Ctx::new(Cred::root()) };
            Ok::<_, Box<dyn Error>>(files.end_client(&ctx, EndClient { client: session.client() }).await?)
        };
        let has_left = tokio::select! {
            left = leave => left.is_ok(),
            () = owner_is_overdue(context) => false,
        };
        if !has_left {
            tracing::warn!("no owner answers: writes that this node's clients have not synced may be lost");
        }
    }
    if daemon.enrolment.is_some()
        && let Err(error) = Enroller(context).check_empty().await
    {
        tracing::error!(%error, "this daemon stays a single node");
        daemon.enrolment = None;
    }
    let (flushed, administered) = tokio::join!(daemon.owner.stop(), admin.stop());
    heads::audit::stop().await;
    node.close().await?;
    flushed?.transpose()?;
    administered?.transpose()?;
    if let Some(standalone) = &context.standalone {
        standalone.release(daemon.enrolment)?;
    }
    Ok(())
}

/// Starts what a node needs once it may have others beside it. Local mounts are served until the result is dropped.
fn follow_cluster(config: &Config, node: &Arc<ClusterNode>) -> std::io::Result<JoinSet<()>> {
    env::spawn(operations::master_keys::follow(node.clone()));
    operations::location::follow(node);
    let mut tasks = local_mounts::start(&config.data, node)?;
    tasks.spawn(node::cluster_node::serve_second_network(node.clone(), config.cluster_second_listen));
    Ok(tasks)
}

/// Completes when a stopping node should wait for an owner no longer. A standalone node waits while it is one.
async fn owner_is_overdue(context: &Context) {
    let mut serving = context.serving.subscribe();
    while context.node.is_standalone() {
        drop(serving.wait_for(Option::is_none).await);
        if timeout(STOP_TIMEOUT, serving.wait_for(Option::is_some)).await.is_err() {
            return;
        }
    }
    tokio::time::sleep(STOP_TIMEOUT).await;
}

/// Waits until the cluster has formed and has an owner, and starts the protocol servers.
async fn start_heads(
    context: &Context,
    live: &Arc<settings::options::NodeOptions>,
    files: Arc<VfsClient>,
    prepared: Option<(Listeners, Settings)>,
) -> Result<(Arc<Heads>, heads::HeadTasks), Box<dyn Error>> {
    let Context { config, node, random, .. } = context;
    if let Some((listeners, settings)) = prepared {
        return listeners.serve(config, settings, files, &context.identity()).await;
    }
    if let Some(forming) = node.topology().forming() {
        println!("plexus is node {}; {forming}", node.id());
    }
    node.watch_topology().wait_for(|topology| topology.layout.is_some()).await?;
    let listeners = if config.cluster_roles.frontend && context.separate.is_none() {
        Listeners::bind(live).await?
    } else {
        Listeners::none(live, context.separate.clone())?
    };
    tracing::info!(node = node.id(), "waiting for the cluster to elect an owner");
    while node.owner().is_none() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The owner's heartbeat has brought the current settings, so no revoked key or user is served.
    let settings = Settings::replicated(config, node.clone(), node.cluster(), random.clone())?;
    let identity = context.identity();
    listeners.serve(config, settings, files, &identity).await
}
