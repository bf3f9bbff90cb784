//! A chunk in few bytes: what differs from the chunk before it in order.
//!
//! First a byte of flags, whose lowest three bits are the step to the next stripe where that is small, then what they announce.

use super::Located;
use crate::chunk::{ChunkInfo, ChunkKey, Shape, UnitRun};
use types::limits::BLOCK_BYTES;
use types::{GroupId, StripeId};

/// The step to the next stripe follows.
const FAR: u8 = 7;
/// Another group: its number follows, and the whole stripe.
const GROUP: u8 = 1 << 3;
/// The upper bits of the stripe differ: their step follows, and the whole of the lower bits.
const UPPER: u8 = 1 << 4;
/// Another place in the stripe, or another number or choice of cells.
const SCHEME: u8 = 1 << 5;
/// Another length of the stripe.
const LENGTH: u8 = 1 << 6;
/// Not the number of blocks that a chunk of such a stripe has, or a split chunk. Its later runs come last.
const BLOCKS: u8 = 1 << 7;

/// Stripes are numbered within slots, whose number is above these bits.
const LOWER_BITS: u32 = 48;

/// The number after [`BLOCKS`] has the count of later runs above these bits.
const BLOCKS_BITS: u32 = u16::BITS;

/// Before the first chunk of a page, at unit 0.
const NOTHING: ChunkInfo = ChunkInfo {
    key: ChunkKey::FIRST,
    shape: Shape { data: 1, parity: 0, cells: 1, stripe_length: 0 },
    blocks: 0,
};

/// Adds `chunk`, which comes after `before`, or first.
pub(super) fn write(before: Option<&Located>, chunk: &Located, out: &mut Vec<u8>) {
    let (was, was_at) = before.map_or((&NOTHING, 0), |before| (&before.info, before.unit));
    let is = &chunk.info;
    let flags_at = out.len();
    out.push(0);
    let mut flags = 0;
    let mut from = was.key.chunk.stripe.0;
    if was.key.group != is.key.group {
        flags |= GROUP;
        out.extend(is.key.group.0.to_le_bytes());
        from = 0;
    }
    let stripe = is.key.chunk.stripe.0;
    let upper = (stripe >> LOWER_BITS) - (from >> LOWER_BITS);
    if upper > 0 {
        flags |= UPPER;
        put(out, upper);
        from = 0;
    }
    let step = lower(stripe) - lower(from);
    if step < u64::from(FAR) {
        flags |= step as u8;
    } else {
        flags |= FAR;
        put(out, step);
    }
    if (was.key.chunk.index, scheme(&was.shape)) != (is.key.chunk.index, scheme(&is.shape)) {
        flags |= SCHEME;
        out.extend([is.key.chunk.index, is.shape.data, is.shape.parity]);
        put(out, is.shape.cells.into());
    }
    if was.shape.stripe_length != is.shape.stripe_length {
        flags |= LENGTH;
        put(out, is.shape.stripe_length.into());
    }
    if is.blocks != expected(was, &is.shape) || !chunk.later_runs.is_empty() {
        flags |= BLOCKS;
        put(out, u64::from(is.blocks) | ((chunk.later_runs.len() as u64) << BLOCKS_BITS));
    }
    put_unit(out, unit_after(was, was_at), chunk.unit);
    let mut previous = chunk.unit;
    for run in &chunk.later_runs {
        put_unit(out, previous, run.start);
        put(out, run.length);
        previous = run.start;
    }
    out[flags_at] = flags;
}

/// Reads the chunks of a page.
#[derive(Clone)]
pub(super) struct Reader<'a> {
    page: &'a [u8],
    /// Where the next one begins.
    pub(super) at: usize,
    last: Located,
}

impl Reader<'_> {
    pub(super) fn new(page: &[u8]) -> Reader<'_> {
        Reader { page, at: 0, last: Located { info: NOTHING, unit: 0, later_runs: Vec::new() } }
    }

    /// The first chunk that is not before `key`.
    pub(super) fn seek(&mut self, key: &ChunkKey) -> Option<Located> {
        while self.step() {
            if self.last.info.key >= *key {
                return Some(self.last.clone());
            }
        }
        None
    }

    /// Reads the next one into `last`.
    #[inline]
    fn step(&mut self) -> bool {
        if self.at == self.page.len() {
            return false;
        }
        let flags = self.byte();
        let next = unit_after(&self.last.info, self.last.unit);
        let mut stripe = self.last.info.key.chunk.stripe.0;
        if flags & (GROUP | UPPER) > 0 {
            if flags & GROUP > 0 {
                self.last.info.key.group = GroupId(u16::from_le_bytes([self.byte(), self.byte()]));
                stripe = 0;
            }
            if flags & UPPER > 0 {
                stripe = ((stripe >> LOWER_BITS) + self.number()) << LOWER_BITS;
            }
        }
        stripe += if flags & FAR == FAR { self.number() } else { u64::from(flags & FAR) };
        self.last.info.key.chunk.stripe = StripeId(stripe);
        let later_runs = if flags & (SCHEME | LENGTH | BLOCKS) > 0 { self.shape(flags) } else { 0 };
        self.last.unit = self.unit(next);
        self.last.later_runs.clear();
        let mut start = self.last.unit;
        for _ in 0..later_runs {
            start = self.unit(start);
            let length = self.number();
            self.last.later_runs.push(UnitRun { start, length });
        }
        true
    }

    /// Reads what differs in shape, and returns the count of later runs.
    fn shape(&mut self, flags: u8) -> u64 {
        let before = self.last.info;
        if flags & SCHEME > 0 {
            self.last.info.key.chunk.index = self.byte();
            let (data, parity) = (self.byte(), self.byte());
            let cells = self.number() as u32;
            self.last.info.shape = Shape { data, parity, cells, ..before.shape };
        }
        if flags & LENGTH > 0 {
            self.last.info.shape.stripe_length = self.number() as u32;
        }
        let number = match flags & BLOCKS {
            0 => u64::from(expected(&before, &self.last.info.shape)),
            _ => self.number(),
        };
        self.last.info.blocks = number as u16;
        number >> BLOCKS_BITS
    }

    /// Reads what [`put_unit`] wrote.
    #[inline]
    fn unit(&mut self, base: u64) -> u64 {
        let step = self.number();
        base.wrapping_add_signed((step >> 1) as i64 ^ -((step & 1) as i64))
    }

    #[inline]
    fn byte(&mut self) -> u8 {
        let byte = self.page[self.at];
        self.at += 1;
        byte
    }

    #[inline]
    fn number(&mut self) -> u64 {
        let first = self.byte();
        let mut number = u64::from(first & 0x7f);
        let (mut more, mut shift) = (first >= 0x80, 7);
        while more {
            let byte = self.byte();
            number |= u64::from(byte & 0x7f) << shift;
            (more, shift) = (byte >= 0x80, shift + 7);
        }
        number
    }
}

impl Iterator for Reader<'_> {
    type Item = Located;

    #[inline]
    fn next(&mut self) -> Option<Located> {
        self.step().then(|| self.last.clone())
    }
}

fn scheme(shape: &Shape) -> (u8, u8, u32) {
    (shape.data, shape.parity, shape.cells)
}

fn lower(stripe: u64) -> u64 {
    stripe & ((1 << LOWER_BITS) - 1)
}

/// Blocks of a chunk of this shape, as those before it lead to expect.
fn expected(before: &ChunkInfo, shape: &Shape) -> u16 {
    if before.shape == *shape {
        return before.blocks;
    }
    let chunk = match shape.data {
        0 | 1 => shape.stripe_length,
        data => shape.stripe_length.div_ceil(data.into()),
    };
    chunk.div_ceil(BLOCK_BYTES as u32) as u16
}

/// Where a chunk lies if it directly follows this one.
fn unit_after(chunk: &ChunkInfo, unit: u64) -> u64 {
    unit.wrapping_add(u64::from(chunk.blocks) + 1)
}

/// Writes a unit as its signed distance from `base`.
fn put_unit(out: &mut Vec<u8>, base: u64, unit: u64) {
    let step = unit.wrapping_sub(base) as i64;
    put(out, (step << 1 ^ step >> 63) as u64);
}

/// Seven bits a byte, the lowest first; the highest bit says that more follow.
fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}
