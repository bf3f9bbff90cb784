//! The object tier (`docs/formats/tier.md`): its records, and that each tiered stripe is in a stored object.
//!
//! The object stores are not asked.

use crate::damage::Kind;
use crate::keys::Key;
use crate::records::{Record, Stripe, decode};
use crate::walk::Walk;
use serde::Deserialize;
use types::{FsId, InodeId, StripeId};

const POLICY: u8 = 0xc0;
const LAST_OBJECT: u8 = 0xc1;
const OBJECT: u8 = 0xc2;
const AGES: u8 = 0xc3;
const SLOTS_PER_RANGE: u16 = 4096;

#[derive(Deserialize)]
struct Policy {
    _store_age_percent_and_capacity: (String, Option<u64>, u8, u64),
}

#[derive(Deserialize)]
struct LastObject {
    number: u32,
}

#[derive(Deserialize)]
struct Object {
    fs: u32,
    _store_nonce_and_time: (String, [u8; 16], i64),
    state: State,
    /// Stripes and their stored lengths.
    members: Vec<(u64, u32)>,
}

#[derive(Deserialize, PartialEq)]
enum State {
    Uploading,
    Stored,
    Emptied,
    Abandoned,
}

#[derive(Deserialize)]
struct Ages {
    _marks: Vec<(u64, i64)>,
}

impl Record for Policy {}
impl Record for LastObject {}
impl Record for Object {}
impl Record for Ages {}

pub(crate) fn is_tiered(record: &Stripe) -> bool {
    (record.group, record.data_chunks, record.parity_chunks) == (u16::MAX, 0, 0)
}

impl Walk<'_> {
    /// `None` also if it cannot be read, which the pass reports when it comes to it.
    fn tier_record<R: Record>(&self, slot: u16, kind: u8, body: &[u8]) -> Option<R> {
        let range = slot - slot % SLOTS_PER_RANGE;
        let key = [&range.to_be_bytes()[..], &[0; 8], &[kind], body, &[0xff; 4]].concat();
        decode(&self.view.get(&key).ok()??).ok()
    }

    /// Checks a record of the tier; false for any other.
    pub(crate) fn of_tier(&mut self, raw: &[u8], key: Key<'_>, value: &[u8]) -> bool {
        if !(POLICY..=AGES).contains(&key.kind) {
            return false;
        }
        let is_placed = key.fs == FsId(0) && (key.kind == AGES || key.slot.0.is_multiple_of(SLOTS_PER_RANGE));
        match (is_placed, key.kind, key.body) {
            (true, POLICY, [_, _, _, _]) => drop(self.read::<Policy>(raw, value)),
            (true, LAST_OBJECT, []) => drop(self.read::<LastObject>(raw, value)),
            (true, AGES, []) => drop(self.read::<Ages>(raw, value)),
            (true, OBJECT, &[a, b, c, d]) => {
                let last = self.tier_record::<LastObject>(key.slot.0, LAST_OBJECT, &[]);
                if last.is_none_or(|last| last.number < u32::from_be_bytes([a, b, c, d])) {
                    self.unreadable(raw, "its object number was not given out");
                }
                let _ = self.read::<Object>(raw, value);
            }
            _ => self.unreadable(raw, "its key is none of the object tier's"),
        }
        true
    }

    /// A live stripe whose record names an object.
    pub(crate) fn tiered_stripe(&mut self, fs: FsId, stripe: StripeId, record: &Stripe) {
        // Its former chunks may still wait to be freed.
        self.chunks.garbage(stripe);
        let id = InodeId(stripe.0);
        let object = self.tier_record::<Object>(id.slot().0, OBJECT, &record.cells.to_be_bytes());
        let holds_it = |object: Object| {
            let member = (stripe.0, record.stored_length());
            object.fs == fs.0 && object.state == State::Stored && object.members.contains(&member)
        };
        if !object.is_some_and(holds_it) {
            self.findings.add(Kind::Stripe, None, || {
                format!(
                    "stripe {id} of filesystem {} is in object {}, which does not hold it",
                    fs.0, record.cells
                )
            });
        }
    }
}
