//! Copies and compares the data of a file or stream, several blocks at a time.

use crate::pass::Pass;
use crate::{Entry, Error, Result, Target};
use bytes::Bytes;
use futures_util::future::try_join_all;
use std::ops::Range;
use types::limits::{FILE_BYTES_MAX, IO_BYTES_MAX};
use types::{ByteRange, FileId, FsError, Name, XattrName};
use vfs::{
    Commit, Durability, GetXattr, Read, RemoveXattr, Seek, SeekWhat, SetXattr, SetXattrHow, Verifier, Write,
    WriteOffset,
};

/// One read of the source.
const BLOCK_BYTES: u64 = 4 << 20;
/// The blocks between two checkpoints.
const WINDOW_BLOCKS: usize = 16;
/// The smallest hole.
const PAGE_BYTES: usize = 4096;
static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// The data of an entry of the source, and the file that gets them.
pub(crate) struct Content<'a> {
    pub(crate) pass: &'a Pass,
    pub(crate) entry: &'a Entry,
    pub(crate) size: u64,
    pub(crate) is_sparse: bool,
    pub(crate) file: FileId,
}

/// The attribute of a partial copy. Format: docs/formats/imports.md.
fn checkpoint_name() -> Result<XattrName> {
    XattrName::new("trusted.plexus.import.1").map_err(Error::refused)
}

async fn remove_checkpoint(target: &Target, file: FileId) -> Result<()> {
    match target.vfs.removexattr(&target.ctx, RemoveXattr { file, name: checkpoint_name()? }).await {
        Ok(_) | Err(FsError::NoAttribute) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The parts of a block to write, each in one request.
fn runs(data: &[u8], skips_zeros: bool) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (index, page) in data.chunks(PAGE_BYTES).enumerate() {
        let start = index * PAGE_BYTES;
        match runs.last_mut() {
            _ if skips_zeros && ZEROS.starts_with(page) => {}
            Some(last) if last.end == start && last.end - last.start < IO_BYTES_MAX => last.end += page.len(),
            _ => runs.push(start..start + page.len()),
        }
    }
    runs
}

impl Content<'_> {
    /// The bytes that an earlier pass has made durable under this temporary name.
    pub(crate) async fn checkpoint(&self, temporary: &Name) -> Result<u64> {
        let target = &self.pass.target;
        let value = match target
            .vfs
            .getxattr(&target.ctx, GetXattr { file: self.file, name: checkpoint_name()? })
            .await
        {
            Err(FsError::NoAttribute) => return Ok(0),
            reply => reply?.value,
        };
        let offset = value.strip_prefix(temporary.as_bytes()).and_then(|rest| <[u8; 8]>::try_from(rest).ok());
        Ok(offset.map_or(0, u64::from_be_bytes))
    }

    /// Writes the data from `offset` on and makes them durable, with checkpoints if the file has a `temporary` name.
    /// The caller sets the size.
    pub(crate) async fn copy(&self, mut offset: u64, temporary: Option<&Name>) -> Result<()> {
        if self.size > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge.into());
        }
        let (vfs, ctx, file) = (&self.pass.target.vfs, &self.pass.target.ctx, self.file);
        let mut has_checkpoint = offset > 0;
        while offset < self.size {
            let mut copies = Vec::new();
            for block in self.window(&mut offset, false).await? {
                copies.push(self.copy_block(block));
            }
            let verifiers: Vec<Verifier> = try_join_all(copies).await?.concat();
            if !verifiers.is_empty() {
                let committed = vfs.commit(ctx, Commit { file, range: ByteRange::ALL }).await?;
                if verifiers.iter().any(|verifier| *verifier != committed.verifier) {
                    return Err(FsError::Uncertain.into());
                }
            }
            if let Some(temporary) = temporary.filter(|_| offset < self.size) {
                let value = Bytes::from([temporary.as_bytes(), offset.to_be_bytes().as_slice()].concat());
                vfs.setxattr(
                    ctx,
                    SetXattr { file, name: checkpoint_name()?, value, how: SetXattrHow::Either },
                )
                .await?;
                has_checkpoint = true;
            }
        }
        if has_checkpoint {
            remove_checkpoint(&self.pass.target, file).await?;
        }
        Ok(())
    }

    /// Reads both sides, which have the same size.
    pub(crate) async fn is_equal(&self) -> Result<bool> {
        let mut offset = 0;
        while offset < self.size {
            let mut comparisons = Vec::new();
            for block in self.window(&mut offset, true).await? {
                comparisons.push(self.is_block_equal(block));
            }
            if try_join_all(comparisons).await?.contains(&false) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The offsets of the next blocks that have data at the source, or `on_either_side`. Advances `offset` past them.
    async fn window(&self, offset: &mut u64, on_either_side: bool) -> Result<Vec<u64>> {
        let (target, mut blocks) = (&self.pass.target, Vec::new());
        while blocks.len() < WINDOW_BLOCKS && *offset < self.size {
            if self.is_sparse && self.size - *offset > BLOCK_BYTES {
                let mut next = self.pass.source.next_data(self.entry, *offset).await?.unwrap_or(self.size);
                if on_either_side {
                    let seek = Seek { file: self.file, offset: *offset, what: SeekWhat::Data };
                    match target.vfs.seek(&target.ctx, seek).await {
                        Err(FsError::NothingThere) => {}
                        found => next = next.min(found?.offset),
                    }
                }
                *offset = (next - next % PAGE_BYTES as u64).max(*offset);
            }
            if *offset < self.size {
                blocks.push(*offset);
                *offset += BLOCK_BYTES;
            }
        }
        Ok(blocks)
    }

    async fn read_block(&self, offset: u64) -> Result<Bytes> {
        let length = (self.size - offset).min(BLOCK_BYTES) as usize;
        let data = self.pass.source.read(self.entry, offset, length).await?;
        if data.len() == length { Ok(data) } else { Err(Error::Changed) }
    }

    /// Returns the verifiers of the writes that are not durable yet.
    async fn copy_block(&self, start: u64) -> Result<Vec<Verifier>> {
        let _permit = self.pass.blocks.acquire().await;
        let (target, block, mut verifiers) = (&self.pass.target, self.read_block(start).await?, Vec::new());
        let runs = runs(&block, self.is_sparse);
        let is_only_write = runs.len() == 1 && self.size <= BLOCK_BYTES;
        for run in runs {
            let (offset, length) = (WriteOffset::At(start + run.start as u64), run.len() as u64);
            let durability = if is_only_write { Durability::File } else { Durability::Unstable };
            let write = Write { file: self.file, open: None, offset, data: block.slice(run), durability };
            let reply = target.vfs.write(&target.ctx, write).await?;
            if reply.durability == Durability::Unstable {
                verifiers.push(reply.verifier);
            }
            self.pass.progress.counts.lock().bytes += length;
        }
        Ok(verifiers)
    }

    async fn is_block_equal(&self, mut offset: u64) -> Result<bool> {
        let _permit = self.pass.blocks.acquire().await;
        let (target, block) = (&self.pass.target, self.read_block(offset).await?);
        for part in block.chunks(IO_BYTES_MAX) {
            let read = Read { file: self.file, open: None, offset, length: part.len() as u32 };
            if target.vfs.read(&target.ctx, read).await?.data != part {
                return Ok(false);
            }
            offset += part.len() as u64;
        }
        if self.pass.options.verify {
            self.pass.progress.counts.lock().verified_bytes += block.len() as u64;
        }
        Ok(true)
    }
}
