//! NFS version 3 (RFC 1813): stateless procedures over the handles and export rules of NFSv4.
//!
//! I/O goes to the VFS interface without an open, where it obeys share modes and recalls delegations. Replies carry no
//! attributes from before a change: they could not be read atomically with it, and a client would miss the changes of
//! others in between.

mod attrs;
mod data;
mod filesystem;
mod names;
mod readdir;

use crate::auth::{Caller, Permissions};
use crate::compound::{FileRef, OrStatus};
use crate::dispatch::Request;
use crate::layouts::handle::PREFIX;
use crate::rpc_client::encoded;
use crate::server::Shared;
use crate::status::UNCERTAIN;
use nfs_wire::Status;
use nfs_wire::v3::{Args, PostOp, Wcc};
use std::time::Duration;
use tokio::time::Instant;
use types::Attr;
use vfs::{Ctx, GetAttr, Vfs};
use xdr::Encoder;
use xdr::rpc::{AuthStat, ReplyStatus};

/// How long a deferred request is retried here. After NFS3ERR_JUKEBOX, Linux waits 5 s. The wait is bounded because
/// the request holds a permit that the delegation's holder may need.
const RETRY_FOR: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Stands for NFS3ERR_NOT_SYNC, which NFSv4 does not have.
const NOT_SYNC: Status = Status::NotSame;

/// A procedure at work.
struct Procedure<'a> {
    shared: &'a Shared,
    caller: &'a Caller,
}

pub(crate) async fn run(shared: &Shared, request: Request) -> Result<Encoder, ReplyStatus> {
    let args = request.decode(Args::decode)?;
    let _timer = crate::metered::v3_timer(&args);
    let procedure = Procedure { shared, caller: &request.caller };
    let answer = async {
        let mut e = Encoder::new();
        let outcome = if has_layout_handle(&args) {
            // This error means a fenced layout. The client gets another, or the true error from the metadata server.
            procedure.run(&args).await.map_err(|_| Status::Access)
        } else {
            retry_deferred(|| procedure.run(&args)).await
        };
        match outcome {
            Ok(_) if args == Args::Null(()) => {}
            Ok(results) => {
                e.u32(0);
                e.append(results);
            }
            Err(Status::WrongSec) => return Err(ReplyStatus::Denied(AuthStat::TooWeak)),
            Err(status) => args.encode_failure(nfsstat3(status), &mut e),
        }
        Ok(e)
    };
    if args.is_change() { shared.replies.once(request.key(), answer).await } else { answer.await }
}

/// Whether a call is one of pNFS, which is served even while NFSv3 is off. Clients probe a data server with NULL.
pub(crate) fn is_for_data_server(shared: &Shared, request: &Request) -> bool {
    request.version == nfs_wire::v3::VERSION
        && shared.layout_key().is_ok()
        && request.decode(Args::decode).is_ok_and(|args| {
            (args == Args::Null(()) && shared.is_metadata_server_for(&request.caller))
                || has_layout_handle(&args)
        })
}

fn has_layout_handle(args: &Args) -> bool {
    match args {
        Args::Read(range) | Args::Commit(range) => range.file.starts_with(PREFIX),
        Args::Write(write) => write.file.starts_with(PREFIX),
        _ => false,
    }
}

/// Repeats `attempt` for a while if it is deferred, which means that it has had no effect.
pub(crate) async fn retry_deferred<T, F>(attempt: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match attempt().await {
            Err(Status::Delay) if Instant::now() < deadline => {}
            outcome => return outcome,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The context of a request that belongs to no client.
pub(crate) fn context(file: &FileRef) -> Ctx {
    Ctx { impatient: true, ..file.ctx() }
}

fn nfsstat3(status: Status) -> u32 {
    let same = match status {
        NOT_SYNC => return 10_002,
        // NFS3ERR_JUKEBOX has the number of NFS4ERR_DELAY.
        Status::Delay | Status::Grace | UNCERTAIN => Status::Delay,
        Status::ShareDenied | Status::Denied => Status::Access,
        Status::Symlink | Status::WrongType | Status::BadName => Status::Inval,
        Status::BadHandle | Status::BadCookie | Status::NotSupp | Status::TooSmall | Status::BadType => {
            status
        }
        posix if posix <= Status::Stale => posix,
        _ => Status::Io,
    };
    same.number()
}

impl Procedure<'_> {
    async fn run(&self, args: &Args) -> Result<Encoder, Status> {
        if !matches!(args, Args::Null(())) {
            self.shared.reach_owner().await?;
        }
        Ok(match args {
            Args::Null(()) => Encoder::new(),
            Args::Getattr(object) => encoded(&self.getattr(object).await?),
            Args::Setattr(args) => encoded(&self.setattr(args).await?),
            Args::Lookup(at) => encoded(&self.lookup(at).await?),
            Args::Access(args) => encoded(&self.access(args).await?),
            Args::Readlink(link) => encoded(&self.readlink(link).await?),
            Args::Read(args) => encoded(&self.read(args).await?),
            Args::Write(args) => encoded(&self.write(args).await?),
            Args::Create(args) => encoded(&self.create(args).await?),
            Args::Mkdir(args) => encoded(&self.mkdir(args).await?),
            Args::Symlink(args) => encoded(&self.symlink(args).await?),
            Args::Mknod(args) => encoded(&self.mknod(args).await?),
            Args::Remove(at) => encoded(&self.remove(at).await?),
            Args::Rmdir(at) => encoded(&self.rmdir(at).await?),
            Args::Rename(args) => encoded(&self.rename(args).await?),
            Args::Link(args) => encoded(&self.link(args).await?),
            Args::Readdir(args) => self.readdir(args, args.count, false).await?,
            Args::Readdirplus(args) => self.readdir(&args.list, args.maxcount, true).await?,
            Args::Fsstat(root) => encoded(&self.fsstat(root).await?),
            Args::Fsinfo(root) => encoded(&self.fsinfo(root).await?),
            Args::Pathconf(object) => encoded(&self.pathconf(object).await?),
            Args::Commit(args) => encoded(&self.commit(args).await?),
        })
    }

    fn vfs(&self) -> &dyn Vfs {
        &*self.shared.vfs
    }

    async fn enter(&self, handle: &[u8]) -> Result<FileRef, Status> {
        self.shared.enter_file(self.caller, handle, Permissions::Needed).await
    }

    async fn attr(&self, file: &FileRef) -> Result<Attr, Status> {
        Ok(self.vfs().getattr(&context(file), GetAttr { file: file.file }).await.or_status()?.attr)
    }

    /// The attributes after an operation, which has succeeded even if they cannot be read.
    async fn post_op(&self, file: &FileRef) -> PostOp {
        self.attr(file).await.ok().map(|attr| attrs::fattr(file, &attr))
    }

    async fn wcc(&self, file: &FileRef) -> Wcc {
        Wcc { before: None, after: self.post_op(file).await }
    }
}
