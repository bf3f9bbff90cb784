//! Connects the stripe stores of a tenure's owners, so that all of them follow a move of cells.

use data::{DataError, SiblingCall, SiblingFuture, Siblings, StripePlace, StripeStore};
use frontend::{OwnerCall, Owners, Topic};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Serialize, Deserialize)]
struct StoreCall(SiblingCall);

impl OwnerCall for StoreCall {
    const TOPIC: Topic = Topic::Stores;
    type Reply = Result<Vec<StripePlace>, String>;
}

struct OtherOwners(Owners);

impl Siblings for OtherOwners {
    fn call(&self, call: SiblingCall) -> SiblingFuture {
        let owners = self.0.clone();
        Box::pin(async move {
            let replies = owners.call_others(StoreCall(call)).await.map_err(|error| error.to_string());
            let replies = replies.and_then(|all| all.into_iter().collect::<Result<Vec<_>, _>>());
            Ok(replies.map_err(DataError::Unavailable)?.concat())
        })
    }
}

/// Every owner calls this. The first one's rebuilds and moves wait until the others have.
pub fn join_stores(store: &StripeStore, owners: &Owners) {
    if owners.is_alone() {
        return;
    }
    if owners.is_first() {
        return store.set_siblings(Arc::new(OtherOwners(owners.clone())));
    }
    let store = store.clone();
    owners.handle(move |StoreCall(call)| {
        let store = store.clone();
        async move { Ok(store.serve_sibling(call).await.map_err(|error| error.to_string())) }
    });
}
