//! The part of an open that concerns its lease, its life beyond a connection, and the replay of its requests.

use crate::leases::Lease;
use crate::session::Session;
use parking_lot::Mutex;
use smb_wire::flags::{command, header};
use smb_wire::reply::CreateAction;
use smb_wire::{Header, SmbResult, Status};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;
use types::FileId;

/// The lock sequence indices of an open are 1 to this.
const LOCK_SEQUENCES_MAX: u32 = 64;

#[derive(Default)]
pub(crate) struct Continuity {
    origin: OnceLock<Origin>,
    pub(crate) state: Mutex<State>,
    /// Held while the record of a persistent handle is written or removed.
    pub(crate) recording: tokio::sync::Mutex<()>,
}

/// How an open came to be.
pub(crate) struct Origin {
    /// Both halves of its handle.
    pub(crate) id: u64,
    pub(crate) since: Instant,
    pub(crate) user: String,
    pub(crate) share: String,
    pub(crate) client_guid: u128,
    pub(crate) create_guid: Option<u128>,
    pub(crate) app_instance: Option<u128>,
    pub(crate) action: CreateAction,
    pub(crate) lease: Option<Arc<Lease>>,
    /// The handle in the core.
    pub(crate) handle: vfs::Handle,
}

/// What an open survives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Survival {
    /// The loss of its connection, as long as it has handle caching.
    Durable,
    /// The loss of its connection.
    Resilient,
    /// Also that of its server. Its record is in this directory.
    Persistent(FileId),
}

#[derive(Default)]
pub(crate) struct State {
    /// With the time that it waits for its client.
    pub(crate) survival: Option<(Survival, Duration)>,
    pub(crate) session: Weak<Session>,
    /// Set while it waits for its client.
    pub(crate) expires: Option<Instant>,
    /// The id of the session that had it last.
    pub(crate) left_by: Option<u64>,
    pub(crate) has_ended: bool,
    /// The client has used the handle, so it has had the reply to its CREATE.
    pub(crate) is_used: bool,
    pub(crate) channel_sequence: u16,
    /// Shared by the running requests of the current channel sequence.
    current: Arc<()>,
    /// Those of earlier sequences.
    former: Vec<Weak<()>>,
    /// The number of the last lock request that succeeded, by index.
    lock_sequences: HashMap<u32, u32>,
}

impl Continuity {
    /// `None` until the CREATE has succeeded, and for opens that no client sees.
    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.origin.get()
    }

    pub(crate) fn begin(&self, origin: Origin) -> &Origin {
        self.origin.get_or_init(|| origin)
    }

    pub(crate) fn lease(&self) -> Option<&Arc<Lease>> {
        self.origin()?.lease.as_ref()
    }

    pub(crate) fn session(&self) -> Option<Arc<Session>> {
        self.state.lock().session.upgrade()
    }

    pub(crate) fn survival(&self) -> Option<Survival> {
        self.state.lock().survival.map(|(survival, _)| survival)
    }

    /// Admits a request. A change is refused if the client has given its channel up, or if it is the replay of one
    /// that may still be running (MS-SMB2 3.3.5.2.10). The request holds the result while it runs.
    pub(crate) fn admit(&self, head: &Header, is_smb3: bool) -> SmbResult<Option<Arc<()>>> {
        let state = &mut *self.state.lock();
        if state.has_ended {
            return Err(Status::FILE_CLOSED);
        }
        state.is_used = true;
        if !is_smb3 {
            return Ok(None);
        }
        state.former.retain(|requests| requests.strong_count() > 0);
        let ahead = head.channel_sequence().wrapping_sub(state.channel_sequence).cast_signed();
        if ahead < 0 || head.has(header::REPLAY) && !state.former.is_empty() {
            let changes = matches!(head.command, command::WRITE | command::SET_INFO | command::IOCTL);
            return if changes { Err(Status::FILE_NOT_AVAILABLE) } else { Ok(None) };
        }
        if ahead > 0 {
            state.channel_sequence = head.channel_sequence();
            state.former.push(Arc::downgrade(&std::mem::take(&mut state.current)));
        }
        // Requests that wait for others may take any time, and change no data.
        let waits = matches!(head.command, command::LOCK | command::CHANGE_NOTIFY);
        Ok((!waits).then(|| state.current.clone()))
    }

    /// Whether a lock request with this sequence has succeeded before (MS-SMB2 3.3.5.14).
    pub(crate) fn is_lock_replay(&self, sequence: u32) -> bool {
        let sequences = &mut self.state.lock().lock_sequences;
        let is_replay = sequences.get(&(sequence >> 4)) == Some(&(sequence & 0xF));
        if !is_replay {
            sequences.remove(&(sequence >> 4));
        }
        is_replay
    }

    pub(crate) fn note_lock(&self, sequence: u32) {
        if (1..=LOCK_SEQUENCES_MAX).contains(&(sequence >> 4)) {
            self.state.lock().lock_sequences.insert(sequence >> 4, sequence & 0xF);
        }
    }
}
