//! Asks for trees: in a directory that the mount has just created, and in an existing one that it is filling.

use super::permissions::needs_windows_rules;
use super::send::call;
use super::{Body, Node, State, Tree, later};
use crate::links::To;
use crate::session::Shared;
use bytes::Bytes;
use env::{Clock, SystemClock};
use rpc::tree::{RootNames, TreeAnswer, TreeCall, TreeGrant, may_be_root};
use rpc::wire::Call;
use std::time::Duration;
use tokio::time::Instant;
use types::{Attr, FileId, Name, RequestId, Time};
use vfs::Ctx;

/// The channels of trees, one for each. They follow those of ordinary requests.
const CHANNELS: std::ops::Range<u32> = 64..128;
/// With more trees, the one that has been unused for longest is returned, so that a channel stays free.
const TREES_MAX: usize = 48;
/// A caller with more groups leaves a batch too little room in its command.
const GROUPS_MAX: usize = 1024;
/// How long no delegation is requested after that of a new directory was refused.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
/// An existing directory is requested at this create within [`BURST_TIME`], and so at most once in that time.
const BURST_CREATES: u32 = 4;
const BURST_TIME: Duration = Duration::from_secs(2);
const COUNTED_DIRECTORIES_MAX: usize = 4096;

impl State {
    /// Counts a create in `dir`, and returns whether to ask for that directory now.
    fn count_create(&mut self, dir: FileId) -> bool {
        if self.nodes.contains_key(&dir) || self.trees.contains_key(&dir) {
            return false;
        }
        if self.creates.len() >= COUNTED_DIRECTORIES_MAX {
            self.creates.clear();
        }
        let recent = self.creates.get(&dir).filter(|(since, _)| since.elapsed() < BURST_TIME);
        let (since, count) = recent.map_or((Instant::now(), 1), |(since, count)| (*since, count + 1));
        self.creates.insert(dir, (since, count));
        count == BURST_CREATES
    }

    /// The context for a new delegation, if one may be requested now.
    fn begin_delegation(&mut self, ctx: &Ctx, session: u128) -> Option<Ctx> {
        if self.refused.is_some_and(|at| at.elapsed() < REFUSAL_PAUSE) {
            return None;
        }
        let idlest = self.live_trees().min().filter(|_| self.live_trees().count() >= TREES_MAX);
        if let Some((_, root)) = idlest {
            self.release(root);
        }
        let channel =
            CHANNELS.into_iter().find(|channel| self.trees.values().all(|tree| tree.channel != *channel))?;
        let request = RequestId { client: session, channel, sequence: self.log.next_position(), step: 0 };
        Some(Ctx { request: Some(request), ..ctx.clone() })
    }
}

/// The daemon's time when its answer arrives: the mount's own, unless the round trip shows that to be wrong.
fn estimate(daemon: Time, round_trip: Duration) -> Time {
    SystemClock::new().now().clamp(daemon, later(daemon, round_trip))
}

/// Call before a create in `dir`, which may then be local.
pub(crate) async fn before_create(shared: &Shared, ctx: &Ctx, dir: FileId) {
    if shared.trees.is_enabled() && shared.trees.state.lock().count_create(dir) {
        // The directory may have been part of a tree, and the grant must show all its entries.
        shared.trees.drain().await;
        Box::pin(delegate(shared, ctx, dir, None)).await;
    }
}

/// Requests the delegation of a directory that the daemon has just created at `entry`.
pub(crate) async fn delegate_new(shared: &Shared, ctx: &Ctx, entry: (FileId, Name), created: &Attr) {
    if may_be_root(created) {
        Box::pin(delegate(shared, ctx, created.file, Some((entry, created)))).await;
    }
}

async fn delegate(shared: &Shared, ctx: &Ctx, root: FileId, new: Option<((FileId, Name), &Attr)>) {
    let (trees, (entry, created)) = (&shared.trees, new.unzip());
    // A recall waits for the lock `asking`, and recovery for the guard, until the grant is recorded.
    let Ok((owner, _noting)) = shared.links.enter(To::File(root)).await else { return };
    // `DelegateExisting` succeeds only at a cluster version that has those rules.
    let has_windows_rules = created.is_none_or(needs_windows_rules);
    if ctx.cred.groups.len() > GROUPS_MAX {
        return;
    }
    let _asking = owner.link.asking.lock().await;
    let ctx = {
        let mut state = trees.state.lock();
        if state.trees.contains_key(&root) || state.losses.is_marked(root) {
            return;
        }
        state.begin_delegation(ctx, shared.options.session)
    };
    let Some(ctx) = ctx else { return };
    trees.work.notify_one();
    let (asked, mark) = (Instant::now(), shared.known.ask());
    let wanted = if has_windows_rules { TreeCall::DelegateExisting } else { TreeCall::Delegate };
    let ask = Call::Tree { ctx: ctx.clone(), root, call: wanted };
    let (grant, RootNames { entry, entries }) = match call(&owner.member, ask, Bytes::new()).await {
        Ok(Ok(TreeAnswer::Granted(grant))) => (grant, RootNames { entry, entries: Vec::new() }),
        Ok(Ok(TreeAnswer::GrantedExisting(grant, names))) => (grant, names),
        _ => {
            if !has_windows_rules {
                trees.state.lock().refused = Some(Instant::now());
            }
            return;
        }
    };
    let (TreeGrant { id, attr, cred, now, numbers }, used) = (*grant, Instant::now());
    let mut state = trees.state.lock();
    let is_usable = match created {
        // Another client may have renamed it, or given it attributes.
        Some(created) => attr == *created,
        // A concurrent request of this mount recalls nothing, and has found no tree to release.
        None => {
            let mut dirs = entry.iter().map(|(parent, _)| *parent).chain([root]);
            may_be_root(&attr) && dirs.all(|dir| shared.known.is_unchanged(mark, dir))
        }
    };
    let tree = Tree {
        id,
        channel: ctx.request.map_or(0, |request| request.channel),
        ctx,
        cred,
        entry,
        is_new: created.is_some(),
        has_windows_rules,
        numbers: numbers.into(),
        directories: Vec::new(),
        clock: (estimate(now, used - asked).max(attr.ctime), used, Duration::ZERO),
        confirmed: asked,
        used,
    };
    let body = Body::Directory(entries.into_iter().collect());
    state.trees.insert(root, tree);
    state.nodes.insert(root, Node { root, attr, body, opens: Vec::new() });
    if !is_usable {
        state.release(root);
    }
    trees.work.notify_one();
}
