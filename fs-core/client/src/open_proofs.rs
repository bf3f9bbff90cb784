//! The proofs of the opens of a mount with a token; see [`token_mount::OpenProof`].

use crate::links::Member;
use crate::session::{Exchanged, Shared, once_locating};
use bytes::Bytes;
use parking_lot::Mutex;
use rpc::token_mount::{self, OpenProof};
use rpc::wire::Answer;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::time::Instant;
use types::FileId;
use vfs::{Ctx, Open, OpenAccess, OpenTarget};

/// A proof arrives before its open is recorded, so a younger one is kept even if it seems unused.
const AGE_MIN: Duration = Duration::from_secs(10);
/// Unused proofs are dropped when the table has doubled, and has at least this size.
const PRUNE_MIN: usize = 1024;

/// The proofs of at least those files that are open or have retained writes.
#[derive(Default)]
pub(crate) struct OpenProofs(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// One proof for each access with which the file was opened, and when the latest arrived.
    proofs: HashMap<FileId, (Vec<OpenProof>, Instant)>,
    /// The size after unused proofs were last dropped.
    pruned_size: usize,
}

impl OpenProofs {
    pub(crate) fn has(&self, file: FileId) -> bool {
        self.0.lock().proofs.contains_key(&file)
    }

    /// A proof for `file`, if possible one that covers `access`.
    fn of(&self, file: FileId, access: OpenAccess) -> Option<OpenProof> {
        let table = self.0.lock();
        let (proofs, _) = table.proofs.get(&file)?;
        proofs.iter().copied().max_by_key(|proof| token_mount::covers(*proof, access))
    }
}

/// Removes the proof from the payload of a reply, if it has one, and keeps it.
pub(crate) fn take(shared: &Shared, answer: &Answer, payload: &mut Bytes) {
    let Some(file) = token_mount::opened(answer) else { return };
    let Some(proof) = payload.last_chunk::<16>().copied().map(OpenProof::from_le_bytes) else { return };
    payload.truncate(payload.len() - size_of::<OpenProof>());
    let mut table = shared.proofs.0.lock();
    let mut proofs = table.proofs.remove(&file).map(|(proofs, _)| proofs).unwrap_or_default();
    proofs.retain(|other| (*other ^ proof) & token_mount::ACCESS_MASK != 0);
    proofs.push(proof);
    table.proofs.insert(file, (proofs, Instant::now()));
    if table.proofs.len() >= PRUNE_MIN.max(2 * table.pruned_size) {
        // In this order, because a write is retained before its open is closed.
        let mut used: HashSet<FileId> = shared.opens.all().into_iter().map(|(_, open)| open.file).collect();
        used.extend(shared.retained.known_files());
        table.proofs.retain(|file, (_, received)| used.contains(file) || received.elapsed() < AGE_MIN);
        table.pruned_size = table.proofs.len();
    }
}

/// Sends an open once, with the file's proof if there is one, and keeps the proof in the reply.
pub(crate) async fn open(shared: &Shared, member: &Member, ctx: Ctx, request: Open) -> Exchanged {
    let proof = match request.target {
        OpenTarget::File(file) => shared.proofs.of(file, request.access),
        OpenTarget::Entry { .. } => None,
    };
    let payload = proof.map_or_else(Bytes::new, |proof| Bytes::copy_from_slice(&proof.to_le_bytes()));
    once_locating(shared, member, ctx, (request.into(), payload), None).await
}
