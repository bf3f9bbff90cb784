//! Refusing a change because of state in memory, which may have arisen after an earlier attempt succeeded.

use types::FsError;
use vfs::Ctx;

/// The result of a check that precedes a command.
pub(super) struct Checked {
    /// The context for the command. After a refusal it only looks up the reply to an earlier attempt.
    pub(super) ctx: Ctx,
    refusal: Option<FsError>,
}

impl Checked {
    /// Fails at once if the request is refused and cannot be a retry.
    pub(super) fn new(ctx: &Ctx, check: Result<(), FsError>) -> Result<Checked, FsError> {
        match check.err().filter(|_| !ctx.again) {
            Some(refusal) if ctx.request.is_none() => Err(refusal),
            refusal => {
                Ok(Checked { ctx: Ctx { again: ctx.again || refusal.is_some(), ..ctx.clone() }, refusal })
            }
        }
    }

    /// The result of the command, or the refusal if no earlier attempt ran it.
    pub(super) fn result<T>(&self, result: Result<T, FsError>) -> Result<T, FsError> {
        match (result, self.refusal) {
            (Err(FsError::NotDone), Some(refusal)) => Err(refusal),
            (result, _) => result,
        }
    }
}
