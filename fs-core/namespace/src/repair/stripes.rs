//! A stripe, its pieces, and the extents that refer to them.
//!
//! Pieces and the stripe's sums change in one step, since the stripe is freed when its count of pieces reaches zero.

use super::Location;
use super::census::{Uses, extent_at};
use super::planner::{Done, Planner, each, exists, intact, record};
use super::records::OBJECT;
use crate::inodes::has_any;
use crate::keys::{self, kind};
use crate::queries::QueryError;
use crate::queries::accounts::filesystems_in;
use crate::records::{Extent, Piece, Record, Source, Stripe};
use crate::snapshots::keys::{body, parse_copy};
use crate::snapshots::records::Preserved;
use crate::tier::records::{Object, ObjectId, ObjectState, TIERED_GROUP};
use map::MapError;
use std::collections::{BTreeMap, BTreeSet};
use types::{FsId, InodeId, Slot, StripeId};

/// The most pieces that one step changes. Each may also get a quarantine key.
const PIECES_MAX: usize = 128;

/// By their offset in the stripe. `None`: the record does not decode.
type Pieces = BTreeMap<u32, Option<Piece>>;

fn piece_range(fs: FsId, stripe: StripeId) -> (Vec<u8>, Vec<u8>) {
    (keys::piece(fs, stripe, 0), keys::piece(fs, stripe, u32::MAX))
}

/// The number of pieces, and their bytes.
fn sums(pieces: &Pieces) -> (u32, u32) {
    pieces
        .values()
        .flatten()
        .fold((0u32, 0u32), |(count, live), it| (count + 1, live.saturating_add(it.length)))
}

/// `stored` after the first changes that make it `wanted`, and the offsets of these changes.
fn approach(stored: &Pieces, wanted: &Pieces) -> (Pieces, Vec<u32>) {
    let all: BTreeSet<u32> = stored.keys().chain(wanted.keys()).copied().collect();
    let changed: Vec<u32> =
        all.into_iter().filter(|at| stored.get(at) != wanted.get(at)).take(PIECES_MAX).collect();
    let mut result = stored.clone();
    for at in &changed {
        result.remove(at);
        result.extend(wanted.get(at).map(|piece| (*at, piece.clone())));
    }
    (result, changed)
}

impl Planner<'_> {
    /// The filesystems that have a record in a slot.
    pub(super) fn filesystems_of(&self, slot: Slot) -> Result<Vec<FsId>, MapError> {
        filesystems_in(self.stored, slot).map_err(|error| match error {
            QueryError::Map(error) => error,
            QueryError::Fs(error) => MapError::Away(error.to_string()),
        })
    }

    /// The filesystem that has the stripe's record, or else its pieces.
    fn owner(&self, stripe: StripeId) -> Result<Option<FsId>, MapError> {
        let mut other = None;
        for fs in self.filesystems_of(InodeId(stripe.0).slot())? {
            if self.stored.get(&keys::stripe(fs, stripe))?.is_some() {
                return Ok(Some(fs));
            }
            let (from, to) = piece_range(fs, stripe);
            if self.stored.get(&keys::garbage(fs, stripe))?.is_some() || has_any(self.stored, &from, &to)? {
                other = Some(fs);
            }
        }
        Ok(other)
    }

    pub(super) fn stripe(&self, stripe: StripeId) -> Done {
        let (id, unused) = (InodeId(stripe.0), Uses::default());
        let uses = self.census.uses.get(&stripe).unwrap_or(&unused);
        let Some(fs) = self.owner(stripe)? else { return self.give_up(None, stripe, uses) };
        if !exists(self.stored, fs)? {
            return Ok(());
        }
        let (live, garbage) = (keys::stripe(fs, stripe), keys::garbage(fs, stripe));
        let has_record = self.stored.get(&live)?.is_some();
        for key in [&garbage, &keys::buried(stripe)] {
            if has_record && self.stored.get(key)?.is_some() {
                let what = format!("keep the live stripe {id} from being freed");
                return self.in_place(fs, what).replace(key, None)?.depend_on(&live)?.push();
            }
        }
        if !self.census.is_sure(fs) || !self.census.is_sure_of_clones() {
            return Ok(());
        }
        let mut stored = Pieces::new();
        each(self.stored, piece_range(fs, stripe), |key, value| {
            let at = body(key).and_then(|it| it.get(6..)).and_then(|it| <[u8; 4]>::try_from(it).ok());
            stored.extend(at.map(|at| (u32::from_be_bytes(at), Piece::decode(value).ok())));
            Ok(())
        })?;
        let key = if has_record { &live } else { &garbage };
        match intact::<Stripe>(self.stored, key)? {
            Some(record) => self.count_pieces(fs, stripe, record, &stored, uses),
            None if uses.pieces.is_empty() => {
                let what =
                    format!("remove the records of stripe {id}, which no file uses; its chunks are freed");
                let mut draft = self.in_place(fs, what);
                for at in stored.keys().take(PIECES_MAX) {
                    draft = draft.replace(&keys::piece(fs, stripe, *at), None)?;
                }
                if stored.len() <= PIECES_MAX {
                    draft = draft.replace(key, None)?;
                }
                draft.lossy(true).lowers(vec![1]).push()
            }
            None => match self.find(fs, stripe)? {
                Location::Found(record) => self.count_pieces(fs, stripe, record, &stored, uses),
                Location::Nowhere => self.give_up(Some(fs), stripe, uses),
                Location::Unknown => Ok(()),
            },
        }
    }

    /// Looks for the data of a stripe that has lost its record.
    fn find(&self, fs: FsId, stripe: StripeId) -> Result<Location, MapError> {
        // Only the record says how the data are compressed, and has the salt of their encryption.
        if self.stored.get(&crate::encoding::settings_key(fs))?.is_some() {
            return Ok(Location::Nowhere);
        }
        let mut found = None;
        each(self.stored, keys::all_of(FsId(0), ObjectId::range_of(stripe), OBJECT), |key, value| {
            let object = Object::decode(value)?;
            if let Some(member) = object.members.iter().find(|it| it.stripe == stripe)
                && let Some(number) = body(key).and_then(|it| <[u8; 4]>::try_from(it).ok())
                && object.state == ObjectState::Stored
            {
                found = Some(Stripe {
                    group: TIERED_GROUP,
                    data_chunks: 0,
                    parity_chunks: 0,
                    cells: u32::from_be_bytes(number),
                    length: member.length,
                    pieces: 0,
                    live: 0,
                    encoding: None,
                });
            }
            Ok(())
        })?;
        Ok(found.map_or_else(|| (self.locate)(stripe), Location::Found))
    }

    /// Makes the extents in a stripe that cannot be read any more say so, also in snapshots and clones.
    fn give_up(&self, owner: Option<FsId>, stripe: StripeId, uses: &Uses) -> Done {
        for key in &uses.keys {
            let live = if keys::parse_kind(key).is_some_and(|(_, of)| of == kind::EXTENT) {
                Some(key.clone())
            } else {
                parse_copy(key).map(|(live, _)| live)
            };
            let Some((file, offset)) = live.as_deref().and_then(extent_at) else { continue };
            if !exists(self.stored, file.fs)? {
                continue;
            }
            let is_live = live.as_ref() == Some(key);
            let old = match is_live {
                true => self.stored.get(key)?,
                false => record::<Preserved>(self.stored, key)?.and_then(|it| it.value),
            };
            let Some(Extent { length, .. }) = old.map(|it| Extent::decode(&it)).transpose()? else {
                continue;
            };
            let missing = Extent { length, source: Source::Missing }.encode();
            let value = if is_live { missing } else { Preserved { held: 0, value: Some(missing) }.encode() };
            let then = format!(
                "{length} bytes at {offset} of inode {file} cannot be read without the record of stripe {}, \
                 whose chunks or share of an object are freed",
                InodeId(stripe.0)
            );
            let draft = self.quarantine(key, Some(value), &then)?.about(file);
            draft.depend_on(&keys::stripe(owner.unwrap_or(file.fs), stripe))?.lossy(true).push()?;
        }
        Ok(())
    }

    /// First raises all that is too low. A later pass lowers the rest.
    fn count_pieces(&self, fs: FsId, stripe: StripeId, record: Stripe, stored: &Pieces, uses: &Uses) -> Done {
        let mut needed = BTreeMap::<u32, Piece>::new();
        for (&(user, at), &(count, end)) in &uses.pieces {
            let Some(end) = u32::try_from(end).ok().filter(|end| at.saturating_add(*end) <= record.length)
            else {
                return Ok(());
            };
            let piece = needed.entry(at).or_insert(Piece { length: 0, references: 1 });
            piece.length = piece.length.max(end);
            // A clone's extents are not counted, but keep their piece.
            if user == fs {
                piece.references = count;
            }
        }
        let mut raised: Pieces =
            stored.iter().filter(|it| it.1.is_some()).map(|(at, it)| (*at, it.clone())).collect();
        let mut exact = Pieces::new();
        for (&at, &Piece { length: end, references }) in &needed {
            let old = stored.get(&at).cloned().flatten().unwrap_or(Piece { length: 0, references: 0 });
            let next = needed.range(at..).nth(1).map_or(record.length, |(next, _)| *next);
            raised.insert(
                at,
                Some(Piece { length: old.length.max(end), references: old.references.max(references) }),
            );
            exact.insert(at, Some(Piece { length: old.length.min(next - at).max(end), references }));
        }
        let (live, garbage) = (keys::stripe(fs, stripe), keys::garbage(fs, stripe));
        let is_live = intact::<Stripe>(self.stored, &live)?.is_some();
        let (more, less) = (approach(stored, &raised), approach(stored, &exact));
        let (count, bytes) = sums(&more.0);
        let raises = !needed.is_empty()
            && (!is_live
                || !more.1.is_empty()
                || count > record.pieces
                || (less.1.is_empty() && bytes > record.live));
        let ((pieces, changed), (count, bytes)) = match raises {
            true => (more, (count.max(record.pieces), bytes.max(record.live))),
            false => {
                let sums = sums(&less.0);
                (less, sums)
            }
        };
        let right = Stripe { pieces: count, live: bytes, ..record.clone() };
        let stays = raises || !pieces.is_empty();
        if changed.is_empty() && right == record && stays == is_live {
            return Ok(());
        }
        let id = InodeId(stripe.0);
        let frees = !raises && (!stays || changed.iter().any(|at| !pieces.contains_key(at)));
        let what = match (raises, frees) {
            (true, _) => format!("restore the records and raise the counts of stripe {id}"),
            (false, false) => format!("lower the counts of stripe {id}"),
            (false, true) => {
                format!(
                    "free the data of stripe {id} that no file refers to, although a quarantined record may"
                )
            }
        };
        let mut draft = self.in_place(fs, what).lossy(frees);
        draft = match (stays, is_live) {
            (true, true) => draft.put(&live, &right)?,
            (true, false) if needed.is_empty() => draft.put(&garbage, &right)?.depend_on(&live)?,
            (true, false) => {
                // A tombstone since the view means that the chunks are being freed.
                let draft = draft.depend_on(&keys::buried(stripe))?;
                draft.replace(&live, Some(right.encode()))?.set(&garbage, None)?
            }
            (false, _) => draft.put(&garbage, &right)?.set(&live, None)?,
        };
        // Never all zero, so that every such step needs two passes.
        let mut excess =
            vec![1, record.pieces.saturating_sub(count).into(), record.live.saturating_sub(bytes).into()];
        for at in changed {
            let (key, value) = (keys::piece(fs, stripe, at), pieces.get(&at).cloned().flatten());
            let references = |it: Option<&Piece>| u64::from(it.map_or(0, |it| it.references));
            let old = stored.get(&at).and_then(Option::as_ref);
            excess.extend([at.into(), references(old).saturating_sub(references(value.as_ref()))]);
            let value = value.map(|it| it.encode());
            draft = if old.is_some() { draft.set(&key, value)? } else { draft.replace(&key, value)? };
        }
        if raises { draft.push() } else { draft.lowers(excess).push() }
    }
}
