//! READDIR and READDIRPLUS (RFC 1813 sections 3.3.16 and 3.3.17).

use super::attrs::fattr;
use super::{Procedure, context};
use crate::compound::{FileRef, OrStatus};
use nfs_wire::v3::{Handle, ReaddirArgs};
use nfs_wire::{IO_BYTES_MAX, Status};
use types::{Attr, Cookie, FileId, limits};
use vfs::ReadDir;
use xdr::{Encode, Encoder};

/// The cookies of "." and "..".
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;
/// The end of the list and the end of the directory.
const TAIL_BYTES: usize = 8;
/// About what an entry takes, without and with attributes and handle.
const ENTRY_BYTES: usize = 32;
const PLUS_ENTRY_BYTES: usize = 148;

/// A reply that is being filled.
struct Page<'a> {
    dir: &'a FileRef,
    is_plus: bool,
    bytes_max: usize,
    reply: Encoder,
    is_empty: bool,
}

impl Page<'_> {
    /// Returns whether the entry fitted.
    fn push(&mut self, name: &[u8], cookie: u64, file: FileId, attr: Option<&Attr>) -> bool {
        let mut entry = Encoder::new();
        entry.bool(true);
        entry.u64(self.dir.fileid(file));
        entry.opaque(name);
        entry.u64(cookie);
        if self.is_plus {
            attr.map(|attr| fattr(self.dir, attr)).encode(&mut entry);
            attr.map(|attr| Handle::from(self.dir.entry(file, attr.kind).handle().encode()))
                .encode(&mut entry);
        }
        let fits = self.reply.len() + entry.len() + TAIL_BYTES <= self.bytes_max;
        if fits {
            self.reply.append(entry);
            self.is_empty = false;
        }
        fits
    }
}

impl Procedure<'_> {
    /// The results, in at most `bytes_max`. Cookies stay valid, so the verifier is constant and is not checked.
    pub(super) async fn readdir(
        &self,
        args: &ReaddirArgs,
        bytes_max: u32,
        is_plus: bool,
    ) -> Result<Encoder, Status> {
        let dir = self.enter(&args.dir).await?;
        if args.cookie > Cookie::LAST.0 {
            return Err(Status::BadCookie);
        }
        let attr = self.attr(&dir).await?;
        let bytes_max = IO_BYTES_MAX.min(bytes_max as usize);
        let mut page = Page { dir: &dir, is_plus, bytes_max, reply: Encoder::new(), is_empty: true };
        Some(fattr(&dir, &attr)).encode(&mut page.reply);
        page.reply.u64(0);
        let is_end = self.fill(&mut page, &attr, args.cookie).await?;
        if page.is_empty && !is_end {
            return Err(Status::TooSmall);
        }
        page.reply.bool(false);
        page.reply.bool(is_end);
        Ok(page.reply)
    }

    /// Adds the entries after `cookie`. Returns whether the directory ends with them.
    async fn fill(&self, page: &mut Page<'_>, attr: &Attr, cookie: u64) -> Result<bool, Status> {
        let (dir, ctx) = (page.dir, context(page.dir));
        let entry_bytes = if page.is_plus { PLUS_ENTRY_BYTES } else { ENTRY_BYTES };
        let mut after = if cookie <= DOT_DOT { Cookie::START } else { Cookie(cookie) };
        loop {
            let left = page.bytes_max.saturating_sub(page.reply.len());
            let limit = (left / entry_bytes + 1).min(limits::READDIR_ENTRIES_MAX) as u32;
            let request = ReadDir { dir: dir.file, after, limit, attrs: page.is_plus };
            let reply = self.vfs().readdir(&ctx, request).await.or_status()?;
            // Only now is it known that the caller may list the directory.
            if after == Cookie::START && cookie < DOT_DOT {
                // A caller that may not search the directory does not learn its parent.
                let parent = self.parent(dir).await.map_or(dir.file, |parent| parent.file);
                let has_dot = cookie == DOT || page.push(b".", DOT, dir.file, Some(attr));
                if !has_dot || !page.push(b"..", DOT_DOT, parent, None) {
                    return Ok(false);
                }
            }
            for entry in &reply.entries {
                if !page.push(entry.name.as_bytes(), entry.cookie.0, entry.file, entry.attr.as_ref()) {
                    return Ok(false);
                }
                after = entry.cookie;
            }
            if reply.end || reply.entries.is_empty() {
                return Ok(reply.end);
            }
        }
    }
}
