//! The description of an operation: what each layer must know of it, stated once beside its request type.

mod effects;
mod event;
mod route;
mod token;

pub use effects::{Effects, Holders, Overwrite, Target};
pub use event::{Effect, Event, Subject};
pub use route::{Route, owner_of_id};
pub use token::{Names, TokenRule};

/// What the files of the operations need for their descriptions.
pub(crate) mod prelude {
    pub(crate) use super::{
        Effect, Effects, Event, Holders, Names, Operation, Overwrite, Route, Subject, Target,
    };
    pub(crate) use super::{TokenRule, operation};
    pub(crate) use locking::Need;
}

/// What happens to an operation whose caller is cancelled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cancellation {
    /// It may end at any point.
    Allowed,
    /// It runs to completion, because the frontend has work to do after its command takes effect.
    Ignored,
}

/// How a request with [`crate::Ctx::again`] is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retry {
    /// A read runs again, and a change gets the reply that was recorded with it.
    Answered,
    /// The reply is not recorded, so the answer is [`types::FsError::NotDone`].
    NotRecorded,
}

/// A request type. Nothing has a default, so an operation cannot leave anything out.
pub trait Operation: Clone + Into<crate::Request> + Send + Sync + 'static {
    /// The reply.
    type Reply: Send + Sync + 'static;
    /// What happens if the caller is cancelled.
    const CANCELLATION: Cancellation;
    /// How a repeated request is answered.
    const RETRY: Retry;

    /// Whether executing it twice is the same as executing it once, whatever happens in between.
    fn is_read_only(&self) -> bool;
    /// The owner that executes it.
    fn route(&self) -> Route;
    /// Its effects on what clients may cache.
    fn effects(&self) -> Effects;
    /// The clients that it gives state at the owner.
    fn holders(&self) -> Holders<'_>;
    /// Its audit event; `None` if it neither changes what clients see nor can be refused.
    fn audit_event(self) -> Option<Event>;
    /// Whether only a head may send it. Mounts see nothing of what heads keep.
    fn is_of_heads(&self) -> bool;
    /// Which mount tokens allow it.
    fn token_rule(&mut self) -> TokenRule<'_>;
}

/// Implements [`Operation`]. The expressions see the request under the name that comes first.
macro_rules! operation {
    (
        $it:ident: $request:ident -> $reply:ty,
        read_only: $read_only:expr,
        cancellation: $cancellation:ident,
        retry: $retry:ident,
        route: $route:expr,
        effects: $effects:expr,
        holders: $holders:expr,
        event: $event:expr,
        heads_only: $heads_only:expr,
        token: $token:expr,
    ) => {
        #[allow(unused_variables, reason = "many of the answers do not depend on the request")]
        impl Operation for $request {
            type Reply = $reply;
            const CANCELLATION: $crate::Cancellation = $crate::Cancellation::$cancellation;
            const RETRY: $crate::Retry = $crate::Retry::$retry;

            fn is_read_only(&self) -> bool {
                let $it = self;
                $read_only
            }

            fn route(&self) -> Route {
                let $it = self;
                $route
            }

            fn effects(&self) -> Effects {
                let $it = self;
                $effects
            }

            fn holders(&self) -> Holders<'_> {
                let $it = self;
                $holders
            }

            fn audit_event(self) -> Option<Event> {
                let $it = self;
                $event
            }

            fn is_of_heads(&self) -> bool {
                let $it = self;
                $heads_only
            }

            fn token_rule(&mut self) -> TokenRule<'_> {
                let $it = self;
                $token
            }
        }
    };
}
pub(crate) use operation;
