//! Coherence across owners. An inode's owner keeps the leases on its attributes and its delegations. A directory's
//! owner keeps the locks and leases of the names in it, wherever their inodes are.

use super::smb_leases::cache_use;
use super::{Coherent, Recall, new_files, page_caches};
use bytes::Bytes;
use frontend::owners::holds::{
    AwaitSessions, HeldNames, Hold, NewFileCall, Outcome, Ticket, first_id, without_effect,
};
use frontend::owners::{decode, encode};
use frontend::{ClientRecords, Frontend, OwnerCall, Owners, Topic};
use futures_util::future::{join_all, try_join_all};
use locking::Need;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use types::{Attr, ByteRange, FileId, FileKind, FsError, Leased};
use vfs::*;
use vfs::{Overwrite, Target};

/// Files whose attributes are read at the same time. Each may wait for a client that buffers writes.
const CONCURRENT_FILES: usize = 32;

/// A call to the coherence layer of another owner. The reply is `()` unless stated.
#[derive(Serialize, Deserialize)]
enum HoldCall {
    /// Holds names against other changes.
    Names(Ticket, Vec<Leased>),
    /// Recalls what conflicts with a change, and grants nothing on those inodes until the hold ends.
    Recall(Ticket, Ctx, Recall),
    /// A client renames a file into a directory of this owner, and its kernel keeps the entry.
    Carry(ClientId, FileId),
    /// Recalls what conflicts with an access. Replies with the file's [`Attr`].
    See(Ctx, FileId, Need),
    /// Replies with the `Vec<Attr>` of those files that exist.
    Attributes(Ctx, Vec<FileId>),
    /// Replies with the request's [`Reply`].
    Run(Ctx, Box<Request>),
    /// Notifies the mounts that read a file of a change that has been made. Release 0.12 cannot decode this.
    Changed(Ctx, FileId, ByteRange),
}

impl OwnerCall for HoldCall {
    const TOPIC: Topic = Topic::Holds;
    type Reply = Bytes;
}

impl Coherent {
    /// Takes the frontend's place among the owners, and answers the others from now on. Every owner of a cluster
    /// must call this before it serves a client, since it also restores the previous tenure's delegations.
    #[must_use]
    pub fn among_owners(mut self) -> Arc<Self> {
        if let Some(frontend) = &self.frontend {
            self.holds = frontend.holds().clone();
        }
        let first = first_id(self.owners().own());
        self.leases.lock().number_from(first);
        self.delegating.number_from(first);
        self.listeners.number_from(first);
        if let (Some(frontend), Some(_)) = (&self.frontend, &self.returning) {
            let (records, holds) = (ClientRecords(Frontend::clone(frontend)), &self.holds);
            self.delegating.store_in(records, |file| holds.foreign(file).is_none());
        }
        let this = Arc::new(self);
        if !this.owners().is_alone() {
            env::spawn(super::all_owners::follow_failovers(Arc::downgrade(&this)));
        }
        let weak = Arc::downgrade(&this);
        this.owners().handle(move |call: HoldCall| {
            let this = weak.upgrade();
            async move { this.ok_or(FsError::Uncertain)?.answer_hold_call(call).await }
        });
        let weak = Arc::downgrade(&this);
        this.owners().handle(move |AwaitSessions(ctx)| {
            let this = weak.upgrade();
            async move { this.ok_or(FsError::Delay)?.all_are_back(&ctx).await }
        });
        let weak = Arc::downgrade(&this);
        this.owners().handle(move |call: NewFileCall| {
            let this = weak.upgrade();
            async move { new_files::answer(&*this.ok_or(FsError::Delay)?, call).await }
        });
        this
    }
}

/// [`page_caches::changed`] for a file of another owner.
pub(super) async fn changed_at(this: &Coherent, owner: OwnerId, ctx: &Ctx, file: FileId, range: ByteRange) {
    // An owner of release 0.12 notifies no mount. If the owner has failed, the mounts revalidate at its successor.
    let _ = this.ask::<()>(owner, HoldCall::Changed(ctx.clone(), file, range)).await;
}

/// The directory entries among `places` that exist, each as its directory and its inode.
fn entries(places: &[Target], led: &[Option<FileId>]) -> Vec<(FileId, FileId)> {
    let dirs = places.iter().filter_map(|place| match place {
        Target::Entry(dir, _) => Some(*dir),
        _ => None,
    });
    dirs.zip(led).filter_map(|(dir, file)| Some((dir, (*file)?))).collect()
}

impl Coherent {
    /// This server's place among the owners.
    #[must_use]
    pub fn owners(&self) -> &Owners {
        self.holds.owners()
    }

    /// Makes a call that changes no file.
    async fn ask<T: DeserializeOwned>(&self, owner: OwnerId, call: HoldCall) -> FsResult<T> {
        decode(&self.owners().call(owner, call).await.map_err(without_effect)?)
    }

    async fn answer_hold_call(&self, call: HoldCall) -> FsResult<Bytes> {
        match call {
            HoldCall::Names(ticket, names) => {
                let _names = self.name_locks.hold(names).await;
                self.holds.keep(ticket, false).await;
            }
            HoldCall::Recall(ticket, ctx, recall) => {
                self.all_are_back(&ctx).await?;
                let mut changing = Box::pin(self.recall(&ctx, &ctx, recall)).await?;
                match self.holds.keep(ticket, false).await {
                    Outcome::Unknown => changing.is_in_doubt = true,
                    Outcome::Changed => Box::pin(changing.replaced(&ctx)).await,
                    Outcome::Released | Outcome::Removed(_) => {}
                }
            }
            HoldCall::Carry(client, file) => {
                self.leases.lock().carry(self.now(), client, Leased::Names(file))
            }
            HoldCall::See(ctx, file, need) => {
                self.all_are_back(&ctx).await?;
                Box::pin(self.inner.break_caching(&ctx, file, cache_use(need))).await?;
                Box::pin(self.delegating.see(&ctx, file, need)).await?;
                return encode(&Box::pin(self.inner.getattr(&ctx, GetAttr { file })).await?.attr);
            }
            HoldCall::Attributes(ctx, files) => {
                let mut all = Vec::with_capacity(files.len());
                for files in files.chunks(CONCURRENT_FILES) {
                    let mut reads = Vec::with_capacity(files.len());
                    for &file in files {
                        reads.push(Box::pin(self.getattr(&ctx, GetAttr { file })));
                    }
                    for reply in join_all(reads).await {
                        match reply {
                            Ok(reply) => all.push(reply.attr),
                            // Removed meanwhile, which is no reason for a listing to fail.
                            Err(FsError::Stale) => {}
                            Err(error) => return Err(error),
                        }
                    }
                }
                return encode(&all);
            }
            HoldCall::Changed(ctx, file, range) if self.holds.foreign(file).is_none() => {
                Box::pin(page_caches::changed(self, &ctx, file, range)).await;
            }
            // The shards have been regrouped, so the mounts have revalidated on new connections.
            HoldCall::Changed(..) => {}
            HoldCall::Run(ctx, request) => return encode(&Box::pin(request.run(self, &ctx)).await?),
        }
        encode(&())
    }

    /// Runs a request at an owner, which may be this one. Another owner completes it even if this is cancelled.
    pub(crate) async fn run_at(&self, owner: OwnerId, ctx: &Ctx, request: Request) -> FsResult<Reply> {
        decode(&self.owners().call(owner, HoldCall::Run(ctx.clone(), Box::new(request))).await?)
    }

    /// Locks the names among `places`.
    pub(super) async fn hold_names(&self, places: &[Target]) -> FsResult<HeldNames<'_>> {
        let names = places.iter().filter_map(Target::name).collect();
        self.holds.lock_names(&self.name_locks, names, HoldCall::Names).await
    }

    /// Whether another owner has any of the names among `places`.
    pub(super) fn has_foreign_names(&self, places: &[Target]) -> bool {
        places.iter().any(|place| match place {
            Target::Entry(dir, _) | Target::New(dir, _) => self.holds.foreign(*dir).is_some(),
            Target::File(_) | Target::Directory(_) => false,
        })
    }

    /// Leaves this owner's part in `recall`, and returns the parts of the others. `led` are the inodes of the
    /// entries among `places`.
    pub(super) fn share_out(
        &self,
        recall: &mut Recall,
        places: &[Target],
        led: &[Option<FileId>],
    ) -> BTreeMap<OwnerId, Recall> {
        let mut parts = BTreeMap::new();
        if self.owners().is_alone() {
            return parts;
        }
        let replaces = recall.replaces;
        let all = std::mem::replace(recall, Recall::nothing(replaces));
        let mut add = |at: FileId, add: &dyn Fn(&mut Recall)| {
            add(parts.entry(self.owners().map().of_file(at)).or_insert_with(|| Recall::nothing(replaces)));
        };
        for what in all.leased.into_iter().filter(|what| !matches!(what, Leased::Names(_))) {
            add(what.file(), &|part| part.leased.push(what));
        }
        for (dir, file) in entries(places, led) {
            add(dir, &|part| part.leased.push(Leased::Names(file)));
            add(dir, &|part| part.dirs.push(dir));
        }
        for used in all.used {
            add(used.0, &|part| part.used.push(used));
        }
        for cached in all.cached {
            add(cached.0, &|part| part.cached.push(cached));
        }
        if let Some(own) = parts.remove(&self.owners().own()) {
            *recall = own;
        }
        parts
    }

    /// Has other owners do their parts of a recall.
    pub(super) async fn recall_at(&self, ctx: &Ctx, parts: BTreeMap<OwnerId, Recall>) -> FsResult<Vec<Hold>> {
        let mut taking = Vec::with_capacity(parts.len());
        for (owner, part) in parts {
            taking.push(self.holds.take(owner, move |ticket| HoldCall::Recall(ticket, ctx.clone(), part)));
        }
        try_join_all(taking).await
    }

    /// Recalls other clients' leases on the attributes of a file, at its owner.
    pub(super) async fn recall_attributes(&self, ctx: &Ctx, file: FileId) -> FsResult<()> {
        let leased = vec![Leased::Attributes(file)];
        let Some(owner) = self.holds.foreign(file) else {
            drop(self.change(ctx.client, leased, &[]).await);
            return Ok(());
        };
        let part = Recall { leased, ..Recall::nothing(Overwrite::None) };
        self.recall_at(ctx, BTreeMap::from([(owner, part)])).await.map(drop)
    }

    /// A kernel keeps its entry over its own rename, so the owner of the new directory has to know of that lease.
    /// Call with the names locked.
    pub(super) async fn carry_name_leases(
        &self,
        client: ClientId,
        places: &[Target],
        led: &[Option<FileId>],
    ) -> FsResult<()> {
        let owner_of = |dir| self.owners().map().of_file(dir);
        let mut owners = Vec::new();
        for place in places {
            if let Target::Entry(dir, _) = place {
                owners.push(owner_of(*dir));
            }
        }
        if !self.listeners.has(client) {
            return Ok(());
        }
        for (dir, file) in entries(places, led) {
            for &owner in &owners {
                if owner != owner_of(dir) {
                    self.ask::<()>(owner, HoldCall::Carry(client, file)).await?;
                }
            }
        }
        Ok(())
    }

    /// Has the owner of a file recall what conflicts with an access. Returns the attributes after that.
    pub(super) async fn see_at(&self, owner: OwnerId, ctx: &Ctx, file: FileId, need: Need) -> FsResult<Attr> {
        self.ask(owner, HoldCall::See(ctx.clone(), file, need)).await
    }

    /// The owner of a file, if that is another one and may know more than the metadata store.
    pub(super) fn knows_better(&self, attr: &Attr) -> Option<OwnerId> {
        self.holds.foreign(attr.file).filter(|_| attr.kind == FileKind::File && attr.file.fs.is_live())
    }

    /// Replaces the attributes of other owners' files by those that include dirty data.
    pub(super) async fn refresh_foreign(&self, ctx: &Ctx, attrs: Vec<&mut Attr>) -> FsResult<()> {
        let mut by_owner = BTreeMap::<OwnerId, Vec<FileId>>::new();
        for attr in &attrs {
            if let Some(owner) = self.knows_better(attr) {
                by_owner.entry(owner).or_default().push(attr.file);
            }
        }
        let mut calls = Vec::with_capacity(by_owner.len());
        for (owner, files) in by_owner {
            calls.push(self.ask::<Vec<Attr>>(owner, HoldCall::Attributes(ctx.clone(), files)));
        }
        let replies = try_join_all(calls).await?;
        let newest: HashMap<FileId, Attr> =
            replies.into_iter().flatten().map(|attr| (attr.file, attr)).collect();
        for attr in attrs {
            if let Some(now) = newest.get(&attr.file) {
                attr.clone_from(now);
            }
        }
        Ok(())
    }
}
