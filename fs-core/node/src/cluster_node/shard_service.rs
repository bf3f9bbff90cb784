//! Reads a shard's store at its owner, for those who have no replica of it: the child of a split, `fsck` and a recovery.

use super::{ClusterNode, NodeError, group_reports, groups, wire};
use bytes::Bytes;
use control::topology::node_of_voter;
use fabric::{Access, Client, Handler, Peer, Query, Registration};
use map::{MapError, OrderedMap, Visit};
use metadata::split::{Page, Pull, State, Step};
use metadata::{Locking, Member, View};
use namespace::Namespace;
use namespace::snapshots::reconcile::{Findings, survey};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;
use types::{FsId, ShardId, Slot};

const SERVICE: &str = "stores/1";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The rows of a scan's first page, and the most of any. Most scans end early.
const PAGE_ROWS: (usize, usize) = (16, 4096);
const PAGE_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum Question {
    Pull(Pull),
    /// The shard's part in a split.
    State,
    /// The least id floor for the shard, whose first slot this is.
    Floor(Slot),
    /// Takes the view that this connection's gets and scans read.
    Pin,
    Get(Bytes),
    Scan(Span),
    /// What the shard, whose first slot this is, knows of these filesystems. It needs snapshot reconciliation.
    Survey(Slot, Vec<FsId>),
}

/// The keys from `from` to before `to`, and how many of them the next page is to have.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Span {
    from: Bytes,
    to: Bytes,
    ascending: bool,
    rows: usize,
}

impl Span {
    fn new(from: &[u8], to: &[u8], ascending: bool) -> Span {
        Span {
            from: Bytes::copy_from_slice(from),
            to: Bytes::copy_from_slice(to),
            ascending,
            rows: PAGE_ROWS.0,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Request {
    shard: ShardId,
    /// A tenure of another generation does not answer.
    generation: u64,
    question: Question,
}

impl Query for Request {}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Page(Option<Page>),
    State(Option<State>),
    Floor(u64),
    Pinned,
    Value(Option<Bytes>),
    /// With whether the range may have more.
    Rows(Vec<(Bytes, Bytes)>, bool),
    Survey(BTreeMap<FsId, Findings>),
}

type Reply = Result<Answer, String>;

/// A connection to the latest owner of a shard.
pub(super) struct Connection {
    shard: ShardId,
    generation: u64,
    client: Client<Request, Reply>,
}

impl Connection {
    pub(super) async fn open(node: &ClusterNode, shard: ShardId) -> Result<Connection, NodeError> {
        let table = groups::table(node);
        let owner = table
            .groups
            .iter()
            .find(|group| group.shards.contains(&shard))
            .map(|group| node_of_voter(group.voter));
        let address = owner
            .and_then(|id| node.address_of(id))
            .ok_or_else(|| NodeError::Failed(format!("shard {} has no owner", shard.0)))?;
        let connected = timeout(CONNECT_TIMEOUT, address.connect(SERVICE, wire::limits()))
            .await
            .map_err(NodeError::failed)?;
        Ok(Connection { shard, generation: table.generation, client: connected.map_err(NodeError::failed)? })
    }

    pub(super) async fn ask(&self, question: Question) -> Result<Answer, NodeError> {
        let request = Request { shard: self.shard, generation: self.generation, question };
        let (reply, _) =
            self.client.call(request, Bytes::new(), Some(CALL_TIMEOUT)).await.map_err(NodeError::failed)?;
        reply.map_err(NodeError::Failed)
    }
}

/// Asks one question on a connection of its own.
pub(super) async fn ask(node: &ClusterNode, shard: ShardId, question: Question) -> Result<Answer, NodeError> {
    Connection::open(node, shard).await?.ask(question).await
}

/// A shard's store as it was at one moment, with the host's keys. As an [`OrderedMap`] it blocks on the network, so it is for
/// a runtime's blocking threads.
pub struct StoredShard(Connection);

fn away(answer: Result<Answer, NodeError>) -> MapError {
    MapError::Away(
        answer
            .err()
            .map_or_else(|| "unexpected reply of a shard's owner".to_owned(), |error| error.to_string()),
    )
}

impl StoredShard {
    /// Takes the view. Only for clusters with voters for each group.
    #[env::boxed]
    pub async fn pin(node: &ClusterNode, shard: ShardId) -> Result<StoredShard, NodeError> {
        let connection = Connection::open(node, shard).await?;
        connection.ask(Question::Pin).await?;
        Ok(StoredShard(connection))
    }

    /// Visits the rows from `from` to before `to`, until `visit` returns false.
    pub async fn walk(
        &self,
        from: &[u8],
        to: &[u8],
        ascending: bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), MapError> {
        let mut rest = Some(Span::new(from, to, ascending));
        while let Some(span) = rest {
            let (page, next) = self.page(span).await?;
            rest = if page.iter().all(|(key, value)| visit(key, value)) { next } else { None };
        }
        Ok(())
    }

    /// Calls `visit` outside the runtime, so that it can block on further reads.
    fn walk_blocking(&self, span: Span, visit: &mut Visit<'_>) -> Result<(), MapError> {
        let mut rest = Some(span);
        while let Some(span) = rest {
            let (page, next) = Handle::current().block_on(self.page(span))?;
            rest = if page.iter().all(|(key, value)| visit(key, value)) { next } else { None };
        }
        Ok(())
    }

    /// The first rows of `span`, and what is left of it.
    async fn page(&self, mut span: Span) -> Result<(Vec<(Bytes, Bytes)>, Option<Span>), MapError> {
        let (page, has_more) = match self.0.ask(Question::Scan(span.clone())).await {
            Ok(Answer::Rows(page, has_more)) => (page, has_more),
            other => return Err(away(other)),
        };
        match page.last().filter(|_| has_more) {
            Some((last, _)) if span.ascending => span.from = [&last[..], &[0]].concat().into(),
            Some((last, _)) => span.to = last.clone(),
            None => return Ok((page, None)),
        }
        span.rows = PAGE_ROWS.1.min(4 * span.rows);
        Ok((page, Some(span)))
    }
}

impl OrderedMap for StoredShard {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        match Handle::current().block_on(self.0.ask(Question::Get(Bytes::copy_from_slice(key)))) {
            Ok(Answer::Value(value)) => Ok(value),
            other => Err(away(other)),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk_blocking(Span::new(from, to, true), visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk_blocking(Span::new(from, to, false), visit)
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    let service = Service { node: node.clone(), pinned: Mutex::default() };
    node.port.register(SERVICE, Access::Nodes, Arc::new(service), wire::limits())
}

struct Service {
    node: Arc<ClusterNode>,
    /// By connection.
    pinned: Mutex<BTreeMap<u64, Arc<View>>>,
}

impl Service {
    async fn view(
        &self,
        peer: &Peer,
        Request { shard, generation, question }: &Request,
    ) -> Result<Arc<View>, NodeError> {
        let absent =
            || NodeError::Failed(format!("node {} is not the owner of shard {}", self.node.id, shard.0));
        if matches!(question, Question::Get(_) | Question::Scan(_)) {
            return self.pinned.lock().get(&peer.connection).cloned().ok_or_else(absent);
        }
        let (tenure, leader) = group_reports::leading(&self.node, *shard).ok_or_else(absent)?;
        let view = Arc::new(leader.view(Locking::Nobody)?);
        if !tenure.has_lease() || tenure.generation() != *generation {
            return Err(absent());
        }
        if let Question::Pull(Pull { attempt: Some(attempt), cursor, .. }) = question
            && State::read(view.stored())?.is_some_and(|state| state.journal.start < cursor.journal)
        {
            leader.split(Step::Trim { attempt: *attempt, before: cursor.journal }).await?;
        }
        let mut pinned = self.pinned.lock();
        if matches!(question, Question::Pin) && !peer.is_disconnected() {
            pinned.insert(peer.connection, view.clone());
        }
        Ok(view)
    }
}

/// Blocks on the disk.
fn answer(view: &View, question: Question) -> Result<Answer, NodeError> {
    let store = view.stored();
    Ok(match question {
        Question::Pull(pull) => Answer::Page(pull.page(&Namespace, store)?),
        Question::State => Answer::State(State::read(store)?),
        Question::Floor(first) => Answer::Floor(
            namespace::id_floor::plan(view, first).map_err(|why| NodeError::Failed(format!("{why:?}")))?,
        ),
        Question::Survey(first, filesystems) => Answer::Survey(
            survey(view, first, filesystems).map_err(|why| NodeError::Failed(format!("{why:?}")))?,
        ),
        Question::Pin => Answer::Pinned,
        Question::Get(key) => Answer::Value(store.get(&key).map_err(NodeError::failed)?),
        Question::Scan(Span { from, to, .. }) if from >= to => Answer::Rows(Vec::new(), false),
        Question::Scan(Span { from, to, ascending, rows }) => {
            let (mut page, mut bytes, mut is_full) = (Vec::new(), 0, false);
            let mut visit = |key: &[u8], value: &[u8]| {
                page.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                bytes += key.len() + value.len();
                is_full = page.len() >= rows.min(PAGE_ROWS.1) || bytes >= PAGE_BYTES;
                !is_full
            };
            let scanned = if ascending {
                store.scan(&from, &to, &mut visit)
            } else {
                store.scan_back(&from, &to, &mut visit)
            };
            scanned.map_err(NodeError::failed)?;
            Answer::Rows(page, is_full)
        }
    })
}

impl Handler<Request, Reply> for Service {
    async fn handle(&self, peer: &Peer, request: Request, _: Bytes) -> (Reply, Bytes) {
        let view = self.view(peer, &request).await;
        let answered = self.node.blocking(move || answer(&*view?, request.question)).await;
        (
            answered.unwrap_or_else(|error| Err(NodeError::failed(error))).map_err(|error| error.to_string()),
            Bytes::new(),
        )
    }

    fn gone(&self, peer: &Peer) {
        // A request that is still under way must not add an entry.
        peer.disconnect();
        self.pinned.lock().remove(&peer.connection);
    }
}
