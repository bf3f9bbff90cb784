//! TEST, LOCK, CANCEL and UNLOCK.

use super::hosts::{HostKey, HostRecord, HostState, Phase};
use crate::auth::{Caller, Permissions};
use crate::compound::{FileRef, OrStatus};
use crate::rpc_client::Remote;
use crate::server::Shared;
use crate::state::note_range;
use crate::v3::context;
use env::awake;
use nfs_wire::Status;
use nfs_wire::nlm::{self, CancelArgs, Holder, LockArgs, Netobj, Stat, TestArgs};
use std::sync::Arc;
use types::{AccessMask, ByteRange, FileId, FileKind, FsError};
use vfs::{Access, ClientId, Ctx, Lock, LockKind, LockOwner, LockSpace, ReleaseOwner, TestLock};

/// A lock that one process of a host asks for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Target {
    pub(super) file: FileId,
    /// The process. As in Linux, the owner handle does not count: it differs between the requests of some clients.
    pub(super) svid: u32,
    pub(super) range: ByteRange,
    pub(super) kind: LockKind,
}

impl Target {
    fn new(file: &FileRef, lock: &nlm::Lock, kind: LockKind) -> Result<Target, Status> {
        let range = ByteRange::new(lock.offset, if lock.length == 0 { u64::MAX } else { lock.length });
        if range.is_empty() {
            return Err(Status::FBig);
        }
        Ok(Target { file: file.file, svid: lock.svid, range, kind })
    }
}

fn kind(exclusive: bool) -> LockKind {
    if exclusive { LockKind::Exclusive } else { LockKind::Shared }
}

impl Shared {
    /// The lock that is in the way, if any.
    pub(super) async fn test_lock(&self, caller: &Caller, args: &TestArgs) -> Result<Option<Holder>, Status> {
        let file = self.enter_file(caller, &args.lock.fh, Permissions::Unneeded).await?;
        let Target { range, kind, svid, .. } = Target::new(&file, &args.lock, kind(args.exclusive))?;
        let host = self.known_host(&HostKey::new(caller, &args.lock.caller_name)).await;
        // A machine without locks stands for a client that has none.
        let client = host.map_or(ClientId(u128::from(self.config.instance) << 64), |host| host.vfs);
        let owner = LockOwner { client, owner: svid.into() };
        let request = TestLock { file: file.file, owner, space: LockSpace::Range, range, kind };
        let reply = self.vfs.test_lock(&Ctx { client, ..context(&file) }, request).await.or_status()?;
        Ok(reply.conflict.map(|(owner, range, kind)| Holder {
            exclusive: kind == LockKind::Exclusive,
            svid: owner.owner as u32 & 0x7fff_ffff,
            oh: Netobj::default(),
            offset: range.offset,
            length: if range.end > i64::MAX as u64 { 0 } else { range.len() },
        }))
    }

    pub(super) async fn lock(
        self: &Arc<Self>,
        caller: &Caller,
        args: &LockArgs,
        is_message: bool,
    ) -> Result<Stat, Status> {
        // The rights of a reclaim were checked when the lock was first taken. A reclaim must not wait for the
        // directory either: Linux gives up the lock if its reclaim is delayed.
        let permissions = if args.reclaim { Permissions::Unneeded } else { Permissions::Needed };
        let file = self.enter_file(caller, &args.lock.fh, permissions).await?;
        let file = if args.exclusive { file.writable()? } else { file };
        let target = Target::new(&file, &args.lock, kind(args.exclusive))?;
        if !args.reclaim {
            self.may_lock(&file, args.exclusive).await?;
        }
        let (key, remote) = (HostKey::new(caller, &args.lock.caller_name), Remote::of(caller));
        let mut host =
            self.host_for(caller, HostRecord { key, local: remote.local, nsm_state: args.state }).await?;
        match (host.phase, args.reclaim) {
            (Phase::Reclaiming(until), true) => {
                host.phase = Phase::Reclaiming(until.max(awake::now() + self.config.lease / 3));
            }
            // It could take a lock that another of its processes is about to reclaim.
            (Phase::Reclaiming(_), false) => return Err(Status::Grace),
            (_, true) => return Err(Status::NoGrace),
            (_, false) => {}
        }
        if host.held.len() >= self.config.states_per_client {
            return Err(Status::Resource);
        }
        host.exports.insert(file.export.id);
        if self.try_lock(&mut host, &file, target, args.reclaim).await? {
            host.waiters.remove(&target);
            host.accept_grants(target);
            Ok(Stat::Granted)
        } else if args.block && !args.reclaim {
            self.block(&mut host, target, (file, &args.lock), (remote, is_message))
        } else {
            Ok(Stat::Denied)
        }
    }

    /// A lock needs the right that its open would have needed, or ownership, as stateless I/O does.
    async fn may_lock(&self, file: &FileRef, exclusive: bool) -> Result<(), Status> {
        let mask = if exclusive { AccessMask::WRITE } else { AccessMask::READ };
        let reply = self.vfs.access(&context(file), Access { file: file.file, mask }).await.or_status()?;
        if reply.attr.kind != FileKind::File {
            return Err(Status::Inval);
        }
        if reply.granted.contains(mask) || reply.attr.uid == file.cred.uid {
            Ok(())
        } else {
            Err(Status::Access)
        }
    }

    /// Returns whether the lock was granted.
    pub(super) async fn try_lock(
        &self,
        host: &mut HostState,
        file: &FileRef,
        target: Target,
        reclaim: bool,
    ) -> Result<bool, Status> {
        let (ctx, request) =
            (Ctx { client: host.vfs, ..context(file) }, Lock { reclaim, ..host.request(target) });
        let mut outcome = self.vfs.lock(&ctx, request.clone()).await;
        if outcome == Err(FsError::LockConflict) && self.evict_silent(None).await {
            outcome = self.vfs.lock(&ctx, request).await;
        }
        if outcome == Err(FsError::LockConflict) {
            return Ok(false);
        }
        outcome.or_status()?;
        note_range(host.held.entry((target.file, target.svid)).or_default(), target.range, true);
        Ok(true)
    }

    pub(super) async fn cancel_lock(&self, caller: &Caller, args: &CancelArgs) -> Result<Stat, Status> {
        let file = self.enter_file(caller, &args.lock.fh, Permissions::Unneeded).await?;
        let target = Target::new(&file, &args.lock, kind(args.exclusive))?;
        if let Some(mut host) = self.known_host(&HostKey::new(caller, &args.lock.caller_name)).await {
            self.withdraw(&mut host, target).await?;
        }
        Ok(Stat::Granted)
    }

    pub(super) async fn unlock(&self, caller: &Caller, lock: &nlm::Lock) -> Result<Stat, Status> {
        let file = self.enter_file(caller, &lock.fh, Permissions::Unneeded).await?;
        let target = Target::new(&file, lock, LockKind::Unlock)?;
        if let Some(mut host) = self.known_host(&HostKey::new(caller, &lock.caller_name)).await {
            for kind in [LockKind::Shared, LockKind::Exclusive] {
                host.waiters.remove(&Target { kind, ..target });
            }
            host.accept_grants(target);
            self.release(&mut host, target).await?;
        }
        Ok(Stat::Granted)
    }

    /// Unlocks the range of `target`.
    pub(super) async fn release(&self, host: &mut HostState, target: Target) -> Result<(), Status> {
        let request = host.request(Target { kind: LockKind::Unlock, ..target });
        let (ctx, owner) = (Ctx { impatient: true, ..host.ctx() }, request.owner);
        let range = match self.vfs.lock(&ctx, request).await {
            // The file has been removed.
            Err(FsError::Stale) => {
                self.vfs.release_owner(&ctx, ReleaseOwner { file: target.file, owner }).await.or_status()?;
                ByteRange::ALL
            }
            outcome => outcome.map(|()| target.range).or_status()?,
        };
        let mut ranges = host.held.remove(&(target.file, target.svid)).unwrap_or_default();
        note_range(&mut ranges, range, false);
        if !ranges.is_empty() {
            host.held.insert((target.file, target.svid), ranges);
        }
        host.used = awake::now();
        self.nlm.released.notify_waiters();
        Ok(())
    }
}

impl HostState {
    fn request(&self, Target { file, svid, range, kind }: Target) -> Lock {
        let owner = LockOwner { client: self.vfs, owner: svid.into() };
        Lock { file, open: None, owner, space: LockSpace::Range, range, kind, wait: false, reclaim: false }
    }
}
