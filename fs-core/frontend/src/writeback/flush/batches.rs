//! Packs a file's dirty data into stripes, and groups the extents into batches that fit one command.

use crate::writeback::in_flight::InFlightGuard;
use bytes::Bytes;
use env::aligned::joined;
use namespace::{Changed, Extent, NewStripe, STRIPES_PER_COMMAND};
use std::collections::VecDeque;
use std::sync::Arc;
use types::ByteRange;
use types::limits::INLINE_WRITE_BYTES_MAX;

/// Extents per command; the state machine accepts somewhat more.
pub(super) const EXTENTS_PER_COMMAND: usize = 128;

/// Stripes with the extents that refer to them, to be committed together.
#[derive(Clone, Default)]
pub(super) struct Batch {
    pub(super) stripes: Vec<NewStripe>,
    pub(super) extents: Vec<Extent>,
    /// The file's whole content, instead of extents.
    pub(super) inline: Option<Bytes>,
    /// Held until the command's reply arrives.
    pub(super) laid: Vec<Arc<InFlightGuard>>,
}

impl Batch {
    /// Whether both batches fit in one command.
    fn takes(&self, next: &Batch) -> bool {
        let in_place = self.inline.is_none() && next.inline.is_none();
        in_place
            && self.extents.len() + next.extents.len() <= EXTENTS_PER_COMMAND
            && self.stripes.len() + next.stripes.len() <= STRIPES_PER_COMMAND
    }

    fn append(&mut self, next: Batch) {
        self.stripes.extend(next.stripes);
        self.extents.extend(next.extents);
        self.laid.extend(next.laid);
    }

    /// The stripe of each extent that has one.
    pub(super) fn named_stripes(&self) -> impl Iterator<Item = types::StripeId> {
        self.extents.iter().filter_map(|extent| match extent.source {
            Changed::Stripe { stripe, .. } => Some(stripe),
            Changed::Inline(_) => None,
        })
    }

    /// Bytes stored inline in the metadata until they are destaged.
    pub(super) fn bytes_kept(&self) -> u64 {
        let kept = |extent: &&Extent| matches!(extent.source, Changed::Inline(_));
        self.extents.iter().filter(kept).map(Extent::length).sum()
    }
}

/// Extents that carry the stretches themselves.
pub(super) fn inline_extents(stretches: Vec<(u64, Vec<Bytes>)>) -> Vec<Extent> {
    let mut extents = Vec::new();
    for (offset, runs) in stretches {
        let data = joined(runs);
        for at in (0..data.len()).step_by(INLINE_WRITE_BYTES_MAX) {
            let part = data.slice(at..data.len().min(at + INLINE_WRITE_BYTES_MAX));
            extents.push(Extent { offset: offset + at as u64, source: Changed::Inline(part) });
        }
    }
    extents
}

/// A stripe to write, and the runs of the file that it holds.
pub(super) struct Packed {
    /// The stripe's data, in order.
    pub(super) parts: Vec<Bytes>,
    /// Offset in the file, offset in the stripe, bytes.
    pub(super) runs: Vec<(u64, u32, u32)>,
}

/// Repacks the data of one stripe into stripes of up to `max` bytes.
pub(super) fn shorter(data: &Bytes, runs: Vec<(u64, u32, u32)>, max: usize) -> Vec<Packed> {
    let part = |at: u32, length: u32| data.slice(at as usize..(at + length) as usize);
    let stretches = runs.into_iter().map(|(offset, at, length)| (offset, vec![part(at, length)]));
    pack(stretches.collect(), max)
}

/// Packs stretches consecutively into stripes of up to `max` bytes.
pub(super) fn pack(stretches: Vec<(u64, Vec<Bytes>)>, max: usize) -> Vec<Packed> {
    let mut stripes = Vec::new();
    let mut parts: Vec<Bytes> = Vec::new();
    let mut runs: Vec<(u64, u32, u32)> = Vec::new();
    let mut filled = 0usize;
    let mut close = |parts: &mut Vec<Bytes>, runs: &mut Vec<_>, filled: &mut usize| {
        if !parts.is_empty() {
            stripes.push(Packed { parts: std::mem::take(parts), runs: std::mem::take(runs) });
            *filled = 0;
        }
    };
    for (offset, buffers) in stretches {
        let mut at = offset;
        for mut buffer in buffers {
            while !buffer.is_empty() {
                if filled == max {
                    close(&mut parts, &mut runs, &mut filled);
                }
                let part = buffer.split_to(buffer.len().min(max - filled));
                // A stripe is at most 16 MiB long.
                let (within, length) = (filled as u32, part.len() as u32);
                match runs.last_mut() {
                    Some((start, _, bytes)) if *start + u64::from(*bytes) == at => *bytes += length,
                    _ => runs.push((at, within, length)),
                }
                at += u64::from(length);
                filled += part.len();
                parts.push(part);
            }
        }
    }
    close(&mut parts, &mut runs, &mut filled);
    stripes
}

/// Sorts batches by file offset and merges them into as few commands as the limits allow. Each of `writes` that
/// fits one command is in one, so that a crash leaves all of it or nothing.
pub(super) fn in_commands(mut batches: VecDeque<Batch>, writes: &[ByteRange]) -> VecDeque<Batch> {
    // Stripe writes finish in any order, but a crash must leave only a prefix of each append.
    batches.make_contiguous().sort_by_key(|batch| batch.extents.first().map(|extent| extent.offset));
    let mut joined: VecDeque<Batch> = VecDeque::new();
    for batch in batches {
        if let Some(full) = joined.pop_back_if(|last| !last.takes(&batch)) {
            let end = full.extents.last().map_or(0, |extent| extent.offset + extent.length());
            let unfinished = writes.iter().filter(|write| write.end > end).map(|write| write.offset).min();
            match full.split(unfinished.unwrap_or(end)) {
                Ok((before, after)) => joined.extend([before, after]),
                Err(full) => joined.push_back(full),
            }
        }
        match joined.back_mut() {
            Some(last) if last.takes(&batch) => last.append(batch),
            _ => joined.push_back(batch),
        }
    }
    joined
}

pub(super) fn batches_of(new: &NewStripe, laid: Arc<InFlightGuard>, runs: &[(u64, u32, u32)]) -> Vec<Batch> {
    let stripe = new.stripe;
    let extent = |&(offset, at, length): &(u64, u32, u32)| Extent {
        offset,
        source: Changed::Stripe { stripe, at, length },
    };
    let batch = |(i, runs): (usize, &[_])| Batch {
        stripes: if i == 0 { vec![new.clone()] } else { Vec::new() },
        extents: runs.iter().map(extent).collect(),
        inline: None,
        laid: vec![laid.clone()],
    };
    runs.chunks(EXTENTS_PER_COMMAND).enumerate().map(batch).collect()
}

impl Batch {
    /// Splits the batch at file offset `at`. Returns it unchanged as the error if either half would be empty.
    pub(super) fn split(self, at: u64) -> Result<(Batch, Batch), Batch> {
        let begins = |extent: &Extent| extent.offset < at;
        let ends = |extent: &Extent| extent.offset + extent.length() > at;
        if !self.extents.iter().any(begins) || !self.extents.iter().any(ends) {
            return Err(self);
        }
        let mut before = Batch { laid: self.laid.clone(), ..Batch::default() };
        let mut after = Batch { laid: self.laid, ..Batch::default() };
        for extent in self.extents {
            if !ends(&extent) {
                before.extents.push(extent);
            } else if !begins(&extent) {
                after.extents.push(extent);
            } else {
                let (left, right) = cut(extent, at);
                before.extents.push(left);
                after.extents.push(right);
            }
        }
        let used = |extents: &[Extent], new: &NewStripe| {
            extents.iter().any(|e| matches!(e.source, Changed::Stripe { stripe, .. } if stripe == new.stripe))
        };
        for new in self.stripes {
            if used(&before.extents, &new) { before.stripes.push(new) } else { after.stripes.push(new) }
        }
        Ok((before, after))
    }
}

fn cut(extent: Extent, at: u64) -> (Extent, Extent) {
    let left = at - extent.offset;
    let (first, second) = match extent.source {
        Changed::Inline(mut bytes) => {
            let rest = bytes.split_off(crate::writeback::dirty::position(left));
            (Changed::Inline(bytes), Changed::Inline(rest))
        }
        Changed::Stripe { stripe, at, length } => {
            // `at` lies inside the extent, which is shorter than 2^32 bytes.
            let left = left as u32;
            (
                Changed::Stripe { stripe, at, length: left },
                Changed::Stripe { stripe, at: at + left, length: length - left },
            )
        }
    };
    (Extent { offset: extent.offset, source: first }, Extent { offset: at, source: second })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::{GroupId, StripeId};

    proptest! {
        #[test]
        fn packing_keeps_every_byte_in_its_place(
            lengths in prop::collection::vec((1usize..40, 0u64..5), 1..20), max in 1usize..64,
        ) {
            let (mut stretches, mut at) = (Vec::new(), 0);
            for (length, gap) in lengths {
                at += gap + 1;
                let data: Vec<u8> = (at..at + length as u64).map(|i| i as u8).collect();
                stretches.push((at, vec![Bytes::from(data)]));
                at += length as u64;
            }
            let total: usize = stretches.iter().map(|(_, runs)| runs[0].len()).sum();
            let mut seen = 0;
            for packed in pack(stretches, max) {
                let data = joined(packed.parts);
                prop_assert!(data.len() <= max);
                for (offset, within, length) in packed.runs {
                    for i in 0..length {
                        prop_assert_eq!(data[(within + i) as usize], (offset + u64::from(i)) as u8);
                    }
                    seen += length as usize;
                }
            }
            prop_assert_eq!(seen, total);
        }

        #[test]
        fn commands_carry_all_extents_in_order_and_are_full(
            extents in prop::collection::vec((1usize..EXTENTS_PER_COMMAND, any::<bool>()), 1..60), turn in 0usize..60,
        ) {
            let mut end = 0;
            let mut extent = || {
                end += 1;
                Extent { offset: end - 1, source: Changed::Inline(Bytes::from_static(b"x")) }
            };
            let stripe = |id| NewStripe {
                stripe: StripeId(id), group: GroupId(0), data_chunks: 1, parity_chunks: 0, cells: 1, length: 1,
                encoding: None,
            };
            let batch = |(id, (extents, begins)): (usize, &(usize, bool))| Batch {
                stripes: if *begins { vec![stripe(id as u64)] } else { Vec::new() },
                extents: (0..*extents).map(|_| extent()).collect(),
                ..Batch::default()
            };
            let mut batches: VecDeque<Batch> = extents.iter().enumerate().map(batch).collect();
            let most = batches.len();
            batches.rotate_left(turn % most);
            let commands = in_commands(batches, &[]);
            let offsets = commands.iter().flat_map(|batch| &batch.extents).map(|extent| extent.offset);
            prop_assert!(offsets.eq(0..end));
            let stripes = commands.iter().map(|batch| batch.stripes.len());
            prop_assert_eq!(stripes.clone().sum::<usize>(), extents.iter().filter(|(_, begins)| *begins).count());
            prop_assert!(stripes.max() <= Some(STRIPES_PER_COMMAND));
            for (one, next) in commands.iter().zip(commands.iter().skip(1)) {
                prop_assert!(one.extents.len() <= EXTENTS_PER_COMMAND && !one.takes(next));
            }
        }
    }
}
