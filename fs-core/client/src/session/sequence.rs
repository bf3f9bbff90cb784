//! Sends several requests to one owner in one call.

use super::Shared;
use crate::links::{Connected, To};
use bytes::Bytes;
use fabric::FabricError;
use rpc::wire::{Answer, Call, RequestNote, Step, StepOutcome};
use types::{ByteRange, Cred, DelegationId, FileId, FsError};
use vfs::{Commit, Ctx, Reply};

/// Sends a [`Call::Sequence`] once.
pub(super) async fn send(
    owner: &Connected,
    steps: Vec<Step>,
    returned: Vec<DelegationId>,
    payload: Bytes,
) -> Result<Vec<StepOutcome>, FabricError> {
    match owner.member.call(Call::Sequence { steps, returned }, payload, None).await?.0 {
        Answer::Sequence(outcomes) => Ok(outcomes),
        _ => Err(FabricError::Protocol("unexpected reply type")),
    }
}

/// Tries once to commit at most [`rpc::wire::STEPS_MAX`] files of one owner. Returns those that still need a commit.
pub(super) async fn commit(shared: &Shared, files: &[FileId]) -> Vec<FileId> {
    let mut rest = files.to_vec();
    if files.len() < 2 || !shared.is_default_mount() {
        return rest;
    }
    let Ok((owner, _guard)) = shared.links.enter(To::File(files[0])).await else { return rest };
    let ctx = Ctx { client: shared.options.client(), ..Ctx::new(Cred::root()) };
    let (mut steps, mut retained) = (Vec::new(), Vec::new());
    for &file in files {
        let note = RequestNote::Noted(shared.retained.turn_of(shared.retained.noted(file)));
        retained.push((file, shared.retained.of(file)));
        steps.push((ctx.clone(), Commit { file, range: ByteRange::ALL }.into(), Some(note)));
    }
    let outcomes = send(&owner, steps, Vec::new(), Bytes::new()).await.unwrap_or_default();
    for ((file, kept), (outcome, _)) in retained.into_iter().zip(outcomes) {
        match outcome {
            Ok(Reply::Commit(reply)) if shared.drop_durable(file, &kept, reply.verifier) => {}
            // The file was removed, and its data with it.
            Err(FsError::Stale) => {
                let places: Vec<_> = kept.iter().map(|(place, _)| *place).collect();
                shared.retained.drop_all(file, &places);
            }
            _ => continue,
        }
        rest.retain(|other| *other != file);
    }
    rest
}
