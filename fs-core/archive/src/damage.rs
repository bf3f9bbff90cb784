//! What the cluster knows of damage in an archive. Verifications, restores and uploads add to it.

use crate::Result;
use crate::record::{self, Archive, Place, Record};
use frontend::Frontend;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::Feature;

/// The snapshots that an alert names.
const NAMES_MAX: usize = 10;

/// All numbers are those of uploads.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Damage {
    /// No pack of this or an earlier upload is used again. That covers all that a damaged snapshot refers to.
    pub(crate) distrusted: u64,
    pub(crate) damaged: BTreeSet<u64>,
    /// These may share the damage, and have not been verified since it was found.
    pub(crate) suspect: BTreeSet<u64>,
}

/// The result of reading an upload.
#[derive(Clone, Copy)]
pub(crate) enum Verdict<'a> {
    Intact,
    /// With the other uploads that have just been found intact.
    Damaged(&'a [u64]),
}

impl Archive {
    pub(crate) fn note(&mut self, upload: u64, verdict: Verdict<'_>) {
        let listed: BTreeSet<u64> = self.snapshots.iter().map(|(summary, _)| summary.upload).collect();
        // The objects of any other upload are being written or pruned.
        if !listed.contains(&upload) {
            return;
        }
        let Damage { distrusted, damaged, suspect } = &mut self.damage;
        let was_suspect = suspect.remove(&upload);
        if let Verdict::Damaged(intact) = verdict {
            *distrusted = upload.max(*distrusted);
            if damaged.insert(upload) && !was_suspect {
                suspect.extend(listed.difference(damaged).copied().filter(|it| !intact.contains(it)));
            }
        } else {
            damaged.remove(&upload);
        }
        damaged.retain(|it| listed.contains(it));
        suspect.retain(|it| listed.contains(it));
    }

    /// The names of those of `uploads` that the archive still has.
    pub(crate) fn names(&self, uploads: &BTreeSet<u64>) -> Vec<String> {
        let found = self.snapshots.iter().filter(|(summary, _)| uploads.contains(&summary.upload));
        found.map(|(summary, _)| summary.name.clone()).collect()
    }

    /// The message of the alert, while the archive has damaged or suspect snapshots.
    pub(crate) fn damage_message(&self, filesystem: &str) -> Option<String> {
        let part = |uploads: &BTreeSet<u64>, state: &str| {
            let names = self.names(uploads);
            let more = if names.len() > NAMES_MAX { " and others" } else { "" };
            let first = names.chunks(NAMES_MAX).next();
            first.map(|first| format!("{}{more} {state}; ", first.join(", "))).unwrap_or_default()
        };
        let found = part(&self.damage.damaged, "cannot be restored in full")
            + &part(&self.damage.suspect, "may share the damage");
        (!found.is_empty()).then(|| format!(
            "the archive of {filesystem} is damaged: {found}upload a new snapshot, run `plexus archive verify`, \
             and delete the damaged ones with `plexus archive delete`"
        ))
    }
}

/// An older release would drop the record of damage, and use the blocks again.
pub(crate) fn can_record(files: &Frontend) -> bool {
    files.supports(Feature::ArchiveDamage)
}

/// Records a verdict, if `place` is the archive of one of this cluster's filesystems.
pub(crate) async fn remember(
    files: &Frontend,
    place: &Place,
    upload: u64,
    verdict: Verdict<'_>,
) -> Result<()> {
    let change = |record: &mut Record| -> Result<bool> {
        let Some(archive) = record.archive.as_mut().filter(|it| it.place == *place) else { return Ok(false) };
        let before = archive.damage.clone();
        archive.note(upload, verdict);
        Ok(archive.damage != before)
    };
    for (_, fs) in files.filesystems().await? {
        let (mut record, _) = record::read(files, fs).await?;
        if !change(&mut record)? {
            continue;
        }
        files.require(Feature::ArchiveDamage)?;
        record::update(files, fs, change).await?;
    }
    Ok(())
}
