//! An archive's objects: sealing and opening blobs, filling packs, and deleting what no snapshot needs.

use crate::format::{Blob, PackId, Summary, Table, decode, encode};
use crate::record::{Archive, Place, SNAPSHOTS_MAX};
use crate::{ArchiveError, Result};
use bytes::Bytes;
use crypto::Cipher;
use env::SpawnIn;
use objects::{Store, StoreError, Stores};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;

/// A pack is written once it has this many bytes.
const PACK_BYTES: usize = 8 << 20;
/// Packs that are being written at a time.
const PACKS_IN_FLIGHT: usize = 3;
/// The longest blob, plain or sealed.
const BLOB_BYTES_MAX: usize = 1 << 30;
/// A byte of LZ4 adds at most this much to the length of a match.
const LZ4_RATIO_MAX: usize = 255;
const SUMMARY_BYTES_MAX: u64 = 4096;
/// Objects of one kind that are listed. Packs beyond this count as missing, and are never pruned.
const OBJECTS_MAX: usize = 1 << 24;
/// How often, and at which interval, a failed write is repeated before the upload is abandoned.
const WRITE_TRIES: usize = 30;
const WRITE_PAUSE: Duration = Duration::from_secs(5);

const SUMMARIES: &str = "summaries";
const TABLES: &str = "tables";
const PACKS: &str = "packs";

pub(crate) struct Repository {
    store: Store,
    prefix: String,
    cipher: Cipher,
}

fn of_upload(kind: &str, upload: u64) -> String {
    format!("{kind}/{upload:016x}")
}

fn of_pack((upload, number): PackId) -> String {
    format!("{PACKS}/{upload:016x}-{number:08x}")
}

/// The length that a compressed blob states, if it is plausible, and the rest of the blob.
pub(crate) fn stated_length(packed: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = lz4_flex::block::uncompressed_size(packed).ok()?;
    (length <= BLOB_BYTES_MAX.min(rest.len().saturating_mul(LZ4_RATIO_MAX))).then_some((length, rest))
}

pub(crate) fn decompress(packed: &[u8]) -> Option<Vec<u8>> {
    let (length, rest) = stated_length(packed)?;
    lz4_flex::block::decompress(rest, length).ok()
}

async fn put(store: Store, key: String, content: Bytes) -> Result<()> {
    for _ in 1..WRITE_TRIES {
        match store.put(&key, vec![content.clone()]).await {
            Err(StoreError::Failed(why)) => {
                tracing::warn!(key, why, "cannot write to the archive; will retry")
            }
            written => return Ok(written?),
        }
        tokio::time::sleep(WRITE_PAUSE).await;
    }
    Ok(store.put(&key, vec![content]).await?)
}

impl Repository {
    pub(crate) fn open(stores: &Stores, place: &Place) -> Result<Repository> {
        let unknown = |_| ArchiveError::NotFound(format!("there is no object store {}", place.store));
        let (store, key) = (stores.get(&place.store).map_err(unknown)?, place.key()?);
        let prefix = format!("snapshots/{:016x}", key.id());
        Ok(Repository { store, prefix, cipher: Cipher::new(&key, "archive") })
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    /// A blob opens only in the object and at the offset that it was sealed for.
    fn seal(&self, name: &str, offset: u32, plain: &[u8]) -> Result<Vec<u8>> {
        if plain.len() > BLOB_BYTES_MAX / 2 {
            return Err(ArchiveError::Conflict("the snapshot is too large for an archive".to_owned()));
        }
        Ok(self
            .cipher
            .seal(format!("{name}@{offset}").as_bytes(), &lz4_flex::block::compress_prepend_size(plain)))
    }

    pub(crate) fn unseal<T: DeserializeOwned>(
        &self,
        (name, offset): (&str, u32),
        read: Result<Bytes, StoreError>,
    ) -> Result<T> {
        let damaged = |how: &str| ArchiveError::Damaged(format!("the object {} {how}", self.key(name)));
        let sealed = match read {
            Err(StoreError::NotFound) => return Err(damaged("is missing")),
            read => read?,
        };
        let packed = self.cipher.open(format!("{name}@{offset}").as_bytes(), &sealed);
        let packed = packed.ok_or_else(|| damaged("has been changed"))?;
        decode(&decompress(&packed).ok_or_else(|| damaged("does not decompress"))?)
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, blob: Blob) -> Result<T> {
        let (name, offset) = (of_pack(blob.pack), u64::from(blob.offset));
        let (key, end) = (self.key(&name), offset + u64::from(blob.length));
        let read = self.store.get_range(&key, offset..end).await;
        // Stores report a range beyond the end as they report an outage.
        if matches!(read, Err(StoreError::Failed(_))) && self.store.size(&key).await.is_ok_and(|it| it < end)
        {
            return Err(ArchiveError::Damaged(format!("the object {key} is too short")));
        }
        self.unseal((&name, blob.offset), read)
    }

    pub(crate) async fn table(&self, upload: u64) -> Result<Table> {
        let name = of_upload(TABLES, upload);
        self.unseal((&name, 0), self.store.get(&self.key(&name), BLOB_BYTES_MAX as u64).await)
    }

    /// Returns the number of bytes written.
    async fn write(&self, name: &str, value: &(impl Serialize + Sync)) -> Result<u64> {
        let sealed = Bytes::from(self.seal(name, 0, &encode(value)?)?);
        put(self.store.clone(), self.key(name), sealed.clone()).await.map(|()| sealed.len() as u64)
    }

    /// The objects of a kind. Only packs have a second number.
    async fn list(&self, kind: &str) -> Result<BTreeSet<PackId>> {
        let parse = |(key, _): (String, u64)| {
            let name = key.rsplit('/').next()?;
            let (upload, number) = name.split_once('-').unwrap_or((name, "0"));
            u64::from_str_radix(upload, 16).ok().zip(u32::from_str_radix(number, 16).ok())
        };
        Ok(self.store.list(&self.key(kind), OBJECTS_MAX).await?.into_iter().filter_map(parse).collect())
    }

    /// The uploads that have a summary in the store, in order.
    pub(crate) async fn uploads(&self) -> Result<Vec<u64>> {
        let newest = self.list(SUMMARIES).await?.into_iter().rev().take(2 * SNAPSHOTS_MAX);
        Ok(newest.rev().map(|(upload, _)| upload).collect())
    }

    pub(crate) async fn has(&self, upload: u64) -> Result<bool> {
        Ok(self.uploads().await?.contains(&upload))
    }

    pub(crate) async fn summary(&self, upload: u64) -> Result<Summary> {
        let name = of_upload(SUMMARIES, upload);
        self.unseal((&name, 0), self.store.get(&self.key(&name), SUMMARY_BYTES_MAX).await)
    }

    /// The snapshots that the store has, in the order of their uploads. Damaged ones are left out, unless all are.
    pub(crate) async fn summaries(&self) -> Result<Vec<Summary>> {
        let (mut all, mut damage) = (Vec::new(), None);
        for upload in self.uploads().await? {
            match self.summary(upload).await {
                Err(error @ ArchiveError::Damaged(_)) => {
                    tracing::warn!(%error, "an archived snapshot cannot be restored");
                    damage = Some(error);
                }
                summary => all.push(summary?),
            }
        }
        damage.filter(|_| all.is_empty()).map_or(Ok(all), Err)
    }

    /// The table of an upload, if the store still has all its packs.
    pub(crate) async fn complete_table(&self, upload: u64) -> Result<Table> {
        let (table, packs) = (self.table(upload).await?, self.list(PACKS).await?);
        let missing = table.packs().find(|pack| !packs.contains(pack)).map(|pack| self.key(&of_pack(pack)));
        missing.map_or(Ok(table), |key| Err(ArchiveError::Damaged(format!("the object {key} is missing"))))
    }

    /// Deletes the objects that no snapshot of `archive` needs. It spares those of later uploads, which a new owner
    /// of the cluster may have begun, and deletes no pack unless it could read all tables.
    pub(crate) async fn prune(&self, archive: &Archive) -> Result<()> {
        let kept: BTreeSet<u64> = archive.snapshots.iter().map(|(summary, _)| summary.upload).collect();
        for kind in [SUMMARIES, TABLES] {
            for (upload, _) in self.list(kind).await? {
                if upload <= archive.last_upload && !kept.contains(&upload) {
                    self.store.delete(&self.key(&of_upload(kind, upload))).await?;
                }
            }
        }
        let mut unneeded = self.list(PACKS).await?;
        unneeded.retain(|(upload, _)| *upload <= archive.last_upload);
        for (Summary { upload, name, .. }, _) in &archive.snapshots {
            let table = self.table(*upload).await.map_err(|error| match error {
                ArchiveError::Damaged(why) => {
                    ArchiveError::Damaged(format!("{why}; delete snapshot {name} from it"))
                }
                error => error,
            })?;
            for pack in table.packs() {
                unneeded.remove(&pack);
            }
        }
        for pack in unneeded {
            self.store.delete(&self.key(&of_pack(pack))).await?;
        }
        Ok(())
    }
}

/// Writes the blobs of one upload. Those of data and those of metadata go to different packs, so that a page that
/// is still needed keeps no replaced data.
pub(crate) struct PackWriter<'a> {
    repository: &'a Repository,
    upload: u64,
    /// The numbers and contents of the packs that are being filled.
    open: [(u32, Vec<u8>); 2],
    last: u32,
    writing: JoinSet<Result<()>>,
    bytes: u64,
}

/// Which pack a blob goes to.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    Metadata,
    Data,
}

impl<'a> PackWriter<'a> {
    pub(crate) fn new(repository: &'a Repository, upload: u64) -> PackWriter<'a> {
        let open = [(0, Vec::new()), (1, Vec::new())];
        PackWriter { repository, upload, open, last: 1, writing: JoinSet::new(), bytes: 0 }
    }

    pub(crate) async fn add(&mut self, content: Content, plain: &[u8]) -> Result<Blob> {
        let (number, bytes) = &mut self.open[content as usize];
        // A pack is shorter than `PACK_BYTES` and `BLOB_BYTES_MAX` together.
        let (pack, offset) = ((self.upload, *number), bytes.len() as u32);
        let sealed = self.repository.seal(&of_pack(pack), offset, plain)?;
        bytes.extend_from_slice(&sealed);
        if bytes.len() >= PACK_BYTES {
            self.send(content).await?;
        }
        tokio::task::yield_now().await;
        Ok(Blob { pack, offset, length: sealed.len() as u32 })
    }

    async fn send(&mut self, content: Content) -> Result<()> {
        self.wait(PACKS_IN_FLIGHT - 1).await?;
        self.last += 1;
        let (number, bytes) = std::mem::replace(&mut self.open[content as usize], (self.last, Vec::new()));
        if !bytes.is_empty() {
            self.bytes += bytes.len() as u64;
            let key = self.repository.key(&of_pack((self.upload, number)));
            self.writing.spawn_boxed(put(self.repository.store.clone(), key, bytes.into()));
        }
        Ok(())
    }

    async fn wait(&mut self, in_flight: usize) -> Result<()> {
        while self.writing.len() > in_flight {
            if let Some(written) = self.writing.join_next().await {
                written.map_err(|error| StoreError::Failed(error.to_string()))??;
            }
        }
        Ok(())
    }

    /// Writes the last packs, then the table, and then the summary, which makes the snapshot visible.
    pub(crate) async fn finish(mut self, table: &Table, summary: Summary) -> Result<Summary> {
        self.send(Content::Data).await?;
        self.send(Content::Metadata).await?;
        self.wait(0).await?;
        let uploaded_bytes =
            self.bytes + self.repository.write(&of_upload(TABLES, self.upload), table).await?;
        let summary = Summary { uploaded_bytes, ..summary };
        self.repository.write(&of_upload(SUMMARIES, self.upload), &summary).await?;
        Ok(summary)
    }
}
