//! The opens that a mount has answered by itself under an open lease, and that the daemon does not know.
//!
//! Most are closed again within microseconds. The mount *reports* one, which makes it an ordinary open, before it
//! returns the lease, before a request of its own that needs the open or could remove the file,
//! in a recovery, and otherwise after [`REPORT_AGE`].

use crate::links::To;
use crate::opens::{OpenFile, Opens};
use crate::session::{Saying, Shared};
use parking_lot::Mutex;
use rpc::wire::RequestNote;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{FileId, Name};
use vfs::{BoxFuture, Close, Ctx, Effects, Open, OpenId, OpenReply, Reply, Request, Target};

const REPORT_AGE: Duration = Duration::from_millis(100);
/// Further opens go to the daemon, so that a recall is answered quickly.
const OPENS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct LocalOpens(Mutex<Table>);

#[derive(Default)]
struct Table {
    opens: BTreeMap<OpenId, LocalOpen>,
    /// The flusher will soon call [`LocalOpens::due`].
    is_watched: bool,
}

#[derive(Clone)]
struct LocalOpen {
    file: FileId,
    /// The file's only name.
    entry: (FileId, Name),
    ctx: Ctx,
    request: Open,
    /// `None` once the flusher is reporting it.
    due: Option<Instant>,
}

impl LocalOpen {
    fn record(&self, there: Option<OpenId>) -> OpenFile {
        let (file, client, access, deny) =
            (self.file, self.ctx.client, self.request.access, self.request.deny);
        OpenFile {
            file,
            client,
            access,
            deny,
            there,
            is_lost: false,
            is_closing: false,
            loss: None,
            handle: None,
        }
    }
}

impl LocalOpens {
    pub(crate) fn has(&self, open: OpenId) -> bool {
        self.0.lock().opens.contains_key(&open)
    }

    /// The file of a local open.
    pub(crate) fn file(&self, open: OpenId) -> Option<FileId> {
        self.0.lock().opens.get(&open).map(|open| open.file)
    }

    /// Returns `false` if the open is not local.
    pub(crate) fn close(&self, opens: &Opens, open: OpenId) -> bool {
        let is_local = self.0.lock().opens.remove(&open).is_some();
        is_local && opens.remove(open).is_ok()
    }

    /// Gives an open the daemon's ID, or loses it. Returns `false` if it has been closed or reported meanwhile.
    pub(crate) fn settle(&self, opens: &Opens, open: OpenId, there: Option<OpenId>) -> bool {
        let mut table = self.0.lock();
        table.opens.remove(&open).is_some() && opens.settle(open, there)
    }

    fn matching(&self, is_one: impl Fn(OpenId, &LocalOpen) -> bool) -> Vec<OpenId> {
        self.0.lock().opens.iter().filter(|(id, open)| is_one(**id, open)).map(|(id, _)| *id).collect()
    }

    pub(crate) fn all(&self) -> Vec<OpenId> {
        self.matching(|_, _| true)
    }

    /// The opens that must be reported before a request is sent.
    pub(crate) fn needed_by(&self, request: &Request, effects: &Effects) -> Vec<OpenId> {
        let used = match request {
            Request::Read(read) => read.open,
            Request::ReadLayout(read) => read.open,
            Request::CloneRange(clone) => clone.from_open,
            Request::Reopen(reopen) => Some(reopen.open),
            _ => None,
        };
        let changes = |open: &LocalOpen, target: &Target| match target {
            Target::File(file) => *file == open.file,
            Target::Entry(dir, name) => *dir == open.entry.0 && *name == open.entry.1,
            Target::Directory(_) | Target::New(..) => false,
        };
        self.matching(|id, open| {
            used == Some(id) || effects.targets.iter().any(|target| changes(open, target))
        })
    }

    /// The opens that have become old enough to be reported, and whether the flusher must check again.
    pub(crate) fn due(&self, now: Instant) -> (Vec<OpenId>, bool) {
        let mut table = self.0.lock();
        let due = table
            .opens
            .iter_mut()
            .filter_map(|(id, open)| open.due.take_if(|due| *due <= now).map(|_| *id))
            .collect();
        table.is_watched = table.opens.values().any(|open| open.due.is_some());
        (due, table.is_watched)
    }
}

/// Opens a file for reading, if its content is cached for this caller.
pub(crate) fn open(shared: &Shared, ctx: &Ctx, file: FileId, request: &Open) -> Option<OpenReply> {
    // An invalidation, a change and a recovery each prevent new opens first, and then look into this table.
    let mut table = shared.local_opens.0.lock();
    if table.opens.len() >= OPENS_MAX || shared.links.is_down(To::File(file)) || shared.behind.knows(file) {
        return None;
    }
    let (attr, entry) = shared.known.openable(&ctx.cred, file)?;
    let (ctx, due) = (Ctx { request: None, ..ctx.clone() }, Some(Instant::now() + REPORT_AGE));
    let local = LocalOpen { file, entry, ctx, request: request.clone(), due };
    let open = shared.opens.add(local.record(None));
    table.opens.insert(open, local);
    if !std::mem::replace(&mut table.is_watched, true) {
        shared.behind.news.notify_one();
    }
    Some(OpenReply { open, attr, created: false, dir: None, trust: Duration::ZERO })
}

/// Reports the opens of a file whose open lease has been recalled.
pub(crate) async fn report_file(shared: Arc<Shared>, file: FileId) {
    let opens = shared.local_opens.matching(|_, open| open.file == file);
    for open in opens {
        report(&shared, open).await;
    }
}

/// Returns when the open is not local any more.
pub(crate) fn report(shared: &Shared, id: OpenId) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let local = shared.local_opens.0.lock().opens.get(&id).cloned();
        let Some(local) = local else { return };
        let (request, note) = (Request::Open(local.request.clone()), Saying::Fixed(RequestNote::Opened));
        let (opened, guard) =
            match shared.send_to(To::File(local.file), &local.ctx, &request, Some(note)).await {
                Ok((Reply::Open(opened), guard)) => (opened, guard),
                failed => {
                    if shared.local_opens.settle(&shared.opens, id, None) {
                        let error = failed.err();
                        tracing::error!(?error, file = %local.file, "cannot report an open: it is lost");
                    }
                    return;
                }
            };
        if !shared.local_opens.settle(&shared.opens, id, Some(opened.open)) {
            let open = shared.opens.add(local.record(Some(opened.open)));
            drop(guard);
            // The close fails only if the open has been lost.
            let _answered = shared.ask(&local.ctx, Close { open }.into()).await;
            let _ = shared.opens.remove(open);
        }
    })
}
