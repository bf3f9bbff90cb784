//! The snapshots that a store has, and which of them is the newest.

use crate::format::{Rank, Summary};
use crate::repository::Repository;
use crate::{ArchiveError, Result};

/// The snapshots of an archive, in the order of their uploads.
#[derive(Debug, Default)]
pub struct Catalog {
    pub(crate) readable: Vec<(Summary, Option<Rank>)>,
    /// The uploads whose summaries cannot be read, and why.
    pub(crate) unreadable: Vec<(u64, ArchiveError)>,
}

impl Catalog {
    /// Fails if there are snapshots and none is readable.
    pub(crate) async fn read(repository: &Repository) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        for upload in repository.snapshots().await? {
            match repository.summary(upload).await {
                Err(error) if error.is_of_object() => catalog.unreadable.push((upload, error)),
                summary => catalog.readable.push(summary?),
            }
        }
        match catalog.unreadable.last() {
            Some((_, error)) if catalog.readable.is_empty() => Err(error.clone()),
            _ => Ok(catalog),
        }
    }

    /// The snapshots whose summaries are readable.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Summary> {
        self.readable.iter().map(|(summary, _)| summary)
    }

    /// What is wrong with each of the others.
    pub fn errors(&self) -> impl Iterator<Item = &ArchiveError> {
        self.unreadable.iter().map(|(_, error)| error)
    }

    pub(crate) fn named(&self, name: &str) -> Result<Option<&Summary>> {
        match (self.iter().rfind(|it| it.name == name), self.unreadable.last()) {
            (None, Some((_, error))) => {
                Err(ArchiveError::Conflict(format!("no readable snapshot is named {name}, and {error}")))
            }
            (found, _) => Ok(found),
        }
    }

    /// The snapshot that was taken last. Fails where that is in doubt.
    pub(crate) fn newest(&self) -> Result<Option<&Summary>> {
        let ranked = self.readable.iter().max_by_key(|(_, rank)| rank.map(|rank| rank.number));
        let Some((newest, rank)) = self.readable.last().filter(|(_, rank)| rank.is_none()).or(ranked) else {
            return Ok(None);
        };
        let follows_all_earlier = rank.is_none_or(|rank| rank.number == rank.highest);
        let name = &newest.name;
        if let Some((_, error)) =
            self.unreadable.iter().rfind(|(upload, _)| *upload > newest.upload || !follows_all_earlier)
        {
            return Err(ArchiveError::Conflict(format!(
                "{error}; it may belong to the newest snapshot; to restore the newest readable one, \
                 give --snapshot {name}"
            )));
        }
        // Without ranks, a clock that was wrong looks like an old snapshot that was uploaded late.
        match self
            .readable
            .iter()
            .find(|(other, its)| rank.and(*its).is_none() && other.created > newest.created)
        {
            Some((other, _)) => Err(ArchiveError::Conflict(format!(
                "the archive does not record whether {name} or {} is newer: choose one with --snapshot",
                other.name
            ))),
            None => Ok(Some(newest)),
        }
    }
}
