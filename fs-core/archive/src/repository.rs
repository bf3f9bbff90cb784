//! An archive's objects: sealing and opening blobs, filling packs, and deleting what no snapshot needs.

use crate::claim::History;
use crate::format::{Blob, PackId, Rank, Summary, Table, UNREAD, decode, decode_summary, encode};
use crate::record::{Archive, Place, SNAPSHOTS_MAX};
use crate::{ArchiveError, Progress, Result};
use bytes::Bytes;
use crypto::Cipher;
use env::SpawnIn;
use objects::{Condemned, DeletionDelay, Store, StoreError, Stores};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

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
/// After this many refused deletions among one upload's packs, a pruning takes the rest to be retained too.
const REFUSALS_MAX: u32 = 8;
/// The pause before a job repeats a write or a listing.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A job reports a request that has failed for this long, even if it goes on trying.
pub(crate) const REPORT_AFTER: Duration = Duration::from_secs(10);
/// The content of a claim's object.
const CLAIM: &[u8] = b"plexus claim 1\n";

const SUMMARIES: &str = "summaries";
const TABLES: &str = "tables";
const PACKS: &str = "packs";

#[derive(Clone)]
pub(crate) struct Repository {
    stores: Stores,
    store: String,
    id: u64,
    cipher: Arc<Cipher>,
    /// How long a failing write or listing is repeated.
    retry_timeout: Duration,
    progress: Arc<Progress>,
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

impl Repository {
    pub(crate) fn open(stores: &Stores, place: &Place) -> Result<Repository> {
        if let Err(StoreError::Settings(_)) = stores.get(&place.store) {
            return Err(ArchiveError::NotFound(format!("there is no object store {}", place.store)));
        }
        let key = place.key()?;
        Ok(Repository {
            stores: stores.clone(),
            store: place.store.clone(),
            id: key.id(),
            cipher: Arc::new(Cipher::new(&key, "archive")),
            retry_timeout: Duration::ZERO,
            progress: Arc::default(),
        })
    }

    pub(crate) fn open_writable(stores: &Stores, place: &Place) -> Result<Repository> {
        let repository = Repository::open(stores, place)?;
        repository.store()?.require_writable().map_err(|error| ArchiveError::Conflict(error.to_string()))?;
        Ok(repository)
    }

    /// Makes it wait out an outage, and report the store's state to a job.
    pub(crate) fn for_job(self, progress: &Arc<Progress>, retry_timeout: Duration) -> Repository {
        Repository { progress: progress.clone(), retry_timeout, ..self }
    }

    /// Each request looks the store up, since a job can outlast temporary credentials.
    fn store(&self) -> Result<Store, StoreError> {
        self.stores.get(&self.store)
    }

    async fn retrying<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        send: impl Fn(Store) -> F,
    ) -> Result<T> {
        let (began, mut first_failure, mut is_reported) = (Instant::now(), None, false);
        loop {
            let error = match send(self.store()?).await {
                Err(error @ StoreError::Failed(_)) => error,
                result => {
                    if is_reported {
                        self.progress.note_store(Ok(()));
                    }
                    return Ok(result?);
                }
            };
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= self.retry_timeout {
                return Err(error.into());
            }
            tracing::warn!(store = self.store, %error, "a request for an archive failed; will retry");
            if began.elapsed() >= REPORT_AFTER {
                is_reported = true;
                self.progress.note_store(Err(error));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    #[env::boxed]
    async fn put(&self, key: &str, content: Bytes) -> Result<()> {
        let content = &content;
        self.retrying(|store| async move { store.put(key, vec![content.clone()]).await }).await
    }

    fn key(&self, name: &str) -> String {
        format!("snapshots/{:016x}/{name}", self.id)
    }

    fn claims_directory(&self) -> String {
        format!("claims/{:016x}", self.id)
    }

    pub(crate) async fn claims(&self) -> Result<BTreeSet<u64>> {
        Ok(self.list_directory(&self.claims_directory()).await?.into_iter().map(|(claim, _)| claim).collect())
    }

    pub(crate) async fn write_claim(&self, claim: u64) -> Result<()> {
        self.put(&of_upload(&self.claims_directory(), claim), Bytes::from_static(CLAIM)).await
    }

    pub(crate) async fn delete_claim(&self, claim: u64) -> Result<()> {
        Ok(self.store()?.delete(&of_upload(&self.claims_directory(), claim)).await?)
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

    fn damaged(&self, name: &str, how: &str) -> ArchiveError {
        ArchiveError::Damaged(format!("the object {} {how}", self.key(name)))
    }

    pub(crate) fn damaged_pack(&self, pack: PackId, how: &str) -> ArchiveError {
        self.damaged(&of_pack(pack), how)
    }

    fn found(&self, name: &str, read: Result<Bytes, StoreError>) -> Result<Bytes> {
        match read {
            Err(StoreError::NotFound) => Err(self.damaged(name, "is missing")),
            read => Ok(read?),
        }
    }

    pub(crate) fn unseal(&self, (name, offset): (&str, u32), sealed: &[u8]) -> Result<Vec<u8>> {
        let packed = self.cipher.open(format!("{name}@{offset}").as_bytes(), sealed);
        let packed = packed.ok_or_else(|| self.damaged(name, "has been changed"))?;
        decompress(&packed).ok_or_else(|| self.damaged(name, "does not decompress"))
    }

    pub(crate) fn open_blob(&self, blob: Blob, sealed: &[u8]) -> Result<Vec<u8>> {
        if sealed.len() < blob.length as usize {
            return Err(self.damaged_pack(blob.pack, "is too short"));
        }
        self.unseal((&of_pack(blob.pack), blob.offset), sealed)
    }

    /// As much of `range` as the pack has.
    pub(crate) async fn read_pack(&self, pack: PackId, range: Range<u64>) -> Result<Bytes> {
        if pack == UNREAD {
            return Err(ArchiveError::Damaged("a file could not be read when it was uploaded".to_owned()));
        }
        let name = of_pack(pack);
        let read = self.store()?.get_up_to(&self.key(&name), range).await;
        self.found(&name, read).inspect(|_| self.progress.note_store(Ok(())))
    }

    pub(crate) async fn table(&self, upload: u64) -> Result<Table> {
        let name = of_upload(TABLES, upload);
        let read = self.store()?.get(&self.key(&name), BLOB_BYTES_MAX as u64).await;
        decode(&self.unseal((&name, 0), &self.found(&name, read)?)?)
    }

    /// Returns the number of bytes written.
    async fn write(&self, name: &str, value: &(impl Serialize + Sync)) -> Result<u64> {
        let sealed = Bytes::from(self.seal(name, 0, &encode(value)?)?);
        self.put(&self.key(name), sealed.clone()).await.map(|()| sealed.len() as u64)
    }

    /// The objects of a kind. Only packs have a second number.
    async fn list(&self, kind: &str) -> Result<BTreeSet<PackId>> {
        self.list_directory(&self.key(kind)).await
    }

    #[env::boxed]
    async fn list_directory(&self, directory: &str) -> Result<BTreeSet<PackId>> {
        let parse = |(key, _): (String, u64)| {
            let name = key.rsplit('/').next()?;
            let (upload, number) = name.split_once('-').unwrap_or((name, "0"));
            u64::from_str_radix(upload, 16).ok().zip(u32::from_str_radix(number, 16).ok())
        };
        let listed = self.retrying(|store| async move { store.list(directory, OBJECTS_MAX).await }).await?;
        Ok(listed.into_iter().filter_map(parse).collect())
    }

    /// The condemned objects of a kind, or of all kinds if that is empty.
    #[env::boxed]
    async fn condemned(&self, kind: &str) -> Result<Condemned> {
        let directory = &self.key(kind);
        self.retrying(|store| async move { Condemned::read(&store, directory).await }).await
    }

    /// The uploads that have an object of this kind which is not condemned, in order.
    async fn kept(&self, kind: &str) -> Result<Vec<u64>> {
        let (condemned, listed) = (self.condemned(kind).await?, self.list(kind).await?);
        let uploads = listed.into_iter().map(|(upload, _)| upload);
        Ok(uploads.filter(|upload| !condemned.contains(&self.key(&of_upload(kind, *upload)))).collect())
    }

    /// The uploads that have a summary in the store and are not deleted, in order.
    pub(crate) async fn uploads(&self) -> Result<Vec<u64>> {
        let mut uploads = self.kept(SUMMARIES).await?;
        Ok(uploads.split_off(uploads.len().saturating_sub(2 * SNAPSHOTS_MAX)))
    }

    /// The uploads that have a summary in the store, even a condemned one.
    pub(crate) async fn stored_uploads(&self) -> Result<BTreeSet<u64>> {
        Ok(self.list(SUMMARIES).await?.into_iter().map(|(upload, _)| upload).collect())
    }

    pub(crate) async fn has(&self, upload: u64) -> Result<bool> {
        Ok(self.uploads().await?.contains(&upload))
    }

    /// Like [`Self::uploads`], with a last upload that has only a table. It may have lost its summary.
    pub(crate) async fn snapshots(&self) -> Result<Vec<u64>> {
        let last = self.kept(TABLES).await?.pop();
        let mut uploads = self.uploads().await?;
        uploads.extend(last.filter(|last| Some(last) > uploads.last()));
        Ok(uploads)
    }

    pub(crate) async fn summary(&self, upload: u64) -> Result<(Summary, Option<Rank>)> {
        let name = of_upload(SUMMARIES, upload);
        let read = self.store()?.get_up_to(&self.key(&name), 0..SUMMARY_BYTES_MAX).await;
        decode_summary(&self.unseal((&name, 0), &self.found(&name, read)?)?)
    }

    /// The table of an upload, if the store still has all its packs.
    pub(crate) async fn complete_table(&self, upload: u64) -> Result<Table> {
        let (table, packs) = (self.table(upload).await?, self.list(PACKS).await?);
        let missing = table
            .packs()
            .find(|pack| *pack != UNREAD && !packs.contains(pack))
            .map(|pack| self.key(&of_pack(pack)));
        missing.map_or(Ok(table), |key| Err(ArchiveError::Damaged(format!("the object {key} is missing"))))
    }

    /// Whether the delay of a condemned object is over.
    pub(crate) async fn has_due_objects(&self, delay: DeletionDelay) -> Result<bool> {
        let list = self.condemned("").await?;
        Ok(list.keys().iter().any(|key| !list.is_waiting(key, delay)))
    }

    /// Withdraws the entries with which a copy of this cluster has condemned snapshots of `archive`.
    #[env::boxed]
    pub(crate) async fn withdraw(&self, archive: &Archive) -> Result<()> {
        let mut list = self.condemned("").await?;
        for (Summary { upload, name, .. }, _) in &archive.snapshots {
            if !list.contains(&self.key(&of_upload(SUMMARIES, *upload))) {
                continue;
            }
            tracing::warn!(
                snapshot = name,
                "a copy of this cluster has deleted an archived snapshot; keeping it"
            );
            let mut names: Vec<String> = match self.table(*upload).await {
                Err(error) if error.is_of_object() => Vec::new(),
                table => table?.packs().map(of_pack).collect(),
            };
            // The summary comes last, so that an interrupted withdrawal is repeated.
            names.extend([of_upload(TABLES, *upload), of_upload(SUMMARIES, *upload)]);
            for name in names {
                list.withdraw(&self.store()?, &self.key(&name)).await?;
            }
        }
        Ok(())
    }

    /// Condemns the objects that no snapshot of `archive` needs, and deletes those whose delay is over. It spares uploads outside
    /// `history`, which a new owner or a copy of the cluster may have begun, and touches no pack unless it could read all tables.
    pub(crate) async fn prune(
        &self,
        archive: &Archive,
        history: History,
        delay: DeletionDelay,
    ) -> Result<()> {
        let kept: BTreeSet<u64> = archive.snapshots.iter().map(|(summary, _)| summary.upload).collect();
        let list = self.condemned("").await?;
        let mut pruning = Pruning { obsolete: list.keys().into_iter().collect(), list, delay, refusal: None };
        // A snapshot whose summary the bucket retains stays complete.
        let mut retained = BTreeSet::new();
        for kind in [SUMMARIES, TABLES] {
            for (upload, _) in self.list(kind).await? {
                let (name, is_unneeded) =
                    (of_upload(kind, upload), history.contains(upload) && !kept.contains(&upload));
                if is_unneeded && !retained.contains(&upload) && !self.delete(&name, &mut pruning).await? {
                    retained.insert(upload);
                }
            }
        }
        let mut unneeded = self.list(PACKS).await?;
        unneeded.retain(|(upload, _)| history.contains(*upload));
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
        for upload in retained {
            for pack in self.table(upload).await?.packs() {
                unneeded.remove(&pack);
            }
        }
        let mut refusals = BTreeMap::<u64, u32>::new();
        for pack in unneeded {
            let count = refusals.entry(pack.0).or_default();
            if *count < REFUSALS_MAX && !self.delete(&of_pack(pack), &mut pruning).await? {
                *count += 1;
            }
        }
        if let Some(error) = pruning.refusal {
            return Err(error.into());
        }
        for key in &pruning.obsolete {
            pruning.list.withdraw(&self.store()?, key).await?;
        }
        Ok(())
    }

    /// Takes the next step of an object's deletion. Returns false if the bucket retains the object.
    async fn delete(&self, name: &str, pruning: &mut Pruning) -> Result<bool> {
        let (store, key) = (self.store()?, self.key(name));
        pruning.obsolete.remove(&key);
        if !pruning.list.condemn(&store, &key, pruning.delay).await? {
            return Ok(true);
        }
        match store.delete(&key).await {
            Err(error) if error.is_retained() => {
                pruning.refusal = Some(error);
                return Ok(false);
            }
            deleted => deleted?,
        }
        pruning.list.withdraw(&store, &key).await?;
        Ok(true)
    }
}

/// The state of one pruning.
struct Pruning {
    list: Condemned,
    delay: DeletionDelay,
    /// The condemned objects that have not been found unneeded. At the end, these are needed or gone.
    obsolete: BTreeSet<String>,
    /// Set if the bucket retains an object.
    refusal: Option<StoreError>,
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
            let repository = self.repository.clone();
            self.writing.spawn_boxed(async move {
                repository.put(&key, bytes.into()).await.map(|()| repository.progress.note_store(Ok(())))
            });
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
    pub(crate) async fn finish(mut self, table: &Table, summary: Summary, rank: Rank) -> Result<Summary> {
        self.send(Content::Data).await?;
        self.send(Content::Metadata).await?;
        self.wait(0).await?;
        let uploaded_bytes =
            self.bytes + self.repository.write(&of_upload(TABLES, self.upload), table).await?;
        let summary = Summary { uploaded_bytes, ..summary };
        self.repository.write(&of_upload(SUMMARIES, self.upload), &(&summary, rank)).await?;
        Ok(summary)
    }
}
