//! One run of the servers in the heads process.

use super::remote::RemoteNode;
use super::{Call, DRAIN_TIMEOUT, POLL_INTERVAL, Poll, Reply, ServerState};
use crate::clients::ClientDirectory;
use crate::{HeadTasks, Heads, Host, Listeners, ServerIdentity, Settings, TenantHeads, holder};
use addresses::AddressStore;
use client::{ClientOptions, VfsClient};
use config::Config;
use control::documents::Documents;
use env::{Random, SystemRandom};
use settings::options::NodeOptions;
use settings::tenants::Tenants;
use std::error::Error;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use types::Cred;
use vfs::{ClientId, Ctx, EndClient, Vfs};

/// The interval at which settings that have failed are tried again.
const APPLY_INTERVAL: Duration = Duration::from_secs(2);

/// What the tasks of the process share.
struct Shared {
    node: Arc<RemoteNode>,
    options: Arc<NodeOptions>,
    tenants: Arc<Tenants>,
    clients: Arc<ClientDirectory>,
    files: Arc<VfsClient>,
    /// Empty until the servers have started.
    servers: OnceLock<(Arc<Heads>, Arc<TenantHeads>)>,
    read_metrics: fn(&Tenants) -> String,
}

/// The running servers of a heads process.
pub struct Process {
    /// Those of the tenant `default`.
    pub heads: Arc<Heads>,
    tenant_heads: Arc<TenantHeads>,
    tasks: HeadTasks,
    holder: (serve::Trigger, JoinHandle<()>),
    shared: Arc<Shared>,
}

impl Process {
    /// Waits for the node at `socket`, and starts the servers. Returns `None` if the node is lost meanwhile. `given` are
    /// the options that override the cluster's settings.
    pub async fn start(
        socket: &Path,
        mut config: Config,
        given: Vec<&'static str>,
        read_metrics: fn(&Tenants) -> String,
    ) -> Result<Option<Process>, Box<dyn Error>> {
        let attached = RemoteNode::attach(socket).await;
        let node = attached.map_err(|why| format!("cannot attach to {}: {why}", socket.display()))?;
        let documents: Arc<dyn Documents> = node.clone();
        let shared = Arc::new(Shared {
            options: NodeOptions::open(
                &mut config,
                given,
                Some(documents.clone()),
                Arc::new(env::ClusterClock::default()),
            )?,
            tenants: Tenants::open(&config.data, Some(documents))?,
            clients: Arc::default(),
            files: Arc::new(VfsClient::for_heads(
                node.clone().owner_address(),
                ClientOptions::new(node.session),
            )),
            servers: OnceLock::new(),
            node: node.clone(),
            read_metrics,
        });
        env::spawn(shared.clone().keep_polling());
        tokio::select! {
            started = Box::pin(Process::serve(shared, &config)) => started.map(Some),
            () = left(&node) => Ok(None),
        }
    }

    async fn serve(shared: Arc<Shared>, config: &Config) -> Result<Process, Box<dyn Error>> {
        let (node, tenants) = (shared.node.clone(), shared.tenants.clone());
        let random: Arc<dyn Random> = Arc::new(SystemRandom);
        let addresses = Arc::new(AddressStore::new(node.clone()));
        let identity = ServerIdentity::new(
            node.clone(),
            tenants.clone(),
            addresses.clone(),
            shared.clients.clone(),
            random.clone(),
        );
        let listeners = Listeners::bind(&shared.options).await?;
        let settings = Settings::replicated(config, node.clone(), identity.cluster, random)?;
        let (heads, tasks) = listeners.serve(config, settings, shared.files.clone(), &identity).await?;
        let tenant_heads = TenantHeads::start(config, &identity, heads.clone()).await;
        shared.servers.get_or_init(|| (heads.clone(), tenant_heads.clone()));
        let (mut changes, all, options) = (node.changes(), tenant_heads.clone(), shared.options.clone());
        env::spawn(async move {
            loop {
                all.refresh_settings();
                options.apply().await;
                drop(timeout(APPLY_INTERVAL, changes.changed()).await);
            }
        });
        let (stop, stopped) = serve::shutdown();
        let context = holder::Context { node, addresses, tenants };
        let holding = env::spawn(holder::run(context, heads.clone(), tenant_heads.clone(), stopped));
        Ok(Process { heads, tenant_heads, tasks, holder: (stop, holding), shared })
    }

    /// Completes when the node stops or is lost, or with an error when a server fails. Cancel-safe.
    pub async fn ended(&mut self) -> Result<(), Box<dyn Error>> {
        tokio::select! {
            error = self.tasks.failed() => Err(error),
            () = left(&self.shared.node) => Ok(()),
        }
    }

    /// Hands the floating addresses over and drains the servers, as far as the node is still there.
    pub async fn stop(self) {
        let Process { tenant_heads, tasks, holder: (stop_holder, holding), shared, .. } = self;
        let leave = async {
            stop_holder.fire();
            holding.await?;
            tasks.drain();
            tenant_heads.stop().await;
            tasks.stop().await?;
            let client = ClientId(shared.node.session);
            let ctx = Ctx { client, ..Ctx::new(Cred::root()) };
            shared.files.end_client(&ctx, EndClient { client }).await?;
            // This delivers the last audit records.
            shared.poll_node().await;
            Ok::<(), Box<dyn Error>>(())
        };
        let has_left = tokio::select! {
            biased;
            () = shared.node.client.closed() => false,
            outcome = timeout(DRAIN_TIMEOUT, leave) => matches!(outcome, Ok(Ok(()))),
        };
        if !has_left {
            tracing::warn!("no owner answers: writes that this node's clients have not synced may be lost");
        }
    }
}

/// Completes when the node stops or is lost.
async fn left(node: &RemoteNode) {
    while !node.client.is_closed() && !node.state().is_stopping {
        sleep(POLL_INTERVAL / 5).await;
    }
}

impl Shared {
    async fn keep_polling(self: Arc<Self>) {
        while self.poll_node().await {}
        self.node.client.close();
    }

    /// Returns false if the node is lost.
    async fn poll_node(&self) -> bool {
        let state = self.state().await;
        let (audited, metrics) = (crate::audit::forward::take(), (self.read_metrics)(&self.tenants));
        let poll = Box::new(Poll { revision: self.node.revision(), state, audited, metrics });
        let Some(Reply::Update(mut update)) = self.node.call(Call::Poll(poll)).await else { return false };
        let questions = std::mem::take(&mut update.questions);
        let is_changed = update.revision != self.node.revision();
        self.node.install(update);
        // An answer must not overtake the documents that came with its question.
        if is_changed && let Some((_, all)) = self.servers.get() {
            all.refresh_settings();
        }
        for (number, question) in questions {
            let (node, clients) = (self.node.clone(), self.clients.clone());
            env::spawn(async move {
                let answer = clients.answer(&question).await;
                node.call(Call::Answer(number, answer)).await;
            });
        }
        true
    }

    async fn state(&self) -> ServerState {
        let Some((heads, all)) = self.servers.get() else { return ServerState::default() };
        let is_ready = all.is_ready().await;
        let alerts = telemetry::alerts::raised().into_iter().filter(|it| it.kind == crate::tenants::ALERT);
        ServerState {
            is_ready,
            addresses: heads.ports.addresses(),
            unserved: alerts.map(|it| (it.subject, it.message)).collect(),
            problems: self.options.problems(),
        }
    }
}
