//! Ending an open.

use crate::OpenId;
use crate::operation::prelude::*;
use serde::{Deserialize, Serialize};

/// An orphan goes with its last open.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Close {
    /// The open.
    pub open: OpenId,
}

operation! {
    it: Close -> (),
    read_only: false,
    cancellation: Ignored,
    retry: NotRecorded,
    route: Route::Id(it.open.0),
    effects: Effects::NONE,
    holders: Holders::None,
    event: None,
    heads_only: false,
    token: TokenRule::Any(Names { opens: [Some(&mut it.open), None], ..Names::default() }),
}
