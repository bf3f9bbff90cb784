//! Runs the steps of a [`Call::Sequence`] as single calls of the outermost handler, so that each passes all checks.

use bytes::Bytes;
use fabric::{Handler, Peer};
use rpc::wire::{Answer, Call, RequestNote, STEPS_MAX, Step};
use types::{DelegationId, FsError};
use vfs::{BoxFuture, Request};

/// The replies to these have no payload, and fit into one message.
fn is_allowed((_, request, _): &Step) -> bool {
    matches!(request, Request::Write(_) | Request::Commit(_) | Request::Close(_) | Request::SetAttrOf(_))
}

pub(crate) fn run<'a, H: Handler<Call, Answer>>(
    handler: &'a H,
    peer: &'a Peer,
    (steps, returned): (Vec<Step>, Vec<DelegationId>),
    mut payload: Bytes,
) -> BoxFuture<'a, (Answer, Bytes)> {
    Box::pin(super::meter::as_one_call(async move {
        if steps.len().max(returned.len()) > STEPS_MAX || !steps.iter().all(is_allowed) {
            return (Answer::Done(Err(FsError::Invalid), None), Bytes::new());
        }
        let mut outcomes = Vec::with_capacity(steps.len());
        for (ctx, request, remark) in steps {
            let call = Call::Request { ctx, request, remark };
            match Box::pin(handler.handle(peer, call, std::mem::take(&mut payload))).await.0 {
                Answer::Done(Err(error), _) if matches!(remark, Some(RequestNote::Late(..))) => {
                    outcomes.push((Err(error), None));
                    return (Answer::Sequence(outcomes), Bytes::new());
                }
                Answer::Done(reply, piggyback) => outcomes.push((reply, piggyback)),
                refusal => return (refusal, Bytes::new()),
            }
        }
        for id in returned {
            Box::pin(handler.handle(peer, Call::ReturnDelegation { id }, Bytes::new())).await;
        }
        (Answer::Sequence(outcomes), Bytes::new())
    }))
}
