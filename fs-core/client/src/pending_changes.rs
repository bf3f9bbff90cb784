//! Requests on their way that cut a file or set its time. The daemon may have done one before it died, and will then only repeat its answer: so
//! it is asked before anything is written again.

use parking_lot::Mutex;
use std::collections::HashMap;
use types::RequestId;
use vfs::Request;

/// What a request does to what was written before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Effect {
    /// Nothing is left from this offset on.
    pub(crate) size: Option<u64>,
    /// The time of modification is that of no write any more.
    pub(crate) sets_mtime: bool,
}

impl Effect {
    pub(crate) fn of(request: &Request) -> Effect {
        match request {
            Request::SetAttrOf(of) => Effect { size: of.set.size, sets_mtime: of.set.mtime.is_some() },
            Request::Open(open) => Effect { size: open.size(), sets_mtime: false },
            _ => Effect::default(),
        }
    }
}

/// At most one for each channel.
#[derive(Default)]
pub(crate) struct PendingChanges(Mutex<HashMap<RequestId, Request>>);

/// One of them, until it is answered or given up.
pub(crate) struct Asked<'a>(&'a PendingChanges, RequestId);

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        let Asked(PendingChanges(all), id) = self;
        all.lock().remove(id);
    }
}

impl PendingChanges {
    /// Notes a request, if it has such an effect.
    pub(crate) fn note(&self, id: RequestId, request: &Request) -> Option<Asked<'_>> {
        (Effect::of(request) != Effect::default()).then(|| {
            self.0.lock().insert(id, request.clone());
            Asked(self, id)
        })
    }

    pub(crate) fn all(&self) -> HashMap<RequestId, Request> {
        self.0.lock().clone()
    }
}
