//! Gives an inode the streams, permissions, times and extended attributes of the source, where they differ.
//!
//! All are compared in every pass: Samba, for one, has no time that shows a change of them.

use crate::content::Content;
use crate::origin::ORIGIN_NAME;
use crate::pass::Pass;
use crate::{Error, Inode, Result, Stream, Xattrs};
use types::limits::XATTR_VALUE_BYTES_MAX;
use types::{Attr, FileId, FileKind, FsError, Name, SetAttr, SetTime, XattrName};
use vfs::{CreateStream, GetXattr, ListStreams, ListXattr, RemoveIf, RemoveXattr, SetXattr, SetXattrHow};

/// Reading moves the source's access time, so that is not compared.
fn is_as_wanted(inode: &Inode, attr: &Attr) -> bool {
    let has_permissions = inode.permissions.as_ref().is_none_or(|it| {
        let has_rights = attr.kind == FileKind::Symlink
            || (it.mode == attr.mode && it.acl_after(attr.acl.as_deref()) == attr.acl);
        has_rights && (it.uid, it.gid) == (attr.uid, attr.gid)
    });
    has_permissions
        && inode.flags.is_none_or(|change| change.apply(attr.flags) == attr.flags)
        && inode.stat.btime.is_none_or(|time| time == attr.btime)
}

fn wanted(inode: &Inode, attr: &Attr) -> SetAttr {
    let (permissions, stat) = (inode.permissions.as_ref(), &inode.stat);
    let rights = permissions.filter(|_| stat.kind != FileKind::Symlink);
    SetAttr {
        uid: permissions.map(|it| it.uid),
        gid: permissions.map(|it| it.gid),
        mode: rights.map(|it| it.mode),
        acl: rights.map(|it| it.acl_change(attr.acl.as_deref())),
        atime: stat.atime.map(SetTime::At),
        mtime: stat.mtime.map(SetTime::At),
        btime: stat.btime,
        flags: inode.flags,
        ..SetAttr::default()
    }
}

/// Turns an error that concerns only one stream or attribute into an omission. Returns whether anything has changed.
fn unless_refused(
    omissions: &mut Vec<String>,
    kind: &str,
    name: &[u8],
    result: Result<bool>,
) -> Result<bool> {
    use FsError::{AttributeTooLarge, Exists, Invalid, NotPermitted, NotSupported, QuotaExceeded};
    match result {
        Err(
            error @ (Error::Refused(_)
            | Error::Target(
                AttributeTooLarge | Exists | Invalid | NotPermitted | NotSupported | QuotaExceeded,
            )),
        ) => {
            omissions.push(format!("copied without the {kind} {}: {error}", String::from_utf8_lossy(name)));
            Ok(true)
        }
        result => result,
    }
}

impl Pass {
    /// For an inode that the target had already.
    pub(crate) async fn update(&self, path: &str, inode: &Inode, attr: &Attr) -> Result<()> {
        if self.set_attributes(path, inode, attr, false).await? {
            self.progress.counts.lock().updated += 1;
        }
        Ok(())
    }

    /// Returns whether anything has changed. Writing a stream moves times, and a change of owner drops capabilities,
    /// which decides the order.
    pub(crate) async fn set_attributes(
        &self,
        path: &str,
        inode: &Inode,
        attr: &Attr,
        is_new: bool,
    ) -> Result<bool> {
        let (mut omissions, mut has_changed) = (inode.omissions.clone(), is_new);
        if let Some(streams) = &inode.streams
            && (!streams.is_empty() || !is_new)
        {
            has_changed |= Box::pin(self.set_streams(attr.file, streams, &mut omissions)).await?;
        }
        if has_changed || !is_as_wanted(inode, attr) {
            let size = (is_new && attr.kind == FileKind::File).then_some(inode.stat.size);
            self.target.set(attr.file, SetAttr { size, ..wanted(inode, attr) }).await?;
            has_changed = true;
        }
        if let Some(xattrs) = &inode.xattrs {
            has_changed |= self.set_xattrs(attr.file, xattrs, is_new, &mut omissions).await?;
        }
        self.progress.warnings.lock().extend(inode.warnings.iter().copied());
        if !omissions.is_empty() {
            self.progress.add_problem(path, &omissions.join("; "));
        }
        Ok(has_changed)
    }

    async fn set_xattrs(
        &self,
        file: FileId,
        xattrs: &Xattrs,
        is_new: bool,
        omissions: &mut Vec<String>,
    ) -> Result<bool> {
        let (vfs, ctx) = (&self.target.vfs, &self.target.ctx);
        let present = if is_new { Vec::new() } else { vfs.listxattr(ctx, ListXattr { file }).await?.names };
        let (mut missing, mut has_changed) = (xattrs.values.clone(), false);
        // An older release lists the record, as a source or as the target.
        missing.remove(ORIGIN_NAME.as_bytes());
        for name in present.into_iter().filter(|name| name.as_bytes() != ORIGIN_NAME.as_bytes()) {
            if let Some(value) = xattrs.values.get(name.as_bytes()) {
                if vfs.getxattr(ctx, GetXattr { file, name: name.clone() }).await?.value == *value {
                    missing.remove(name.as_bytes());
                }
            } else if name.as_bytes().starts_with(xattrs.prefix.as_bytes()) {
                vfs.removexattr(ctx, RemoveXattr { file, name }).await?;
                has_changed = true;
            }
        }
        for (text, value) in missing {
            let set = match XattrName::new(text.clone()) {
                Ok(_) if value.len() > XATTR_VALUE_BYTES_MAX => {
                    Err(Error::Target(FsError::AttributeTooLarge))
                }
                Ok(name) => {
                    let set =
                        vfs.setxattr(ctx, SetXattr { file, name, value, how: SetXattrHow::Either }).await;
                    set.map(|_| true).map_err(Error::Target)
                }
                Err(error) => Err(Error::refused(error)),
            };
            has_changed |= unless_refused(omissions, "extended attribute", &text, set)?;
        }
        Ok(has_changed)
    }

    async fn set_streams(
        &self,
        file: FileId,
        streams: &[Stream],
        omissions: &mut Vec<String>,
    ) -> Result<bool> {
        let (vfs, ctx, mut has_changed) = (&self.target.vfs, &self.target.ctx, false);
        let present = vfs.list_streams(ctx, ListStreams { file, only: None }).await?;
        for old in &present {
            if !streams.iter().any(|stream| stream.entry.name == old.name.as_bytes()) {
                vfs.remove_if(ctx, RemoveIf { dir: file, name: old.name.clone(), file: old.attr.file })
                    .await?;
                has_changed = true;
            }
        }
        for stream in streams {
            let old =
                present.iter().find(|old| stream.entry.name == old.name.as_bytes()).map(|old| &old.attr);
            let set = self.set_stream(file, stream, old).await;
            has_changed |= unless_refused(omissions, "stream", &stream.entry.name, set)?;
        }
        Ok(has_changed)
    }

    async fn set_stream(&self, file: FileId, stream: &Stream, old: Option<&Attr>) -> Result<bool> {
        let name = Name::new(stream.entry.name.clone()).map_err(Error::refused)?;
        let hidden = match old {
            Some(old) => old.file,
            None => {
                self.target.vfs.create_stream(&self.target.ctx, CreateStream { file, name }).await?.attr.file
            }
        };
        let content =
            Content { pass: self, entry: &stream.entry, size: stream.size, is_sparse: false, file: hidden };
        if old.is_some_and(|old| old.size == stream.size) && content.is_equal().await? {
            return Ok(false);
        }
        if old.is_some() {
            // A write without a handle is not checked against the file's object lock and flags. Setting a time is.
            let mtime = Some(SetTime::At(self.target.attr(file).await?.mtime));
            self.target.set(file, SetAttr { mtime, ..SetAttr::default() }).await?;
        }
        content.copy(0, None).await?;
        if old.is_some_and(|old| old.size > stream.size) {
            self.target.set(hidden, SetAttr { size: Some(stream.size), ..SetAttr::default() }).await?;
        }
        Ok(true)
    }
}
