//! An SMB share as a source. An entry's handle is its path in UTF-16, as the server has spelled it.
//!
//! Each call opens the path, checks that it leads to the file that was listed, and closes it.

mod open;
mod replies;

use crate::pool::{Pool, connect};
use crate::url::Url;
use crate::{PAGES_MAX, endless};
use bytes::Bytes;
use identity::Mapper;
use import::{Entry, Error, Inode, Permissions, Result, Source, Stat, Xattrs};
use open::{Open, class, failed, malformed};
use smb::outbound::{Outbound, dos_flags, imported_permissions};
use smb_wire::chain::decode_eas;
use smb_wire::fields::{Fields, Writer, utf16};
use smb_wire::flags::{access, attribute, info_type, option};
use smb_wire::security::{Descriptor, control, part};
use std::collections::BTreeSet;
use tokio::sync::{Mutex, OnceCell};
use types::{FileKind, FlagChange, Flags, Name, Sid};

const FSCTL_GET_REPARSE_POINT: u32 = 0x0009_00A8;
const FSCTL_QUERY_ALLOCATED_RANGES: u32 = 0x0009_40CF;

pub(crate) struct Share {
    url: Url,
    user: String,
    password: String,
    mapper: Mapper,
    pool: Pool<Box<Outbound>>,
    /// Held during a logon. After a refusal none is tried, since the server could lock the account.
    refusal: Mutex<Option<Error>>,
    /// Whether the user may read audit entries.
    reads_sacls: OnceCell<bool>,
}

impl Share {
    pub(crate) fn new(url: Url, user: String, password: String, mapper: Mapper) -> Result<Share> {
        if url.names.is_empty() {
            return Err(Error::refused("the URL names no share"));
        }
        Ok(Share {
            url,
            user,
            password,
            mapper,
            pool: Pool::new(),
            refusal: Mutex::new(None),
            reads_sacls: OnceCell::new(),
        })
    }

    #[env::boxed]
    async fn log_on(&self) -> Result<Box<Outbound>> {
        let stream = connect(&self.url.host, self.url.port.unwrap_or(445), false).await?;
        let mut refusal = self.refusal.lock().await;
        if let Some(error) = refusal.clone() {
            return Err(error);
        }
        let share = format!(r"\\{}\{}", self.url.host, self.url.names[0]);
        let connection = Outbound::new(stream, &share, &self.user, &self.password).await.map_err(failed);
        if let Err(error @ Error::Fatal(_)) = &connection {
            *refusal = Some(error.clone());
        }
        connection.map(Box::new)
    }

    /// Opens the entry itself, also if it is a link.
    async fn open(&self, entry: &Entry, rights: u32) -> Result<Open<'_>> {
        Open::new(self, entry, rights, option::OPEN_REPARSE_POINT).await
    }

    /// Opens it for its data. Those of a deduplicated or tiered file are behind its reparse point, which is no link.
    async fn open_data(&self, entry: &Entry) -> Result<Open<'_>> {
        let open = self.open(entry, access::READ_DATA).await?;
        if open.attributes & attribute::REPARSE_POINT == 0 || open.stat.kind == FileKind::Symlink {
            return Ok(open);
        }
        open.close(Ok(())).await?;
        Open::new(self, entry, access::READ_DATA, 0).await
    }

    async fn may_read_sacl(&self, entry: &Entry) -> Result<bool> {
        match self.open(entry, access::SYSTEM_SECURITY).await {
            Err(Error::Refused(_)) => Ok(false),
            open => open?.close(Ok(true)).await,
        }
    }

    async fn permissions(
        &self,
        open: &mut Open<'_>,
        reads_sacl: bool,
        inode: &mut Inode,
    ) -> Result<Permissions> {
        let parts =
            part::OWNER | part::GROUP | part::DACL | if reads_sacl { part::SACL | part::LABEL } else { 0 };
        let unfit =
            |status: smb_wire::Status| Error::Refused(format!("its descriptor cannot be stored: {status:?}"));
        let mut descriptor =
            Descriptor::decode(&open.query(info_type::SECURITY, 0, parts).await?).map_err(unfit)?;
        if descriptor.control & control::DACL_PRESENT == 0 {
            return Err(Error::refused("it has no DACL"));
        }
        if std::mem::take(&mut descriptor.has_policies) {
            inode
                .omissions
                .push("copied without its resource attributes and central access policies".to_owned());
        }
        let (mut mapper, kind) = (self.mapper.clone(), inode.stat.kind);
        let resolved = mapper.resolve_sids(sids(&descriptor)).await;
        resolved.map_err(|_| crate::no_directory())?;
        let set = imported_permissions(&mapper, descriptor, kind).map_err(unfit)?;
        let mut permissions = Permissions::plain(set.uid.unwrap_or(0), set.gid.unwrap_or(0), 0);
        permissions.shows_sacl = reads_sacl;
        Ok(permissions.with(kind, set.acl))
    }

    async fn describe(&self, open: &mut Open<'_>, entry: &Entry, reads_sacl: bool) -> Result<Inode> {
        let mut inode = Inode::new(open.stat);
        let permissions = self.permissions(open, reads_sacl, &mut inode).await;
        inode.set_permissions(permissions)?;
        if !reads_sacl && entry.name.is_empty() {
            inode
                .omissions
                .push("all is copied without audit entries: the user lacks SeSecurityPrivilege".to_owned());
        }
        if inode.stat.kind == FileKind::Symlink {
            inode.link = replies::link_target(&open.control(FSCTL_GET_REPARSE_POINT, &[], 16 << 10).await?)?;
            return Ok(inode);
        }
        let dos = dos_flags(inode.stat.kind, open.attributes & !Flags::OFFLINE.0);
        let values = dos.values.union(Flags(open.attributes & attribute::SPARSE));
        inode.flags = Some(FlagChange { mask: dos.mask.union(Flags::SPARSE), values });
        let xattrs = open.query(info_type::FILE, class::FULL_EA, 0).await.and_then(|list| xattrs(&list));
        inode.xattrs = inode.unless_refused("extended attributes", xattrs)?;
        let streams = open.query(info_type::FILE, class::STREAMS, 0).await;
        let streams = streams.and_then(|list| replies::streams(entry, &list).map_err(malformed));
        inode.streams = inode.unless_refused("streams", streams)?;
        Ok(inode)
    }
}

/// The reverse of [`smb::outbound::stored_name`]: what Windows forbids in a name becomes a private-use character.
fn spelled(name: &Name) -> String {
    let mut text = String::new();
    for chunk in name.as_bytes().utf8_chunks() {
        let valid = chunk.valid().chars().map(|c| match r#""*:<>?\|"#.find(c) {
            Some(index) => 0xF020 + index as u32,
            None if c < ' ' => 0xF000 + u32::from(c),
            None => u32::from(c),
        });
        let invalid = chunk.invalid().iter().map(|byte| 0xEF00 + u32::from(*byte));
        text.extend(valid.chain(invalid).filter_map(char::from_u32));
    }
    for (plain, private) in [(' ', '\u{F028}'), ('.', '\u{F029}')] {
        if text.ends_with(plain) {
            text.pop();
            text.push(private);
        }
    }
    text
}

fn sids(descriptor: &Descriptor) -> BTreeSet<Sid> {
    let named = descriptor.dacl.iter().flatten().map(|ace| &ace.sid);
    let named = named.chain(descriptor.sacl.iter().flatten().map(|ace| &ace.sid));
    named.chain(&descriptor.owner).chain(&descriptor.group).cloned().collect()
}

fn xattrs(list: &[u8]) -> Result<Xattrs> {
    let mut all = Xattrs::below("user.");
    for ea in decode_eas(list).map_err(malformed)? {
        all.add(&ea.name, &ea.value)?;
    }
    Ok(all)
}

async fn entries(open: &mut Open<'_>, directory: &Entry) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for _ in 0..PAGES_MAX {
        let Some(page) = open.next_entries().await? else { return Ok(entries) };
        replies::add_entries(directory, &page, &mut entries)?;
    }
    Err(endless())
}

#[env::boxed]
impl Source for Share {
    async fn root(&self) -> Result<Entry> {
        let entry = Entry { handle: utf16(&self.url.names[1..].join("\\")).into(), ..Entry::default() };
        let stat = Some(self.stat(&entry).await?);
        if !self.reads_sacls.initialized() {
            let _ = self.reads_sacls.set(self.may_read_sacl(&entry).await?);
        }
        Ok(Entry { stat, ..entry })
    }

    async fn list(&self, directory: &Entry) -> Result<Vec<Entry>> {
        let mut open = self.open_data(directory).await?;
        let entries = entries(&mut open, directory).await;
        open.close(entries).await
    }

    async fn find(&self, directory: &Entry, name: &Name, _: &[u8]) -> Result<Option<Stat>> {
        let separator = if directory.handle.is_empty() { "" } else { "\\" };
        let last = utf16(&format!("{separator}{}", spelled(name)));
        let entry = Entry { handle: [&directory.handle[..], &last[..]].concat().into(), ..Entry::default() };
        let Some(open) = Open::if_exists(self, &entry, 0, option::OPEN_REPARSE_POINT).await? else {
            return Ok(None);
        };
        let stat = open.stat;
        open.close(Ok(Some(stat))).await
    }

    async fn stat(&self, entry: &Entry) -> Result<Stat> {
        let open = self.open(entry, 0).await?;
        let stat = open.stat;
        open.close(Ok(stat)).await
    }

    async fn inspect(&self, entry: &Entry) -> Result<Inode> {
        let reads_sacl = self.reads_sacls.get() == Some(&true);
        let rights =
            access::READ_CONTROL | access::READ_EA | if reads_sacl { access::SYSTEM_SECURITY } else { 0 };
        let mut open = self.open(entry, rights).await?;
        let inode = self.describe(&mut open, entry, reads_sacl).await;
        open.close(inode).await
    }

    async fn read(&self, entry: &Entry, offset: u64, length: usize) -> Result<Bytes> {
        let mut open = self.open_data(entry).await?;
        let data = open.read(offset, length).await;
        open.close(data).await
    }

    async fn next_data(&self, entry: &Entry, offset: u64) -> Result<Option<u64>> {
        let mut open = self.open_data(entry).await?;
        // A tiered file has data where nothing is allocated.
        if open.attributes & (attribute::REPARSE_POINT | Flags::OFFLINE.0) != 0 {
            return open.close(Ok(Some(offset))).await;
        }
        let range = Writer::new().u64(offset).u64(open.stat.size.saturating_sub(offset));
        let next = match open.control(FSCTL_QUERY_ALLOCATED_RANGES, &range.0, 1024).await {
            Err(Error::Refused(_)) => Ok(Some(offset)),
            ranges => ranges.map(|ranges| Fields(&ranges).u64(0).ok()),
        };
        open.close(next).await
    }
}
