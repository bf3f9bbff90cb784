//! Admits one call at a time for each volume, snapshot or path. CSI has the caller repeat the others.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use tonic::{Result, Status};

static BUSY: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(crate) struct Busy(String);

impl Busy {
    pub(crate) fn mark(subject: String) -> Result<Busy> {
        if !BUSY.lock().insert(subject.clone()) {
            return Err(Status::aborted(format!("another call for {subject} is in progress")));
        }
        Ok(Busy(subject))
    }

    /// Marks a volume, by its id or its key.
    pub(crate) fn volume(id: &str) -> Result<Busy> {
        Busy::mark(format!("volume {}", crate::names::key_of(id).unwrap_or(id)))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        BUSY.lock().remove(&self.0);
    }
}
