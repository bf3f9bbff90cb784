//! Watches with several owners. Heads talk to the first owner, which mirrors their watches to the others. Each
//! owner finds the events of the commands that it submits, and passes them to the first before it replies.

use super::Table;
use super::Watches;
use crate::owners::holds::files::FileCall;
use crate::propose::run_to_completion;
use serde::{Deserialize, Serialize};
use types::Cred;
use vfs::{FsResult, OwnerId, UseWatcher, WatchEvent};

#[derive(Serialize, Deserialize)]
pub(crate) enum WatchCall {
    /// From the first owner: a change of the watches, and all watchers that exist.
    Mirror { cred: Cred, request: UseWatcher, live: Vec<u128> },
    /// To the first owner: the events of each watcher.
    Events(Vec<(u128, Vec<WatchEvent>)>),
}

impl Table {
    /// Queues another owner's events. Returns the watchers that do not exist.
    fn receive(&mut self, events: Vec<(u128, Vec<WatchEvent>)>) -> Vec<u128> {
        let mut ended = Vec::new();
        for (watcher, events) in events {
            let Some(state) = self.watchers.get_mut(&watcher) else {
                ended.push(watcher);
                continue;
            };
            for WatchEvent { id, change } in events {
                if state.dirs.contains_key(&id) {
                    state.push(id, change);
                }
            }
        }
        ended
    }

    fn take_events(&mut self) -> Vec<(u128, Vec<WatchEvent>)> {
        let filled = self.watchers.iter_mut().filter(|(_, state)| !state.queue.is_empty());
        filled.map(|(watcher, state)| (*watcher, state.take())).collect()
    }
}

impl Watches<'_> {
    /// Changes the watches at all owners.
    pub(super) async fn edit_all_watches(self, cred: Cred, request: UseWatcher) -> FsResult<()> {
        let this = self.core.clone();
        run_to_completion(async move {
            // Calls are not ordered, and an older list of watchers would end a new one.
            let _one = this.watches().state.sending.lock().await;
            this.watches().edit_watches(cred.clone(), request.clone()).await?;
            let live = this.watches().table.lock().watchers.keys().copied().collect();
            let call = FileCall::Watch(WatchCall::Mirror { cred, request, live });
            this.holds.ask_others::<Vec<u128>>(call).await.map(drop)
        })
        .await
    }

    /// Returns once the first owner has the events that have been queued here.
    pub(crate) async fn pass_events_on(self) {
        let watches = self.state;
        if !watches.is_mirror {
            return;
        }
        let this = self.core.clone();
        // This fails only at the end of the tenure, after which the heads start new watchers.
        let _ = run_to_completion(async move {
            let watches = this.watches();
            let _one = watches.sending.lock().await;
            let events = watches.table.lock().take_events();
            if !events.is_empty() {
                let call = FileCall::Watch(WatchCall::Events(events));
                let ended: Vec<u128> = this.holds.ask(OwnerId::FIRST, call).await?;
                watches.edit(|table| table.end_watchers(|watcher, _| ended.contains(&watcher)));
            }
            Ok(())
        })
        .await;
    }

    pub(crate) async fn answer_watch_call(self, call: WatchCall) -> FsResult<Vec<u128>> {
        let watches = self.state;
        match call {
            WatchCall::Mirror { cred, request, live } => {
                watches.edit(|table| table.end_watchers(|watcher, _| !live.contains(&watcher)));
                self.edit_watches(cred, request).await.map(|()| Vec::new())
            }
            WatchCall::Events(events) => Ok(watches.edit(|table| table.receive(events))),
        }
    }
}
