//! Ending a client.

use crate::ClientId;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};

/// The client's lease has run out, it has said farewell, or its mount is gone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EndClient {
    /// The client.
    pub client: ClientId,
}

operation! {
    it: EndClient -> (),
    read_only: false,
    cancellation: Ignored,
    retry: NotRecorded,
    route: Route::FirstThenAll,
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Any(Names { client: Some(&mut it.client), ..Names::default() }),
}
