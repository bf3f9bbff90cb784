//! Feeds the metrics with the operations of compounds.

use nfs_wire::{Op, ReadPlusContent, Reply};
use telemetry::{NFS, Timer};

/// Operations that only pass file handles are part of every request, and are not counted.
pub(crate) fn timer(op: Op) -> Option<Timer> {
    let is_trivial =
        matches!(op, Op::Putfh | Op::Putrootfh | Op::Putpubfh | Op::Getfh | Op::Savefh | Op::Restorefh);
    (!is_trivial).then(|| NFS.time(op as usize, &op))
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
