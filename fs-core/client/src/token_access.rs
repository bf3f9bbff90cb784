//! Reaches a cluster with a mount token, from a machine that is not one of its nodes.

use crate::connection::{ConnectError, Connection, Greeting, Nodes};
use crate::dial_pauses::{DialPauses, is_dropped};
use crate::hosts::Seeds;
use bytes::Bytes;
use env::SpawnIn;
use fabric::{Client, FabricError, Trust};
use parking_lot::Mutex;
use rpc::relay::NodeKey;
use rpc::token_mount::{self, Admission, ListNodes, NodeList};
use rpc::wire::Answer;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new mount waits for a cluster whose nodes answer but have no owner.
const START_TIMEOUT: Duration = Duration::from_secs(80);
/// How long it waits if no node answers, which may also be a wrong address.
const REACH_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause before each refresh of the addresses while an owner is missing. A new owner waits 10 s for a mount.
const REFRESH_PAUSE: Duration = Duration::from_secs(2);

/// A mount token, and what the mount has learned about the cluster with it.
pub struct TokenAccess {
    fingerprint: [u8; 32],
    secret: [u8; 32],
    trust: Trust,
    /// The hosts that the user gave. They are always tried: they may lead to nodes through a forwarder.
    seeds: Seeds,
    /// Held by the one search that resolves the names, however many owners are missing.
    resolving: AsyncMutex<()>,
    /// The addresses that the cluster reported last.
    learned: Mutex<Vec<SocketAddr>>,
    /// Held by the one search that asks for that list.
    listing: AsyncMutex<()>,
    admission: Mutex<Option<Admission>>,
    refused: AtomicBool,
    pub(crate) pauses: DialPauses,
}

impl TokenAccess {
    /// Like [`Self::discover_from`], with addresses that never change, for a token without an anchor.
    ///
    /// # Errors
    /// The same.
    pub async fn discover(
        addresses: Vec<SocketAddr>,
        fingerprint: [u8; 32],
        secret: [u8; 32],
    ) -> Result<Arc<TokenAccess>, ConnectError> {
        TokenAccess::discover_from(Seeds::fixed(addresses), fingerprint, secret, Trust::default()).await
    }

    /// Asks the nodes at `seeds` for the addresses of all nodes. `secret` is sent only to a server whose
    /// certificate is from the authority with this `fingerprint`, and which proves itself under the anchor of
    /// `trust`. Waits for a cluster that is starting.
    ///
    /// # Errors
    /// When none of them can be reached, or knows the token.
    #[env::boxed]
    pub async fn discover_from(
        seeds: Seeds,
        fingerprint: [u8; 32],
        secret: [u8; 32],
        trust: Trust,
    ) -> Result<Arc<TokenAccess>, ConnectError> {
        let access = Arc::new(TokenAccess {
            fingerprint,
            secret,
            trust,
            seeds,
            resolving: AsyncMutex::new(()),
            learned: Mutex::default(),
            listing: AsyncMutex::new(()),
            admission: Mutex::default(),
            refused: AtomicBool::new(false),
            pauses: DialPauses::default(),
        });
        tokio::select! {
            biased;
            listed = access.wait_for_node_list() => listed?,
            never = access.keep_resolving() => match never {},
        }
        Ok(access)
    }

    async fn wait_for_node_list(&self) -> Result<(), ConnectError> {
        let begun = Instant::now();
        while let Err(error) = self.list_nodes(self.addresses()).await {
            let limit = match error {
                ConnectError::NoOwner(_) => START_TIMEOUT,
                ConnectError::NoCluster(_) => REACH_TIMEOUT,
                _ => Duration::ZERO,
            };
            if begun.elapsed() >= limit {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Follows the host names to new addresses, until it is dropped.
    async fn keep_resolving(&self) -> Infallible {
        let _resolving = self.resolving.lock().await;
        loop {
            sleep(REFRESH_PAUSE).await;
            self.seeds.resolve_again();
        }
    }

    /// Follows the nodes to new addresses, until it is dropped. The owner may be a node that has moved or joined.
    async fn keep_listing(&self) -> Infallible {
        let _listing = self.listing.lock().await;
        loop {
            sleep(REFRESH_PAUSE).await;
            let mut addresses = self.addresses();
            // The search for the owner dials those nodes as often as they can bear.
            addresses.retain(|address| !self.pauses.has(NodeKey::of(address)));
            if let Err(error) = self.list_nodes(addresses).await {
                tracing::debug!(%error, "cannot list the cluster's nodes");
            }
        }
    }

    /// What the owner reported when it last accepted the token.
    #[must_use]
    pub fn admission(&self) -> Option<Admission> {
        self.admission.lock().clone()
    }

    /// Whether the owner has refused the token. That is final.
    pub(crate) fn is_refused(&self) -> bool {
        self.refused.load(Ordering::Acquire)
    }

    pub(crate) fn addresses(&self) -> Vec<fabric::Address> {
        let (seeds, learned) = (self.seeds.addresses(), self.learned.lock());
        let all = seeds.iter().chain(learned.iter().filter(|address| !seeds.contains(address)));
        let fingerprint = self.fingerprint;
        all.map(|&address| fabric::Address::Pinned { address, fingerprint, trust: self.trust.clone() })
            .collect()
    }

    async fn list_nodes(&self, addresses: Vec<fabric::Address>) -> Result<(), ConnectError> {
        let mut attempts = JoinSet::new();
        for address in addresses {
            let (secret, pauses, node) = (self.secret, self.pauses.clone(), NodeKey::of(&address));
            attempts.spawn_boxed(async move {
                pauses.wait(node).await;
                let outcome = ask_for_nodes(&address, secret).await;
                pauses.note(node, outcome.as_ref().err());
                outcome
            });
        }
        let (mut is_unknown, mut is_starting, mut errors) = (false, false, BTreeSet::new());
        while let Some(Ok(outcome)) = attempts.join_next().await {
            match outcome {
                Ok(Some(nodes)) => {
                    *self.learned.lock() = nodes;
                    return Ok(());
                }
                // This node's copy of the tokens may be out of date.
                Ok(None) => is_unknown = true,
                Err(FabricError::Refused(_)) => is_starting = true,
                Err(error) if is_dropped(&error) => is_starting = true,
                Err(error) => drop(errors.insert(error.to_string())),
            }
        }
        if is_unknown {
            return Err(ConnectError::TokenRefused);
        }
        if is_starting {
            return Err(ConnectError::NoOwner("no node can check the token yet".to_owned()));
        }
        Err(ConnectError::NoCluster(errors.into_iter().collect::<Vec<_>>().join("; ")))
    }

    /// Finds an owner, and greets it.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        greeting: &Greeting<'_>,
    ) -> Result<Connection, ConnectError> {
        let access = self.clone();
        let nodes: Nodes = Arc::new(move || access.addresses());
        let (begun, is_first) = (Instant::now(), self.admission().is_none());
        loop {
            let found = tokio::select! {
                biased;
                found = greeting.connect_among(nodes.clone(), Some(self.clone())) => found,
                never = Box::pin(self.keep_resolving()) => match never {},
                never = Box::pin(self.keep_listing()) => match never {},
            };
            let has_no_owner = matches!(found, Err(ConnectError::NoOwner(_)));
            if !has_no_owner || !is_first || begun.elapsed() >= START_TIMEOUT {
                return found;
            }
        }
    }

    pub(crate) fn secret(&self) -> [u8; 32] {
        self.secret
    }

    /// Records an owner's answer to the token.
    pub(crate) fn note_admission(&self, answer: Answer) -> Result<(), ConnectError> {
        match answer {
            Answer::Authenticated(Some(admission)) => {
                self.learned.lock().clone_from(&admission.nodes);
                *self.admission.lock() = Some(admission);
            }
            Answer::Authenticated(None) => {
                self.refused.store(true, Ordering::Release);
                return Err(ConnectError::TokenRefused);
            }
            _ => return Err(ConnectError::Confused),
        }
        Ok(())
    }
}

async fn ask_for_nodes(address: &fabric::Address, secret: [u8; 32]) -> Result<NodeList, FabricError> {
    let client: Client<ListNodes, NodeList> =
        address.connect(token_mount::NODES_SERVICE, token_mount::nodes_limits()).await?;
    Ok(client.call(ListNodes { secret }, Bytes::new(), Some(LIST_TIMEOUT)).await?.0)
}
