//! Reads the tier's policies and objects, and the extents of a file with their stripes.

use super::records::{Ages, LastObject, Member, OBJECT, Object, ObjectId, POLICY, Policy};
use crate::keys::{self, PREFIX_BYTES};
use crate::queries::Answer;
use crate::queries::sparse::Part;
use crate::records::{Extent, Record, Source, Stripe};
use map::{MapError, OrderedMap};
use types::{FileId, FsId, Slot};

fn get<R: Record>(map: &dyn OrderedMap, key: &[u8]) -> Result<Option<R>, MapError> {
    map.get(key)?.map(|value| R::decode(&value)).transpose()
}

/// Up to `limit` records of a key range, each with the number that `number` finds in its key.
fn page<N, R: Record>(
    map: &dyn OrderedMap,
    (from, to): (Vec<u8>, Vec<u8>),
    limit: usize,
    number: impl Fn(&[u8]) -> Option<N>,
) -> Result<Vec<(N, R)>, MapError> {
    let mut found = Vec::new();
    map.scan(&from, &to, &mut |key, value| {
        let number = number(key).ok_or_else(|| MapError::Broken("a key is too short".into()));
        found.push(number.and_then(|number| Ok((number, R::decode(value)?))));
        found.len() < limit
    })?;
    found.into_iter().collect()
}

fn number_in(key: &[u8]) -> Option<u32> {
    key.get(PREFIX_BYTES..)?.first_chunk().copied().map(u32::from_be_bytes)
}

/// All policies, including those of filesystems that have been deleted.
///
/// # Errors
/// Those of the map.
pub fn policies(map: &dyn OrderedMap) -> Answer<Vec<(FsId, Policy)>> {
    Ok(page(map, keys::all_of(FsId(0), Slot(0), POLICY), usize::MAX, |key| number_in(key).map(FsId))?)
}

/// An object's record.
///
/// # Errors
/// Those of the map.
pub fn object(map: &dyn OrderedMap, id: ObjectId) -> Answer<Option<Object>> {
    Ok(get(map, &id.key())?)
}

/// Up to `limit` objects of the range of `after`, that follow it.
///
/// # Errors
/// Those of the map.
pub fn objects(map: &dyn OrderedMap, after: ObjectId, limit: usize) -> Answer<Vec<(ObjectId, Object)>> {
    let range = ([&after.key()[..], &[0]].concat(), keys::all_of(FsId(0), after.range, OBJECT).1);
    Ok(page(map, range, limit, |key| number_in(key).map(|number| ObjectId { number, ..after }))?)
}

/// The last object number given out in a range; 0 if there is none.
///
/// # Errors
/// Those of the map.
pub fn last_object(map: &dyn OrderedMap, range: Slot) -> Answer<u32> {
    Ok(get::<LastObject>(map, &LastObject::key(range))?.unwrap_or_default().number)
}

/// What is known of the age of a slot's stripes.
///
/// # Errors
/// Those of the map.
pub fn ages(map: &dyn OrderedMap, slot: Slot) -> Answer<Ages> {
    Ok(get(map, &Ages::key(slot))?.unwrap_or_default())
}

/// The members whose records point to the object, each with whether it is live. Garbage counts, since a read may
/// still be on its way to it.
///
/// # Errors
/// Those of the map.
pub fn contents(
    map: &dyn OrderedMap,
    id: ObjectId,
    object: &Object,
) -> Result<Vec<(Member, bool)>, MapError> {
    let mut found = Vec::new();
    for member in &object.members {
        let live = get::<Stripe>(map, &keys::stripe(object.fs, member.stripe))?;
        let is_live = live.is_some();
        let record = if is_live { live } else { get(map, &keys::garbage(object.fs, member.stripe))? };
        if record.is_some_and(|record| record.object(member.stripe) == Some(id)) {
            found.push((*member, is_live));
        }
    }
    Ok(found)
}

/// Extents in stripes with the records of these, and the offset at which to go on.
pub type FileParts = (Vec<(Part, Stripe)>, Option<u64>);

/// Those that are in stripes among up to `limit` extents of a file that begin at `from` or later.
///
/// # Errors
/// [`types::FsError::Stale`] if the file is gone; those of the map.
pub fn parts(map: &dyn OrderedMap, file: FileId, from: u64, limit: usize) -> Answer<FileParts> {
    let end = crate::queries::inode::inode(map, file)?.size;
    if from >= end {
        return Ok((Vec::new(), None));
    }
    let extents: Vec<(u64, Extent)> = page(map, keys::extents(file, from, end), limit, keys::extent_offset)?;
    let next = extents.get(limit - 1).map(|(offset, _)| offset + 1);
    let mut parts = Vec::new();
    for (offset, extent) in extents {
        let Source::Piece { stripe, piece, within, .. } = extent.source else { continue };
        let record = get::<Stripe>(map, &keys::stripe(file.fs, stripe))?;
        let (Some(record), Ok(length)) = (record, u32::try_from(extent.length)) else {
            return Err(MapError::Broken(format!("an extent does not fit {stripe:?}")).into());
        };
        parts.push((Part { ino: file.ino, offset, length, stripe, piece, within }, record));
    }
    Ok((parts, next))
}
