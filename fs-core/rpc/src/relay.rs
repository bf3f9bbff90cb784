//! The services through which any node passes a session's calls on to an owner that the session cannot reach.
//!
//! A connection begins with [`crate::wire::Call::Relay`]. The reply is the owner's to [`Target::first_call`], and
//! the connection is as one to that owner from then on. If the node finds no owner, it ends the connection.

use crate::wire::{self, Answer, Call};
use fabric::{Client, FabricError};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use vfs::{ClientId, OwnerId};

/// The relay for nodes and their mounts.
pub const SERVICE: &str = "vfs-relay/1";
/// The relay for mounts with a token.
pub const TOKEN_SERVICE: &str = "mount-relay/1";

/// A node, as far as a session knows it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum NodeKey {
    /// By its ID.
    Id(u32),
    /// By its cluster port.
    Address(SocketAddr),
}

impl NodeKey {
    /// The node at `address`.
    #[must_use]
    pub fn of(address: &fabric::Address) -> NodeKey {
        match *address {
            fabric::Address::Node { node, .. } | fabric::Address::Supplied { node, .. } => NodeKey::Id(node),
            fabric::Address::Pinned { address, .. } => NodeKey::Address(address),
            fabric::Address::Unix(_) => NodeKey::Id(0),
        }
    }

    /// Whether this is the node at `at`.
    #[must_use]
    pub fn is_at(self, at: &fabric::Address) -> bool {
        self == NodeKey::of(at)
            || matches!(at, fabric::Address::Node { address, .. } if self == NodeKey::Address(*address))
    }
}

/// The owner that a session looks for.
#[derive(Clone, Serialize, Deserialize)]
pub struct Target {
    /// Its shard group.
    pub owner: OwnerId,
    /// For a mount with a token: the secret, and the mount's client ID.
    pub token: Option<([u8; 32], ClientId)>,
    /// The nodes that the session reaches by itself. A relay does not try them.
    pub reached: Vec<NodeKey>,
}

impl Target {
    /// Connects to the owner's service at `address`.
    ///
    /// # Errors
    /// That node cannot be reached, or is not the owner.
    pub async fn connect(&self, address: &fabric::Address) -> Result<Client<Call, Answer>, FabricError> {
        let service =
            if self.token.is_some() { crate::token_mount::service() } else { wire::SERVICE.to_owned() };
        if self.owner == OwnerId::FIRST {
            match address.connect::<Call, Answer>(&service, self.limits()).await {
                Err(FabricError::Refused(reason)) if reason == wire::SEVERAL_OWNERS => {}
                sole => return sole,
            }
        }
        address.connect(&wire::group_service(&service, self.owner), self.limits()).await
    }

    /// The limits of a connection to the owner or a relay.
    #[must_use]
    pub fn limits(&self) -> fabric::Limits {
        if self.token.is_some() { wire::limits() } else { wire::cluster_limits() }
    }

    /// The first call to the owner. It is answered only under the leader lease, and starts no session.
    #[must_use]
    pub fn first_call(&self) -> Call {
        self.token.map_or(Call::Probe, |(secret, client)| Call::Authenticate { secret, client })
    }
}
