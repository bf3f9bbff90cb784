//! What the kernel may have cached of an open file's content and size. It cannot be asked, so this follows from the
//! requests and replies.
//!
//! The kernel fills the rest of a page with zeros after a short read, and shows them as soon as its size of the file
//! grows. So these *padded* pages must be dropped before any reply or notification raises the size.

use crate::trusted::TAKEN;
use std::time::{Duration, Instant};
use types::ByteRange;
use vfs::OpenId;

/// The largest page size of Linux.
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// A mount that has written between so many notifications, and has not read, is muted.
const MUTE_AFTER: u32 = 8;
/// A call into the kernel that overlaps a write of this mount counts as blocked after this time.
pub(crate) const BLOCKED_AFTER: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct PageState {
    /// The opens for reading, and whether each can also write.
    readers: Vec<(OpenId, bool)>,
    /// False only if the kernel certainly has no page.
    pub(crate) has_pages: bool,
    /// The kernel's size is at least this. It may discard a reply, so a reply never raises this bound.
    size_min: u64,
    /// The largest size that the kernel may still have.
    size_max: u64,
    /// Counts the events that may have lowered the kernel's size.
    lowerings: u64,
    /// Counts the replies whose size the kernel applies in any case, and the resizes that were not needed.
    sets: u64,
    /// Covers the padding of all padded pages.
    padding: Option<ByteRange>,
    /// The writes in progress for which the kernel may have locked pages.
    writes: Vec<ByteRange>,
    /// The range of the notification that the kernel is executing, and its start.
    call: Option<(ByteRange, Instant)>,
    /// Whether the kernel is writing the pages back for an unlock.
    is_written_back: bool,
    /// Changes with each notification to the kernel.
    calls: u64,
    /// Counts the events that may have raised the kernel's size.
    raisings: u64,
    last_raising: Option<Instant>,
    /// The size of a file that another client has truncated, while its pages are dropped.
    truncated_to: Option<u64>,
    /// The short reads that have been failed since the last notification began. It cannot disturb their repetition.
    refused: Vec<ByteRange>,
    /// When the last read ended that found the file truncated.
    last_truncated_read: Option<Instant>,
    writes_in_flight: u32,
    /// When the last write ended.
    last_write: Option<Instant>,
    /// No [resize](crate::resize) begins before this.
    pub(crate) next_resize: Option<Instant>,
    /// Set from the start of a resize, before its thread runs.
    pub(crate) is_resizing: bool,
    /// The thread that is running a resize.
    pub(crate) resizer: Option<u32>,
    /// The request of a resize has arrived and has not been answered. The answer waits for nothing in the kernel.
    pub(crate) is_resize_served: bool,
    /// A resize has been answered with a size, which the kernel may not have applied yet.
    pub(crate) is_resize_replied: bool,
    /// The size that refreshes have reported since a resize asked for the file's size.
    pub(crate) refreshed_size: u64,
    has_written: bool,
    /// The notifications since the last read that have each followed a write.
    write_rounds: u32,
    /// The owner may have stopped notifying, so written pages must not stay cached.
    pub(crate) is_muted: bool,
    /// Written pages of a muted file that are waiting to be dropped.
    pub(crate) written: Option<ByteRange>,
    /// The change attribute at the last revalidation.
    pub(crate) change: Option<u64>,
}

/// The state before a read.
#[derive(Clone, Copy)]
pub(crate) struct ReadMark {
    /// `None` if a notification was in progress.
    calls: Option<u64>,
    size_max: u64,
    sets: u64,
    at: Instant,
}

/// The smallest range that covers both.
pub(crate) fn hull(one: Option<ByteRange>, other: ByteRange) -> ByteRange {
    one.map_or(other, |one| ByteRange { offset: one.offset.min(other.offset), end: one.end.max(other.end) })
}

impl PageState {
    pub(crate) fn new((size_min, size_max): (u64, u64)) -> PageState {
        PageState { size_min, size_max, ..PageState::default() }
    }

    pub(crate) fn sizes(&self) -> (u64, u64) {
        (self.size_min, self.size_max)
    }

    pub(crate) fn size_min(&self) -> u64 {
        self.size_min
    }

    pub(crate) fn add_reader(&mut self, open: OpenId, can_write: bool) {
        self.readers.push((open, can_write));
    }

    pub(crate) fn remove_reader(&mut self, open: OpenId) {
        self.readers.retain(|(reader, _)| *reader != open);
    }

    pub(crate) fn has_readers(&self) -> bool {
        !self.readers.is_empty()
    }

    pub(crate) fn readers(&self) -> Vec<OpenId> {
        self.readers.iter().map(|(open, _)| *open).collect()
    }

    /// Call before a request that makes the owner notify this mount again: an open or a read.
    pub(crate) fn unmute(&mut self) {
        (self.is_muted, self.write_rounds) = (false, 0);
    }

    /// Records a notification, and returns whether the file is muted now.
    pub(crate) fn note_notification(&mut self) -> bool {
        self.write_rounds = self.write_rounds.saturating_add(std::mem::take(&mut self.has_written).into());
        self.is_muted =
            self.write_rounds >= MUTE_AFTER && self.readers.iter().all(|(_, can_write)| *can_write);
        self.is_muted
    }

    /// Call before a read into the page cache is sent.
    pub(crate) fn begin_read(&mut self, range: ByteRange) -> ReadMark {
        self.unmute();
        self.has_pages = true;
        if range.end > self.size_min {
            self.pad(ByteRange { offset: range.offset.max(self.size_min), ..range });
        }
        let calls = (self.call.is_none() && !self.is_written_back).then_some(self.calls);
        ReadMark { calls, size_max: self.size_max, sets: self.sets, at: Instant::now() }
    }

    /// Whether the data of a read, which end at `end`, show a truncate that the kernel may not have seen.
    pub(crate) fn is_truncated(&self, range: ByteRange, end: u64, mark: ReadMark) -> bool {
        // The kernel may not have applied the reply to a resize yet.
        let size_max = if self.resizer.is_some() { mark.size_max } else { mark.size_max.min(self.size_max) };
        end < range.end.min(size_max)
    }

    fn meets_write(&self, mark: ReadMark) -> bool {
        // A resize may be queued behind a write that has not been sent, because it waits for the read's page.
        self.is_resizing
            || self.writes_in_flight > 0
            || self.last_write.is_some_and(|last| last + TAKEN > mark.at)
    }

    /// Records that the kernel's size is at most `end` now. Returns false if a reply may be about to raise it.
    pub(crate) fn confirm_size(&mut self, end: u64, mark: ReadMark) -> bool {
        let is_settled =
            !self.meets_write(mark) && self.last_raising.is_none_or(|last| last + TAKEN <= mark.at);
        if is_settled {
            self.size_max = self.size_max.min(end);
        }
        is_settled
    }

    /// Records that the data of a read end at `end`, without a resize. Returns whether the reply can be sent.
    ///
    /// A short read lowers the kernel's size, unless a notification or a write has come since the request. After another
    /// client's truncate, the kernel would then show zeros up to the former size. It silently repeats a failed readahead.
    pub(crate) fn end_read(&mut self, range: ByteRange, end: u64, mark: ReadMark) -> bool {
        if end >= range.end {
            return true;
        }
        let meets_write = self.meets_write(mark);
        if meets_write && self.is_truncated(range, end, mark) {
            return false;
        }
        if end < mark.size_max {
            self.last_truncated_read = Some(Instant::now());
        }
        if mark.calls != Some(self.calls) {
            if end < self.size_max && !self.refused.iter().any(|refused| refused.overlaps(&range)) {
                self.refused.push(range);
                return false;
            }
        } else if !meets_write {
            self.size_max = end;
            self.refused.clear();
        }
        self.pad(ByteRange { offset: end, ..range });
        self.lower(end);
        true
    }

    /// Whether a resize may reply with the file's `size`. It must not raise the kernel's size, because the padded pages
    /// would have to be dropped first, and the read that waits for the resize has locked one of them.
    pub(crate) fn may_resize(&mut self, size: u64, kernel_size: u64) -> bool {
        self.is_resize_served = false;
        if size > kernel_size {
            (self.size_max, self.next_resize) = (self.size_max.clamp(kernel_size, size), None);
            self.sets += 1;
        } else {
            self.is_resize_replied = true;
            self.lower(size);
        }
        // A read that arrives before the kernel has applied the reply must be able to lower the size itself.
        self.last_truncated_read = Some(Instant::now());
        size <= kernel_size
    }

    /// Whether a reply has set the size since a read began, and the kernel, which has `kernel_size`, has applied it.
    pub(crate) fn is_resized_since(&self, mark: ReadMark, kernel_size: u64) -> bool {
        self.sets != mark.sets && kernel_size <= self.size_max
    }

    /// Like [`Self::end_read`], after the kernel has applied a resize. The kernel lowers its size no further for this
    /// request. Returns whether the reply can be sent.
    pub(crate) fn end_read_after_resize(&mut self, range: ByteRange, end: u64) -> bool {
        if end < range.end {
            if end < self.size_max {
                return false;
            }
            self.pad(ByteRange { offset: end, ..range });
            self.lower(end);
            self.last_truncated_read = Some(Instant::now());
        }
        true
    }

    /// How long notifications must wait for a reader that has found the file truncated. A notification would keep the
    /// reader's short read from lowering the size. The reader may also hold a padded page, even a dropped one: it takes
    /// the page, sleeps until a page behind it has been read, and only then looks at the size.
    pub(crate) fn reader_delay(&self) -> Option<Duration> {
        TAKEN.checked_sub(self.last_truncated_read?.elapsed())
    }

    /// Whether a read would wait for a resize in vain. The resize has failed, or a write probably holds the inode's
    /// lock while it waits for a drop of the read's pages.
    pub(crate) fn is_resize_stuck(&self) -> bool {
        (!self.is_resizing && self.next_resize.is_some()) || (self.writes_in_flight > 0 && self.is_blocked())
    }

    /// Call before a truncate of this mount is sent. The kernel sets the size itself.
    pub(crate) fn begin_own_truncate(&mut self, size: u64) {
        self.size_max = self.size_max.min(size);
    }

    /// Call before a notification that waits for the locks of the pages in `range`, and with `None` after any.
    pub(crate) fn note_call(&mut self, range: Option<ByteRange>) {
        self.call = range.map(|range| (range, Instant::now()));
        self.count_call(range.is_some());
    }

    /// Call before and after the notification that writes the pages back for an unlock.
    pub(crate) fn note_write_back(&mut self, is_running: bool) {
        self.is_written_back = is_running;
        self.count_call(is_running);
    }

    fn count_call(&mut self, begins: bool) {
        self.calls += 1;
        if begins {
            self.refused.clear();
        }
    }

    /// Changes with each notification to the kernel.
    pub(crate) fn calls(&self) -> u64 {
        self.calls
    }

    /// Changes whenever a size that was read earlier may have become too small.
    pub(crate) fn raisings(&self) -> u64 {
        self.raisings
    }

    /// Call before the pages of a truncated file are dropped. The kernel writes dirty pages back up to its former size,
    /// which would undo the truncate. `raisings` is from before `size` was read.
    pub(crate) fn begin_truncation(&mut self, size: u64, raisings: u64) {
        self.truncated_to = (raisings == self.raisings).then_some(size);
    }

    pub(crate) fn end_truncation(&mut self) {
        self.truncated_to = None;
    }

    /// How many bytes of a write-back belong to the file.
    pub(crate) fn surviving_bytes(&self, range: ByteRange) -> u64 {
        ByteRange { end: range.end.min(self.truncated_to.unwrap_or(u64::MAX)), ..range }.len()
    }

    /// Call before an invalidation of the attributes alone that other clients' changes can repeat quickly.
    pub(crate) fn begin_invalidation(&mut self) {
        self.count_call(true);
    }

    /// Call after an invalidation of the attributes alone.
    pub(crate) fn note_invalidation(&mut self) {
        self.count_call(false);
    }

    /// Call before a write is sent. A direct write has no pages.
    pub(crate) fn begin_write(&mut self, range: ByteRange, is_direct: bool) {
        self.has_written = true;
        self.writes_in_flight += 1;
        if !is_direct {
            self.has_pages = true;
            self.writes.push(range);
        }
    }

    /// Call when a write has ended, whatever its outcome.
    pub(crate) fn end_write(&mut self, range: ByteRange, is_direct: bool) {
        self.writes_in_flight = self.writes_in_flight.saturating_sub(1);
        self.last_write = Some(Instant::now());
        if !is_direct && let Some(position) = self.writes.iter().position(|write| *write == range) {
            self.writes.swap_remove(position);
        }
    }

    /// Whether the kernel is executing a notification, and so may still have the pages that it drops.
    pub(crate) fn is_in_call(&self) -> bool {
        self.call.is_some()
    }

    /// Whether a call into the kernel is probably waiting for a locked page.
    pub(crate) fn is_blocked(&self) -> bool {
        self.call.is_some_and(|(_, since)| since.elapsed() >= BLOCKED_AFTER)
    }

    /// Whether the call into the kernel is probably waiting for a page that a write of this mount has locked.
    pub(crate) fn is_blocked_by_write(&self) -> bool {
        let pages = |range: &ByteRange| ByteRange {
            offset: range.offset / PAGE_BYTES_MAX,
            end: range.end.div_ceil(PAGE_BYTES_MAX),
        };
        self.is_blocked()
            && self.call.is_some_and(|(range, _)| {
                self.writes.iter().any(|write| pages(write).overlaps(&pages(&range)))
            })
    }

    fn pad(&mut self, range: ByteRange) {
        self.padding = Some(hull(self.padding, range));
    }

    pub(crate) fn has_padding(&self) -> bool {
        self.padding.is_some() || self.reader_delay().is_some()
    }

    /// The padded pages, which the caller is about to drop.
    pub(crate) fn take_padding(&mut self) -> Option<ByteRange> {
        self.padding.take()
    }

    /// Call before `range` is dropped. Returns false if there is nothing to drop. Otherwise the call counts as begun,
    /// so that no reply takes the pages for gone.
    pub(crate) fn begin_drop(&mut self, range: ByteRange) -> bool {
        let has_pages = self.has_pages;
        if range == ByteRange::ALL {
            (self.has_pages, self.padding) = (false, None);
        }
        if has_pages {
            self.note_call(Some(range));
        }
        has_pages
    }

    /// The kernel may raise its size to `size`.
    pub(crate) fn may_raise(&mut self, size: u64) {
        (self.raisings, self.last_raising, self.truncated_to) =
            (self.raisings + 1, Some(Instant::now()), None);
        self.size_max = self.size_max.max(size);
    }

    /// The kernel has set its size to at least `size`.
    pub(crate) fn raise(&mut self, size: u64) {
        self.may_raise(size);
        self.size_min = self.size_min.max(size);
    }

    /// The kernel may set its size to `size`.
    pub(crate) fn lower(&mut self, size: u64) {
        if size < self.size_min {
            self.size_min = size;
            self.lowerings += 1;
        }
    }

    /// Changes whenever a size that was read earlier may have become too large.
    pub(crate) fn lowerings(&self) -> u64 {
        self.lowerings
    }

    /// The kernel sets its size to `size`, and pads the last page.
    pub(crate) fn set_size(&mut self, size: u64) {
        // Until the kernel has applied the reply, it still writes pages back up to its former size.
        let truncated_to = self.truncated_to.map(|end| end.max(size));
        self.may_raise(size);
        (self.size_min, self.size_max, self.truncated_to) = (size, size, truncated_to);
        self.lowerings += 1;
        self.sets += 1;
        if self.has_pages {
            self.pad(ByteRange::new(size, 1));
        }
    }

    /// Records a reply with this size, which the kernel may apply or discard.
    pub(crate) fn replied(&mut self, size: u64) {
        if size > self.size_min {
            self.may_raise(size);
        }
        self.lower(size);
        self.size_max = self.size_max.max(size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: ByteRange = ByteRange { offset: 4096, end: 8192 };

    fn sized(size: u64) -> PageState {
        PageState::new((size, size))
    }

    #[test]
    fn a_read_beyond_the_known_size_counts_as_padded_before_its_reply() {
        let mut state = sized(5000);
        let mark = state.begin_read(ByteRange::new(0, 4096));
        assert!(state.end_read(ByteRange::new(0, 4096), 4096, mark));
        assert!(!state.has_padding());
        let mark = state.begin_read(PAGE);
        assert_eq!(state.take_padding(), Some(ByteRange { offset: 5000, end: 8192 }));
        assert!(state.end_read(PAGE, 4500, mark));
        assert_eq!(
            (state.size_min(), state.take_padding()),
            (4500, Some(ByteRange { offset: 4500, end: 8192 }))
        );
    }

    #[test]
    fn only_dropping_all_pages_proves_that_there_are_none() {
        let mut state = sized(0);
        assert!(!state.begin_drop(ByteRange::ALL));
        state.begin_write(PAGE, true);
        assert!(!state.begin_drop(ByteRange::ALL));
        state.begin_write(PAGE, false);
        assert!(state.begin_drop(PAGE) && state.begin_drop(ByteRange::ALL) && !state.begin_drop(PAGE));
    }

    #[test]
    fn a_drop_of_all_pages_counts_as_running_as_soon_as_it_has_forgotten_them() {
        let mut state = sized(0);
        state.begin_read(PAGE);
        assert!(state.begin_drop(ByteRange::ALL) && state.is_in_call());
    }

    #[test]
    fn a_short_read_that_cannot_lower_the_size_fails_once() {
        let mut state = sized(10_000);
        let before = state.begin_read(PAGE);
        state.note_call(Some(ByteRange::ALL));
        assert!(state.end_read(PAGE, PAGE.end, before), "it is not short");
        assert!(!state.end_read(PAGE, 5000, before));
        let repeated = state.begin_read(PAGE);
        assert!(state.end_read(PAGE, 5000, repeated));
        state.note_call(None);
        let safe = state.begin_read(PAGE);
        assert!(state.end_read(PAGE, 5000, safe));
        state.begin_invalidation();
        assert!(state.end_read(PAGE, 5000, safe), "the kernel has the right size");
        assert!(!state.end_read(PAGE, 4500, safe));
    }

    #[test]
    fn a_repeated_read_fails_again_during_a_new_notification() {
        let mut state = sized(10_000);
        for _ in 0..2 {
            let mark = state.begin_read(PAGE);
            state.note_call(Some(ByteRange::ALL));
            assert!(!state.end_read(PAGE, 5000, mark));
            state.note_call(None);
        }
    }

    #[test]
    fn a_read_beside_a_write_fails_only_after_a_truncate_of_another_client() {
        let mut state = sized(5000);
        state.begin_write(ByteRange::new(5000, 10), true);
        let mark = state.begin_read(PAGE);
        state.end_write(ByteRange::new(5000, 10), true);
        state.raise(5010);
        assert!(state.end_read(PAGE, 5000, mark));
        let mark = state.begin_read(PAGE);
        state.begin_write(ByteRange::new(5010, 10), true);
        assert!(state.is_truncated(PAGE, 4100, mark) && !state.confirm_size(4100, mark));
        assert_eq!([(); 2].map(|()| state.end_read(PAGE, 4100, mark)), [false; 2]);
        state.begin_own_truncate(4100);
        assert!(state.end_read(PAGE, 4100, mark));
    }

    #[test]
    fn no_short_read_is_safe_until_the_kernel_has_applied_a_resize() {
        let mut state = sized(10_000);
        state.is_resizing = true;
        let mark = state.begin_read(PAGE);
        assert!(!state.end_read(PAGE, 5000, mark));
        assert!(!state.is_resized_since(mark, 10_000));
        state.set_size(5000);
        assert_eq!([10_000, 5000].map(|size| state.is_resized_since(mark, size)), [false, true]);
        assert_eq!([4500, 5000].map(|end| state.end_read_after_resize(PAGE, end)), [false, true]);
    }

    #[test]
    fn a_refused_resize_ends_the_wait_also_after_a_failed_truncate() {
        let mut state = sized(10_000);
        state.begin_own_truncate(6000);
        let mark = state.begin_read(PAGE);
        assert!(!state.may_resize(12_000, 10_000) && state.is_resized_since(mark, 10_000));
    }

    #[test]
    fn a_write_back_ends_at_a_truncate_unless_this_mount_has_extended_the_file() {
        let mut state = sized(10_000);
        let before = state.raisings();
        state.begin_truncation(5000, before);
        assert_eq!([PAGE, ByteRange::new(8192, 1)].map(|range| state.surviving_bytes(range)), [904, 0]);
        state.set_size(5000);
        assert_eq!(state.surviving_bytes(PAGE), 904, "the kernel may not have applied a resize yet");
        state.raise(9000);
        assert_eq!(state.surviving_bytes(PAGE), 4096);
        state.begin_truncation(5000, before);
        assert_eq!(state.surviving_bytes(PAGE), 4096);
    }

    #[test]
    fn only_a_mount_that_writes_and_does_not_read_is_muted() {
        let is_muted_after = |can_write, each: fn(&mut PageState)| {
            let mut state = sized(0);
            state.add_reader(OpenId(1), can_write);
            (0..2 * MUTE_AFTER).fold(false, |_, _| {
                each(&mut state);
                state.note_notification()
            })
        };
        let write: fn(&mut PageState) = |state| state.begin_write(PAGE, true);
        assert!(is_muted_after(true, write));
        assert!(!is_muted_after(false, write), "a follower has the file open");
        assert!(!is_muted_after(true, |_| {}));
        assert!(!is_muted_after(true, |state| {
            state.begin_write(PAGE, true);
            state.begin_read(PAGE);
        }));
    }

    #[test]
    fn only_a_write_to_the_same_pages_blocks_a_drop() {
        let mut state = sized(0);
        state.call = Instant::now().checked_sub(BLOCKED_AFTER).map(|since| (PAGE, since));
        state.begin_write(ByteRange::new(PAGE_BYTES_MAX, 1), false);
        assert!(!state.is_blocked_by_write());
        state.begin_write(ByteRange::new(5000, 1), false);
        assert!(state.is_blocked_by_write());
        state.end_write(ByteRange::new(5000, 1), false);
        assert!(!state.is_blocked_by_write());
    }
}
