//! What a command runs with, and what it returns.

use crate::connection::Connection;
use crate::ops::opening::Opening;
use crate::related::Related;
use crate::server::Server;
use crate::session::Session;
use crate::tree::Tree;
use bytes::Bytes;
use smb_wire::request::HandleId;
use smb_wire::{Header, SmbResult, Status};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, OwnedRwLockReadGuard, watch};
use vfs::Ctx;

/// A request on a tree.
pub(crate) struct Call<'a> {
    pub(crate) server: &'a Server,
    pub(crate) vfs: &'a dyn vfs::Vfs,
    pub(crate) connection: &'a Connection,
    pub(crate) tree: &'a Tree,
    /// The user, as [`Server::ctx`] makes it.
    pub(crate) ctx: &'a Ctx,
    pub(crate) waiter: &'a Waiter,
    /// The credits that the request's compound holds while it runs.
    pub(crate) weight: usize,
    pub(crate) session: &'a Arc<Session>,
    pub(crate) head: &'a Header,
    pub(crate) related: &'a Related,
    /// Set in a CREATE whose open the client gets.
    pub(crate) opening: Option<&'a Opening>,
}

pub(crate) struct Reply {
    pub(crate) status: Status,
    pub(crate) body: Vec<u8>,
    /// The data of a READ, which follow the body.
    pub(crate) data: Bytes,
    /// What the request created, for the header and for related requests.
    pub(crate) created: Option<Created>,
    /// Holds back the breaks of a lease until the reply is sent.
    pub(crate) order: Option<OwnedRwLockReadGuard<()>>,
}

#[derive(Clone, Copy)]
pub(crate) enum Created {
    Session(u64),
    Tree(u32),
    Handle(HandleId),
}

impl Reply {
    pub(crate) fn ok(body: Vec<u8>) -> Reply {
        Reply::with_status(Status::SUCCESS, body)
    }

    pub(crate) fn with_status(status: Status, body: Vec<u8>) -> Reply {
        Reply { status, body, data: Bytes::new(), created: None, order: None }
    }

    pub(crate) fn creating(self, created: Created) -> Reply {
        Reply { created: Some(created), ..self }
    }
}

/// Lets a request wait in a way that CANCEL and the end of the connection interrupt.
pub(crate) struct Waiter {
    cancelled: watch::Sender<bool>,
    blocked: Notify,
    outlives_connection: AtomicBool,
}

impl Waiter {
    pub(crate) fn new() -> Waiter {
        Waiter {
            cancelled: watch::Sender::new(false),
            blocked: Notify::new(),
            outlives_connection: false.into(),
        }
    }

    pub(crate) fn cancel(&self) {
        self.cancelled.send_replace(true);
    }

    /// Lets the request go on without its connection, as long as its session has another.
    pub(crate) fn outlive_connection(&self) {
        self.outlives_connection.store(true, Ordering::Relaxed);
    }

    pub(crate) fn outlives_connection(&self) -> bool {
        self.outlives_connection.load(Ordering::Relaxed)
    }

    /// Waits for `event`, at most for `limit`. The client gets an interim reply.
    pub(crate) async fn wait(&self, event: impl Future<Output = ()>, limit: Duration) -> SmbResult<()> {
        self.blocked.notify_one();
        let mut cancelled = self.cancelled.subscribe();
        tokio::select! {
            biased;
            _ = cancelled.wait_for(|cancelled| *cancelled) => Err(Status::CANCELLED),
            _ = tokio::time::timeout(limit, event) => Ok(()),
        }
    }

    /// Returns once the request has begun to wait.
    pub(crate) async fn blocked(&self) {
        self.blocked.notified().await;
    }
}
