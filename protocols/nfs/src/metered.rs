//! Feeds the metrics with the operations of compounds.

use nfs_wire::{Op, ReadPlusContent, Reply};
use telemetry::{NFS, Timer};

/// Operations that only pass file handles are part of every request, and are not counted.
pub(crate) fn timer(op: Op) -> Option<Timer> {
    let is_trivial =
        matches!(op, Op::Putfh | Op::Putrootfh | Op::Putpubfh | Op::Getfh | Op::Savefh | Op::Restorefh);
    (!is_trivial).then(|| NFS.time(op as usize, &op))
}

/// The procedures of NFSv3 are `v3_read` and so on, in slots above those of NFSv4.
pub(crate) fn v3_timer(args: &nfs_wire::v3::Args) -> Timer {
    NFS.time(128 + args.procedure() as usize, &format_args!("V3{}", args.name()))
}

pub(crate) fn count_bytes(reply: &Reply) {
    match reply {
        Reply::Read(read) => NFS.read(read.data.0.len()),
        Reply::Write(written) => NFS.wrote(written.count as usize),
        Reply::ReadPlus(read) => {
            for content in &read.contents.0 {
                if let ReadPlusContent::Data(run) = content {
                    NFS.read(run.data.0.len());
                }
            }
        }
        _ => {}
    }
}
