//! The node's end of the socket. It decides what the heads process gets, and stands in for it in administration.

use super::{
    Call, DRAIN_TIMEOUT, NodeState, POLL_INTERVAL, Poll, Reply, SERVICE, ServerState, Update, limits,
};
use crate::clients::{Answer, Question};
use crate::data_servers::{self, DOCUMENT as NFS_SERVERS, ServerTable};
use crate::{Host, holder};
use addresses::AddressStore;
use addresses::table::{AddressTable, DOCUMENT as ADDRESSES};
use bytes::Bytes;
use control::documents::{Document, Documents};
use control::snapshot;
use env::SpawnIn;
use fabric::{Access, Handler, Peer, Port, Registration};
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use rpc::wire::Holding;
use serve::Shutdown;
use settings::options::{self, Effective, Follower, Problems};
use settings::tenants::{Tenants, storage};
use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use telemetry::alerts::{self, Severity};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const CONNECTIONS_MAX: usize = 1024;
const QUESTIONS_MAX: usize = 256;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new process waits for the node to notice the end of the last one.
const VACANCY_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the node checks that its socket still exists.
const REBIND_INTERVAL: Duration = Duration::from_secs(2);
const ALERT: &str = "heads_down";
const ALERT_AFTER: Duration = Duration::from_secs(10);

/// The socket at which a node takes one heads process.
pub struct HeadsSocket {
    node: Arc<ClusterNode>,
    tenants: Arc<Tenants>,
    /// It has none of the services of the cluster port but the relay.
    port: Port,
    take_metrics: fn(&str),
    state: Mutex<State>,
    has_question: Notify,
}

#[derive(Default)]
struct State {
    is_serving: bool,
    /// Counts the attachments.
    number: u64,
    attached: Option<Attachment>,
}

struct Attachment {
    connection: u64,
    servers: ServerState,
    asked: u64,
    questions: Vec<(u64, Question)>,
    answers: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// The process's connections to the owners end with it.
    _relay: [Registration; 2],
}

async fn bind(path: &Path) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
    if is_socket && UnixStream::connect(path).await.is_err() {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// The table of settings without the console's certificate and key.
fn without_console_key(document: Document) -> Option<Document> {
    let format = settings::table_file::format::<options::Row>(options::TABLE);
    let mut rows = (format.decode)(options::TABLE, str::from_utf8(&document.content).ok()?).ok()?;
    for row in &mut rows {
        // Only the console's settings are ever on trial.
        row.trial = None;
        row.kept.certificates.retain(|service, _| *service == admin::TlsService::S3);
    }
    let text = (format.encode)(options::TABLE, &rows).ok()?;
    Some(Document { version: document.version, content: text.into() })
}

impl HeadsSocket {
    /// Listens at `path` for as long as the runtime lasts. `take_metrics` gets what the process has measured.
    pub async fn open(
        path: &Path,
        node: Arc<ClusterNode>,
        tenants: Arc<Tenants>,
        take_metrics: fn(&str),
    ) -> Result<Arc<HeadsSocket>, String> {
        let listener =
            bind(path).await.map_err(|error| format!("heads.socket = {}: {error}", path.display()))?;
        let port = Port::new(node.port().identity(), Arc::new(|_| true));
        let (state, has_question) = (Mutex::default(), Notify::new());
        let socket = Arc::new(HeadsSocket { node, tenants, port, take_metrics, state, has_question });
        env::spawn(socket.clone().accept(listener, path.to_owned()));
        Ok(socket)
    }

    async fn accept(self: Arc<Self>, mut listener: UnixListener, path: PathBuf) {
        let _service =
            self.port.register::<Call, Reply, Self>(SERVICE, Access::Nodes, self.clone(), limits());
        let mut connections = JoinSet::<()>::new();
        loop {
            let Ok(accepted) = timeout(REBIND_INTERVAL, listener.accept()).await else {
                if !path.exists() {
                    match bind(&path).await {
                        Ok(new) => {
                            listener = new;
                            tracing::warn!("{} was deleted, and has been created again", path.display());
                        }
                        Err(error) => tracing::warn!(%error, "cannot create {} again", path.display()),
                    }
                }
                continue;
            };
            while connections.try_join_next().is_some() {}
            match accepted {
                Ok((stream, _)) if connections.len() < CONNECTIONS_MAX => {
                    // The socket's mode has admitted the peer, so this needs a port's framing without its TLS.
                    let (port, node) = (self.port.clone(), self.node.id());
                    connections.spawn_boxed(async move { port.serve_supplied(Box::new(stream), node).await });
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Admits a process until `stopped`, and then lets it drain. Without one, the node declines all floating addresses.
    #[env::boxed]
    pub async fn run(self: Arc<Self>, addresses: Arc<AddressStore>, mut stopped: Shutdown) {
        self.state.lock().is_serving = true;
        let (subject, mut last_seen) = (format!("node {}", self.node.id()), Instant::now());
        while timeout(POLL_INTERVAL, stopped.fired()).await.is_err() {
            if self.attachment().is_some() {
                last_seen = Instant::now();
                alerts::clear(ALERT, &subject);
                continue;
            }
            if last_seen.elapsed() >= ALERT_AFTER {
                let message = format!("{subject} serves no NFS, SMB or S3: start `plexusd heads` on it");
                alerts::raise(ALERT, &subject, Severity::Critical, message);
            }
            holder::decline(&addresses, self.node.id()).await;
            data_servers::publish(&*self.node, self.node.id(), None).await;
        }
        self.state.lock().is_serving = false;
        self.wait_for_vacancy(DRAIN_TIMEOUT * 2).await;
    }

    async fn wait_for_vacancy(&self, longest: Duration) {
        let begun = Instant::now();
        while self.attachment().is_some() && begun.elapsed() < longest {
            sleep(POLL_INTERVAL / 10).await;
        }
    }

    /// The number of the current attachment.
    pub(crate) fn attachment(&self) -> Option<u64> {
        let state = self.state.lock();
        state.attached.as_ref().map(|_| state.number)
    }

    /// What the process has last reported; nothing is served without one.
    pub(crate) fn servers(&self) -> ServerState {
        self.state.lock().attached.as_ref().map(|it| it.servers.clone()).unwrap_or_default()
    }

    /// Asks the process about its clients.
    pub(crate) async fn ask(&self, question: Question) -> Option<Answer> {
        let (sender, answer) = oneshot::channel();
        {
            let mut state = self.state.lock();
            let attached = state.attached.as_mut().filter(|it| it.questions.len() < QUESTIONS_MAX)?;
            attached.asked += 1;
            attached.questions.push((attached.asked, question));
            attached.answers.retain(|_, waiting| !waiting.is_closed());
            attached.answers.insert(attached.asked, sender);
        }
        self.has_question.notify_one();
        timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
    }

    /// The only documents that the process gets. It has no audit sinks, whose addresses may hold secrets.
    fn documents(&self) -> BTreeMap<String, Document> {
        let mut names =
            vec![settings::tenants::TABLE.to_owned(), ADDRESSES.to_owned(), NFS_SERVERS.to_owned()];
        names.extend(settings::HEAD_TABLES.map(str::to_owned));
        for tenant in self.tenants.all().iter() {
            names.extend(storage::tables(tenant.row.id));
        }
        names.retain(|name| !name.ends_with(crate::audit::NAME));
        let mut all: BTreeMap<String, Document> =
            names.into_iter().filter_map(|name| self.node.get(&name).map(|it| (name, it))).collect();
        if let Some(document) = self.node.get(options::TABLE).and_then(without_console_key) {
            all.insert(options::TABLE.to_owned(), document);
        }
        all
    }

    /// The news for a process that has the documents of the revision `known`.
    fn update(&self, known: Option<u64>, questions: Vec<(u64, Question)>) -> Update {
        let node = &*self.node;
        let revision = *node.changes().borrow();
        let is_stopping = !self.state.lock().is_serving;
        let state = NodeState {
            version: node.cluster_version(),
            reaches_majority: node.reaches_majority(),
            reaches_owners: node.reaches_owners(),
            clock_origin_us: env::cluster_clock::origin_us(),
            is_stopping,
        };
        let documents = if known == Some(revision) { BTreeMap::new() } else { self.documents() };
        let nodes_up = node.topology().members().map(|it| it.id).filter(|id| node.is_up(*id)).collect();
        let audited_filesystems = crate::audit::forward::filesystems();
        Update { state, revision, documents, audited_filesystems, nodes_up, questions }
    }

    fn attach(&self, peer: &Peer) -> Reply {
        if self.node.is_standalone() {
            return Reply::Refused("the node is in no cluster, and serves NFS, SMB and S3 itself".to_owned());
        }
        let mut state = self.state.lock();
        if !state.is_serving || peer.is_disconnected() {
            return Reply::Later;
        }
        if state.attached.is_some() {
            return Reply::Refused("the node has a heads process already".to_owned());
        }
        let node = self.node.clone();
        state.number += 1;
        state.attached = Some(Attachment {
            connection: peer.connection,
            servers: ServerState::default(),
            asked: 0,
            questions: Vec::new(),
            answers: BTreeMap::new(),
            _relay: server::serve_relay(&self.port, Arc::new(move || node.voter_addresses())),
        });
        let holding = Holding { server_id: self.node.id(), generation: state.number };
        drop(state);
        tracing::info!("a heads process has attached");
        let session = rpc::head_session::id(self.node.run_id(), Some(holding));
        Reply::Attached(self.node.node_run(), session, self.update(None, Vec::new()))
    }

    /// Runs `change` if `peer` is the attached process.
    fn with<T>(&self, peer: &Peer, change: impl FnOnce(&mut Attachment) -> T) -> Option<T> {
        self.state.lock().attached.as_mut().filter(|it| it.connection == peer.connection).map(change)
    }

    async fn serve(&self, peer: &Peer, call: Call) -> Option<Reply> {
        match call {
            Call::Attach => {
                self.wait_for_vacancy(VACANCY_TIMEOUT).await;
                Some(self.attach(peer))
            }
            Call::Poll(poll) => {
                let Poll { revision, state, audited, metrics } = *poll;
                self.with(peer, |it| it.servers = state)?;
                audited.record();
                (self.take_metrics)(&metrics);
                let mut changes = self.node.changes();
                tokio::select! {
                    () = async { drop(changes.wait_for(|now| *now != revision).await) } => {}
                    () = self.has_question.notified() => {}
                    () = sleep(POLL_INTERVAL) => {}
                }
                let questions = self.with(peer, |it| std::mem::take(&mut it.questions))?;
                Some(Reply::Update(self.update(Some(revision), questions)))
            }
            Call::Answer(number, answer) => {
                if let Some(waiting) = self.with(peer, |it| it.answers.remove(&number))? {
                    drop(waiting.send(answer));
                }
                Some(Reply::Noted)
            }
            Call::Put(name, expected, content) => {
                self.with(peer, |_| ())?;
                match name.as_str() {
                    ADDRESSES => drop(snapshot::decode::<AddressTable>(&content).ok()?),
                    NFS_SERVERS => drop(snapshot::decode::<ServerTable>(&content).ok()?),
                    _ => return None,
                }
                let outcome = self.node.put(&name, expected, content).await;
                Some(Reply::Put(outcome, self.node.get(&name)))
            }
        }
    }
}

impl Handler<Call, Reply> for HeadsSocket {
    async fn handle(&self, peer: &Peer, call: Call, _: Bytes) -> (Reply, Bytes) {
        let reply = self.serve(peer, call).await;
        (reply.unwrap_or_else(|| Reply::Refused("invalid call".to_owned())), Bytes::new())
    }

    fn gone(&self, peer: &Peer) {
        // A call that has yet to run must not attach it.
        peer.disconnect();
        let ended = self.state.lock().attached.take_if(|it| it.connection == peer.connection);
        if ended.is_some() {
            tracing::warn!("the heads process has detached: this node serves no NFS, SMB or S3");
        }
    }
}

#[env::boxed]
impl Follower for HeadsSocket {
    /// The process may be in another network namespace, so only it can try a port.
    fn check(&self, _wanted: &Effective) -> Problems {
        Problems::new()
    }

    async fn apply(&self, _wanted: &Effective) -> Problems {
        self.servers().problems
    }
}
