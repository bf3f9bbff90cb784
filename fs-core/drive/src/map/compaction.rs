//! Chooses which levels of an LSM tree to merge.
//!
//! The engine's leveled strategy rewrites up to 256 MiB for every four flushes. Shards share their memory and so flush
//! small tables, and the cost of a change would grow with the shard. Here the levels are sized from the bottom: each
//! may hold an eighth of the one below, and flushed tables enter the level that matches their size.
//!
//! The engine's strategy trait cannot be implemented outside it, so its own strategies carry out the choice.

use lsm_tree::compaction::{CompactionStrategy, Leveled, MoveDown, PullDown};
use lsm_tree::{AbstractTree, AnyTree, SeqNo};
use std::sync::Arc;

#[cfg(test)]
mod tests;

/// The size at which a merge starts another table.
pub(super) const TABLE_BYTES: u64 = 64 << 20;

/// Level 0 has the flushed tables. Only a merge into the last level drops tombstones.
const LAST: usize = 6;
const GROWTH: u64 = 8;
/// The number of flushed tables that are merged together.
const FLUSHES: usize = 4;
/// The number of overlapping tables in level 0 at which commits wait for a merge.
pub(super) const OVERLAPPING_MAX: usize = 20;
/// A tombstone counts as this many entries. It is small, but slows scans down and keeps the deleted value on disk.
const TOMBSTONE_WEIGHT: u64 = 4;

#[derive(Clone, Copy, Default)]
struct Level {
    tables: usize,
    bytes: u64,
    entries: u64,
    tombstones: u64,
}

/// The sizes of a tree's levels. Only one thread may merge a tree, since a merge skips the levels that were empty.
pub(super) struct Levels<'a> {
    engine: &'a AnyTree,
    levels: [Level; LAST + 1],
    table_bytes: u64,
}

impl<'a> Levels<'a> {
    pub(super) fn of(engine: &'a AnyTree, table_bytes: u64) -> Self {
        let mut levels = [Level::default(); LAST + 1];
        for (level, runs) in levels.iter_mut().zip(engine.current_version().iter_levels()) {
            for table in runs.iter().flat_map(|run| run.iter()) {
                level.tables += 1;
                level.entries += table.metadata.item_count;
                level.tombstones += table.tombstone_count();
            }
            level.bytes = runs.size();
        }
        Levels { engine, levels, table_bytes }
    }

    /// Does the most urgent merge that fits `free_bytes`, and returns whether there may be more. What a reader at
    /// `oldest` sees is kept.
    pub(super) fn merge_next(&self, free_bytes: u64, oldest: SeqNo) -> lsm_tree::Result<bool> {
        let mut due: Vec<_> = (0..LAST).filter(|&level| self.fullness(level) >= 1.0).collect();
        due.sort_by(|&a, &b| self.urgency(b).total_cmp(&self.urgency(a)).then(b.cmp(&a)));
        // The estimate is an upper bound, so a merge that commits wait for may still fit.
        due.retain(|&level| level == 0 && self.blocks_commits() || self.bytes_to_merge(level) < free_bytes);
        let before = self.engine.current_version().id();
        // A partial merge may find no table that it can take. That must not hold up the other levels.
        for strategy in due.into_iter().filter_map(|level| self.strategy(level)) {
            self.engine.compact(strategy, oldest)?;
            if self.engine.current_version().id() != before {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether commits wait for the merge of level 0, which therefore cannot wait for space.
    pub(super) fn blocks_commits(&self) -> bool {
        self.engine.l0_run_count() >= OVERLAPPING_MAX
    }

    /// The part of the tree's total that `level` may hold.
    fn share(&self, level: usize, of: fn(&Level) -> u64) -> u64 {
        (level..LAST).fold(self.levels.iter().map(of).sum(), |total, _| total / GROWTH)
    }

    fn capacity(&self, level: usize) -> u64 {
        self.share(level, |it| it.bytes)
    }

    /// At 1, a merge is due.
    fn fullness(&self, level: usize) -> f64 {
        let own = &self.levels[level];
        if level == 0 {
            return own.tables as f64 / FLUSHES as f64;
        }
        let part = |used: u64, limit: u64| used as f64 / limit.max(1) as f64;
        // A table of tombstones spans too many tables of a large level.
        let tombstones = if self.is_small(level) { own.tombstones * TOMBSTONE_WEIGHT } else { 0 };
        part(own.bytes, self.capacity(level)).max(part(tombstones, self.share(level, |it| it.entries)))
    }

    /// A large level goes before the small one above it, because it cannot be merged once that is empty.
    fn urgency(&self, level: usize) -> f64 {
        let is_first_large = level > 0 && !self.is_small(level) && self.is_small(level - 1);
        self.fullness(level).max(if is_first_large { self.fullness(level - 1) } else { 0.0 })
    }

    pub(super) fn bytes_to_merge(&self, level: usize) -> u64 {
        if level == 0 {
            return self.levels[0].bytes + self.levels[self.target_of_flushes()].bytes;
        }
        let whole = self.levels[level].bytes + self.levels[level + 1].bytes;
        // A partial merge takes a table and those that it overlaps. This allows for twice their average number.
        if self.is_small(level) { whole } else { whole.min(2 * GROWTH * self.table_bytes) }
    }

    /// Whether `level` is merged as a whole. The engine can merge a part only of a level that has another above it.
    fn is_small(&self, level: usize) -> bool {
        level == 1 || self.capacity(level) < self.table_bytes
    }

    fn first_used(&self) -> usize {
        (1..LAST).find(|&it| self.levels[it].tables > 0).unwrap_or(LAST)
    }

    /// The level into which level 0 is merged.
    fn target_of_flushes(&self) -> usize {
        // Each level costs readers a lookup, so there are no tiny ones. The upper bound keeps to the small levels.
        let bytes = self.levels[0].bytes.clamp(self.table_bytes / 256, self.table_bytes / GROWTH);
        let first_used = self.first_used();
        (1..first_used).find(|&it| self.capacity(it) >= bytes).unwrap_or(first_used)
    }

    fn strategy(&self, level: usize) -> Option<Arc<dyn CompactionStrategy>> {
        if level == 0 {
            return Some(Arc::new(PullDown(0, self.target_of_flushes() as u8)));
        }
        if self.is_small(level) {
            return Some(Arc::new(PullDown(level as u8, level as u8 + 1)));
        }
        if self.levels[level + 1].tables == 0 {
            return Some(Arc::new(MoveDown(level as u8, level as u8 + 1)));
        }
        // The engine takes some tables of the level that it finds fullest, and derives the capacities from that of the
        // first used level. These ratios leave none to `level`. The first used level waits for the next flushes.
        let mut ratios = vec![1.0; level.checked_sub(self.first_used() + 1)?];
        ratios.extend([1e-12, 1e12, 1.0]);
        let partial = Leveled::default().with_l0_threshold(u8::MAX).with_table_target_size(self.table_bytes);
        Some(Arc::new(partial.with_level_ratio_policy(ratios)))
    }
}
