//! WRITE (RFC 8881 section 18.32).

use crate::compound::{Compound, OrStatus};
use crate::delegations;
use crate::state::Need;
use nfs_wire::{StableHow, Status, WriteArgs, WriteOk};
use types::limits;
use vfs::{Durability, Write, WriteOffset};

pub(super) async fn write(c: &mut Compound<'_>, args: WriteArgs) -> Result<WriteOk, Status> {
    let file = c.file_or(Status::IsDir)?.writable()?;
    let open = c.io(args.stateid, file.file, Need::Write)?;
    let count = args.data.len() as u32;
    if args.offset.saturating_add(u64::from(count)) > limits::FILE_BYTES_MAX {
        return Err(Status::FBig);
    }
    let durability = match args.stable {
        // An owner records only the last unstable write of a slot, and would apply an earlier one twice.
        StableHow::Unstable if c.has_later_write => Durability::Data,
        StableHow::Unstable => Durability::Unstable,
        StableHow::DataSync => Durability::Data,
        StableHow::FileSync => Durability::File,
    };
    let request =
        Write { file: file.file, open, offset: WriteOffset::At(args.offset), data: args.data.0, durability };
    let guarded = c.client().ok().and_then(|client| client.state().table.note_guarded_write(file.file));
    let _in_flight = if let Some(lock) = guarded { Some(lock.read_owned().await) } else { None };
    // This may repeat a write that a data server still has, and which must not follow the client's later writes.
    if let Ok(client) = c.client() {
        client.state().table.retire_segments(file.file, &[Need::Write]);
        c.shared.fence_segments(client, file.file).await?;
    }
    let written = c.write_once(&c.change(&file, 0)?, request).await;
    if written.is_err() {
        delegations::refused(c, args.stateid);
    }
    let reply = written.or_status()?;
    let committed = match reply.durability {
        Durability::Unstable => StableHow::Unstable,
        Durability::Data => StableHow::DataSync,
        Durability::File => StableHow::FileSync,
    };
    Ok(WriteOk { count, committed, verifier: c.shared.write_verifier(reply.verifier).0 })
}
