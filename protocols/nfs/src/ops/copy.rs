//! COPY within this server, done before the reply (RFC 7862 section 15.2).

use crate::compound::{Compound, FileRef, OrStatus};
use crate::state::Need;
use crate::status::UNCERTAIN;
use bytes::Bytes;
use nfs_wire::{CopyArgs, CopyOk, CopyRequirements, StableHow, Stateid, Status, WriteResponse};
use types::{ByteRange, FsError, limits};
use vfs::{CloneRange, Durability, OpenId, Read, Verifier, Write, WriteOffset, WriteReply};

/// Bytes that one COPY moves; the client asks again for the rest (section 15.2.3).
const COPY_BYTES_MAX: u64 = 16 * PIECE_BYTES;
const PIECE_BYTES: u64 = limits::IO_BYTES_MAX as u64;
/// The index of a piece is in the step of its identity, above the steps of the largest compound.
const PIECE_SHIFT: u32 = 10;
const CLONE_STEP: u16 = 0;
const PIECE_STEP: u16 = 1;

struct Ends {
    from: FileRef,
    from_open: Option<OpenId>,
    to: FileRef,
    to_open: Option<OpenId>,
}

pub(super) async fn copy(c: &mut Compound<'_>, args: CopyArgs) -> Result<CopyOk, Status> {
    if !args.source_server.is_empty() {
        return Err(Status::NotSupp);
    }
    let ends = ends(c, &args)?;
    let attr =
        c.vfs().getattr(&c.ctx(&ends.from)?, vfs::GetAttr { file: ends.from.file }).await.or_status()?.attr;
    let asked = if args.count == 0 { u64::MAX } else { args.count };
    if args.count != 0 && args.src_offset.saturating_add(args.count) > attr.size {
        return Err(Status::Inval);
    }
    let count = asked.min(attr.size.saturating_sub(args.src_offset));
    let source = ByteRange::new(args.src_offset, count);
    if args.dst_offset.saturating_add(count) > limits::FILE_BYTES_MAX {
        return Err(Status::FBig);
    }
    if ends.from.file == ends.to.file && source.overlaps(&ByteRange::new(args.dst_offset, count)) {
        return Err(Status::Inval);
    }
    let cloned_to = c.progress(&ends.to, CLONE_STEP).await?;
    let has_begun = cloned_to.is_some() || c.progress(&ends.to, PIECE_STEP).await?.is_some();
    // The source's size at the first try is not recorded, and a repetition could erase later writes.
    if has_begun && args.count == 0 {
        return Err(Status::Io);
    }
    let cloned = match cloned_to {
        Some(reached) => reached.saturating_sub(args.dst_offset).min(shareable(&args, count)),
        None if has_begun => 0,
        None => clone_instead(c, &ends, &args, shareable(&args, count)).await?,
    };
    if cloned > 0 {
        let request = vfs::Commit { file: ends.to.file, range: ByteRange::new(args.dst_offset, cloned) };
        let verifier = c.vfs().commit(&c.ctx(&ends.to)?, request).await.or_status()?.verifier;
        return Ok(reply(cloned, StableHow::FileSync, c.shared.write_verifier(verifier)));
    }
    copy_bytes(c, &ends, &args, count.min(COPY_BYTES_MAX)).await
}

fn ends(c: &Compound<'_>, args: &CopyArgs) -> Result<Ends, Status> {
    let from = c.saved_file()?;
    let to = c.writable()?;
    if from.root.dir.fs != to.root.dir.fs {
        return Err(Status::XDev);
    }
    let from_open = match args.src_stateid {
        Stateid::CURRENT => {
            let stateid = c.saved_stateid.ok_or(Status::BadStateId)?;
            c.client()?.state().table.io(&stateid, from.file, Need::Read)?
        }
        stateid => c.io(stateid, from.file, Need::Read)?,
    };
    let to_open = c.io(args.dst_stateid, to.file, Need::Write)?;
    Ok(Ends { from, from_open, to, to_open })
}

/// How many of the `count` bytes can be shared. A copy of several pieces shares its whole blocks, and the client asks
/// again for the rest.
fn shareable(args: &CopyArgs, count: u64) -> u64 {
    let block = limits::BLOCK_BYTES as u64;
    let length = if count > PIECE_BYTES { count - count % block } else { count };
    if [args.src_offset, args.dst_offset, length].iter().all(|n| n.is_multiple_of(block)) {
        length
    } else {
        0
    }
}

/// Returns how many bytes it has shared: all, or none.
async fn clone_instead(c: &Compound<'_>, ends: &Ends, args: &CopyArgs, count: u64) -> Result<u64, Status> {
    if count == 0 {
        return Ok(0);
    }
    let request = CloneRange {
        from: ends.from.file,
        from_open: ends.from_open,
        from_offset: args.src_offset,
        to: ends.to.file,
        to_open: ends.to_open,
        to_offset: args.dst_offset,
        length: count,
    };
    match c.vfs().clone_range(&c.change(&ends.to, CLONE_STEP)?, request).await {
        Ok(()) => Ok(count),
        Err(FsError::NotSupported | FsError::Invalid | FsError::NotDone) => Ok(0),
        Err(error) => Err(crate::status::status(error)),
    }
}

/// Copies in pieces, each with an identity of its own. A short count reports the pieces that are done.
async fn copy_bytes(c: &Compound<'_>, ends: &Ends, args: &CopyArgs, count: u64) -> Result<CopyOk, Status> {
    let (mut done, mut last) = (0_u64, None);
    while done < count {
        let piece = ByteRange::new(done, (count - done).min(PIECE_BYTES));
        match copy_piece(c, ends, args, piece, piece.end == count).await {
            Ok(written) => (done, last) = (piece.end, Some(written)),
            Err(status) => {
                let is_undone =
                    if c.is_repeated() { status == Status::DeadSession } else { status != UNCERTAIN };
                if done == 0 || !is_undone {
                    return Err(status);
                }
                break;
            }
        }
    }
    let (committed, verifier) = match last {
        Some(WriteReply { durability: Durability::Unstable, verifier, .. }) => {
            (StableHow::Unstable, verifier)
        }
        Some(WriteReply { verifier, .. }) => (StableHow::FileSync, verifier),
        None if c.gives_first_answers() => return Err(Status::DeadSession),
        None => {
            let request = vfs::Commit { file: ends.to.file, range: ByteRange::new(args.dst_offset, 1) };
            (StableHow::Unstable, c.vfs().commit(&c.ctx(&ends.to)?, request).await.or_status()?.verifier)
        }
    };
    Ok(reply(done, committed, c.shared.write_verifier(verifier)))
}

/// Copies one piece, whose offset counts from the start of the copy.
async fn copy_piece(
    c: &Compound<'_>,
    ends: &Ends,
    args: &CopyArgs,
    piece: ByteRange,
    is_last: bool,
) -> Result<WriteReply, Status> {
    let mut ctx = c.change(&ends.to, PIECE_STEP)?;
    if let Some(id) = &mut ctx.request {
        id.step |= ((piece.offset / PIECE_BYTES) as u16) << PIECE_SHIFT;
    }
    let mut data = Bytes::new();
    if !ctx.again {
        let (offset, length) = (args.src_offset + piece.offset, piece.len() as u32);
        let read = Read { file: ends.from.file, open: ends.from_open, offset, length };
        data = c.vfs().read(&c.ctx(&ends.to)?, read).await.or_status()?.data;
        // The source has shrunk. A piece is written whole or not at all, because its length is not recorded.
        if data.len() as u64 != piece.len() {
            return Err(Status::Delay);
        }
    }
    // An owner remembers only the latest unstable write of a channel, and a piece must not outlive an earlier one.
    let durability = if is_last && !ctx.again { Durability::Unstable } else { Durability::File };
    let offset = WriteOffset::At(args.dst_offset + piece.offset);
    let write = Write { file: ends.to.file, open: ends.to_open, offset, data, durability };
    c.write_once(&ctx, write).await.or_status()
}

fn reply(count: u64, committed: StableHow, verifier: Verifier) -> CopyOk {
    CopyOk {
        response: WriteResponse { callback_id: xdr::List::default(), count, committed, verifier: verifier.0 },
        requirements: CopyRequirements { consecutive: true, synchronous: true },
    }
}
