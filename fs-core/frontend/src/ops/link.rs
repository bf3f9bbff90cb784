//! Creating hard links.

use super::create::change;
use super::refusal::Checked;
use crate::Frontend;
use crate::holds::files::FileCall;
use crate::propose::unexpected;
use namespace::{Action, Reply};
use types::FsError;
use vfs::{Ctx, Link, LinkReply};

pub(crate) async fn link(fe: &Frontend, ctx: &Ctx, request: Link) -> Result<LinkReply, FsError> {
    if let Some(owner) = fe.0.holds.foreign(request.file) {
        return Box::pin(fe.0.holds.ask(owner, FileCall::Link(ctx.clone(), request))).await;
    }
    let Link { file, dir, name } = request;
    if file.fs != dir.fs {
        return Err(FsError::CrossFilesystem);
    }
    // Block write-back: one that finished meanwhile would make the size in the command's reply stale.
    let node = fe.0.nodes.find(file);
    let unnamed = node.as_ref().filter(|node| node.state.lock().orphan);
    // Its last close must not delete a file that is getting its first name.
    let _still = match unnamed {
        Some(node) => Some(node.gate.write().await),
        None => None,
    };
    let _one = match &node {
        Some(node) => Some(node.flushing.lock().await),
        None => None,
    };
    if let Some(node) = unnamed {
        // It appears whole, even after a crash.
        Box::pin(fe.flush_held(node)).await?;
    }
    let action = Action::Link { ino: file.ino, dir: dir.ino, name };
    let check =
        if fe.has_directory_quotas(dir.fs) { Box::pin(fe.check_link(file, dir)).await } else { Ok(()) };
    let checked = Checked::new(ctx, check)?;
    match checked.result(fe.propose(&checked.ctx, dir.fs, || Ok(action.clone())).await)? {
        Reply::Created { attr, dir, .. } => {
            unnamed.into_iter().for_each(|node| node.state.lock().orphan = false);
            fe.note_change(file, attr.change);
            Ok(LinkReply { attr: fe.laid_over(attr), dir: change(dir) })
        }
        reply => Err(unexpected(&reply)),
    }
}
