//! Sends a snapshot as the changes since the newest one that the copy has too.
//!
//! Lanes run in parallel. Each sends a page of records with its position, and then that page's data in concurrent
//! messages. Any error ends the attempt; the next one repeats at most one page of each lane.

mod unreadable;

use super::Replicator;
use super::message::{Confirmed, DIVERGED, Request, Response, UNKNOWN};
use crate::format::{decode, encode};
use crate::{ArchiveError, Result};
use bytes::Bytes;
use env::SpawnIn;
use frontend::{Acceptance, Delivery, Frontend, SnapshotInfo, retrying};
use futures_util::future::BoxFuture;
use namespace::replica::diff::{Changes, Cursor, Pass, Span};
use namespace::replica::{Change, FileRange, LANES, lane_of, missing};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use types::{ByteRange, Feature, FsError, FsId, Slot};

const LANES_AT_ONCE: usize = 8;
/// Messages with data that one lane has in flight, and the bytes in each.
const MESSAGES_AT_ONCE: usize = 4;
const DATA_BYTES: u64 = 4 << 20;
/// The pause between offers while the copy is being rewound.
const OFFER_PAUSE: Duration = Duration::from_secs(1);
const REFUSAL_CHARS_MAX: usize = 300;
/// Words of the refusals, in any release, that a later snapshot may not meet.
const OF_CONTENT: [&str; 3] = ["no space left", "quota", "records are not valid"];

/// The way to a copy's [`Replicator::receive`].
pub trait Link: Send + Sync {
    /// Delivers a request at most once, and returns the reply or why there is none. Calls run concurrently, and must
    /// end even if the other side is silent.
    fn call(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// How a snapshot is sent.
#[derive(Clone, Debug, Default)]
pub struct SendOptions {
    /// The snapshot that this source last saw arrive.
    pub confirmed: Option<Confirmed>,
    /// Whether the snapshot may arrive without the data that cannot be read.
    pub skips_unreadable: bool,
}

/// What one attempt has sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// The snapshot that both sides had.
    pub base: Option<String>,
    /// New, changed and removed inodes.
    pub inodes: u64,
    /// Bytes of extents, before compression.
    pub data_bytes: u64,
    /// Bytes of all requests.
    pub sent_bytes: u64,
    /// The first files whose data the copy lacks.
    pub missing_files: Vec<String>,
}

/// One attempt.
struct Transfer {
    files: Arc<Frontend>,
    link: Arc<dyn Link>,
    span: Span,
    epoch: u64,
    sent: Mutex<Sent>,
    /// The copy's list of missing ranges, sorted; `None` if it cannot keep one.
    missing: tokio::sync::Mutex<Option<Vec<FileRange>>>,
}

fn unexpected() -> ArchiveError {
    ArchiveError::Invalid("the copy's reply does not match the request".to_owned())
}

async fn call(link: &dyn Link, request: Bytes) -> Result<Response> {
    match Response::decode(&link.call(request).await.map_err(ArchiveError::Conflict)?)? {
        Response::Refused(why) => {
            let why: String = why.chars().filter(|it| !it.is_control()).take(REFUSAL_CHARS_MAX).collect();
            let message = format!("the replica refuses: {why}");
            Err(if why.starts_with(DIVERGED) {
                ArchiveError::Diverged(message)
            } else if OF_CONTENT.iter().any(|words| why.contains(words)) {
                ArchiveError::Blocked(message)
            } else {
                ArchiveError::Conflict(message)
            })
        }
        response => Ok(response),
    }
}

/// The ranges that the copy lacks, if it can record any. The outer `None` stands for a release without this request.
async fn ask_missing(link: &dyn Link) -> Result<Option<Option<Vec<FileRange>>>> {
    match call(link, Request::Missing.encode(&[])?).await {
        Ok(Response::Missing(ranges)) => Ok(Some(ranges)),
        Ok(_) => Err(unexpected()),
        Err(ArchiveError::Conflict(why)) if why.ends_with(UNKNOWN) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Waits until at most `running` tasks are left.
async fn wait_for(tasks: &mut JoinSet<Result<()>>, running: usize) -> Result<()> {
    while tasks.len() > running {
        tasks.join_next().await.and_then(Result::ok).ok_or(FsError::Io)??;
    }
    Ok(())
}

/// Groups ranges into messages, and splits those that do not fit.
fn messages(ranges: Vec<FileRange>) -> Vec<Vec<FileRange>> {
    let (mut all, mut current, mut room) = (Vec::new(), Vec::<FileRange>::new(), DATA_BYTES);
    for (ino, mut range) in ranges {
        while !range.is_empty() {
            let part = ByteRange::new(range.offset, range.len().min(room));
            current.push((ino, part));
            (range.offset, room) = (part.end, room - part.len());
            if room == 0 {
                all.push(std::mem::take(&mut current));
                room = DATA_BYTES;
            }
        }
    }
    all.extend((!current.is_empty()).then_some(current));
    all
}

impl Replicator {
    /// The snapshot of `fs` that has partly arrived at the copy. Sending any other discards that part.
    ///
    /// # Errors
    /// [`ArchiveError::Conflict`] if the link fails or the copy refuses.
    #[env::boxed]
    pub async fn unfinished(&self, fs: FsId, link: &dyn Link) -> Result<Option<String>> {
        let Response::Incoming(incoming) = call(link, Request::Incoming.encode(&[])?).await? else {
            return Err(unexpected());
        };
        let own = self.files.snapshots().list(fs).snapshots;
        Ok(incoming.filter(|mark| own.iter().any(|it| it.mark() == *mark)).map(|mark| mark.name))
    }

    /// An older release follows any source, so the source checks that the copy shows the base. Offering a snapshot
    /// that the copy has changes nothing there.
    async fn require_shown(&self, fs: FsId, base: Option<&SnapshotInfo>, link: &dyn Link) -> Result<()> {
        if let Some(base) = base {
            let offer = Request::Offer(self.files.snapshots().offer(fs, base).await?).encode(&[])?;
            let reply = link.call(offer).await.map_err(ArchiveError::Conflict)?;
            if Response::decode(&reply)? == Response::Accepted(Acceptance::Shown) {
                return Ok(());
            }
        }
        let why = "the replica shows a snapshot that the source lacks, and may have newer files. To follow this source, \
                   run `plexus replication promote --force` and `accept --replace` at the receiver";
        Err(ArchiveError::Diverged(why.to_owned()))
    }

    /// Returns when the copy shows this snapshot. After an error or a cancellation, the next call resumes.
    ///
    /// # Errors
    /// [`ArchiveError::Conflict`] if the link fails or the copy refuses; [`ArchiveError::Diverged`];
    /// [`ArchiveError::Blocked`]; any error from reading the snapshot's metadata.
    #[env::boxed]
    pub async fn send(
        &self,
        fs: FsId,
        snapshot: &str,
        link: Arc<dyn Link>,
        options: SendOptions,
    ) -> Result<Sent> {
        self.files.require(Feature::Replication)?;
        let snapshots = self.files.snapshots();
        let own = snapshots.list(fs).snapshots;
        let new = own.iter().find(|it| it.name == snapshot);
        let new = new.ok_or_else(|| ArchiveError::NotFound(format!("there is no snapshot {snapshot}")))?;
        if snapshots.is_damaged(new.id) {
            return Err(ArchiveError::Blocked("it was damaged in a recovery of the cluster".to_owned()));
        }
        // The replica has the only intact copy of a damaged snapshot, so it must not follow without an administrator.
        let is_damaged = |name: &str| own.iter().any(|it| it.name == name && snapshots.is_damaged(it.id));
        let confirmed = options.confirmed.as_ref().filter(|it| !is_damaged(&it.name));
        let confirmed = confirmed.map(encode).transpose()?.unwrap_or_default();
        let (offer, mut sent) =
            (Request::Offer(snapshots.offer(fs, new).await?).encode(&confirmed)?, Sent::default());
        let (epoch, base, positions) = loop {
            sent.sent_bytes += offer.len() as u64;
            match call(&*link, offer.clone()).await? {
                Response::Accepted(Acceptance::Shown) => {
                    let ranges = ask_missing(&*link).await?.flatten().unwrap_or_default();
                    sent.missing_files = snapshots.name_files(new.id, &ranges).await;
                    return Ok(sent);
                }
                Response::Accepted(Acceptance::Later) => tokio::time::sleep(OFFER_PAUSE).await,
                Response::Accepted(Acceptance::Open { epoch, base, positions })
                    if positions.len() == LANES =>
                {
                    break (epoch, base, positions);
                }
                _ => return Err(unexpected()),
            }
        };
        let old =
            base.map(|base| own.iter().find(|it| it.id < new.id && it.mark() == base).ok_or_else(unexpected));
        let (old, number) =
            (old.transpose()?, |it: &SnapshotInfo| it.id.snapshot_number().unwrap_or_default());
        let span = Span { fs, old: old.map(number), new: number(new) };
        sent.base = old.map(|old| old.name.clone());
        let missing = ask_missing(&*link).await?;
        let last = options.confirmed.as_ref().and_then(|last| own.iter().find(|it| it.name == last.name));
        if missing.is_none() && last.is_some() {
            // After a recovery there is no base, but the copy may still show the confirmed snapshot.
            let expected = old.or(last.filter(|it| !snapshots.is_damaged(it.id)));
            self.require_shown(fs, expected, &*link).await?;
        }
        let (sent, missing) = (Mutex::new(sent), tokio::sync::Mutex::new(missing.flatten()));
        let transfer = Arc::new(Transfer { files: self.files.clone(), link, span, epoch, sent, missing });
        transfer.retry_missing().await?;
        let (slots, mut lanes) = (retrying(|| snapshots.changed_slots(span)).await?, JoinSet::new());
        for (lane, position) in positions.into_iter().enumerate() {
            let resumed = (!position.is_empty())
                .then(|| decode::<Cursor>(&position))
                .transpose()
                .map_err(|_| unexpected())?;
            let slots: Vec<Slot> = slots.iter().copied().filter(|slot| lane_of(*slot) == lane).collect();
            wait_for(&mut lanes, LANES_AT_ONCE - 1).await?;
            lanes.spawn_boxed(transfer.clone().lane(slots, resumed));
        }
        wait_for(&mut lanes, 0).await?;
        let ranges = transfer.missing.lock().await.clone().unwrap_or_default();
        let missing_files = snapshots.name_files(new.id, &ranges).await;
        if !options.skips_unreadable && !missing_files.is_empty() {
            return Err(ArchiveError::Blocked(format!("cannot read {}", missing_files.join(", "))));
        }
        transfer.request(Request::Finish { epoch }, Bytes::new()).await?;
        let sent = transfer.sent.lock().clone();
        Ok(Sent { missing_files, ..sent })
    }
}

impl Transfer {
    async fn request(&self, request: Request, data: Bytes) -> Result<()> {
        let message = request.encode(&data)?;
        {
            let mut sent = self.sent.lock();
            sent.data_bytes += data.len() as u64;
            sent.sent_bytes += message.len() as u64;
        }
        drop(data);
        if call(&*self.link, message).await? == Response::Done { Ok(()) } else { Err(unexpected()) }
    }

    /// All before `position` is durable at the copy.
    async fn records(&self, position: &Cursor, records: Vec<Change>) -> Result<()> {
        self.sent.lock().inodes +=
            records.iter().filter(|it| matches!(it, Change::Inode { .. })).count() as u64;
        let (epoch, slot, position) = (self.epoch, position.slot, Some(encode(position)?.into()));
        self.request(
            Request::Deliver(Delivery { epoch, slot, position, records, ranges: Vec::new() }),
            Bytes::new(),
        )
        .await
    }

    /// Sends the data of some ranges. Returns `false` if the source cannot read them all.
    async fn try_data(&self, slot: Slot, ranges: Vec<FileRange>) -> Result<bool> {
        let data = match self.files.snapshots().changed_data(self.span, &ranges).await {
            Err(FsError::Io) => return Ok(false),
            read => read?,
        };
        let delivery = Delivery { epoch: self.epoch, slot, position: None, records: Vec::new(), ranges };
        self.request(Request::Deliver(delivery), data).await.map(|()| true)
    }

    async fn data(self: Arc<Self>, slot: Slot, ranges: Vec<FileRange>) -> Result<()> {
        if !self.try_data(slot, ranges.clone()).await? {
            for range in ranges {
                if !self.try_data(slot, vec![range]).await? {
                    self.mark_missing(range).await?;
                }
            }
        }
        Ok(())
    }

    async fn lane(self: Arc<Self>, slots: Vec<Slot>, resumed: Option<Cursor>) -> Result<()> {
        let (mut in_flight, mut end) = (JoinSet::new(), None);
        for pass in [Pass::Removals, Pass::Additions] {
            for &slot in &slots {
                let mut position = match &resumed {
                    _ if pass == Pass::Removals && self.span.old.is_none() => None,
                    Some(at) if (pass, slot) < (at.pass, at.slot) => None,
                    Some(at) if (pass, slot) == (at.pass, at.slot) => Some(at.clone()),
                    _ => Some(Cursor::of_slot(pass, slot)),
                };
                while let Some(cursor) = position {
                    let Changes { mut records, data, next } =
                        self.files.snapshots().changes(self.span, &cursor).await?;
                    records.retain(|it| !missing::is_list(it));
                    if !records.is_empty() || !data.is_empty() {
                        wait_for(&mut in_flight, 0).await?;
                        self.records(&cursor, records).await?;
                        end = Some(cursor.end());
                    }
                    for ranges in messages(data) {
                        wait_for(&mut in_flight, MESSAGES_AT_ONCE - 1).await?;
                        in_flight.spawn_boxed(self.clone().data(slot, ranges));
                    }
                    position = next;
                }
            }
        }
        wait_for(&mut in_flight, 0).await?;
        match end {
            Some(end) => self.records(&end, Vec::new()).await,
            None => Ok(()),
        }
    }
}
