//! Which owner serves a call, when a cluster has several.

use crate::wire::Call;
use vfs::Route;

/// The route of a call.
#[must_use]
pub fn of_call(call: &Call) -> Route {
    match call {
        Call::Request { request, .. } | Call::Head { request, .. } => request.route(),
        Call::WriteBehind { file, .. }
        | Call::Locks { file, .. }
        | Call::Delegation { file, .. }
        | Call::HasOpen { file, .. } => Route::File(*file),
        Call::CancelLock { lock } => Route::File(lock.file),
        Call::IsOurs { id, .. } | Call::ReturnDelegation { id } => Route::Id(id.0),
        Call::Tree { root, .. } => Route::File(*root),
        Call::ProbeTrees | Call::PollEpochs(_) => Route::First,
        // Each step is checked by itself.
        Call::Sequence { .. } => Route::Each,
        Call::Attach { .. } | Call::Restored { .. } => Route::Each,
        // Acknowledgements go to the owner that sent the callback.
        Call::Invalidated { .. } | Call::Done { .. } | Call::Refreshed { .. } | Call::CaughtUp { .. } => {
            Route::Each
        }
        Call::Authenticate { .. }
        | Call::Reads(..)
        | Call::Relay(_)
        | Call::RelayedFor(_)
        | Call::Locate(_)
        | Call::Join
        | Call::Revision
        | Call::Suspend
        | Call::CachesPages { .. }
        | Call::Hello { .. }
        | Call::HeadHello { .. }
        | Call::Probe
        | Call::PollCallbacks { .. }
        | Call::Heartbeat { .. } => Route::Each,
    }
}
