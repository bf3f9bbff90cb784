//! Recognises a replayed write that was durable before the restart, so that the file keeps its times.

use super::may_use::may_use;
use super::read::read_range;
use crate::Frontend;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use types::ByteRange;
use vfs::{Ctx, Durability, OpenAccess, Write, WriteOffset, WriteReply};

/// The time that one run spends on comparing. All clients wait for the replays, and a drive may be unreachable.
const BUDGET: Duration = Duration::from_secs(3);

/// The reply to a replayed write, if the file has these bytes already.
#[env::boxed]
pub(super) async fn skip_if_present(fe: &Frontend, ctx: &Ctx, request: &Write) -> Option<WriteReply> {
    let &Write { file, open, offset: WriteOffset::At(offset), durability: Durability::Unstable, .. } =
        request
    else {
        return None;
    };
    may_use(fe, ctx, file, open, OpenAccess { read: false, write: true }).await.ok()?;
    let (spent_us, begun) = (&fe.write_back().state.replays_compared_us, Instant::now());
    let left = BUDGET.checked_sub(Duration::from_micros(spent_us.load(Ordering::Relaxed)))?;
    let found = timeout(left, read_range(fe, file, ByteRange::new(offset, request.data.len() as u64))).await;
    spent_us.fetch_add(begun.elapsed().as_micros() as u64, Ordering::Relaxed);
    // They may be dirty, from a recovery that was interrupted.
    let reply = WriteReply { offset, durability: Durability::Unstable, verifier: fe.verifier };
    (found.ok()?.ok()?.data == request.data).then_some(reply)
}
