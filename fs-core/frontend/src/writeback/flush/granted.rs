//! Commits stripes that a client has written, as write-back commits its own.

use super::Unnoted;
use super::batches::batches_of;
use crate::placed;
use crate::writeback::WriteBack;
use crate::writeback::grants::WriteGrant;
use namespace::Action;
use std::collections::VecDeque;
use std::sync::Arc;
use types::{ByteRange, FileId, FsError, RequestId};

impl WriteBack<'_> {
    /// Makes the stripes of `grant` the file's bytes in `range`, or frees them if that is refused. Returns
    /// the file's new change attribute.
    pub(crate) async fn commit_granted(
        self,
        file: FileId,
        request: Option<RequestId>,
        range: ByteRange,
        grant: WriteGrant,
        change_at_least: u64,
    ) -> Result<u64, FsError> {
        let (mut batches, mut offset) = (VecDeque::new(), range.offset);
        for (stripe, laid) in grant.stripes.iter().zip(grant.laid) {
            let new = placed(stripe.place).as_new();
            batches.extend(batches_of(&new, Arc::new(laid), &[(offset, 0, new.length)]));
            offset += u64::from(new.length);
        }
        let command = Action::Commit {
            ino: file.ino,
            stripes: Vec::new(),
            extents: Vec::new(),
            inline: None,
            size_at_least: 0,
            change_at_least,
            written: Some(self.core.clock.now()),
            drop_privileges: false,
        };
        self.commit_batches(file, command, batches, Unnoted(Vec::from_iter(request.map(|id| (id, range)))))
            .await
    }
}
