//! The connections of one session, one to each owner. They are used like one, and end together.

mod break_polls;
mod sealed;

use break_polls::BreakPolls;
use bytes::Bytes;
use fabric::{Client, FabricError};
use futures_util::future::{select_all, try_join_all};
use rpc::route;
use rpc::wire::{Answer, Call};
use sealed::Locations;
use std::sync::Arc;
use std::time::Duration;
use vfs::Route;
use vfs::{OwnerId, OwnerMap, Request};

/// The connection to one owner.
pub(crate) type Member = Client<Call, Answer>;

type Outcome = Result<(Answer, Bytes), FabricError>;

const UNEXPECTED: FabricError = FabricError::Protocol("unexpected reply type");

/// Sends each call to the owner that serves it. Clones share the connections.
#[derive(Clone)]
pub(crate) struct Bundle(Arc<Inner>);

struct Inner {
    /// By [`OwnerId`].
    members: Vec<Member>,
    map: OwnerMap,
    /// Set for a mount with a token, whose inode numbers do not show their slots.
    sealed: Option<Locations>,
    breaks: BreakPolls,
}

impl Bundle {
    /// The connection to a daemon that is the only owner.
    pub(crate) fn single(member: Member) -> Bundle {
        Bundle::new(vec![member], OwnerMap::single(0), false)
    }

    /// `members` has one connection for each owner of `map`, in order.
    pub(crate) fn new(members: Vec<Member>, map: OwnerMap, is_sealed: bool) -> Bundle {
        debug_assert_eq!(members.len(), map.count());
        let sealed = is_sealed.then(Locations::default);
        Bundle(Arc::new(Inner { members, map, sealed, breaks: BreakPolls::default() }))
    }

    pub(crate) fn members(&self) -> &[Member] {
        &self.0.members
    }

    /// Like [`Client::call`].
    pub(crate) async fn call(&self, call: Call, data: Bytes, deadline: Option<Duration>) -> Outcome {
        match self.members() {
            [only] => only.call(call, data, deadline).await,
            _ => Box::pin(self.call_among(call, data, deadline)).await,
        }
    }

    async fn call_among(&self, call: Call, data: Bytes, deadline: Option<Duration>) -> Outcome {
        let outcome = match (route::of_call(&call), call) {
            (_, Call::Head { ctx, request: Request::PollBreaks(_), .. }) => {
                self.0.breaks.poll(self.members(), ctx).await
            }
            (Route::Each, call @ (Call::Probe | Call::Heartbeat { .. })) => self.call_each(call).await,
            (Route::Each, _) => Err(FabricError::Protocol("the call belongs to one connection")),
            (route, call) => match &self.0.sealed {
                Some(locations) => locations.call(self, route, call, data, deadline).await,
                None => match self.member(route.owner(&self.0.map))?.call(call, data, deadline).await {
                    Ok((Answer::Elsewhere(_), _)) => Err(FabricError::Protocol("the owners' maps differ")),
                    outcome => outcome,
                },
            },
        };
        if matches!(outcome, Err(FabricError::Closed)) {
            self.close();
        }
        outcome
    }

    fn member(&self, owner: OwnerId) -> Result<&Member, FabricError> {
        self.members().get(usize::from(owner.0)).ok_or(FabricError::Protocol("no such owner"))
    }

    /// Calls all owners, and returns the least favourable answer.
    async fn call_each(&self, call: Call) -> Outcome {
        let calls = self.members().iter().map(|member| member.call(call.clone(), Bytes::new(), None));
        let rank = |(answer, _): &(Answer, Bytes)| match answer {
            Answer::Heartbeat(Some(true)) => 2,
            Answer::Heartbeat(None) => 1,
            _ => 0,
        };
        try_join_all(calls).await?.into_iter().min_by_key(rank).ok_or(UNEXPECTED)
    }

    /// Whether both use the same connections.
    pub(crate) fn is_same(&self, other: &Bundle) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Ends all connections.
    pub(crate) fn close(&self) {
        self.members().iter().for_each(Member::close);
    }

    /// Waits until a connection has ended, and ends the others.
    pub(crate) async fn closed(&self) {
        select_all(self.members().iter().map(|member| Box::pin(member.closed()))).await;
        self.close();
    }

    /// Whether any connection has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.members().iter().any(Member::is_closed)
    }
}
