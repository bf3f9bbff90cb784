//! Reading metadata: over several shards at one moment, and never what a transaction is about to change; but see [`crowded`].

mod split_directory;

use crate::inode::active::{Node, State};
use crate::{Frontend, Shards, ShardsView, Stripes};
use map::{Locked, MapError, OrderedMap, Reads, Recorder};
use metadata::Locking;
use namespace::entries_of_split;
use namespace::queries::{Answer, QueryError};
use split_directory::{EXACT_READ_TRIES, RelaxedViews};
use std::time::Duration;
use tokio::time::Instant;
use types::FsError;

/// Looks at several shards before a caller is asked to come again.
const LOOKS_MAX: usize = 1000;
/// How long a caller waits for transactions.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long a caller waits for a shard that cannot be read: another copy of its map takes the place of one that has
/// failed.
const ABSENCE: Duration = Duration::from_secs(1);
/// Pause between two looks meanwhile.
const PAUSE: Duration = Duration::from_millis(5);

/// Why there is no answer now.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    /// For the caller.
    Fs(FsError),
    /// A transaction holds what is asked for: [`Frontend::unlocked`] waits for it.
    Locked(Locked),
    /// A shard cannot be read: [`Frontend::unlocked`] waits a moment.
    Away,
}

impl Stop {
    /// For a caller that does not wait.
    fn into_error(self) -> FsError {
        match self {
            Stop::Fs(error) => error,
            Stop::Locked(_) | Stop::Away => FsError::Delay,
        }
    }
}

impl From<FsError> for Stop {
    fn from(error: FsError) -> Stop {
        Stop::Fs(error)
    }
}

/// What only the log should know is logged here.
fn stop(error: QueryError) -> Stop {
    match error {
        QueryError::Fs(error) => Stop::Fs(error),
        QueryError::Map(MapError::Locked(locked)) => Stop::Locked(locked),
        QueryError::Map(MapError::Away(why)) => {
            // Why it stopped it has said itself, and this comes again and again.
            tracing::debug!(%why, "shard cannot be read");
            Stop::Away
        }
        QueryError::Map(error) => {
            tracing::error!(%error, "metadata cannot be read");
            Stop::Fs(FsError::Io)
        }
    }
}

/// The error for a caller of a question that no transaction can be in the way of.
pub(crate) fn answer<T>(answer: Answer<T>) -> Result<T, FsError> {
    answer.map_err(|error| stop(error).into_error())
}

/// A look at shards that may take several tries, all over the same views.
pub(crate) struct ReadAttempt<V> {
    views: V,
    /// Several shards are asked one after the other: the later views, in which what was read first must still be so.
    far: Option<V>,
    recorded: bool,
    /// What is missing is missing of the later ones.
    missing_far: bool,
    /// Where parts of directories are read, if without regard to locks.
    past: Option<V>,
    /// What is missing is missing of that.
    missing_past: bool,
}

impl<V: ShardsView> ReadAttempt<V> {
    fn new(views: V, recorded: bool) -> ReadAttempt<V> {
        ReadAttempt { views, far: None, recorded, missing_far: false, past: None, missing_past: false }
    }

    /// Of `reads`, those that must be true later, too, after so many looks that were `torn`; `None` where one shard was asked.
    fn to_compare(&self, mut reads: Reads, torn: usize) -> Option<Reads> {
        let (mut of_split, mut has_entries) = (Vec::new(), false);
        reads.gets.retain(|key, value| {
            let Some(entries) = value.as_ref().and_then(|value| entries_of_split(key, value)) else {
                return true;
            };
            has_entries |= entries > 0;
            of_split.push((key.clone(), value.clone()));
            false
        });
        let mut older = self.views.older(reads).or_else(|| self.past.is_some().then(Reads::default))?;
        // All of them, as parts are fetched side by side and none is the last. That a directory is empty is always exact.
        if torn < EXACT_READ_TRIES || !has_entries {
            older.gets.extend(of_split);
        }
        Some(older)
    }

    /// Fetches what was missing.
    async fn fetch(&self) -> Result<(), Stop> {
        let past = self.past.as_ref().filter(|_| self.missing_past);
        let missing = self.far.as_ref().filter(|_| self.missing_far).or(past).unwrap_or(&self.views);
        missing.fetch().await.map_err(|error| stop(error.into()))
    }
}

/// What one try has shown.
enum Glance<T> {
    Found(T),
    /// Something has to be fetched first.
    Missing,
    /// What was read is of no one moment.
    Torn,
}

/// Asks a view until nothing of what is read has to be fetched any more. No lock is in the way, as views of
/// [`Locking::Nobody`] have none.
pub(crate) async fn read<T>(
    view: &impl ShardsView,
    query: impl Fn(&dyn OrderedMap) -> Answer<T>,
) -> Result<T, FsError> {
    fetching(view, query).await.map_err(Stop::into_error)
}

/// As [`read`], of a view that has locks.
async fn fetching<T>(
    view: &impl ShardsView,
    query: impl Fn(&dyn OrderedMap) -> Answer<T>,
) -> Result<T, Stop> {
    loop {
        match query(view) {
            Err(QueryError::Map(MapError::Absent)) => {}
            found => return found.map_err(stop),
        }
        Box::pin(view.fetch()).await.map_err(|error| stop(error.into()))?;
    }
}

/// What waits of a file has changed when this has.
pub(crate) type Turn = fn(&State) -> u64;

impl<S: Shards, D: Stripes> Frontend<S, D> {
    fn eyes(&self, recorded: bool) -> ReadAttempt<S::View> {
        ReadAttempt::new(self.0.shards.view(Locking::AllOthers(None)), recorded)
    }

    /// One try after so many that were `torn`, without waiting. An error of the query counts as an answer.
    fn glance<T>(
        &self,
        eyes: &mut ReadAttempt<S::View>,
        torn: usize,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Result<Glance<T>, Stop> {
        if !eyes.recorded {
            let hiding = self.0.removals.hide(&eyes.views);
            let found = query(&hiding);
            if hiding.is_undecided() {
                return Err(Stop::Away);
            }
            if let Err(QueryError::Map(MapError::Absent)) = found {
                eyes.missing_far = false;
                return Ok(Glance::Missing);
            }
            if eyes.views.asked() <= 1 {
                return found.map(Glance::Found).map_err(stop);
            }
            *eyes = self.eyes(true);
        }
        let passing = RelaxedViews::new(&eyes.views, eyes.past.as_ref());
        let recorder = Recorder::new(&passing);
        let hiding = self.0.removals.hide(&recorder);
        let found = query(&hiding);
        eyes.missing_past = passing.has_missed();
        if hiding.is_undecided() {
            return Err(Stop::Away);
        }
        match found {
            Err(QueryError::Map(MapError::Absent)) => {
                eyes.missing_far = false;
                return Ok(Glance::Missing);
            }
            Err(QueryError::Map(error @ MapError::Locked(_))) => return Err(stop(error.into())),
            _ => {}
        }
        let Some(older) = eyes.to_compare(recorder.into_reads(), torn) else {
            return found.map(Glance::Found).map_err(stop);
        };
        let later = eyes.far.get_or_insert_with(|| eyes.views.again());
        match older.hold_in(later) {
            Ok(true) => found.map(Glance::Found).map_err(stop),
            Ok(false) => Ok(Glance::Torn),
            Err(MapError::Absent) => {
                eyes.missing_far = true;
                Ok(Glance::Missing)
            }
            Err(error) => Err(stop(error.into())),
        }
    }

    /// Asks all shards as they are at one moment, the newest that there is.
    pub(crate) fn look<T>(
        &self,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> impl Future<Output = Result<T, Stop>> {
        self.look_patiently(false, query)
    }

    /// As [`Self::look`], for what need not be of one moment: each shard is as it was when it was first asked.
    pub(crate) async fn look_at_each<T>(
        &self,
        locking: Locking,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Result<T, Stop> {
        let look = |map: &dyn OrderedMap| {
            let hiding = self.0.removals.hide(map);
            let found = query(&hiding);
            if hiding.is_undecided() { Ok(None) } else { found.map(Some) }
        };
        fetching(&self.0.shards.view(locking), look).await?.ok_or(Stop::Away)
    }

    /// As [`Self::look_at_each`], and what filesystems have that are being removed is seen too.
    pub(crate) async fn look_behind<T>(
        &self,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Result<T, Stop> {
        fetching(&self.0.shards.view(Locking::AllOthers(None)), query).await
    }

    /// As [`Self::look`], for what is likely to need several shards: they are asked one after the other, and what
    /// was read of the first must still be so when the last is asked, also where it led to an error.
    pub(crate) fn look_far<T>(
        &self,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> impl Future<Output = Result<T, Stop>> {
        self.look_patiently(true, query)
    }

    async fn look_through<T>(
        &self,
        far: bool,
        passes: bool,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Result<T, Stop> {
        let open = |far| ReadAttempt { past: passes.then(|| self.past_view()), ..self.eyes(far || passes) };
        let (mut looks, mut eyes) = (if passes { EXACT_READ_TRIES } else { 0 }, open(far));
        while looks < LOOKS_MAX {
            match self.glance(&mut eyes, looks, &query)? {
                Glance::Found(found) => return Ok(found),
                Glance::Missing => Box::pin(eyes.fetch()).await?,
                Glance::Torn => {
                    looks += 1;
                    eyes = open(true);
                }
            }
        }
        Err(FsError::Delay.into())
    }

    /// As [`Self::look`], together with what waits of the file: what is done with both is done while that stands
    /// still. Where something had to be fetched, and `turn` tells that what waits is not any more as it was before
    /// the look, it is in vain.
    pub(crate) async fn look_with<T, U>(
        &self,
        node: &Node,
        turn: Turn,
        query: impl Fn(&dyn OrderedMap, &State) -> Answer<T>,
        then: impl FnOnce(T, &mut State) -> Result<U, Stop>,
    ) -> Result<U, Stop> {
        let (mut looks, mut torn, mut begun) = (0, 0, None);
        while looks < LOOKS_MAX {
            let eyes = {
                let mut state = node.state.lock();
                let now = turn(&state);
                let mut eyes = match begun.take() {
                    Some((eyes, turn)) if turn == now => eyes,
                    _ => self.eyes(false),
                };
                match self.glance(&mut eyes, torn, |map| query(map, &state))? {
                    Glance::Found(found) => return then(found, &mut state),
                    Glance::Torn => None,
                    Glance::Missing => Some((eyes, now)),
                }
            };
            looks += 1;
            torn += usize::from(eyes.is_none());
            if let Some((eyes, now)) = eyes {
                Box::pin(eyes.fetch()).await?;
                begun = Some((eyes, now));
            }
        }
        Err(FsError::Delay.into())
    }

    /// A view for counting and for looking for work: what it shows was true a moment ago, each shard for itself.
    pub(crate) fn past_view(&self) -> S::View {
        self.0.shards.view(Locking::Nobody)
    }

    /// Asks a [past view](Self::past_view).
    pub(crate) async fn past<T>(&self, query: impl Fn(&dyn OrderedMap) -> Answer<T>) -> Result<T, FsError> {
        read(&self.past_view(), query).await
    }

    /// As [`Self::past_view`], of all shards as they are now, and not when they are first asked.
    pub(crate) async fn view_of_all(&self) -> Result<S::View, FsError> {
        let view = self.past_view();
        match view.ask_all().await {
            Ok(()) => Ok(view),
            Err(error) => {
                tracing::error!(%error, "shard cannot be read");
                Err(FsError::Delay)
            }
        }
    }

    /// Looks until nothing of what is looked at is held by a transaction, nor away for a moment.
    pub(crate) async fn unlocked<T, F>(&self, look: impl Fn() -> F) -> Result<T, FsError>
    where
        F: Future<Output = Result<T, Stop>>,
    {
        let now = Instant::now();
        let (deadline, back) = (now + PATIENCE, now + ABSENCE);
        loop {
            match look().await {
                Ok(found) => return Ok(found),
                Err(Stop::Fs(error)) => return Err(error),
                Err(Stop::Locked(_)) if Instant::now() > deadline => return Err(FsError::Delay),
                Err(Stop::Away) if Instant::now() > back => return Err(FsError::Delay),
                Err(Stop::Away) => Box::pin(tokio::time::sleep(PAUSE)).await,
                Err(Stop::Locked(locked)) => Box::pin(self.0.shards.unlocked(locked)).await,
            }
        }
    }
}
