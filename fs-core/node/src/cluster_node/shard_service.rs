//! Reads a shard's store at its owner, for those who have no replica of it: the child of a split, `fsck` and a recovery.

use super::{ClusterNode, NodeError, group_reports, groups, wire};
use bytes::Bytes;
use control::topology::node_of_voter;
use fabric::{Access, Client, Handler, Peer, Query, Registration};
use map::{MapError, OrderedMap, Visit};
use metadata::split::{Page, Pull, State, Step};
use metadata::{Locking, Member, View};
use namespace::Namespace;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;
use types::{ShardId, Slot};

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
    Scan {
        from: Bytes,
        to: Bytes,
        ascending: bool,
        rows: usize,
    },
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
        let (mut from, mut to, mut rows) =
            (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to), PAGE_ROWS.0);
        loop {
            let (mut page, has_more) = match self
                .0
                .ask(Question::Scan { from: from.clone(), to: to.clone(), ascending, rows })
                .await
            {
                Ok(Answer::Rows(page, has_more)) => (page, has_more),
                other => return Err(away(other)),
            };
            let goes_on = page.iter().all(|(key, value)| visit(key, value)) && has_more;
            match page.pop().filter(|_| goes_on) {
                Some((last, _)) if ascending => from = [&last[..], &[0]].concat().into(),
                Some((last, _)) => to = last,
                None => return Ok(()),
            }
            rows = PAGE_ROWS.1.min(4 * rows);
        }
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
        Handle::current().block_on(self.walk(from, to, true, visit))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        Handle::current().block_on(self.walk(from, to, false, visit))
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
        if matches!(question, Question::Get(_) | Question::Scan { .. }) {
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
        Question::Pin => Answer::Pinned,
        Question::Get(key) => Answer::Value(store.get(&key).map_err(NodeError::failed)?),
        Question::Scan { from, to, .. } if from >= to => Answer::Rows(Vec::new(), false),
        Question::Scan { from, to, ascending, rows } => {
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
