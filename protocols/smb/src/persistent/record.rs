//! The stored form of a persistent handle. Format: docs/formats/smb-handles.md.

use bytes::{Buf, BufMut, Bytes};
use types::{Cred, FileId, FsId, InodeId, Name};
use vfs::{EntryPath, Handle, HandleLock, HandleMode, OpenName, Rights};

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    pub(super) file: FileId,
    /// A pending delete is recorded as one of the handle's own user.
    pub(super) name: Option<OpenName>,
    pub(super) handle: Handle,
    pub(super) access: u32,
    pub(super) mode: u32,
    pub(super) cred: Cred,
    pub(super) user: String,
    pub(super) share: String,
    pub(super) client_guid: u128,
    pub(super) create_guid: u128,
    pub(super) app_instance: Option<u128>,
    pub(super) was_created: bool,
    pub(super) timeout_ms: u32,
    /// The key, and in version 2 the epoch.
    pub(super) lease: Option<(u128, Option<u16>)>,
    pub(super) locks: Vec<HandleLock>,
}

fn bits<const N: usize>(flags: [bool; N]) -> u8 {
    flags.into_iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(flag))
}

fn flags<const N: usize>(bits: u8) -> [bool; N] {
    std::array::from_fn(|bit| bits >> bit & 1 != 0)
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_u32(items.len() as u32);
    items.iter().for_each(|item| put(out, item));
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_list(out, bytes, |out, byte| out.put_u8(*byte));
}

fn get_list<T>(rest: &mut &[u8], get: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..rest.try_get_u32().ok()?).map(|_| get(rest)).collect()
}

fn get_bytes(rest: &mut &[u8]) -> Option<Vec<u8>> {
    get_list(rest, |rest| rest.try_get_u8().ok())
}

fn get_text(rest: &mut &[u8]) -> Option<String> {
    String::from_utf8(get_bytes(rest)?).ok()
}

impl Record {
    pub(super) fn encode(&self) -> Bytes {
        let (HandleMode { access, deny }, name) = (self.handle.mode, self.name.as_ref());
        let (lease_key, epoch) = self.lease.unwrap_or_default();
        let mut out = vec![VERSION];
        out.put_u8(bits([
            name.is_some(),
            name.is_some_and(|name| name.deleter.as_ref() == Some(&self.cred)),
            self.handle.delete_on_close.is_some(),
            self.app_instance.is_some(),
            self.was_created,
            self.lease.is_some(),
            epoch.is_some(),
        ]));
        out.put_u8(bits([access.read, access.write, access.delete, deny.read, deny.write, deny.delete]));
        out.put_u16(epoch.unwrap_or(0));
        for number in [self.file.fs.0, self.access, self.mode, self.timeout_ms, self.cred.uid, self.cred.gid]
        {
            out.put_u32(number);
        }
        out.put_u64(self.file.ino.0);
        out.put_u64(self.handle.id);
        for guid in [self.client_guid, self.create_guid, self.app_instance.unwrap_or(0), lease_key] {
            out.put_u128(guid);
        }
        put_list(&mut out, &self.cred.groups, |out, gid| out.put_u32(*gid));
        put_bytes(&mut out, self.user.as_bytes());
        put_bytes(&mut out, self.share.as_bytes());
        put_list(&mut out, &self.locks, |out, lock| {
            [lock.id, lock.offset, lock.length].into_iter().for_each(|number| out.put_u64(number));
            out.put_u8(lock.exclusive.into());
        });
        if let Some(OpenName { id, version, entry, .. }) = name {
            [*id, *version, entry.dir.ino.0].into_iter().for_each(|number| out.put_u64(number));
            put_list(&mut out, &entry.ancestors, |out, dir| out.put_u64(dir.ino.0));
            put_bytes(&mut out, entry.prefix.as_bytes());
            put_bytes(&mut out, entry.name.as_bytes());
        }
        out.into()
    }

    /// `None` if the record is damaged or of another version.
    pub(super) fn decode(mut data: &[u8]) -> Option<Record> {
        let rest = &mut data;
        rest.try_get_u8().ok().filter(|version| *version == VERSION)?;
        let [has_name, is_delete_pending, deletes_on_close, has_instance, was_created, has_lease, has_epoch] =
            flags(rest.try_get_u8().ok()?);
        let [read, write, delete, no_read, no_write, no_delete] = flags(rest.try_get_u8().ok()?);
        let epoch = rest.try_get_u16().ok()?;
        let mut fixed = rest.split_off(..104)?;
        let [fs, access, mode, timeout_ms, uid, gid] = std::array::from_fn(|_| fixed.get_u32());
        let [ino, id] = std::array::from_fn(|_| fixed.get_u64());
        let [client_guid, create_guid, instance, lease_key] = std::array::from_fn(|_| fixed.get_u128());
        let inode = |ino| FileId { fs: FsId(fs), ino: InodeId(ino) };
        let number = |rest: &mut &[u8]| rest.try_get_u64().ok();
        let cred = Cred { uid, gid, groups: get_list(rest, |rest| rest.try_get_u32().ok())?.into() };
        let (user, share) = (get_text(rest)?, get_text(rest)?);
        let locks = get_list(rest, |rest| {
            let (id, offset, length) = (number(rest)?, number(rest)?, number(rest)?);
            Some(HandleLock { id, offset, length, exclusive: rest.try_get_u8().ok()? != 0 })
        })?;
        let mut name = None;
        if has_name {
            let (id, version, dir) = (number(rest)?, number(rest)?, inode(number(rest)?));
            let ancestors = get_list(rest, |rest| number(rest).map(inode))?;
            let entry = EntryPath {
                ancestors,
                dir,
                prefix: get_text(rest)?,
                name: Name::new(get_bytes(rest)?).ok()?,
            };
            name = Some(OpenName { id, version, entry, deleter: is_delete_pending.then(|| cred.clone()) });
        }
        let deny = Rights { read: no_read, write: no_write, delete: no_delete };
        let handle = Handle {
            id,
            mode: HandleMode { access: Rights { read, write, delete }, deny },
            delete_on_close: deletes_on_close.then(|| cred.clone()),
        };
        rest.is_empty().then(|| Record {
            file: inode(ino),
            name,
            handle,
            access,
            mode,
            cred,
            user,
            share,
            client_guid,
            create_guid,
            app_instance: has_instance.then_some(instance),
            was_created,
            timeout_ms,
            lease: has_lease.then_some((lease_key, has_epoch.then_some(epoch))),
            locks,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = "
        01 73 1b 0007 00000001 0012019f 00000002 0000ea60 000003e8 00000064 0000000000000005 0000000000000009
        0000000000000000000000000000000a 0000000000000000000000000000000b 00000000000000000000000000000000
        0000000000000000000000000000000c 00000001 00000004 00000003 616e6e 00000001 73
        00000001 0000000000000001 0000000000000002 0000000000000003 01
        0000000000000009 0000000000000002 0000000000000004 00000001 0000000000000001 00000002 645c 00000001 66";

    #[test]
    fn version_1_stays_readable() {
        let digits: String = VERSION_1.split_whitespace().collect();
        let stored = hex::decode(digits).unwrap();
        let inode = |ino| FileId { fs: FsId(1), ino: InodeId(ino) };
        let cred = Cred { uid: 1000, gid: 100, groups: vec![4].into() };
        let (ancestors, name) = (vec![inode(1)], Name::new("f").unwrap());
        let entry = EntryPath { ancestors, prefix: "d\\".into(), dir: inode(4), name };
        let data = Rights { read: true, write: true, delete: false };
        let record = Record {
            file: inode(5),
            name: Some(OpenName { id: 9, version: 2, entry, deleter: Some(cred.clone()) }),
            handle: Handle { id: 9, mode: HandleMode { access: data, deny: data }, delete_on_close: None },
            access: 0x12_019F,
            mode: 2,
            cred,
            user: "ann".into(),
            share: "s".into(),
            client_guid: 10,
            create_guid: 11,
            app_instance: None,
            was_created: true,
            timeout_ms: 60_000,
            lease: Some((12, Some(7))),
            locks: vec![HandleLock { id: 1, offset: 2, length: 3, exclusive: true }],
        };
        assert_eq!(record.encode(), stored);
        assert_eq!(Record::decode(&stored), Some(record));
        assert!((0..stored.len()).all(|length| Record::decode(&stored[..length]).is_none()));
    }
}
