//! Finds and hides records that have a known version but cannot be decoded.
//!
//! Only queries may go on without such a record. A command that did would give another result on an intact copy.

use crate::keys::{self, kind};
use crate::queries::stream::Stream;
use crate::queries::{Answer, QueryError};
use crate::records::{self, Record};
use crate::{clones, encoding, quotas, snapshots, tier, whole_of};
use bytes::Bytes;
use map::{MapError, OrderedMap, Visit};
use std::cell::Cell;
use types::FileId;

fn fails<R: Record>(value: &[u8]) -> bool {
    matches!(R::decode(value), Err(MapError::Inconsistent(_)))
}

/// Whether `value` is an undecodable record of one of the kinds that listings, starts and background work read.
#[must_use]
pub fn is_undecodable(key: &[u8], value: &[u8]) -> bool {
    match snapshots::keys::kind_of(key) {
        kind::COUNTERS => fails::<records::Counters>(value),
        kind::ACCOUNT => fails::<records::Account>(value),
        kind::SCRUB => fails::<records::Scrub>(value),
        kind::FILESYSTEM | kind::FILESYSTEM_NAME => fails::<records::Filesystem>(value),
        kind::REMOVAL => fails::<records::Removal>(value),
        kind::INODE | kind::PART => fails::<records::Inode>(value),
        kind::ENTRY => fails::<records::Entry>(value),
        kind::ENTRY_NAME => fails::<records::EntryName>(value),
        kind::EXTENT => fails::<records::Extent>(value),
        kind::UNFOLDED => fails::<records::Unfolded>(value),
        kind::RESERVED => fails::<records::Reserved>(value),
        kind::PIECE => fails::<records::Piece>(value),
        kind::STRIPE | kind::GARBAGE => fails::<records::Stripe>(value),
        kind::XATTR => fails::<records::Xattr>(value),
        kind::SYSTEM => fails::<records::SystemValue>(value),
        kind::STREAM => fails::<Stream>(value),
        kind::INTENT => fails::<records::Intent>(value),
        kind::REPLAY => fails::<records::Replay>(value),
        kind::CLIENT => fails::<records::Client>(value),
        kind::ENDED => fails::<records::Ended>(value),
        snapshots::keys::kind::COPY => fails::<snapshots::records::Preserved>(value),
        snapshots::keys::kind::SNAPSHOT => fails::<snapshots::records::Snapshot>(value),
        snapshots::keys::kind::STATE => fails::<snapshots::records::State>(value),
        snapshots::keys::kind::SCHEDULE => fails::<snapshots::records::Schedule>(value),
        snapshots::archive::KIND => fails::<snapshots::archive::Archive>(value),
        quotas::keys::kind::STATE => fails::<quotas::records::State>(value),
        quotas::keys::kind::COUNTED => fails::<quotas::records::Counted>(value),
        quotas::keys::kind::USAGE => fails::<quotas::records::Usage>(value),
        quotas::keys::kind::QUOTA => fails::<quotas::records::Quota>(value),
        quotas::keys::kind::STREAM_CHARGE => fails::<quotas::records::StreamCharge>(value),
        clones::keys::kind::LINEAGE => fails::<clones::records::Lineage>(value),
        clones::keys::kind::REPLACED | clones::keys::kind::INHERITED => {
            fails::<clones::records::Usage>(value)
        }
        encoding::kind::SETTINGS => fails::<encoding::Settings>(value),
        encoding::kind::KEY_SERVERS => fails::<encoding::KeyServers>(value),
        tier::records::POLICY => fails::<tier::records::Policy>(value),
        _ => false,
    }
}

/// Whether a query has met an undecodable record, or records that contradict each other.
#[must_use]
pub fn is_inconsistent<T>(answer: &Answer<T>) -> bool {
    matches!(answer, Err(QueryError::Map(MapError::Inconsistent(_))))
}

/// The file that a key describes. For a directory entry, that is the directory.
fn file_of(key: &[u8]) -> Option<FileId> {
    let is_of_file =
        matches!(snapshots::keys::kind_of(key), kind::INODE..=kind::RESERVED | kind::XATTR..=kind::INTENT);
    keys::parse_inode(key).filter(|_| is_of_file).map(|file| FileId { ino: whole_of(file.ino), ..file })
}

/// Receives the key of an undecodable record, and the file that needs the record, if that is known.
pub type Report<'a> = dyn Fn(&[u8], Option<FileId>) + 'a;

/// A map without its undecodable records. Their absence proves nothing, so nothing may be freed because of it.
pub struct Decodable<'a> {
    map: &'a dyn OrderedMap,
    report: &'a Report<'a>,
    /// The file of the last extent that was read. A stripe does not know its files.
    reading: Cell<Option<FileId>>,
}

impl<'a> Decodable<'a> {
    /// Calls `report` for each record that it hides.
    #[must_use]
    pub fn new(map: &'a dyn OrderedMap, report: &'a Report<'a>) -> Decodable<'a> {
        Decodable { map, report, reading: Cell::new(None) }
    }

    /// `user` is the file that needs the record, if the key does not tell.
    fn hides(&self, key: &[u8], value: &[u8], user: Option<FileId>) -> bool {
        if snapshots::keys::kind_of(key) == kind::EXTENT {
            self.reading.set(file_of(key));
        }
        let is_hidden = is_undecodable(key, value);
        if is_hidden {
            (self.report)(key, file_of(key).or(user));
        }
        is_hidden
    }
}

impl OrderedMap for Decodable<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let user = self.reading.get().filter(|_| snapshots::keys::kind_of(key) == kind::STRIPE);
        Ok(self.map.get(key)?.filter(|value| !self.hides(key, value, user)))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.map.scan(from, to, &mut |key, value| self.hides(key, value, None) || visit(key, value))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.map.scan_back(from, to, &mut |key, value| self.hides(key, value, None) || visit(key, value))
    }
}
