//! Finding data and holes.

use super::may_use::must_be_file;
use crate::Frontend;
use namespace::queries::content::{Place, locate};
use namespace::queries::inode;
use types::{ByteRange, FileKind, FsError};
use vfs::{Ctx, Seek, SeekReply, SeekWhat};

/// Runs scanned in one step.
const RUNS_MAX: usize = 256;

pub(crate) async fn seek(fe: &Frontend, _: &Ctx, request: Seek) -> Result<SeekReply, FsError> {
    if let Some(active) = fe.inodes.find(request.file) {
        fe.write_back().flush(&active).await?;
    }
    let mut at = request.offset;
    let size = loop {
        let look = || {
            fe.query(|map| {
                let found = inode::inode(map, request.file)?;
                let range = ByteRange { offset: at, end: found.size.max(at) };
                let located = match found.kind {
                    FileKind::File => locate(map, request.file, &found, range, RUNS_MAX)?,
                    _ => Default::default(),
                };
                Ok((found.kind, found.size, located))
            })
        };
        let (kind, size, (runs, covered)) = fe.unlocked(look).await?;
        must_be_file(kind)?;
        if request.offset >= size {
            return Err(FsError::NothingThere);
        }
        for run in runs.iter().filter(|run| run.place != Place::Unwritten) {
            match request.what {
                SeekWhat::Data => return Ok(SeekReply { offset: run.range.offset.max(at) }),
                SeekWhat::Hole if run.range.offset > at => return Ok(SeekReply { offset: at }),
                SeekWhat::Hole => at = run.range.end,
            }
        }
        if covered >= size {
            break size;
        }
        match request.what {
            SeekWhat::Hole if at < covered => return Ok(SeekReply { offset: at }),
            _ => at = covered,
        }
    };
    match request.what {
        SeekWhat::Data => Err(FsError::NothingThere),
        SeekWhat::Hole => Ok(SeekReply { offset: at.min(size) }),
    }
}
