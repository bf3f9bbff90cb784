//! Connects the stripe stores of all owners, so that all of them follow a move of cells.

use data::{DataError, SiblingCall, SiblingFuture, Siblings, StripePlace, StripeStore};
use frontend::{Answering, OwnerCall, Owners, Topic};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use types::Slot;

#[derive(Serialize, Deserialize)]
struct StoreCall(SiblingCall);

impl OwnerCall for StoreCall {
    const TOPIC: Topic = Topic::Stores;
    type Reply = Result<Vec<StripePlace>, String>;
}

/// For the first owner all others, and for these the first.
struct OtherOwners(Owners);

impl Siblings for OtherOwners {
    fn call(&self, call: SiblingCall) -> SiblingFuture {
        let owners = self.0.clone();
        Box::pin(async move {
            let replies = match owners.is_first() {
                true => owners.call_others(StoreCall(call)).await,
                false => {
                    owners.call(owners.map().of_slot(Slot(0)), StoreCall(call)).await.map(|reply| vec![reply])
                }
            };
            let replies = replies.map_err(|error| format!("another owner does not answer: {error}"));
            let replies = replies.and_then(|all| all.into_iter().collect::<Result<Vec<_>, _>>());
            // The reply has the whole text of the other owner's error.
            let unavailable = |why: String| {
                DataError::Unavailable(why.trim_start_matches("drives unreachable: ").to_owned())
            };
            Ok(replies.map_err(unavailable)?.concat())
        })
    }
}

/// Every owner calls this before it uses its store. The first one's rebuilds and moves wait until the others have.
///
/// The store and `owners` hold each other until the result is dropped. Keep it for the whole tenure.
#[must_use]
pub fn join_stores(store: &StripeStore, owners: &Owners) -> Answering {
    if owners.is_alone() {
        return owners.answering();
    }
    store.list_only(owners.map().runs_of(owners.own()));
    match owners.is_first() {
        true => store.set_siblings(Arc::new(OtherOwners(owners.clone()))),
        false => store.follow(Arc::new(OtherOwners(owners.clone()))),
    }
    let store = store.clone();
    owners.handle(move |StoreCall(call)| {
        let store = store.clone();
        async move { Ok(store.serve_sibling(call).await.map_err(|error| error.to_string())) }
    });
    owners.answering()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use placement::{ClusterMap, DomainId, DriveInfo, DriveState, Scheme};
    use types::DriveId;
    use vfs::{OwnerId, OwnerMap};

    #[tokio::test]
    async fn a_first_owner_that_ends_right_after_joining_is_freed() {
        let info = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 1, state: DriveState::Up };
        let random = Arc::new(env::SeededRandom::new(1));
        let config = data::StripeStoreConfig {
            map: ClusterMap::create([1; 16], Scheme::new(2, 1).unwrap(), (0..3).map(info).collect()).unwrap(),
            peers: Default::default(),
            writer: drive::Writer { id: 1, epoch: 1 },
            random: random.clone(),
        };
        let map = OwnerMap::new(vec![1, 2], vec![(Slot(0), OwnerId(0)), (Slot(9), OwnerId(1))]).unwrap();
        let _ = join_stores(&StripeStore::open(config).unwrap(), &Owners::in_process(&map)[0]);
        assert_eq!(Arc::strong_count(&random), 1);
    }
}
