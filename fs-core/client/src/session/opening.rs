//! Opens and closes files, and records that for recovery.

use super::{Shared, forwarded, once};
use crate::links::{Connected, To};
use crate::opens::OpenFile;
use fabric::FabricError;
use futures_util::FutureExt;
use types::{ByteRange, FsError};
use vfs::*;

impl Shared {
    pub(crate) async fn open(&self, ctx: &Ctx, request: Open) -> FsResult<OpenReply> {
        let is_by_name = matches!(request.target, OpenTarget::Entry { .. });
        if !(is_by_name && request.truncate && self.head.is_none() && self.links.count() > 1) {
            return self.open_once(ctx, request).await;
        }
        // The name may lead to a file of another owner. The truncate must go to that owner itself, or a recovery
        // there would not know of it, and would replay older writes.
        let found = Box::pin(self.open_once(ctx, Open { truncate: false, ..request.clone() })).await?;
        if found.created {
            return Ok(found);
        }
        let by_id = Open { target: OpenTarget::File(found.attr.file), create: None, ..request };
        let truncated = Box::pin(self.open_once(ctx, by_id)).await;
        if let Err(error) = Box::pin(self.close(ctx, Close { open: found.open })).await {
            tracing::warn!(%error, "cannot close an unneeded open: it stays open in the daemon");
        }
        Ok(OpenReply { dir: found.dir, ..truncated? })
    }

    async fn open_once(&self, ctx: &Ctx, request: Open) -> FsResult<OpenReply> {
        let (access, deny, size) = (request.access, request.deny, request.size());
        // For heads, the owner has the session discard the writes that a truncate removes.
        let size = size.filter(|_| self.head.is_none());
        let cuts = size.is_some();
        let target = if let OpenTarget::File(file) = request.target { Some(file) } else { None };
        let _pause = cuts.then(|| self.behind.pause(target));
        // The reply carries the file's attributes, so flush buffered writes first.
        let skipped = match request.target {
            OpenTarget::File(file) => {
                self.deliver(file).await;
                Vec::new()
            }
            OpenTarget::Entry { .. } if cuts => {
                self.deliver_all().await;
                Vec::new()
            }
            OpenTarget::Entry { dir, .. } => self.deliver_most(To::File(dir)).await,
        };
        let known = target.filter(|_| cuts).map(|file| self.retained.gate(file));
        let _alone = match &known {
            Some(gate) => Some(gate.write().await),
            None => None,
        };
        let recalls = self.behind.recalls();
        let (mut reply, noting) = forwarded::open(self, ctx, request).await?;
        let file = reply.attr.file;
        if let Some(offset) = size.filter(|_| !reply.created) {
            self.retained.cut(file, ByteRange { offset, end: u64::MAX });
            if offset == 0 {
                self.trees.clear_loss(file);
            }
        }
        let there = Some(reply.open);
        let (client, is_lost, loss) = (ctx.client, false, None);
        let open = self.opens.add(OpenFile {
            file,
            client,
            access,
            deny,
            there,
            is_lost,
            is_closing: false,
            loss,
            handle: None,
        });
        if let Some(grant) = noting.delegated {
            // A slow reply, or one to a resent create, has no lease, and its delegation may have been recalled long ago.
            let recalls = (!reply.trust.is_zero()).then_some(recalls);
            if !self.behind.created((file, open), &ctx.cred, grant, recalls) {
                // While the guard is held, there is no connection to another run of the owner.
                if let Some(Ok(owner)) = self.links.reach(To::Owner(noting.owner)).now_or_never() {
                    Box::pin(crate::flush::give_back(&owner.member, grant.0)).await;
                }
            }
        }
        drop(noting);
        if skipped.contains(&file) {
            self.deliver(file).await;
            if let Ok((Reply::GetAttr(now), _)) = self.ask(ctx, GetAttr { file }.into()).await {
                reply.attr = now.attr;
            }
        }
        Ok(OpenReply { open, ..reply })
    }

    pub(super) async fn close(&self, ctx: &Ctx, request: Close) -> FsResult<()> {
        if self.local_opens.close(&self.opens, request.open)
            || self.trees.is_enabled() && self.close_local(request.open)
        {
            return Ok(());
        }
        let file = self.opens.begin_close(request.open).ok_or(FsError::BadOpen)?;
        if let Some(is_due) = self.behind.queue_close(file, request.open) {
            if is_due {
                Box::pin(super::closes::send(self, file)).await;
            }
            return Ok(());
        }
        self.end_writes(file, request.open).await;
        let (Connected { member: client, .. }, noting) = self.links.enter(To::File(file)).await?;
        let closed = self.opens.remove(request.open)?;
        // The open was lost in a restart: there is nothing to close.
        let Some(open) = closed.there else { return Ok(()) };
        let outcome = once(&client, Ctx { request: None, ..ctx.clone() }, Close { open }.into(), None).await;
        drop(noting);
        match outcome {
            Ok((Ok(_) | Err(FsError::BadOpen), _)) => Ok(()),
            Ok((Err(error), _)) => Err(error),
            // The open is no longer in the table, so recovery does not reopen it. If the daemon did not
            // restart, it keeps the open until the client ends.
            Err(FabricError::Closed | FabricError::TimedOut) => {
                client.close();
                Ok(())
            }
            Err(_) => Err(FsError::Io),
        }
    }
}
