//! CHANGE_NOTIFY (MS-SMB2 3.3.5.19, MS-FSA 2.1.5.11).

use crate::call::{Call, Reply};
use crate::config::{BLOCKED_LOCKS_MAX, CREDITS_MAX};
use crate::open::Open;
use crate::status::status;
use crate::watches::{Subject, Watch};
use smb_wire::flags::access;
use smb_wire::request::ChangeNotify;
use smb_wire::{SmbResult, Status, reply};
use std::time::Duration;
use types::FileKind;
use vfs::HandleOp;

/// The credits that one of a connection's permits for waiting requests covers.
const PERMIT_WEIGHT: usize = CREDITS_MAX as usize / BLOCKED_LOCKS_MAX;
/// A wait has no end of its own; this only bounds one round.
const ROUND: Duration = Duration::from_secs(3600);

/// A request's place among those of its open, which are answered in order.
struct Turn<'a> {
    watch: &'a Watch,
    id: u64,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.watch.state.lock().requests.retain(|id| *id != self.id);
        self.watch.changed.notify_waiters();
    }
}

pub(super) async fn change_notify(call: &Call<'_>, open: &Open, request: &ChangeNotify) -> SmbResult<Reply> {
    if open.kind != FileKind::Directory {
        return Err(Status::INVALID_PARAMETER);
    }
    open.require(access::READ_DATA)?;
    let permits = call.connection.blocked_locks.try_acquire_many(call.weight.div_ceil(PERMIT_WEIGHT) as u32);
    let _permits = permits.map_err(|_| Status::INSUFFICIENT_RESOURCES)?;
    // Events would name files that access-based enumeration hides.
    let hides_names = call.tree.disk()?.share.options.access_based_enumeration;
    let veto = &call.tree.disk()?.share.options.veto;
    let watch = open.extra.watch.get_or_init(|| {
        call.server.new_watch(Subject {
            dir: open.file,
            recursive: request.recursive,
            filter: request.filter,
            cred: call.ctx.cred.clone(),
            veto: veto.clone(),
            buffer_bytes: if hides_names { 0 } else { request.output_max },
        })
    });
    let turn = Turn { watch, id: call.server.next_id() };
    watch.state.lock().requests.push_back(turn.id);
    call.server.start_watch(watch).await?;
    // A delete that became pending before the watch began has no event.
    let now = open.apply(call.vfs, HandleOp::Query).await;
    if !open.state.lock().closed && now.map_err(status)?.name.is_some_and(|name| name.deleter.is_some()) {
        return Err(Status::DELETE_PENDING);
    }
    loop {
        let (changed, released) = (watch.changed.notified(), open.released.notified());
        // The share may have begun to hide names since the watch began.
        let hides_more = call.server.config.shares.get(&call.tree.disk()?.share.name).is_none_or(|now| {
            now.options.access_based_enumeration
                || now.options.veto != watch.subject.veto
                || (watch.subject.cred.bypasses_traverse() && !now.options.bypass_traverse)
        });
        let output_max = if hides_more { 0 } else { request.output_max };
        let report = {
            let mut state = watch.state.lock();
            if state.requests.front() == Some(&turn.id) { state.take(output_max) } else { None }
        };
        if let Some((status, changes)) = report.transpose()? {
            return Ok(Reply::with_status(status, reply::query(changes.bytes())));
        }
        if open.state.lock().closed {
            return Ok(Reply::with_status(Status::NOTIFY_CLEANUP, reply::query(&[])));
        }
        // The rest of its compound would wait with it, for ever (MS-SMB2 3.3.5.2.7).
        if call.head.next_command != 0 {
            return Err(Status::INTERNAL_ERROR);
        }
        let either = async {
            tokio::select! {
                () = changed => {}
                () = released => {}
            }
        };
        call.waiter.wait(either, ROUND).await?;
    }
}
