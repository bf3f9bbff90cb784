//! Stores what a sender has sent in a replica's live keys, at the owner of the slot.
//!
//! Data go to stripes with the replica's own compression and key. A stripe is committed by one command.

use super::Snapshots;
use crate::owners::encode;
use crate::owners::holds::files::FileCall;
use crate::propose::{TRIES, run_to_completion, unexpected};
use crate::writeback::flush::data_error;
use crate::{PlacedStripe, Purpose, StripeError};
use bytes::{Buf, Bytes, BytesMut};
use namespace::records::{Body, Inode, Record};
use namespace::replica::diff::{Cursor, Span};
use namespace::replica::{CHANGES_MAX, Change, FileRange, PIECES_MAX, ReplicaAction, lane_of};
use namespace::{Action, Failure, NewStripe, Outcome, Reply};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use types::{ByteRange, Cred, FileId, FsError, FsId, Slot};
use vfs::Ctx;

/// A command takes no further change once it has this many bytes.
const COMMAND_BYTES: usize = 64 << 10;

/// What one message brings for one slot. Nothing in it is trusted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Delivery {
    /// The epoch in which the sender has begun or resumed the transfer.
    pub epoch: u64,
    /// The slot.
    pub slot: Slot,
    /// Where the sender would resume the slot's lane.
    pub position: Option<Bytes>,
    /// Changes of records.
    pub records: Vec<Change>,
    /// The ranges whose data come with it, ascending.
    pub ranges: Vec<FileRange>,
}

/// A call to the owner of a slot. Needs `Feature::Replication`.
#[derive(Serialize, Deserialize)]
pub(crate) enum ReplicaCall {
    Slots(Span, Slot),
    Changes(Span, Cursor),
    Data(Span, Vec<FileRange>),
    Deliver(FsId, Delivery, Bytes),
}

#[derive(Clone, Copy)]
struct Writer<'a> {
    snapshots: Snapshots<'a>,
    fs: FsId,
    epoch: u64,
    slot: Slot,
}

impl Snapshots<'_> {
    #[env::boxed]
    pub(crate) async fn answer_replica_call(&self, call: ReplicaCall) -> Result<Bytes, FsError> {
        match call {
            ReplicaCall::Slots(span, first) => encode(&self.changed_slots_of_lane(span, first).await?),
            ReplicaCall::Changes(span, cursor) => encode(&self.changes(span, &cursor).await?),
            ReplicaCall::Data(span, ranges) => encode(&self.changed_data(span, &ranges).await?),
            ReplicaCall::Deliver(fs, delivery, data) => {
                self.deliver(fs, delivery, data).await.and_then(|()| encode(&()))
            }
        }
    }

    /// Applies the records of a delivery, and then writes its data. All is durable on return.
    ///
    /// # Errors
    /// [`FsError::Invalid`] for what no honest sender sends; [`FsError::Busy`] if the epoch has ended; those of
    /// quotas, the drives and the shard. A part may have been applied.
    #[env::boxed]
    pub async fn deliver(&self, fs: FsId, delivery: Delivery, data: Bytes) -> Result<(), FsError> {
        let add = |sum: u64, (ino, range): &FileRange| {
            sum.checked_add(range.len()).filter(|_| ino.slot() == delivery.slot && !range.is_empty())
        };
        if delivery.ranges.iter().try_fold(0, add) != Some(data.len() as u64) {
            return Err(FsError::Invalid);
        }
        if let Some(owner) = self.other_owner(fs, delivery.slot) {
            // Not repeated: the first attempt might overtake later messages. The sender resumes in a new epoch.
            return self
                .core
                .holds
                .call(owner, FileCall::Replica(ReplicaCall::Deliver(fs, delivery, data)))
                .await;
        }
        let this = self.core.clone();
        run_to_completion(async move {
            let Delivery { epoch, slot, position, mut records, ranges } = delivery;
            let writer = Writer { snapshots: this.snapshots(), fs, epoch, slot };
            let is_encrypted = this.encodings().is_encrypted(fs).await?;
            let (small, content) = if is_encrypted { take_content(&mut records) } else { Default::default() };
            writer.apply(&records, position).await?;
            writer.write(small, content).await?;
            writer.write(ranges.into(), data).await
        })
        .await
    }
}

/// Takes the content of small files out of their inodes, which a filesystem's key does not encrypt.
fn take_content(records: &mut [Change]) -> (VecDeque<FileRange>, Bytes) {
    let (mut ranges, mut data) = (VecDeque::new(), BytesMut::new());
    for change in records {
        if let Change::Inode { ino, record: Some(record) } = change
            && let Ok(mut inode) = Inode::decode(record)
            && let Body::File(body) = &mut inode.body
            && let Some(content) = body.inline.as_mut().filter(|content| !content.is_empty())
        {
            ranges.push_back((*ino, ByteRange::new(0, content.len() as u64)));
            data.extend_from_slice(&std::mem::take(content));
            *record = inode.encode();
        }
    }
    (ranges, data.freeze())
}

/// Takes the pieces of one stripe from the front of `ranges`. Also returns their length.
fn take_pieces(ranges: &mut VecDeque<FileRange>, bytes_max: usize) -> (Vec<FileRange>, usize) {
    let (mut pieces, mut length) = (Vec::new(), 0);
    while let Some((ino, range)) =
        ranges.front_mut().filter(|_| length < bytes_max && pieces.len() < PIECES_MAX)
    {
        let taken = range.len().min((bytes_max - length) as u64);
        pieces.push((*ino, ByteRange::new(range.offset, taken)));
        (range.offset, length) = (range.offset + taken, length + taken as usize);
        if range.is_empty() {
            ranges.pop_front();
        }
    }
    (pieces, length)
}

impl Writer<'_> {
    async fn propose(self, action: ReplicaAction) -> Result<Outcome, FsError> {
        // Quotas admit a command by a dry run, which a concurrent command of the sender could falsify.
        let _one = self.snapshots.state.receiving[lane_of(self.slot)].lock().await;
        let (ctx, action) = (Ctx::new(Cred::root()), Action::Replica { epoch: self.epoch, action });
        Box::pin(self.snapshots.core.outcome(&ctx, self.fs, action)).await
    }

    async fn apply(self, mut records: &[Change], mut position: Option<Bytes>) -> Result<(), FsError> {
        let mut limit = CHANGES_MAX;
        while !records.is_empty() || position.is_some() {
            let (mut count, mut bytes) = (0_usize, 0_usize);
            while count < records.len().min(limit) && bytes < COMMAND_BYTES {
                (count, bytes) = (count + 1, bytes + records[count].bytes());
            }
            let changes = records[..count].to_vec();
            match self
                .propose(ReplicaAction::Apply { slot: self.slot, changes, position: position.clone() })
                .await
            {
                Ok(Ok(Reply::Received { changes })) => {
                    (records, position) = (&records[changes as usize..], None)
                }
                Ok(Ok(reply)) => return Err(unexpected(&reply)),
                // It has become a transaction, which also carries what it reads.
                Err(FsError::NameTooLong) if count > 1 => limit = count / 2,
                Ok(Err(Failure::Fs(error))) | Err(error) => return Err(error),
                Ok(Err(_)) => return Err(FsError::Io),
            }
        }
        Ok(())
    }

    async fn write(self, mut ranges: VecDeque<FileRange>, mut data: Bytes) -> Result<(), FsError> {
        let (core, fs) = (self.snapshots.core, self.fs);
        let (mut bytes_max, mut interruptions) = (core.stripes.stripe_bytes_max(), 0);
        while let Some(&(ino, _)) = ranges.front() {
            let (pieces, length) = take_pieces(&mut ranges, bytes_max);
            let reserve = || core.write_back().try_reserve(&Default::default(), length as u64, false);
            let reserved = core.write_back().reserve_after_garbage(reserve).await?;
            let laid = core.write_back().stripe_id(FileId { fs, ino }).await?;
            let written =
                core.encodings().write_stripe(Purpose::Ordinary, fs, laid.stripe, data.slice(..length)).await;
            drop(reserved);
            match written {
                Ok(stripe) => {
                    let committed = self.commit(&stripe, &pieces).await;
                    if committed.is_err() {
                        core.maintenance().free_unneeded(&[PlacedStripe::of_new(&stripe)]).await;
                    }
                    committed?;
                    data.advance(length);
                    continue;
                }
                Err(StripeError::Narrow { bytes_max: narrow }) if (1..length).contains(&narrow) => {
                    bytes_max = narrow
                }
                Err(StripeError::Interrupted(_)) if interruptions < TRIES => interruptions += 1,
                Err(error) => return Err(data_error(error)),
            }
            pieces.into_iter().rev().for_each(|piece| ranges.push_front(piece));
        }
        Ok(())
    }

    async fn commit(self, stripe: &NewStripe, pieces: &[FileRange]) -> Result<(), FsError> {
        let action = ReplicaAction::Write { stripe: stripe.clone(), pieces: pieces.to_vec() };
        let mut outcome = self.propose(action.clone()).await;
        if matches!(outcome, Ok(Err(Failure::Split { .. })) | Err(FsError::NameTooLong)) {
            let holes: Vec<_> = pieces.iter().map(|&(ino, range)| Change::Hole { ino, range }).collect();
            self.apply(&holes, None).await?;
            outcome = self.propose(action).await;
        }
        match outcome? {
            Ok(_) => Ok(()),
            Err(Failure::Fs(error)) => Err(error),
            Err(_) => Err(FsError::Invalid),
        }
    }
}
