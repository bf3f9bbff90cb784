//! Looking for a name that may be missing.

use crate::operation::prelude::*;
use crate::{FsResult, LookupReply};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{FileId, FsError, Name};

/// As [`crate::Lookup`], for who can make use of it that there is no such name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Find {
    /// The directory.
    pub dir: FileId,
    /// The name in it.
    pub name: Name,
}

/// What a name leads to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FindReply {
    /// An inode.
    Entry(LookupReply),
    /// Nothing.
    Missing {
        /// For how long from the request on nobody makes that name without this being told before
        /// ([`crate::HeadCallback::Invalidate`]).
        trust: Duration,
    },
}

impl FindReply {
    /// What a look-up has found, of which nothing may be trusted.
    ///
    /// # Errors
    /// Those of the look-up, but for [`FsError::NotFound`].
    pub fn of(found: FsResult<LookupReply>) -> FsResult<FindReply> {
        match found {
            Err(FsError::NotFound) => Ok(FindReply::Missing { trust: Duration::ZERO }),
            found => found.map(FindReply::Entry),
        }
    }
}

operation! {
    it: Find -> FindReply,
    read_only: true,
    cancellation: Allowed,
    retry: Answered,
    route: Route::File(it.dir),
    effects: Effects::NONE,
    holders: Holders::None,
    event: Some(Event::read("lookup", Subject::Entry(it.dir, it.name))),
    heads_only: false,
    token: TokenRule::Any(Names::dir(&mut it.dir)),
}
