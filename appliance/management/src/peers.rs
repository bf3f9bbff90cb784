//! Asks the other nodes of a cluster for their events, alerts and load.

use super::{State, event_log, growth, monitor, shared_devices};
use bytes::Bytes;
use env::SpawnIn;
use fabric::{Access, Handler, Limits, Link, Peer, Query, Registration};
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const SERVICE: &str = "management/1";
const TIMEOUT: Duration = Duration::from_secs(3);

/// The reply to each is JSON.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Question {
    Events {
        limit: usize,
    },
    /// The alerts of the cluster, if the node reports them.
    Alerts,
    /// From the reporting node, which `is_new` in that role: a [`monitor::NodeAlerts`].
    NodeAlerts {
        is_new: bool,
    },
    Performance {
        seconds: u32,
    },
    LoadHistory {
        since: i64,
        step: i64,
    },
    SpaceHistory,
    Activity {
        since: i64,
        by_hour: bool,
    },
    /// The devices below these drives of the node.
    Devices {
        paths: Vec<String>,
    },
    /// The state of the settings on the node, after it has applied them.
    Settings,
    /// Why the node could not run with these settings, if there is a reason.
    CheckSettings {
        options: BTreeMap<String, String>,
    },
    /// The node's steady time. Needs `Feature::SteadyTime`.
    SteadyTime,
    /// Answered when the node's listeners and tenants match its tables.
    Settle,
}

impl Query for Question {}

type Reply = Option<String>;

fn limits() -> Limits {
    Limits { meta_bytes: 16 << 20, payload_bytes: 0, ..Limits::default() }
}

pub(super) struct Peers {
    pub(super) node: Arc<ClusterNode>,
    links: Mutex<BTreeMap<u32, Arc<Link<Question, Reply>>>>,
}

impl Peers {
    pub(super) fn new(node: Arc<ClusterNode>) -> Peers {
        Peers { node, links: Mutex::default() }
    }

    pub(super) fn serve(&self, state: Arc<State>) -> Registration {
        self.node.port().register(SERVICE, Access::Nodes, state, limits())
    }

    /// `None` if the node is down, slow or of an older release.
    pub(super) async fn ask<T: DeserializeOwned>(&self, id: u32, question: Question) -> Option<T> {
        serde_json::from_str(&call(self.link(id), question).await?).ok()
    }

    /// The answers of the other nodes, and the nodes that gave none.
    pub(super) async fn ask_all<T: DeserializeOwned>(&self, question: Question) -> (Vec<T>, Vec<u32>) {
        let mut calls = JoinSet::new();
        for id in self.node.topology().members().map(|member| member.id).filter(|id| *id != self.node.id()) {
            let (link, question) = (self.link(id), question.clone());
            calls.spawn_boxed(async move { (id, call(link, question).await) });
        }
        let mut replies = Vec::new();
        while let Some(Ok(reply)) = calls.join_next().await {
            replies.push(reply);
        }
        let (mut answers, mut silent) = (Vec::new(), Vec::new());
        for (id, reply) in replies {
            match reply.and_then(|text| serde_json::from_str(&text).ok()) {
                Some(answer) => answers.push(answer),
                None => silent.push(id),
            }
        }
        silent.sort_unstable();
        (answers, silent)
    }

    fn link(&self, id: u32) -> Option<Arc<Link<Question, Reply>>> {
        let address = self.node.address_of(id).filter(|_| self.node.is_up(id))?;
        let new = || Arc::new(Link::new(address, SERVICE.to_owned(), limits()));
        Some(self.links.lock().entry(id).or_insert_with(new).clone())
    }
}

async fn call(link: Option<Arc<Link<Question, Reply>>>, question: Question) -> Reply {
    let link = link?;
    tokio::time::timeout(TIMEOUT, link.call(question, Bytes::new(), None)).await.ok()?.ok()?.0
}

impl Handler<Question, Reply> for State {
    async fn handle(&self, _: &Peer, question: Question, _: Bytes) -> (Reply, Bytes) {
        let reply = match question {
            Question::Events { limit } => {
                let events = self.events.newest(limit.min(event_log::LIMIT_MAX as usize)).await;
                events.ok().and_then(|events| serde_json::to_string(&events).ok())
            }
            Question::Settings => {
                self.options.apply().await;
                serde_json::to_string(&crate::options::report::own(self)).ok()
            }
            Question::Settle => {
                self.options.apply().await;
                let settled = async { self.tenants.servers().await?.settle().await };
                serde_json::to_string(&settled.await.is_ok()).ok()
            }
            Question::CheckSettings { options } => {
                serde_json::to_string(&crate::options::objection(self, options)).ok()
            }
            Question::Alerts => self.alerts.reported().and_then(|it| serde_json::to_string(&it).ok()),
            Question::NodeAlerts { is_new } => {
                serde_json::to_string(&monitor::node_alerts(self, is_new)).ok()
            }
            Question::Performance { seconds } => serde_json::to_string(&self.history.recent(seconds)).ok(),
            Question::LoadHistory { since, step } => {
                serde_json::to_string(&self.load_history.read(since, step).await).ok()
            }
            Question::SteadyTime => Some(env::steady::time(self.now()).to_string()),
            Question::SpaceHistory => serde_json::to_string(&growth::own_samples(self).await).ok(),
            Question::Activity { since, by_hour } => {
                serde_json::to_string(&self.activity.read(since, by_hour, self.now())).ok()
            }
            Question::Devices { paths } => serde_json::to_string(&shared_devices::of_paths(paths).await).ok(),
        };
        (reply, Bytes::new())
    }
}
