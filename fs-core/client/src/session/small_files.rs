//! Opens and reads small files from the mount's cache, and fetches them into it.
//!
//! One lookup brings a file's attributes, its content, and the leases for both and for its name. Opens and reads name
//! only the inode, so the mount remembers where it has seen each small file.

use super::{Saying, Shared};
use crate::local_opens;
use parking_lot::Mutex;
use rpc::callback::is_small_file;
use rpc::wire::RequestNote;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{Attr, Cred, FileId, FsError, Name};
use vfs::{Ctx, Find, FindReply, FsResult, Open, OpenAccess, OpenReply, OpenTarget, Read, ReadReply, Reply};

/// Beyond this many files, the mount forgets where it has seen them.
const SEEN_MAX: usize = 1 << 16;
const CREDIT_MIN: u32 = 4;
const CREDIT_MAX: u32 = 16;
const CREDIT_TTL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SmallFiles {
    seen: Mutex<HashMap<FileId, Arc<Seen>>>,
    /// The time of the last local open, and the credit. Each such open earns one, and each lookup with content spends one.
    /// So a walk that only calls stat(2) reads nothing, and no program makes the mount waste more files than it reads.
    credit: Mutex<Option<(Instant, u32)>>,
}

impl SmallFiles {
    fn earn(&self) {
        let mut credit = self.credit.lock();
        let left = credit.filter(|(last, _)| last.elapsed() < CREDIT_TTL).map_or(0, |(_, left)| left);
        *credit = Some((Instant::now(), CREDIT_MAX.min(left + 1)));
    }

    /// Whether the next lookup is to bring content.
    pub(super) fn spend(&self) -> bool {
        match &mut *self.credit.lock() {
            Some((last, left)) if *left >= CREDIT_MIN && last.elapsed() < CREDIT_TTL => {
                *left -= 1;
                true
            }
            _ => false,
        }
    }
}

/// Where a file was seen, and by whom. It may have moved since.
struct Seen {
    dir: FileId,
    name: Name,
    cred: Cred,
    /// Makes an open wait for the read-ahead of its file.
    fetching: tokio::sync::Mutex<()>,
}

/// Remembers an entry that came with a lease.
pub(super) fn saw(shared: &Shared, cred: &Cred, (dir, name): (FileId, &Name), attr: &Attr) {
    if !is_small_file(attr) || !shared.is_default_mount() {
        return;
    }
    let mut seen = shared.small_files.seen.lock();
    if seen.get(&attr.file).is_some_and(|it| it.dir == dir && it.name == *name && it.cred == *cred) {
        return;
    }
    if seen.len() >= SEEN_MAX {
        seen.clear();
    }
    seen.insert(
        attr.file,
        Arc::new(Seen { dir, name: name.clone(), cred: cred.clone(), fetching: Default::default() }),
    );
}

/// Looks a name up at the daemon, and caches the result.
pub(super) async fn find(
    shared: &Shared,
    ctx: &Ctx,
    request: Find,
    with_content: bool,
) -> FsResult<FindReply> {
    let (place, asked) = ((request.dir, request.name.clone()), shared.known.ask());
    let note = with_content.then_some(Saying::Fixed(RequestNote::Content));
    let (Reply::Find(reply), mut guard) = shared.ask_of_any_saying(ctx, request.into(), note).await? else {
        return Err(FsError::Io);
    };
    if guard.lasts
        && let FindReply::Entry(found) = &reply
    {
        if !with_content || guard.content.is_some() {
            saw(shared, &ctx.cred, (place.0, &place.1), &found.attr);
        }
        shared.known.found(asked, &ctx.cred, place, &found.attr);
        if let Some(content) = guard.content.take() {
            shared.known.add_content(asked, &ctx.cred, found.attr.file, content);
        }
    }
    Ok(reply)
}

/// Fetches a small file unless it is cached. Returns `None` if it is still not cached for this caller.
async fn fetch(shared: &Shared, ctx: &Ctx, file: FileId) -> Option<()> {
    let is_cached = || shared.known.openable(&ctx.cred, file).is_some();
    if is_cached() {
        return Some(());
    }
    let seen = shared.small_files.seen.lock().get(&file).filter(|seen| seen.cred == ctx.cred)?.clone();
    if shared.behind.knows(file) {
        return None;
    }
    let _fetching = seen.fetching.lock().await;
    if !is_cached() {
        // After a failure, the ordinary request gives the error.
        let _ = Box::pin(find(shared, ctx, Find { dir: seen.dir, name: seen.name.clone() }, true)).await;
    }
    if is_cached() {
        return Some(());
    }
    shared.small_files.seen.lock().remove(&file);
    None
}

/// Returns `None` if the open is for the daemon.
pub(super) async fn open(shared: &Shared, ctx: &Ctx, request: &Open) -> Option<OpenReply> {
    let &Open {
        target: OpenTarget::File(file),
        access: OpenAccess { read: true, write: false },
        deny: OpenAccess { read: false, write: false },
        create: None,
        truncate: false,
        reclaim: false,
        ..
    } = request
    else {
        return None;
    };
    if !shared.is_default_mount() || ctx.client != shared.options.client() {
        return None;
    }
    fetch(shared, ctx, file).await?;
    if shared.options.prefetch {
        shared.small_files.earn();
    }
    local_opens::open(shared, ctx, file, request)
}

/// Returns `None` if the read is for the daemon. One without an open is the read-ahead after a listing.
pub(super) async fn read(shared: &Shared, ctx: &Ctx, request: &Read) -> Option<ReadReply> {
    let file = request.file;
    match request.open {
        _ if !shared.is_default_mount() => return None,
        Some(open) if shared.local_opens.file(open) == Some(file) => {}
        Some(_) => return None,
        None => fetch(shared, ctx, file).await?,
    }
    if shared.behind.knows(file) {
        return None;
    }
    let content = shared.known.content(file)?;
    let [from, to] = [0, request.length]
        .map(|at| request.offset.saturating_add(at.into()).min(content.len() as u64) as usize);
    Some(ReadReply { data: content.slice(from..to), end: to == content.len() })
}
