//! Resolves a path across owners, and caches the steps that lead from one owner to another.
//!
//! A step is cached for one user, under the lease on the attributes of its directory. The lease belongs to the session,
//! and changes are made by the session's clients, so the owner also recalls it before this node's own changes.

use crate::session::Shared;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use types::{Cred, FileId, FsError, Name};
use vfs::{Ctx, FsResult, LookupPath, LookupPathReply, PassedDirectory, Reply};

/// The cache is emptied after this many insertions.
const INSERTIONS_MAX: usize = 1 << 14;

/// The lookups that a head session may repeat without a call.
#[derive(Default)]
pub(crate) struct PathCache(Mutex<State>);

#[derive(Default)]
struct State {
    /// By directory, and then by the name as it was asked for and the user's id.
    steps: HashMap<FileId, HashMap<(Name, u32), Step>>,
    insertions: usize,
    /// Counts invalidations. One can overtake the reply that grants its lease.
    generation: u64,
}

struct Step {
    cred: Cred,
    to: PassedDirectory,
    until: Instant,
}

impl PathCache {
    /// The entries or permissions of `dir` are about to change.
    pub(crate) fn invalidate(&self, dir: FileId) {
        let mut state = self.0.lock();
        state.generation += 1;
        state.steps.remove(&dir);
    }

    fn generation(&self) -> u64 {
        self.0.lock().generation
    }

    fn get(&self, cred: &Cred, dir: FileId, name: &Name) -> Option<PassedDirectory> {
        let state = self.0.lock();
        let step = state.steps.get(&dir)?.get(&(name.clone(), cred.uid))?;
        (step.cred == *cred && Instant::now() < step.until).then(|| step.to.clone())
    }

    /// Caches the result of a request that was sent in `generation`.
    fn insert(&self, generation: u64, dir: FileId, name: &Name, step: Step) {
        let mut state = self.0.lock();
        if state.generation != generation {
            return;
        }
        if state.insertions == INSERTIONS_MAX {
            *state = State { generation, ..State::default() };
        }
        state.insertions += 1;
        state.steps.entry(dir).or_default().insert((name.clone(), step.cred.uid), step);
    }
}

/// Makes one call to each owner on the way whose steps are not cached. The last name is always looked up by its owner.
pub(crate) async fn lookup_path(
    shared: &Shared,
    ctx: &Ctx,
    request: LookupPath,
) -> FsResult<LookupPathReply> {
    let cache = &shared.head.as_ref().ok_or(FsError::NotSupported)?.paths;
    let (mut dir, mut passed) = (request.dir, Vec::new());
    loop {
        let names = &request.names[passed.len()..];
        if let [name, _, ..] = names
            && let Some(to) = cache.get(&ctx.cred, dir, name)
        {
            dir = to.file;
            passed.push(to);
            continue;
        }
        let (generation, sent) = (cache.generation(), Instant::now());
        let rest = LookupPath { dir, names: names.to_vec() };
        let Reply::LookupPath(reply) = shared.ask(ctx, rest.into()).await?.0 else { return Err(FsError::Io) };
        if reply.passed.len() >= names.len() || (reply.passed.is_empty() && reply.end.is_none()) {
            return Err(FsError::Io);
        }
        for (name, mut to) in names.iter().zip(reply.passed) {
            // The heads get no invalidations, and so no leases.
            let lease = std::mem::replace(&mut to.lease, Duration::ZERO);
            if !lease.is_zero() {
                let step = Step { cred: ctx.cred.clone(), to: to.clone(), until: sent + lease };
                cache.insert(generation, dir, name, step);
            }
            dir = to.file;
            passed.push(to);
        }
        if reply.end.is_some() {
            return Ok(LookupPathReply { passed, end: reply.end });
        }
    }
}
