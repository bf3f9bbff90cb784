//! Claims keep two copies of a cluster from changing one archive.
//!
//! A claim is a number: a generation, random bits, and low bits in which earlier releases count their uploads. The
//! record has the last one, and the store has an object that is named after it. Each upload and each pruning makes
//! the next claim first, and an upload names its objects after that. A copy finds a number in the store that its
//! record cannot have made, and stops.
//!
//! The record moves on only when the store has its claim. So a store that is behind the record means an interrupted
//! claim, and one that is ahead means another writer. No request needs to be conditional.

use crate::record::{self, Archive, Place};
use crate::repository::Repository;
use crate::{ArchiveError, Result};
use frontend::Frontend;
use std::collections::BTreeSet;
use types::{FsError, FsId};

const GENERATION_SHIFT: u32 = 36;
const RANDOM_SHIFT: u32 = 12;

fn generation(number: u64) -> u64 {
    number >> GENERATION_SHIFT
}

pub(crate) fn successor(number: u64, [a, b, c]: [u8; 3]) -> Result<u64> {
    let first = (generation(number) + 1).checked_mul(1 << GENERATION_SHIFT);
    let first = first.ok_or_else(|| ArchiveError::Damaged("it has no upload numbers left".to_owned()))?;
    Ok(first | u64::from(u32::from_be_bytes([0, a, b, c])) << RANDOM_SHIFT)
}

/// The numbers that a record can have made.
#[derive(Clone, Copy)]
pub(crate) struct History {
    last: u64,
    /// The last number before the first generation. Its claim is never deleted, so that the later uploads of an
    /// original that still runs an earlier release are recognised.
    last_unclaimed: u64,
}

impl History {
    pub(crate) fn new(last: u64, claims: &BTreeSet<u64>) -> History {
        let marked = claims.range(..1 << GENERATION_SHIFT).next_back().filter(|_| generation(last) > 0);
        History { last, last_unclaimed: marked.copied().unwrap_or(last) }
    }

    pub(crate) fn contains(self, number: u64) -> bool {
        match generation(number) {
            0 => number <= self.last_unclaimed,
            earlier if earlier < generation(self.last) => true,
            _ => number <= self.last && number >> RANDOM_SHIFT == self.last >> RANDOM_SHIFT,
        }
    }
}

/// Refuses a change in a cluster that knows that it is a copy, even if it has missed no claim.
pub(crate) fn require_original(is_copy: bool) -> Result<()> {
    let why = "this server has been copied or moved, so it changes nothing in the archive: if the original is \
               gone for good, run `plexus tier adopt`";
    if is_copy { Err(ArchiveError::Conflict(why.to_owned())) } else { Ok(()) }
}

/// A filesystem as the writer of its archive.
pub(crate) struct Writer<'a> {
    pub(crate) files: &'a Frontend,
    pub(crate) fs: FsId,
    pub(crate) place: &'a Place,
    pub(crate) repository: &'a Repository,
}

/// What the store and the record have.
struct Survey {
    archive: Archive,
    claims: BTreeSet<u64>,
    uploads: Vec<u64>,
}

impl Survey {
    fn history(&self) -> History {
        History::new(self.archive.last_upload, &self.claims)
    }

    fn is_own(&self) -> bool {
        let history = self.history();
        self.claims.iter().chain(&self.uploads).all(|number| history.contains(*number))
    }

    /// Whether the store has a snapshot that another writer may have added.
    fn has_unknown_upload(&self) -> bool {
        let (history, known) = (self.history(), self.archive.snapshots.last().map(|(last, _)| last.upload));
        self.uploads.iter().any(|upload| Some(*upload) > known || !history.contains(*upload))
    }

    fn require_own(self) -> Result<Survey> {
        if self.is_own() {
            return Ok(self);
        }
        let why = if self.has_unknown_upload() {
            "another copy of this cluster has added snapshots to the archive, or this one was put back from an \
             older copy; it leaves the archive as it is: begin a new one with `plexus archive remove` and `set`"
        } else {
            "another copy of this cluster has claimed the archive, or this one was put back from an older copy; \
             it leaves the archive as it is: if the other is gone, run `plexus archive set FS --take-over`"
        };
        Err(ArchiveError::Conflict(why.to_owned()))
    }
}

impl Writer<'_> {
    /// Changes the record, unless the archive has been removed.
    pub(crate) async fn update<T>(&self, change: impl Fn(&mut Archive) -> Result<T>) -> Result<T> {
        record::update(self.files, self.fs, |record| {
            change(record.archive.as_mut().filter(|now| now.place == *self.place).ok_or(FsError::Stale)?)
        })
        .await
    }

    /// Reads the record last, so that it has every claim of this cluster that the store has listed.
    async fn survey(&self) -> Result<Survey> {
        let (claims, uploads) = (self.repository.claims().await?, self.repository.uploads().await?);
        let archive =
            record::read(self.files, self.fs).await?.0.archive.filter(|now| now.place == *self.place);
        Ok(Survey { archive: archive.ok_or(FsError::Stale)?, claims, uploads })
    }

    /// Fails with a conflict if the archive has another writer.
    pub(crate) async fn check(&self) -> Result<()> {
        self.survey().await?.require_own().map(drop)
    }

    /// Makes the next claim, and notes whether objects are left to prune. Returns the record of that moment: no delayed command
    /// can add an upload that it lacks.
    #[env::boxed]
    pub(crate) async fn claim(&self, needs_pruning: bool) -> Result<(Archive, History)> {
        let survey = self.survey().await?.require_own()?;
        let seen = survey.archive.last_upload;
        if !survey.claims.contains(&seen) {
            self.publish(seen).await?;
        }
        let archive =
            self.advance(seen, seen, &move |now: &mut Archive| now.needs_pruning |= needs_pruning).await?;
        let claims = self.publish(archive.last_upload).await?;
        for &old in claims.range(1 << GENERATION_SHIFT..archive.last_upload) {
            // An old claim does no harm, and a bucket may forbid deletions.
            if self.repository.delete_claim(old).await.is_err() {
                break;
            }
        }
        let history = History::new(archive.last_upload, &claims);
        Ok((archive, history))
    }

    /// Moves the record from the claim `seen` to a successor of `highest`.
    async fn advance(
        &self,
        seen: u64,
        highest: u64,
        change: &(dyn Fn(&mut Archive) + Sync),
    ) -> Result<Archive> {
        let [a, b, c, ..] = *crypto::Key::generate().as_bytes();
        // Clones of a running machine may draw the same random bits, and would overwrite each other's objects.
        let [x, y, z, _] = env::Clock::now(&env::SystemClock::new()).nanoseconds.to_le_bytes();
        self.update(|now| {
            if now.last_upload != seen {
                return Err(FsError::Delay.into());
            }
            now.last_upload = successor(highest, [a ^ x, b ^ y, c ^ z])?;
            change(now);
            Ok(now.clone())
        })
        .await
    }

    /// Of two writers that do this at once, at least one sees the other. Returns the claims in the store.
    async fn publish(&self, claim: u64) -> Result<BTreeSet<u64>> {
        self.repository.write_claim(claim).await?;
        Ok(self.survey().await?.require_own()?.claims)
    }

    /// Outbids another writer, unless that has added snapshots. Keeps those that it has only condemned, and forgets
    /// those that are gone.
    pub(crate) async fn take_over(&self) -> Result<()> {
        let survey = self.survey().await?;
        if survey.is_own() || survey.has_unknown_upload() {
            return survey.require_own().map(drop);
        }
        let seen = survey.archive.last_upload;
        let highest = survey.claims.last().map_or(seen, |last| seen.max(*last));
        self.repository.withdraw(&survey.archive).await?;
        let stored = self.repository.stored_uploads().await?;
        let forget = |now: &mut Archive| now.snapshots.retain(|(it, _)| stored.contains(&it.upload));
        let archive = self.advance(seen, highest, &forget).await?;
        self.publish(archive.last_upload).await.map(drop)
    }
}
