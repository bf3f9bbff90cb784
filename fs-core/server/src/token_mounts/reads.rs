//! Serves a batch of reads. Each passes the gate as a call of its own, so that the token's limits, the tenant's
//! limits, permissions and auditing cannot differ from those of a mount.

use super::Gate;
use bytes::Bytes;
use fabric::Peer;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use rpc::reads::{GROUPS_MAX, PAYLOAD_BYTES_MAX, REQUESTS_MAX, ReadRequest};
use rpc::wire::{Answer, Call};
use types::FsError;
use vfs::{Ctx, Request};

/// The requests of one batch that run at once.
const CONCURRENCY: usize = 32;

/// Whether a client that sends only such calls has nothing at the owner that outlasts its connection.
pub(super) fn leaves_no_state(call: &Call) -> bool {
    match call {
        Call::Hello { listens, .. } => !listens,
        Call::Probe | Call::Join | Call::Revision | Call::Suspend | Call::PollEpochs(_) | Call::Locate(_) => {
            true
        }
        Call::Request { request, .. } => matches!(
            request,
            Request::Filesystem(_)
                | Request::Lookup(_)
                | Request::GetAttr(_)
                | Request::Access(_)
                | Request::ReadDir(_)
                | Request::ReadLink(_)
                | Request::Read(_)
                | Request::ReadLayout(_)
                | Request::Reclaimed(_)
                | Request::EndClient(_)
        ),
        _ => false,
    }
}

impl Gate {
    /// Returns `None` if the connection is to be closed without a reply.
    pub(super) async fn serve_reads(
        &self,
        peer: &Peer,
        ctx: Ctx,
        requests: Vec<ReadRequest>,
    ) -> Option<(Answer, Bytes)> {
        let bytes: u64 = requests.iter().map(ReadRequest::payload_bytes).sum();
        if !(1..=REQUESTS_MAX).contains(&requests.len())
            || bytes > u64::from(PAYLOAD_BYTES_MAX)
            || ctx.cred.groups.len() > GROUPS_MAX
        {
            return None;
        }
        let (mut requests, mut running) = (requests.into_iter(), FuturesOrdered::new());
        let (mut outcomes, mut parts) = (Vec::new(), Vec::new());
        loop {
            for request in requests.by_ref().take(CONCURRENCY - running.len()) {
                let call = Call::Request { ctx: ctx.clone(), request: request.into(), remark: None };
                running.push_back(Box::pin(self.serve(peer, call, Bytes::new())));
            }
            let Some(served) = running.next().await else { break };
            let (answer, part): (Answer, Bytes) = served?;
            // Otherwise the file has another owner, or the connection has ended.
            let outcome = if let Answer::Done(outcome, _) = answer { outcome } else { Err(FsError::Delay) };
            outcomes.push((outcome, part.len() as u32));
            parts.push(part);
        }
        Some((Answer::Reads(outcomes), env::aligned::joined(parts)))
    }
}
