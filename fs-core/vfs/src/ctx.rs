//! What every request carries beside its own arguments.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use types::{Cred, RequestId};

/// An end client as opens and locks know it: an NFSv4 client, a FUSE mount session. The same over restarts. 0 is
/// nobody: what it has open is not remembered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ClientId(pub u128);

impl ClientId {
    /// The SMB server of a single node. Like 0 it is not recorded, so no restart waits for it.
    pub const LOCAL_SMB: ClientId = ClientId(u128::MAX - 1);
}

/// A head's decision to serve a caller, which a change of the settings can withdraw.
pub trait Admission: std::fmt::Debug + Send + Sync {
    /// The revision of the cluster's documents up to which the decision is known to have held without a break.
    /// `None` if it does not hold now.
    fn confirm(&self) -> Option<u64>;

    /// An owner has refused that revision as older than a fence. If it cannot rise, the decision no longer holds.
    fn note_outdated(&self);
}

/// On whose behalf, and as which change of which client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ctx {
    /// The caller.
    pub cred: Cred,
    /// The end client that opens and locks belong to.
    pub client: ClientId,
    /// Identity of a change, so that a retry after a crash gets the first answer. `None` for
    /// clients that cannot retry.
    pub request: Option<RequestId>,
    /// Only the first answer to `request` is wanted, whose sequence may be given by its low 32 bits: a change that
    /// had none is refused with [`types::FsError::NotDone`].
    pub again: bool,
    /// What others keep of a file, and have to give back first, is waited for only for a moment, and ends in
    /// [`types::FsError::Delay`]: for clients that ask again by themselves.
    pub impatient: bool,
    /// What a restart has cost the client is being brought back: this does not wait for others that do the same.
    pub restores: bool,
    /// Where the request comes from; `None` for the daemon's own work, which is not audited.
    pub origin: Option<crate::audit::Origin>,
    /// At a head: what its session confirms before each attempt to send a change.
    #[serde(skip)]
    pub admission: Option<Arc<dyn Admission>>,
    /// At an owner: a fence waits until all clones of this are dropped, so none may outlast the request's work.
    #[serde(skip)]
    pub in_flight: Option<Arc<()>>,
    /// At an owner: the request has arrived through a head session, not from a mount.
    #[serde(skip)]
    pub from_head: bool,
}

impl Ctx {
    /// A caller without retries, for tests and internal work.
    #[must_use]
    pub fn new(cred: Cred) -> Ctx {
        Ctx {
            cred,
            client: ClientId(0),
            request: None,
            again: false,
            impatient: false,
            restores: false,
            origin: None,
            admission: None,
            in_flight: None,
            from_head: false,
        }
    }
}
