//! Memory for transfers with drives: what is large is in huge pages, and used again and again.
//!
//! A drive is told of each run of physical memory by itself, and takes so many of them at once: a megabyte is 256 runs where it is in
//! pages of 4 KiB, and one or two in huge pages. And to get pages from the kernel and zero them costs more than to read them from a
//! drive's memory.

use crate::share::budget;
use parking_lot::Mutex;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous};
use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::ptr::{self, NonNull};
use std::thread;
use std::time::Duration;
use types::limits::BLOCK_BYTES;

/// The step of the sizes that are kept; what is smaller comes from the allocator.
pub(crate) const STEP: usize = 128 << 10;
/// Sizes there are, up to what a stripe of four chunks has.
const SIZES: usize = 32;
/// What is got from the kernel at once, and cut into pieces of one size.
const SLAB_BYTES: usize = 8 << 20;
/// On most machines, and a multiple of it on few.
const HUGE_PAGE: usize = 2 << 20;
/// What stays here though nobody uses it. The rest goes back to the kernel when nobody has used it for so long.
const FREE_BYTES_KEPT: usize = 32 << 20;
const UNUSED_MS: usize = 5000;

static POOL: Mutex<Pool> = Mutex::new(Pool::new());
/// Not from `parking_lot`, which may hand a lock to a waiting thread that a forked child does not have.
static TRIMMING: std::sync::Mutex<()> = std::sync::Mutex::new(());

/// Keeps the background thread out of the buffer pool, so that a forked child finds the pool unlocked.
pub fn pause_trimming() -> std::sync::MutexGuard<'static, ()> {
    TRIMMING.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

struct Pool {
    sizes: [Pieces; SIZES],
    /// Slabs for which the kernel has no memory, until they are used again.
    empty: Vec<Piece>,
    /// Of all free pieces together that have memory.
    free_bytes: usize,
    /// The fewest of them since somebody looked.
    least: usize,
    /// Whether somebody looks after what is free.
    is_watched: bool,
}

/// All pieces of one size.
struct Pieces {
    /// Those that nobody uses, and whether they have memory. The first are lent first, so that whole slabs become free.
    free: BTreeMap<Piece, bool>,
    slabs: Vec<Piece>,
}

/// Where it starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Piece(NonNull<u8>);

// SAFETY: whoever has it owns the memory behind it alone.
unsafe impl Send for Piece {}
// SAFETY: it is only a place.
unsafe impl Sync for Piece {}

impl Pieces {
    /// Takes a slab out of which nobody uses a piece, if there is one. And how much memory its pieces have.
    fn take_slab(&mut self, length: usize) -> Option<(Piece, usize)> {
        let Pieces { free, slabs } = self;
        if free.len() < SLAB_BYTES / length {
            return None;
        }
        let is_free = |slab: &Piece| pieces(*slab, length).all(|piece| free.contains_key(&piece));
        let slab = slabs.swap_remove(slabs.iter().position(is_free)?);
        let with_memory = pieces(slab, length).filter_map(|piece| free.remove(&piece)).filter(|has| *has);
        Some((slab, with_memory.count() * length))
    }

    /// Takes out the last free piece that has memory.
    fn take_last(&mut self) -> Option<Piece> {
        let last = self.free.iter().rev().find_map(|(piece, has_memory)| has_memory.then_some(*piece))?;
        self.free.remove(&last);
        Some(last)
    }
}

impl Pool {
    const fn new() -> Pool {
        let sizes = [const { Pieces { free: BTreeMap::new(), slabs: Vec::new() } }; SIZES];
        Pool { sizes, empty: Vec::new(), free_bytes: 0, least: 0, is_watched: false }
    }

    /// A piece of the size at this place, with whatever it was used for.
    fn lend(&mut self, at: usize) -> Piece {
        let length = size(at);
        if self.sizes[at].free.is_empty() {
            let slab = self.take_slab().or_else(|| self.empty.pop()).unwrap_or_else(slab);
            self.sizes[at].slabs.push(slab);
            self.sizes[at].free.extend(pieces(slab, length).map(|piece| (piece, true)));
            self.free_bytes += SLAB_BYTES / length * length;
        }
        let Some((piece, has_memory)) = self.sizes[at].free.pop_first() else {
            unreachable!("a slab has pieces of each size")
        };
        self.free_bytes -= if has_memory { length } else { 0 };
        self.least = self.least.min(self.free_bytes);
        piece
    }

    fn give_back(&mut self, at: usize, piece: Piece) {
        self.sizes[at].free.insert(piece, true);
        self.free_bytes += size(at);
    }

    /// Takes out a slab of which nobody uses anything.
    fn take_slab(&mut self) -> Option<Piece> {
        let found = (0..SIZES).find_map(|at| self.sizes[at].take_slab(size(at)));
        let (slab, with_memory) = found?;
        self.free_bytes -= with_memory;
        Some(slab)
    }

    /// Takes out what nobody has used since the last look, beyond what stays: whole slabs, and where there are none any more single pieces,
    /// each with the place of its size.
    fn take_unused(&mut self) -> (Vec<Piece>, Vec<(usize, Piece)>) {
        let stays = self.free_bytes - self.least.saturating_sub(budget(FREE_BYTES_KEPT));
        let (mut slabs, mut single) = (Vec::new(), Vec::new());
        while self.free_bytes >= stays + SLAB_BYTES
            && let Some(slab) = self.take_slab()
        {
            slabs.push(slab);
        }
        for at in 0..SIZES {
            while self.free_bytes >= stays + SLAB_BYTES
                && let Some(piece) = self.sizes[at].take_last()
            {
                self.free_bytes -= size(at);
                single.push((at, piece));
            }
        }
        self.least = self.free_bytes;
        (slabs, single)
    }

    /// Puts back what was taken out.
    fn put_without_memory(&mut self, slabs: Vec<Piece>, single: Vec<(usize, Piece)>) {
        self.empty.extend(slabs);
        for (at, piece) in single {
            self.sizes[at].free.insert(piece, false);
        }
    }
}

/// Gives back to the kernel what is free for long, as long as there is more than what stays.
fn watch() {
    loop {
        // What somebody needs in this time stays.
        thread::sleep(Duration::from_millis(budget(UNUSED_MS) as u64));
        let _trimming = pause_trimming();
        let (slabs, single) = POOL.lock().take_unused();
        slabs.iter().for_each(|slab| forget(*slab, SLAB_BYTES));
        single.iter().for_each(|(at, piece)| forget(*piece, size(*at)));
        let mut pool = POOL.lock();
        pool.put_without_memory(slabs, single);
        if pool.free_bytes < budget(FREE_BYTES_KEPT) + SLAB_BYTES {
            pool.is_watched = false;
            return;
        }
    }
}

/// Lets the kernel have the memory of what is in no list.
fn forget(piece: Piece, length: usize) {
    // Where that fails, it is used as it is.
    // SAFETY: the whole range is mapped, and nobody else has it.
    let _ = unsafe { madvise(piece.0.as_ptr().cast(), length, Advice::LinuxDontNeed) };
}

/// The pieces of a slab. What is left over is never touched.
fn pieces(slab: Piece, length: usize) -> impl Iterator<Item = Piece> {
    // SAFETY: each is within the slab.
    (0..SLAB_BYTES / length).map(move |number| Piece(unsafe { slab.0.add(number * length) }))
}

/// Fresh memory, for ever.
fn slab() -> Piece {
    // Not every kernel puts it on the boundary of a huge page: of what is beside it nothing is ever touched.
    let mapped = SLAB_BYTES + HUGE_PAGE;
    // SAFETY: a new mapping, where the kernel has room.
    let start = unsafe {
        mmap_anonymous(ptr::null_mut(), mapped, ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE)
    };
    let start = start.ok().and_then(|start| NonNull::new(start.cast::<u8>()));
    let Some(start) = start else { handle_alloc_error(layout(mapped)) };
    // SAFETY: less than a huge page further there is as much as a slab.
    let slab = unsafe { start.add(start.align_offset(HUGE_PAGE)) };
    // Where there are no huge pages, others do.
    // SAFETY: the whole range is mapped, and nobody uses it.
    let _ = unsafe { madvise(slab.as_ptr().cast(), SLAB_BYTES, Advice::LinuxHugepage) };
    Piece(slab)
}

#[expect(
    clippy::expect_used,
    reason = "fails only for lengths near isize::MAX, which no caller has memory for"
)]
fn layout(length: usize) -> Layout {
    Layout::from_size_align(length, BLOCK_BYTES).expect("a length that memory can hold")
}

/// At which place the size is that this length needs; none where it is not kept.
fn place(length: usize) -> Option<usize> {
    (length >= STEP).then(|| length.div_ceil(STEP) - 1).filter(|at| *at < SIZES)
}

/// The size at this place.
fn size(at: usize) -> usize {
    (at + 1) * STEP
}

/// Initialised memory on a 4 KiB boundary.
pub(crate) struct Memory {
    start: Piece,
    /// More than 0.
    length: usize,
}

impl Memory {
    /// At least `length` bytes, which is more than 0, of any values.
    pub(crate) fn get(length: usize) -> Memory {
        if let Some(at) = place(length) {
            return Memory { start: POOL.lock().lend(at), length: size(at) };
        }
        let layout = layout(length);
        // SAFETY: the layout has a size above zero.
        let start = unsafe { alloc_zeroed(layout) };
        match NonNull::new(start) {
            Some(start) => Memory { start: Piece(start), length },
            None => handle_alloc_error(layout),
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        let Some(at) = place(self.length) else {
            // SAFETY: allocated in `get` with this very layout, and freed once.
            return unsafe { dealloc(self.start.0.as_ptr(), layout(self.length)) };
        };
        let mut pool = POOL.lock();
        pool.give_back(at, self.start);
        if pool.free_bytes >= budget(FREE_BYTES_KEPT) + SLAB_BYTES && !pool.is_watched {
            pool.least = pool.free_bytes;
            // Without a thread it stays, until there is one.
            pool.is_watched = crate::threads::spawn("memory", watch).is_ok();
        }
    }
}

impl Deref for Memory {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: so many initialised bytes are its own.
        unsafe { std::slice::from_raw_parts(self.start.0.as_ptr(), self.length) }
    }
}

impl DerefMut for Memory {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.start.0.as_ptr(), self.length) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_used_again_and_each_has_its_own() {
        // Nobody else here asks for this size.
        let length = 5 * STEP;
        let count = 4 * (SLAB_BYTES / length);
        let mut all: Vec<Memory> = (0..count).map(|less| Memory::get(length - less)).collect();
        for (number, memory) in all.iter_mut().enumerate() {
            assert_eq!((memory.len(), memory.as_ptr().align_offset(BLOCK_BYTES)), (length, 0));
            memory.fill(number as u8);
        }
        for (number, memory) in all.iter().enumerate() {
            assert!(memory.iter().all(|byte| *byte == number as u8));
        }
        let places: Vec<Piece> = all.iter().map(|memory| memory.start).collect();
        drop(all);
        let again: Vec<Memory> = (0..count).map(|_| Memory::get(length)).collect();
        assert!(again.iter().all(|memory| places.contains(&memory.start)));
    }

    /// Eight pieces are a slab.
    const AT: usize = 7;

    /// What is counted is what is there.
    fn check(pool: &Pool) {
        let with_memory =
            |(at, pieces): (usize, &Pieces)| pieces.free.values().filter(|has| **has).count() * size(at);
        assert_eq!(pool.free_bytes, pool.sizes.iter().enumerate().map(with_memory).sum::<usize>());
    }

    #[test]
    fn what_nobody_has_used_for_long_is_taken_out_and_whole_slabs_first() {
        let mut pool = Pool::new();
        let lent: Vec<Piece> = (0..80).map(|_| pool.lend(AT)).collect();
        assert_eq!((pool.sizes[AT].slabs.len(), pool.free_bytes), (10, 0));
        lent[1..].iter().for_each(|piece| pool.give_back(AT, *piece));
        assert_eq!(pool.take_unused(), (Vec::new(), Vec::new()), "all were used since the last look");
        let (slabs, single) = pool.take_unused();
        assert!(single.is_empty() && !slabs.contains(&lent[0]), "one of its pieces is in use");
        // 79 MiB were free, of which 32 stay.
        assert_eq!((slabs.len(), pool.free_bytes >> 20), (5, 39));
        check(&pool);
    }

    #[test]
    fn of_slabs_that_are_used_in_part_pieces_are_taken_out_and_come_back_without_memory() {
        let mut pool = Pool::new();
        let lent: Vec<Piece> = (0..80).map(|_| pool.lend(AT)).collect();
        let (used, free): (Vec<_>, Vec<_>) = lent.iter().enumerate().partition(|(number, _)| number % 8 == 0);
        free.iter().for_each(|(_, piece)| pool.give_back(AT, **piece));
        pool.take_unused();
        let (slabs, single) = pool.take_unused();
        assert_eq!((slabs.len(), single.len(), pool.free_bytes >> 20), (0, 31, 39));
        pool.put_without_memory(slabs, single);
        check(&pool);
        let again: Vec<Piece> = (0..70).map(|_| pool.lend(AT)).collect();
        assert_eq!((pool.free_bytes, pool.sizes[AT].slabs.len()), (0, 10), "nothing new is mapped");
        assert!(again.iter().all(|piece| !used.iter().any(|(_, one)| *one == piece)));
    }

    #[test]
    fn a_slab_is_of_whatever_size_is_wanted() {
        let mut pool = Pool::new();
        let lent: Vec<Piece> = (0..16).map(|_| pool.lend(AT)).collect();
        lent.iter().for_each(|piece| pool.give_back(AT, *piece));
        for at in [0, 8, SIZES - 1] {
            let piece = pool.lend(at);
            assert!(lent.contains(&piece));
            check(&pool);
            pool.give_back(at, piece);
        }
        assert_eq!(pool.sizes.iter().map(|pieces| pieces.slabs.len()).sum::<usize>(), 2);
    }
}
