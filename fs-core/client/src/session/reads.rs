//! Sends many reads in few calls, grouped by owner. Whatever a batch leaves unanswered is repeated as an ordinary
//! request, which waits out a fail-over.

use super::{Shared, VfsClient};
use crate::links::{Links, To, locate};
use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use rpc::reads::{GROUPS_MAX, PAYLOAD_BYTES_MAX, REQUESTS_MAX, ReadRequest};
use rpc::wire::{self, Answer, Call, LOCATE_FILES_MAX};
use std::collections::BTreeMap;
use types::{FileId, FsError};
use vfs::{Ctx, FsResult, OwnerId, Reply};

/// Reads of at least this length are sent singly, and may go straight to the drives. Shorter files mostly share
/// their stripes, for which a token gets no grant.
const LARGE_BYTES: u64 = 256 << 10;

/// Requests for one call, and their positions among the caller's.
#[derive(Default)]
struct Batch {
    /// `None` if they are to be sent singly.
    owner: Option<OwnerId>,
    positions: Vec<usize>,
    requests: Vec<ReadRequest>,
    bytes: u64,
}

impl VfsClient {
    /// Runs all requests at once, and returns their outcomes in order. Only for a session with a token that does
    /// not listen for callbacks, and so caches and buffers nothing.
    #[env::boxed]
    pub async fn read_many(&self, ctx: &Ctx, requests: Vec<ReadRequest>) -> Vec<FsResult<Reply>> {
        let shared = &*self.shared;
        let mut outcomes = vec![Err(FsError::Io); requests.len()];
        locate_all(&shared.links, &requests).await;
        let mut calls = Vec::new();
        for batch in batches(&shared.links, requests) {
            calls.push(run_batch(shared, ctx, batch));
        }
        for answered in join_all(calls).await {
            for (position, outcome) in answered {
                outcomes[position] = outcome;
            }
        }
        outcomes
    }
}

/// Tries to learn the owners that are unknown. Asks all owners, since any may have just failed.
async fn locate_all(links: &Links, requests: &[ReadRequest]) {
    let mut files: Vec<FileId> = requests.iter().map(ReadRequest::file).collect();
    files.retain(|file| links.owner_of(To::File(*file)).is_none());
    files.dedup();
    for part in files.chunks(LOCATE_FILES_MAX) {
        let (generation, mut calls) = (links.generation(), Vec::new());
        for connected in links.connected(|_| true).await.unwrap_or_default() {
            calls.push(Box::pin(locate(connected.member, part.to_vec())));
        }
        if !calls.is_empty()
            && let Ok((located, _)) = select_ok(calls).await
        {
            links.learn(generation, located);
        }
    }
}

fn batches(links: &Links, requests: Vec<ReadRequest>) -> Vec<Batch> {
    let (mut full, mut filling) = (Vec::new(), BTreeMap::<Option<OwnerId>, Batch>::new());
    for (position, request) in requests.into_iter().enumerate() {
        let bytes = request.payload_bytes();
        let owner = links.owner_of(To::File(request.file())).filter(|_| bytes < LARGE_BYTES);
        let batch = filling.entry(owner).or_default();
        if batch.requests.len() == REQUESTS_MAX || batch.bytes + bytes > u64::from(PAYLOAD_BYTES_MAX) {
            full.push(std::mem::take(batch));
        }
        batch.owner = owner;
        batch.positions.push(position);
        batch.requests.push(request);
        batch.bytes += bytes;
    }
    full.extend(filling.into_values());
    full
}

async fn run_batch(shared: &Shared, ctx: &Ctx, batch: Batch) -> Vec<(usize, FsResult<Reply>)> {
    let mut answered = send_batch(&shared.links, ctx, &batch).await.unwrap_or_default().into_iter();
    let (mut outcomes, mut repeated) = (Vec::new(), Vec::new());
    for (position, request) in batch.positions.into_iter().zip(batch.requests) {
        match answered.next() {
            None | Some(Err(FsError::Delay | FsError::Grace | FsError::Uncertain)) => {
                repeated.push(Box::pin(async move { (position, send_singly(shared, ctx, request).await) }));
            }
            Some(outcome) => outcomes.push((position, outcome)),
        }
    }
    outcomes.extend(join_all(repeated).await);
    outcomes
}

async fn send_singly(shared: &Shared, ctx: &Ctx, request: ReadRequest) -> FsResult<Reply> {
    match request {
        ReadRequest::Read(read) => shared.read(ctx, read).await.map(Reply::Read),
        request => Ok(shared.ask(ctx, request.into()).await?.0),
    }
}

async fn send_batch(links: &Links, ctx: &Ctx, batch: &Batch) -> Option<Vec<FsResult<Reply>>> {
    let generation = links.generation();
    let owner = links.reach(To::Owner(batch.owner?)).await.ok()?;
    if ctx.cred.groups.len() > GROUPS_MAX {
        return None;
    }
    let call = Call::Reads(ctx.clone(), batch.requests.clone());
    let (Answer::Reads(answered), mut payload) = owner.member.call(call, Bytes::new(), None).await.ok()?
    else {
        return None;
    };
    let mut outcomes = Vec::with_capacity(answered.len());
    for (outcome, length) in answered {
        if length as usize > payload.len() {
            return None;
        }
        let part = payload.split_to(length as usize);
        if let (Ok(Reply::Lookup(found)), Some(owner)) = (&outcome, part.first()) {
            links.learn(generation, [(found.attr.file, OwnerId(*owner))]);
        }
        outcomes.push(wire::join_reply(outcome, part));
    }
    Some(outcomes)
}
