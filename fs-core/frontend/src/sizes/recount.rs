//! The background task that recounts an owner's directories.
//!
//! A *round* takes the marks, and counts each of their directories at most once, the deepest first. A directory's size
//! is the sum of its files and of the records of its subdirectories. Nothing is added to an earlier sum, so any step may
//! be repeated, and an error lasts only until the next count.

use super::{Mark, Marks, PAGE, PAGES_MAX, SizeCall, add, call, count_page, read};
use crate::{Core, Frontend};
use map::OrderedMap;
use namespace::Action;
use namespace::queries::{Answer, QueryError, inode};
use namespace::records::Body;
use namespace::sizes::{self, PER_COMMAND, Size};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{Cookie, Cred, FileId, FsError, FsId, InodeId, ShardId};
use vfs::{FsResult, OwnerId};

/// The interval of sweeps. They also find the changes of a file in the directories that it does not record.
const SWEEP_PERIOD: Duration = Duration::from_secs(86_400);
/// The reads that sweeps add to a round, on average.
const SWEEP_READS: u64 = 16_384;
/// The pause after a page of reads.
const PAUSE: Duration = Duration::from_millis(15);
/// The most directories whose count spans several rounds.
const UNFINISHED_MAX: usize = 1024;
const MARKS_PER_CALL: usize = 4096;

#[derive(Default)]
struct Counter {
    /// Upgraded for one step at a time, so that a long round does not keep the frontend.
    core: Weak<Core>,
    /// The large directories that are being counted: how far, and the sum up to there.
    unfinished: BTreeMap<FileId, (Cookie, Size)>,
    /// The position of each sweep in progress.
    sweeps: BTreeMap<FsId, InodeId>,
    /// The reads of sweeps that later rounds have to make up for.
    sweep_reads: u64,
    /// The reads since the last pause.
    reads: u64,
}

#[derive(Default)]
struct Round {
    /// The marks that have not been read yet.
    marks: Marks,
    /// The directories to count, by depth. A move leaves depths out of date, which only costs further rounds.
    levels: BTreeMap<u16, BTreeSet<FileId>>,
    counted: BTreeSet<FileId>,
    foreign: BTreeMap<OwnerId, Marks>,
}

/// The state of a marked inode.
#[derive(Default)]
struct Marked {
    /// `None` unless it is a directory that still has a name.
    depth: Option<u16>,
    parent: Option<FileId>,
    stored: Option<Size>,
}

fn marked(map: &dyn OrderedMap, file: FileId) -> Answer<Marked> {
    let stored = sizes::stored(map, file)?;
    match inode::base(map, file) {
        Ok(found) if found.links > 0 => {
            let depth = if let Body::Directory(body) = &found.body { Some(body.depth) } else { None };
            let parent = found.parent().filter(|ino| *ino != file.ino).map(|ino| FileId { ino, ..file });
            Ok(Marked { depth, parent, stored })
        }
        Ok(_) | Err(QueryError::Fs(FsError::Stale)) => Ok(Marked { stored, ..Marked::default() }),
        Err(error) => Err(error),
    }
}

pub(crate) async fn run(core: Weak<Core>, period: Duration) {
    let (mut counter, mut epochs, mut due) =
        (Counter { core, ..Counter::default() }, Vec::new(), Instant::now());
    if period.is_zero() {
        return;
    }
    loop {
        sleep(period).await;
        let Ok(fe) = counter.frontend() else { return };
        if !fe.sizes().are_kept() {
            continue;
        }
        // A lost owner may have had marks for any other.
        let current: Vec<u32> = fe.owners().epochs().borrow().clone();
        if (current != epochs || Instant::now() >= due)
            && !fe.sizes().state.skips_sweeps.load(Ordering::Relaxed)
            && let Ok(all) = fe.query_stale(inode::filesystems).await
        {
            fe.sizes().state.work.lock().sweeps.extend(all.iter().map(|fs| fs.id));
            (epochs, due) = (current, Instant::now() + SWEEP_PERIOD);
        }
        request_sweeps(&fe).await;
        let mut round = Round { marks: take(&mut fe.sizes().state.work.lock().marks), ..Round::default() };
        if let Err(error) = counter.sweep(&fe, &mut round.marks).await {
            tracing::debug!(%error, "cannot read the sizes of directories; will retry");
        }
        drop(fe);
        Box::pin(counter.finish(round)).await;
    }
}

/// Has all owners sweep the filesystems that have changed without marks.
async fn request_sweeps(fe: &Frontend) {
    let unmarked = take(&mut fe.sizes().state.work.lock().unmarked);
    if unmarked.is_empty() {
        return;
    }
    let owners: Vec<OwnerId> = fe.owners().map().owners().map(|(owner, _)| owner).collect();
    for owner in owners {
        if call(fe, owner, SizeCall::Sweep(unmarked.clone())).await.is_err() {
            fe.sizes().state.work.lock().unmarked.extend(&unmarked);
        }
    }
}

impl Counter {
    fn frontend(&self) -> FsResult<Frontend> {
        self.core.upgrade().map(Frontend).ok_or(FsError::Stale)
    }

    async fn pace(&mut self, reads: u64) {
        self.reads += reads;
        if self.reads >= PAGE as u64 {
            self.reads = 0;
            sleep(PAUSE).await;
        }
    }

    /// Leaves an inode to the next round, or to the next sweep if the error is going to last.
    fn retry(&self, file: FileId, mark: Mark, error: FsError) {
        if let (Ok(fe), FsError::Delay | FsError::Uncertain | FsError::NoSpace) = (self.frontend(), error) {
            fe.sizes().mark(file, mark);
        }
    }

    /// Marks the next directories that have records. Those without one are found when their parents are counted.
    async fn sweep(&mut self, fe: &Frontend, marks: &mut Marks) -> FsResult<()> {
        // A sweep in progress may have passed the change, so a request waits for its end.
        let requested = take(&mut fe.sizes().state.work.lock().sweeps);
        for fs in requested {
            if *self.sweeps.entry(fs).or_insert(InodeId(0)) != InodeId(0) {
                fe.sizes().state.work.lock().sweeps.insert(fs);
            } else if fe.owners().is_first() {
                add(marks, FileId::root(fs), Mark::Changed);
            }
        }
        self.sweep_reads = self.sweep_reads.saturating_sub(SWEEP_READS);
        if self.sweep_reads >= SWEEP_READS {
            return Ok(());
        }
        let share = SWEEP_READS.div_ceil(self.sweeps.len().max(1) as u64);
        for (fs, from) in self.sweeps.clone() {
            let view = fe.stale_view();
            let page = fe.peers().read_owned(&view, |map| sizes::page(map, fs, from, share)).await?;
            page.directories.into_iter().for_each(|dir| add(marks, dir, Mark::Changed));
            self.sweep_reads = self.sweep_reads.saturating_add(page.reads);
            self.sweeps.remove(&fs);
            self.sweeps.extend(page.next.map(|next| (fs, next)));
        }
        Ok(())
    }

    async fn finish(&mut self, mut round: Round) {
        round.levels.insert(u16::MAX, self.unfinished.keys().copied().collect());
        loop {
            while let Some((file, mark)) = round.marks.pop_last() {
                if let Err(error) = self.follow(&mut round, file, mark).await {
                    self.retry(file, mark, error);
                }
            }
            let Some((_, level)) = round.levels.pop_last() else { break };
            round.counted.extend(&level);
            for dirs in Vec::from_iter(level).chunks(PER_COMMAND) {
                self.recount(&mut round.marks, dirs).await;
            }
        }
        for (owner, marks) in round.foreign {
            for marks in Vec::from_iter(marks).chunks(MARKS_PER_CALL) {
                let Ok(fe) = self.frontend() else { return };
                if let Err(error) = call(&fe, owner, SizeCall::Mark(marks.to_vec())).await {
                    marks.iter().for_each(|&(file, mark)| self.retry(file, mark, error));
                }
            }
        }
    }

    async fn inspect(&mut self, file: FileId) -> FsResult<Marked> {
        self.pace(2).await;
        read(&self.frontend()?, |map| marked(map, file)).await
    }

    /// Queues a marked directory, or passes the mark on to a file's directory or to another owner.
    async fn follow(&mut self, round: &mut Round, file: FileId, mark: Mark) -> FsResult<()> {
        if let Some(owner) = self.frontend()?.holds.foreign(file) {
            add(round.foreign.entry(owner).or_default(), file, mark);
            return Ok(());
        }
        // The count that has begun may have missed this change.
        if round.counted.contains(&file) || self.unfinished.contains_key(&file) {
            return Err(FsError::Delay);
        }
        let Marked { depth, parent, stored } = self.inspect(file).await?;
        if stored.is_some() || (depth.is_some() && (mark == Mark::Wanted || !file.fs.is_clone())) {
            round.levels.entry(depth.unwrap_or(u16::MAX)).or_default().insert(file);
        } else if let (None, Some(parent)) = (depth, parent) {
            // Damaged parents may form a cycle.
            round.counted.insert(file);
            add(&mut round.marks, parent, Mark::Changed);
        }
        Ok(())
    }

    /// Counts directories, stores the sizes that have changed, and marks the parents.
    async fn recount(&mut self, marks: &mut Marks, dirs: &[FileId]) {
        let mut changed = BTreeMap::<(FsId, ShardId), Vec<(InodeId, Size)>>::new();
        for &dir in dirs {
            let counted = self.count(dir).await;
            let Ok(fe) = self.frontend() else { return };
            match counted {
                Ok(Some(size)) => changed
                    .entry((dir.fs, fe.shards.shard_of(dir.ino.slot())))
                    .or_default()
                    .push((dir.ino, size)),
                Ok(None) => {}
                Err(error) => self.retry(dir, Mark::Wanted, error),
            }
        }
        for ((fs, _), sizes) in changed {
            let Ok(fe) = self.frontend() else { return };
            let action = Action::SetSizes { sizes: sizes.clone() };
            if let Err(error) = Box::pin(fe.propose_as(Cred::root(), fs, action)).await {
                sizes.into_iter().for_each(|(ino, _)| self.retry(FileId { fs, ino }, Mark::Wanted, error));
            }
        }
        // The parent is read after the record is stored, because the directory may have moved. It is marked even if
        // nothing has changed: an earlier attempt may have stored the record and then failed.
        for &dir in dirs {
            match self.inspect(dir).await {
                Ok(Marked { parent: Some(parent), stored: Some(_), .. })
                    if !self.unfinished.contains_key(&dir) =>
                {
                    add(marks, parent, Mark::Changed);
                }
                Ok(_) => {}
                Err(error) => self.retry(dir, Mark::Wanted, error),
            }
        }
    }

    /// The size to store, unless the record is right or the count goes on in the next round.
    async fn count(&mut self, dir: FileId) -> FsResult<Option<Size>> {
        let (mut after, mut sum) = self.unfinished.remove(&dir).unwrap_or((Cookie::START, Size::default()));
        let Marked { depth, stored, .. } = self.inspect(dir).await?;
        if depth.is_none() {
            // The command deletes the record.
            return Ok(stored);
        }
        for _ in 0..PAGES_MAX {
            let (size, next) = Box::pin(count_page(&self.frontend()?, dir, after)).await?;
            sum = sum.plus(size);
            self.pace(size.entries).await;
            match next {
                Some(next) => after = next,
                None => return Ok((stored != Some(sum)).then_some(sum)),
            }
        }
        if self.unfinished.len() >= UNFINISHED_MAX {
            return Err(FsError::Delay);
        }
        self.unfinished.insert(dir, (after, sum));
        Ok(None)
    }
}
