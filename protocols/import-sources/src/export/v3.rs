//! NFS version 3 (RFC 1813), with POSIX ACLs through the NFSACL protocol where the server has that.

use super::rpc::{Connection, NFS_PORT, not_offered, opaque, words};
use super::{NO_ACLS, PAGE_BYTES, check, handle_of, handle_or_none, kind_of, take, waits_for};
use crate::pool::Pool;
use crate::url::Url;
use crate::{PAGES_MAX, endless};
use access::PosixKind;
use bytes::Bytes;
use import::{Entry, Error, Inode, Permissions, PosixEntry, Result, Source, Stat, check_listing};
use nfs_wire::v3::{self, Fattr, Handle, PostOp, ReadOk, ReadlinkOk};
use nfs_wire::{Component, PROGRAM, Status, mount, rpcbind};
use std::sync::Arc;
use types::{Device, FileKind, Name, Time};
use xdr::{Decoder, Encoder};

const GETATTR: u32 = 1;
const LOOKUP: u32 = 3;
const READLINK: u32 = 5;
const READ: u32 = 6;
const READDIRPLUS: u32 = 17;
const GETPORT: [u32; 3] = [rpcbind::PROGRAM, 2, rpcbind::PROC_GETADDR];
const MNT: [u32; 3] = [mount::PROGRAM, mount::VERSION, 1];
const GETACL: [u32; 3] = [100_227, 3, 1];
/// Asks GETACL for both lists with their lengths.
const BOTH_ACLS: u32 = 0xf;

pub(super) struct Client {
    url: Arc<Url>,
    pool: Pool<Connection>,
}

fn stat_of(attr: &Fattr) -> Stat {
    let time = |time: &v3::Time| Some(Time { seconds: time.seconds.into(), nanoseconds: time.nseconds });
    Stat {
        kind: kind_of(attr.kind),
        filesystem: attr.fsid,
        volume_id: Some(attr.fsid),
        is_mount_root: Some(false),
        number: attr.fileid,
        links: attr.nlink,
        size: attr.size,
        is_sparse: attr.used < attr.size,
        device: Device { major: attr.rdev.major, minor: attr.rdev.minor },
        atime: time(&attr.atime),
        mtime: time(&attr.mtime),
        btime: None,
        version: (u128::from(attr.ctime.seconds) << 32) | u128::from(attr.ctime.nseconds),
    }
}

fn acl_entries(reply: &mut Decoder) -> Result<Vec<PosixEntry>> {
    let (_total, count, mut entries) = (take::<u32>(reply)?, take::<u32>(reply)?, Vec::new());
    for _ in 0..count {
        // A high bit of the tag marks the default list.
        entries.push((take::<u32>(reply)? as u8, take::<u32>(reply)?, take::<u32>(reply)? as u16));
    }
    Ok(entries)
}

impl Client {
    pub(super) fn new(url: Arc<Url>) -> Client {
        Client { url, pool: Pool::new() }
    }

    #[env::boxed]
    async fn send(&self, procedure: [u32; 3], arguments: Encoder) -> Result<Option<Decoder>> {
        let (_permit, idle) = self.pool.take().await?;
        let mut connection = match idle {
            Some(connection) => connection,
            None => Connection::open(&self.url.host, self.url.port.unwrap_or(NFS_PORT)).await?,
        };
        let reply = connection.call(procedure, &arguments.into_bytes()).await;
        self.pool.give_back(connection, reply.as_ref().err());
        reply
    }

    async fn call(&self, procedure: u32, arguments: Encoder) -> Result<Decoder> {
        let (status, reply) = self.request(procedure, arguments).await?;
        check(status).map(|()| reply)
    }

    async fn request(&self, procedure: u32, arguments: Encoder) -> Result<(Status, Decoder)> {
        let mut seconds = 0;
        loop {
            let mut reply = self
                .send([PROGRAM, v3::VERSION, procedure], arguments.clone())
                .await?
                .ok_or_else(not_offered)?;
            let status = take::<Status>(&mut reply)?;
            if !waits_for(status, &mut seconds).await {
                return Ok((status, reply));
            }
        }
    }

    async fn call_port(&self, port: u16, procedure: [u32; 3], arguments: Encoder) -> Result<Decoder> {
        let mut connection = Connection::open(&self.url.host, port).await?;
        connection.call(procedure, &arguments.into_bytes()).await?.ok_or_else(not_offered)
    }

    async fn attr(&self, entry: &Entry) -> Result<Fattr> {
        take(&mut self.call(GETATTR, opaque(handle_of(entry)?)).await?)
    }

    async fn lookup(&self, directory: &Entry, name: Bytes) -> Result<Bytes> {
        let mut arguments = opaque(&directory.handle);
        arguments.opaque(Name::new(name).map_err(Error::refused)?.as_bytes());
        Ok(take::<Handle>(&mut self.call(LOOKUP, arguments).await?)?.0)
    }

    async fn permissions(&self, entry: &Entry, attr: &Fattr, inode: &mut Inode) -> Result<Permissions> {
        let (plain, kind) = (Permissions::plain(attr.uid, attr.gid, attr.mode), kind_of(attr.kind));
        let mut arguments = opaque(&entry.handle);
        arguments.u32(BOTH_ACLS);
        if kind == FileKind::Symlink {
            return Ok(plain);
        }
        let mut reply = self.send(GETACL, arguments).await?;
        let status = reply.as_mut().map_or(Ok(Status::NotSupp), take::<Status>)?;
        let Some(mut reply) = reply.filter(|_| status != Status::NotSupp) else {
            inode.warnings.push(NO_ACLS);
            return Ok(plain);
        };
        check(status)?;
        let _attributes_and_mask = (take::<PostOp>(&mut reply)?, take::<u32>(&mut reply)?);
        let entries = acl_entries(&mut reply)?;
        inode.warnings.extend(entries.is_empty().then_some(NO_ACLS));
        let own = plain.with_posix(kind, PosixKind::Access, &entries)?;
        own.with_posix(kind, PosixKind::Default, &acl_entries(&mut reply)?)
    }
}

#[env::boxed]
impl Source for Client {
    async fn root(&self) -> Result<Entry> {
        let wanted = words(&[mount::PROGRAM, mount::VERSION, rpcbind::IPPROTO_TCP, 0]);
        let port = take::<u32>(&mut self.call_port(rpcbind::PORT, GETPORT, wanted).await?)?;
        let port = u16::try_from(port).ok().filter(|port| *port != 0).ok_or_else(not_offered)?;
        let path = format!("/{}", self.url.names.join("/"));
        let mut reply = self.call_port(port, MNT, opaque(path.as_bytes())).await?;
        check(take(&mut reply)?)?;
        let entry = Entry { handle: take::<Handle>(&mut reply)?.0, ..Entry::default() };
        self.attr(&entry).await?;
        Ok(entry)
    }

    async fn list(&self, directory: &Entry) -> Result<Vec<Entry>> {
        let (mut entries, mut cookie, mut verifier) = (Vec::new(), 0_u64, 0_u64);
        for _ in 0..PAGES_MAX {
            let mut arguments = opaque(handle_of(directory)?);
            arguments.u64(cookie);
            arguments.u64(verifier);
            arguments.words(&[PAGE_BYTES, PAGE_BYTES]);
            let mut reply = self.call(READDIRPLUS, arguments).await?;
            take::<PostOp>(&mut reply)?;
            verifier = take(&mut reply)?;
            while take::<bool>(&mut reply)? {
                let (_number, name) = (take::<u64>(&mut reply)?, take::<Component>(&mut reply)?.0);
                cookie = take(&mut reply)?;
                let stat = take::<PostOp>(&mut reply)?.as_ref().map(stat_of);
                let handle = match take::<Option<Handle>>(&mut reply)? {
                    _ if name == "." || name == ".." => continue,
                    Some(handle) => handle.0,
                    None => handle_or_none(self.lookup(directory, name.clone()).await)?,
                };
                // Slices would keep the whole reply in memory.
                entries.push(Entry {
                    name: name.to_vec().into(),
                    handle: handle.to_vec().into(),
                    parent: None,
                    stat,
                });
                check_listing(&entries)?;
            }
            if take::<bool>(&mut reply)? {
                return Ok(entries);
            }
        }
        Err(endless())
    }

    async fn find(&self, directory: &Entry, name: &Name, _: &[u8]) -> Result<Option<Stat>> {
        let mut arguments = opaque(&directory.handle);
        arguments.opaque(name.as_bytes());
        let (status, mut reply) = self.request(LOOKUP, arguments).await?;
        if status == Status::NoEnt {
            return Ok(None);
        }
        check(status)?;
        let entry = Entry { handle: take::<Handle>(&mut reply)?.0, ..Entry::default() };
        self.stat(&entry).await.map(Some)
    }

    async fn stat(&self, entry: &Entry) -> Result<Stat> {
        Ok(stat_of(&self.attr(entry).await?))
    }

    async fn inspect(&self, entry: &Entry) -> Result<Inode> {
        let attr = self.attr(entry).await?;
        let mut inode = Inode::new(stat_of(&attr));
        let permissions = self.permissions(entry, &attr, &mut inode).await;
        inode.set_permissions(permissions)?;
        if inode.stat.kind == FileKind::Symlink {
            inode.link = take::<ReadlinkOk>(&mut self.call(READLINK, opaque(&entry.handle)).await?)?.target.0;
        }
        Ok(inode)
    }

    async fn read(&self, entry: &Entry, offset: u64, length: usize) -> Result<Bytes> {
        let mut arguments = opaque(&entry.handle);
        arguments.u64(offset);
        arguments.count(length);
        Ok(take::<ReadOk>(&mut self.call(READ, arguments).await?)?.data.0)
    }

    async fn next_data(&self, _: &Entry, offset: u64) -> Result<Option<u64>> {
        Ok(Some(offset))
    }
}
