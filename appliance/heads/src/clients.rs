//! Lists and closes the clients of all protocol servers on all nodes.

mod locks;
mod sources;

pub(crate) use locks::file_locks;
pub use sources::Mounts;

use crate::separate::HeadsSocket;
use admin::{ClientReport, Clients, ControlError, ErrorKind};
use bytes::Bytes;
use env::SpawnIn;
use fabric::{Access, Client, Handler, Limits, Peer, Query, Registration};
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use types::FileId;
use vfs::ClientId;

const SERVICE: &str = "clients/1";
const TIMEOUT: Duration = Duration::from_secs(10);

/// A server that has clients.
pub trait Source: Send + Sync {
    /// Its clients, with their handles of `file`.
    fn list(&self, file: Option<FileId>) -> Vec<Listed>;
    /// Closes a client. False if it has none of this id.
    fn close<'a>(&'a self, id: &'a str) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>>;
}

/// A client, and the names under which the owner knows what it holds.
#[derive(Serialize, Deserialize)]
pub struct Listed {
    report: ClientReport,
    client: Option<ClientId>,
    handles: Vec<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Question {
    List(Option<FileId>),
    Close(String),
    /// Whether the heads process with this attachment number has ended. The answer is in `has_closed`.
    HasDetached(u64),
}

impl Query for Question {}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Answer {
    listed: Vec<Listed>,
    pub(crate) has_closed: bool,
}

/// The servers of this node, and the way to the other nodes.
#[derive(Default)]
pub struct ClientDirectory {
    sources: Mutex<Vec<Weak<dyn Source>>>,
    node: Option<Arc<ClusterNode>>,
    separate: Option<Arc<HeadsSocket>>,
}

fn limits() -> Limits {
    Limits { meta_bytes: 16 << 20, payload_bytes: 0, ..Limits::default() }
}

pub(crate) async fn ask_node(address: Option<fabric::Address>, question: Question) -> Option<Answer> {
    let call = async move {
        let client: Client<Question, Answer> = address?.connect(SERVICE, limits()).await.ok()?;
        Some(client.call(question, Bytes::new(), None).await.ok()?.0)
    };
    tokio::time::timeout(TIMEOUT, call).await.ok().flatten()
}

impl ClientDirectory {
    /// The directory of a cluster's node, which answers the other nodes while the registration lives.
    pub fn for_cluster(
        node: &Arc<ClusterNode>,
        separate: Option<Arc<HeadsSocket>>,
    ) -> (Arc<ClientDirectory>, Registration) {
        let directory =
            Arc::new(ClientDirectory { sources: Mutex::default(), node: Some(node.clone()), separate });
        (directory.clone(), node.port().register(SERVICE, Access::Nodes, directory, limits()))
    }

    /// Adds a server for as long as it lives, and returns it.
    pub fn add(&self, source: Arc<dyn Source>) -> Arc<dyn Source> {
        let mut sources = self.sources.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(Arc::downgrade(&source));
        source
    }

    pub(crate) async fn list(&self) -> Clients {
        let (answer, unreachable) = self.ask_all(Question::List(None)).await;
        let mut clients: Vec<ClientReport> = answer.listed.into_iter().map(|listed| listed.report).collect();
        clients.sort_by(|one, other| (&one.id, one.node).cmp(&(&other.id, other.node)));
        // A mount is a client of every owner.
        clients.dedup_by(|again, first| {
            let is_same = again.id == first.id && first.protocol == "fuse";
            first.open_files += if is_same { again.open_files } else { 0 };
            is_same
        });
        Clients { clients, unreachable }
    }

    pub(crate) async fn close(&self, id: String) -> Result<(), ControlError> {
        let (answer, unreachable) = self.ask_all(Question::Close(id.clone())).await;
        let silent = unreachable.first().map(|node| format!(", unless on node {node}, which did not answer"));
        let missing = format!("there is no client {id:?}{}", silent.unwrap_or_default());
        if answer.has_closed { Ok(()) } else { Err(ControlError::new(ErrorKind::NotFound, missing)) }
    }

    pub(crate) async fn answer(&self, question: &Question) -> Answer {
        let sources: Vec<Arc<dyn Source>> = self.sources.lock().iter().filter_map(Weak::upgrade).collect();
        let mut answer = match (&self.separate, question) {
            (None, _) => Answer::default(),
            (Some(socket), Question::HasDetached(number)) => {
                Answer { listed: Vec::new(), has_closed: socket.attachment() != Some(*number) }
            }
            (Some(socket), _) => socket.ask(question.clone()).await.unwrap_or_default(),
        };
        for source in sources {
            match question {
                Question::List(file) => answer.listed.extend(source.list(*file)),
                Question::HasDetached(_) => {}
                Question::Close(id) => {
                    // In a task of its own, because a close must not stop half-way.
                    let id = id.clone();
                    answer.has_closed |=
                        env::spawn(async move { source.close(&id).await }).await.unwrap_or(false);
                }
            }
        }
        let node = self.node.as_ref().filter(|node| !node.is_standalone()).map(|node| node.id());
        answer.listed.iter_mut().for_each(|listed| listed.report.node = node);
        answer
    }

    /// The answers of all nodes together, and the nodes that gave none.
    async fn ask_all(&self, question: Question) -> (Answer, Vec<u32>) {
        let mut calls = JoinSet::new();
        if let Some(node) = &self.node {
            for id in node.topology().members().map(|member| member.id).filter(|id| *id != node.id()) {
                let (address, question) = (node.address_of(id).filter(|_| node.is_up(id)), question.clone());
                calls.spawn_boxed(async move { (id, ask_node(address, question).await) });
            }
        }
        let (mut all, mut unreachable) = (self.answer(&question).await, Vec::new());
        while let Some(Ok((id, answer))) = calls.join_next().await {
            match answer {
                Some(answer) => {
                    all.listed.extend(answer.listed);
                    all.has_closed |= answer.has_closed;
                }
                None => unreachable.push(id),
            }
        }
        unreachable.sort_unstable();
        (all, unreachable)
    }
}

impl Handler<Question, Answer> for ClientDirectory {
    async fn handle(&self, _: &Peer, question: Question, _: Bytes) -> (Answer, Bytes) {
        (self.answer(&question).await, Bytes::new())
    }
}
