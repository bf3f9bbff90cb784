//! Keeps what a repeated lookup finds, so that a name that always exists always opens.
//!
//! The kernel looks a name up and then opens the inode, and the daemon deletes a replaced inode at once. The open then
//! gets ESTALE, and the kernel repeats the system call, but only once. So the lookups of a thread that has just got ESTALE
//! *pin* their results for a moment: a file by an open without access, and a symbolic link by a copy of its target.

use crate::rights::Rights;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::{Attr, FileId, FileKind, FsError};
use vfs::{Close, Find, FindReply, FsResult, LookupReply, Open, OpenAccess, OpenTarget, ReadLink};

/// The longest time from ESTALE to the last lookup of the repeated call, and from a lookup to its use.
const PIN_TIME: Duration = Duration::from_secs(2);
/// The limit on pins, and on remembered threads.
const PINS_MAX: usize = 4096;
/// Lookups of a name whose inode is replaced again before it is pinned.
const ATTEMPTS_MAX: usize = 64;

#[derive(Default)]
struct State {
    /// When each thread last got ESTALE. Thread 0 stands for any thread.
    repeating: HashMap<u32, Instant>,
    /// Each pinned link with its target, and the end of its latest pin.
    links: HashMap<FileId, (Attr, Bytes, Instant)>,
}

pub(crate) struct Pins {
    state: Mutex<State>,
    slots: Arc<Semaphore>,
}

impl Default for Pins {
    fn default() -> Pins {
        Pins { state: Mutex::default(), slots: Arc::new(Semaphore::new(PINS_MAX)) }
    }
}

impl Pins {
    /// Records that `thread` is about to get ESTALE.
    pub(crate) fn note_stale(&self, thread: u32) {
        let repeating = &mut self.state.lock().repeating;
        if repeating.len() >= PINS_MAX {
            repeating.retain(|_, since| since.elapsed() < PIN_TIME);
        }
        repeating.insert(if repeating.len() < PINS_MAX { thread } else { 0 }, Instant::now());
    }

    /// Records that `thread` has opened a file, which ends its system call.
    pub(crate) fn note_open(&self, thread: u32) {
        if thread != 0 {
            self.state.lock().repeating.remove(&thread);
        }
    }

    /// Whether the lookups of `thread` must go through [`Self::find`].
    pub(crate) fn is_repeating(&self, thread: u32) -> bool {
        let repeating = &self.state.lock().repeating;
        [thread, 0].iter().filter_map(|it| repeating.get(it)).any(|since| since.elapsed() < PIN_TIME)
    }

    /// The attributes and the target of a pinned symbolic link.
    pub(crate) fn link(&self, file: FileId) -> Option<(Attr, Bytes)> {
        self.state.lock().links.get(&file).map(|(attr, target, _)| (attr.clone(), target.clone()))
    }

    /// Looks a name up, and pins its inode if possible.
    pub(crate) async fn find(self: &Arc<Self>, rights: &Rights, request: Find) -> FsResult<FindReply> {
        for _ in 0..ATTEMPTS_MAX {
            let found = rights.find(request.clone()).await?;
            let (FindReply::Entry(entry), Ok(slot)) = (&found, self.slots.clone().try_acquire_owned()) else {
                return Ok(found);
            };
            let pinned = match entry.attr.kind {
                FileKind::File => pin_file(rights, &request, slot).await,
                FileKind::Symlink => self.pin_link(rights, entry.attr.clone(), slot).await,
                _ => return Ok(found),
            };
            match pinned {
                Ok(attr) => {
                    let (trust, name_trust) = (Duration::ZERO, Duration::ZERO);
                    return Ok(FindReply::Entry(LookupReply { attr, trust, name_trust }));
                }
                // The name has another inode by now.
                Err(FsError::Stale | FsError::IsSymlink) => {}
                Err(_) => return Ok(found),
            }
        }
        rights.find(request).await
    }

    async fn pin_link(
        self: &Arc<Self>,
        rights: &Rights,
        attr: Attr,
        slot: OwnedSemaphorePermit,
    ) -> FsResult<Attr> {
        let (file, pins) = (attr.file, self.clone());
        let target = rights.vfs.readlink(&rights.ctx, ReadLink { file }).await?.target;
        let end = Instant::now() + PIN_TIME;
        self.state.lock().links.insert(file, (attr.clone(), target, end));
        env::spawn(async move {
            tokio::time::sleep(PIN_TIME).await;
            let mut state = pins.state.lock();
            if state.links.get(&file).is_some_and(|(.., latest)| *latest == end) {
                state.links.remove(&file);
            }
            drop(slot);
        });
        Ok(attr)
    }
}

/// Opens the file that has the name now. The daemon does that atomically.
async fn pin_file(rights: &Rights, entry: &Find, slot: OwnedSemaphorePermit) -> FsResult<Attr> {
    let request = Open {
        target: OpenTarget::Entry { dir: entry.dir, name: entry.name.clone() },
        access: OpenAccess::default(),
        deny: OpenAccess::default(),
        create: None,
        truncate: false,
        reclaim: false,
        for_execution: false,
    };
    let opened = rights.open(request).await?;
    let (rights, open) = (rights.clone(), opened.open);
    env::spawn(async move {
        tokio::time::sleep(PIN_TIME).await;
        // If this fails, the open ends with the mount.
        let _ = rights.vfs.close(&rights.ctx, Close { open }).await;
        drop(slot);
    });
    Ok(opened.attr)
}
