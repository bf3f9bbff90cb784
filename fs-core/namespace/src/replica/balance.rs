//! Checks the references between records of different slots, without a pass over the filesystem.
//!
//! Each reference has a keyed digest. The record that makes it adds the digest to its lane's balance, and the record
//! that expects it subtracts it. The base is a tree, so the result is one only if the balances add up to zero.

use super::records::Lane;
use crate::records::{Body, Inode};
use crate::split::{parts_from, whole_of};
use types::{FileKind, InodeId};

const NAME: u8 = 0;
const PART: u8 = 1;
const DISPOSAL: u8 = 2;

impl Lane {
    fn weight(&self, what: u8, ino: InodeId, detail: &[u8]) -> u128 {
        u128::from_le_bytes(crate::digest(&self.key, [&[what][..], &ino.0.to_be_bytes()[..], detail]))
    }

    /// A record of the weight `old` is replaced. An absent one weighs nothing.
    pub(super) fn replace(&mut self, old: Option<u128>, new: Option<u128>) {
        self.balance = self.balance.wrapping_sub(old.unwrap_or(0)).wrapping_add(new.unwrap_or(0));
    }

    /// A name of something that is no directory. A stream is the name of its hidden file.
    pub(super) fn of_name(&self, ino: InodeId, kind: FileKind) -> u128 {
        self.weight(NAME, ino, &[kind as u8])
    }

    /// An entry in the directory `parent`. A subdirectory must know that parent, and have its hash key.
    pub(super) fn of_entry(
        &self,
        ino: InodeId,
        kind: FileKind,
        parent: InodeId,
        hash_key: &[u8; 16],
    ) -> u128 {
        match kind {
            FileKind::Directory => {
                self.weight(NAME, ino, &[&parent.0.to_be_bytes()[..], &hash_key[..]].concat())
            }
            _ => self.of_name(ino, kind),
        }
    }

    /// The orphan record or the pending deletion that an inode without names must have.
    pub(super) fn of_disposal(&self, ino: InodeId) -> u128 {
        self.weight(DISPOSAL, ino, &[])
    }

    pub(super) fn of_inode(&self, ino: InodeId, inode: &Inode) -> u128 {
        let expected = match &inode.body {
            _ if inode.links == 0 => self.of_disposal(ino),
            Body::Directory(body) if whole_of(ino) != ino => return self.weight(PART, ino, &body.hash_key),
            Body::Directory(body) => {
                let name = (ino != InodeId::ROOT)
                    .then(|| self.of_entry(ino, inode.kind, body.parent, &body.hash_key));
                let parts = body.split.iter().flat_map(|_| parts_from(ino, 0));
                parts
                    .map(|part| self.weight(PART, part, &body.hash_key))
                    .chain(name)
                    .fold(0, u128::wrapping_add)
            }
            _ => self.of_name(ino, inode.kind).wrapping_mul(u128::from(inode.links)),
        };
        expected.wrapping_neg()
    }
}
