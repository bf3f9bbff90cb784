//! Deletion in two steps, so that a copy of this server that is switched off has time to return for its objects.
//!
//! An unneeded object first gets an entry `condemned/KEY.TIME` in its store, and is deleted when that entry is old enough.
//! A server withdraws the entries of objects that it needs. An entry alone never causes a deletion: the server's own
//! metadata must show the object as unneeded too. Format: docs/formats/tier.md.

use crate::{Store, StoreError};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

const DIRECTORY: &str = "condemned/";
const CONTENT: &[u8] = b"plexus-condemned 1\n";
/// Entries that are held in memory. Further objects wait for their turn.
const ENTRIES_MAX: usize = 1 << 20;
/// An entry that is further in the future was written under a wrong clock, and is replaced.
const AHEAD_SECONDS_MAX: i64 = 86_400;

/// How long a condemned object stays, and the bounds of the present time in seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct DeletionDelay {
    /// With zero, an object needs no entry.
    pub length: Duration,
    /// Decides whether the delay is over.
    pub earliest: i64,
    /// The time of a new entry.
    pub latest: i64,
}

impl DeletionDelay {
    fn is_over(self, since: i64) -> bool {
        self.earliest > since.saturating_add_unsigned(self.length.as_secs())
    }

    fn is_running(self, since: i64) -> bool {
        !self.length.is_zero()
            && !self.is_over(since)
            && since <= self.latest.saturating_add(AHEAD_SECONDS_MAX)
    }
}

/// The condemned objects below one directory of a store, with the times of their entries. Read it again after an error.
#[derive(Debug, Default)]
pub struct Condemned(BTreeMap<String, Vec<i64>>);

fn entry(key: &str, time: i64) -> String {
    format!("{DIRECTORY}{key}.{time}")
}

fn parse(entry: &str) -> Option<(&str, i64)> {
    let (key, time) = entry.strip_prefix(DIRECTORY)?.rsplit_once('.')?;
    Some((key, time.parse().ok()?))
}

impl Condemned {
    /// Lists the entries of the objects below `directory`.
    ///
    /// # Errors
    /// Any [`StoreError`].
    #[env::boxed]
    pub async fn read(store: &Store, directory: &str) -> Result<Condemned, StoreError> {
        let listed = store.list(&format!("{DIRECTORY}{directory}"), ENTRIES_MAX).await?;
        let mut list = Condemned::default();
        for (key, time) in listed.iter().filter_map(|(entry, _)| parse(entry)) {
            list.0.entry(key.to_owned()).or_default().push(time);
        }
        Ok(list)
    }

    /// The keys of the condemned objects.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Whether the object has an entry.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Whether the object's delay is running, so that [`Self::condemn`] has nothing to do.
    #[must_use]
    pub fn is_waiting(&self, key: &str, delay: DeletionDelay) -> bool {
        self.0.get(key).is_some_and(|times| times.iter().any(|since| delay.is_running(*since)))
    }

    /// Condemns an unneeded object, and returns whether it may be deleted now. Withdraw its entry after the deletion.
    ///
    /// # Errors
    /// Any [`StoreError`].
    pub async fn condemn(
        &mut self,
        store: &Store,
        key: &str,
        delay: DeletionDelay,
    ) -> Result<bool, StoreError> {
        if delay.length.is_zero() || self.is_waiting(key, delay) {
            return Ok(delay.length.is_zero());
        }
        let times = self.0.get(key).cloned().unwrap_or_default();
        if let Some(since) = times.into_iter().filter(|since| delay.is_over(*since)).max() {
            match store.size(&entry(key, since)).await {
                // Another copy has withdrawn the entry, so the delay begins again.
                Err(StoreError::NotFound) => {}
                found => return found.map(|_| true),
            }
        }
        self.withdraw(store, key).await?;
        if self.0.len() < ENTRIES_MAX {
            store.put(&entry(key, delay.latest), vec![Bytes::from_static(CONTENT)]).await?;
            self.0.insert(key.to_owned(), vec![delay.latest]);
        }
        Ok(false)
    }

    /// Deletes the entries of an object, except those that the bucket retains.
    ///
    /// # Errors
    /// Any [`StoreError`].
    pub async fn withdraw(&mut self, store: &Store, key: &str) -> Result<(), StoreError> {
        for time in self.0.remove(key).unwrap_or_default() {
            match store.delete(&entry(key, time)).await {
                Err(error) if error.is_retained() => {}
                deleted => deleted?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_frozen() {
        assert_eq!(entry("tier/1/07", 9), "condemned/tier/1/07.9");
        assert_eq!(parse("condemned/tier/1/07.9"), Some(("tier/1/07", 9)));
        assert_eq!([parse("condemned/other"), parse("condemned/a.b")], [None, None]);
    }

    #[test]
    fn a_clock_in_doubt_does_not_shorten_the_delay_and_a_future_entry_does_not_count() {
        let delay = DeletionDelay { length: Duration::from_secs(10), earliest: 100, latest: 1_000_000 };
        let states =
            [89, 90, 1_000_000, i64::MAX].map(|since| (delay.is_over(since), delay.is_running(since)));
        assert_eq!(states, [(true, false), (false, true), (false, true), (false, false)]);
    }
}
