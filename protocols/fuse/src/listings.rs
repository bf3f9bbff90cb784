//! Listings that the kernel keeps of folders.
//!
//! The kernel keeps what it was told of a folder when it was opened so, and gives it to whoever opens the folder again with
//! leave to keep it. That leave rests on trust: no longer than the folder's attributes are trusted from before it
//! was listed, and until a change of them is told. Within that time the attributes that came along with the names are trusted
//! as well; a listing kept for longer would spare one request and cost a look-up of every name.

use crate::expiry::ExpiryScan;
use std::collections::HashMap;
use std::time::Instant;
use types::{Attr, FileId};

/// Folders at once, at most; others are listed anew.
const LISTINGS_MAX: usize = 4096;

struct Listing {
    attr: Attr,
    until: Instant,
}

/// The folders whose listings in the kernel are known to be right.
#[derive(Default)]
pub(crate) struct Listings {
    of: HashMap<FileId, Listing>,
    expiry: ExpiryScan,
}

impl Listings {
    /// A folder with these attributes is being listed, and they are trusted until then.
    pub(crate) fn begin(&mut self, attr: &Attr, until: Instant) {
        if self.of.len() >= LISTINGS_MAX && !self.of.contains_key(&attr.file) {
            let now = Instant::now();
            self.expiry.run(now, LISTINGS_MAX, || {
                self.of.retain(|_, listing| listing.until > now);
                self.of.len()
            });
        }
        if self.of.len() < LISTINGS_MAX || self.of.contains_key(&attr.file) {
            self.of.insert(attr.file, Listing { attr: attr.clone(), until });
        }
    }

    /// The folder is about to change.
    pub(crate) fn end(&mut self, dir: FileId) {
        self.of.remove(&dir);
    }

    /// What the folder is, while what the kernel keeps of it is right.
    pub(crate) fn of(&self, dir: FileId) -> Option<&Attr> {
        let listing = self.of.get(&dir)?;
        (listing.until > Instant::now()).then_some(&listing.attr)
    }
}
