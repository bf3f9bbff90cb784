//! Encrypts the numbers that a mount sees, so that it can name only what the server has given to it.
//!
//! A real inode number would open a file without the right to search its directories.
//! So a mount sees each number through a keyed permutation of the 64-bit values: a Feistel network with
//! SipHash-2-4 as its round function. A number that the mount makes up decrypts to a random one, which
//! exists with a probability of (inodes in the filesystem) / 2^64.
//!
//! Inode numbers depend on the token alone, so they survive a fail-over. The IDs of opens, delegations, leases
//! and callbacks also depend on the client and on the server's run, because another run reuses them. With several
//! owners, one hands out the opens of another, so those depend only on the client.

use super::MountGrant;
use rpc::token_mount::{ACCESS_MASK, OpenProof};
use siphasher::{sip, sip128};
use types::{FileId, FsId, InodeId};
use vfs::ClientId;

const ROUNDS: u8 = 10;
/// No slot has this many inodes in practice, but 255 of 256 random numbers have a higher sequence.
const PLAUSIBLE_SEQUENCES: u64 = 1 << 40;

/// The kinds of number. Each has a permutation of its own.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Inode = 0,
    Open = 1,
    Delegation = 2,
    Lease = 3,
    Callback = 4,
    /// An inode that the mount may see in a listing but not use. It is never decrypted.
    Listed = 5,
}

/// The permutations of one mount.
pub(super) struct Sealer {
    fs: FsId,
    of_token: sip::SipHasher24,
    of_run: sip::SipHasher24,
    of_opens: sip::SipHasher24,
}

fn derive(key: &[u8; 16], parts: &[&[u8]]) -> u128 {
    sip128::SipHasher24::new_with_key(key).hash(&parts.concat()).as_u128()
}

/// The server's ID for the client that calls itself `claimed`. A mount cannot make it equal to that of a client
/// without the same token.
pub(super) fn client_id(key: &[u8; 16], claimed: ClientId) -> ClientId {
    ClientId(derive(key, &[b"client", &claimed.0.to_le_bytes()]))
}

/// The proof that `client` has opened `file` with the access bits `access`. Every owner computes the same.
pub(super) fn open_proof(key: &[u8; 16], client: ClientId, file: FileId, access: OpenProof) -> OpenProof {
    let (fs, ino) = (file.fs.0.to_le_bytes(), file.ino.0.to_le_bytes());
    let signature = derive(key, &[b"proof", &client.0.to_le_bytes(), &fs, &ino, &access.to_le_bytes()]);
    (signature & !ACCESS_MASK) | access
}

/// Whether a decrypted file ID is most likely the result of a guess.
pub(super) fn looks_forged(file: FileId) -> bool {
    file.ino.sequence() >= PLAUSIBLE_SEQUENCES
}

impl Sealer {
    pub(super) fn new(grant: &MountGrant, client: ClientId, instance: u64) -> Sealer {
        let hasher =
            |parts: &[&[u8]]| sip::SipHasher24::new_with_key(&derive(&grant.key, parts).to_le_bytes());
        Sealer {
            fs: grant.root.fs,
            of_token: hasher(&[b"inodes"]),
            of_run: hasher(&[b"run", &client.0.to_le_bytes(), &instance.to_le_bytes()]),
            of_opens: hasher(&[b"opens", &client.0.to_le_bytes()]),
        }
    }

    /// Unless `is_shared` with other owners, the IDs of opens depend on the run too.
    pub(super) fn sharing_opens(self, is_shared: bool) -> Sealer {
        if is_shared { self } else { Sealer { of_opens: self.of_run, ..self } }
    }

    fn round(&self, kind: Kind, round: u8, half: u32) -> u32 {
        let hasher = match kind {
            Kind::Inode | Kind::Listed => &self.of_token,
            Kind::Open => &self.of_opens,
            _ => &self.of_run,
        };
        let [a, b, c, d] = half.to_le_bytes();
        hasher.hash(&[kind as u8, round, a, b, c, d]) as u32
    }

    pub(super) fn seal(&self, kind: Kind, number: &mut u64) {
        let (mut left, mut right) = ((*number >> 32) as u32, *number as u32);
        for round in 0..ROUNDS {
            (left, right) = (right, left ^ self.round(kind, round, right));
        }
        *number = (u64::from(left) << 32) | u64::from(right);
    }

    pub(super) fn unseal(&self, kind: Kind, number: &mut u64) {
        let (mut left, mut right) = ((*number >> 32) as u32, *number as u32);
        for round in (0..ROUNDS).rev() {
            (left, right) = (right ^ self.round(kind, round, left), left);
        }
        *number = (u64::from(left) << 32) | u64::from(right);
    }

    pub(super) fn seal_file(&self, file: &mut FileId) {
        self.of_filesystem(file.fs).seal(Kind::Inode, &mut file.ino.0);
    }

    /// `None` for a file of another filesystem.
    pub(super) fn unseal_file(&self, FileId { fs, ino: InodeId(mut ino) }: FileId) -> Option<FileId> {
        self.of_filesystem(fs).unseal(Kind::Inode, &mut ino);
        (fs == self.fs || !fs.is_live()).then_some(FileId { fs, ino: InodeId(ino) })
    }

    /// Each snapshot has a permutation of its own: in another one, a file may be outside the token's directory.
    fn of_filesystem(&self, fs: FsId) -> Sealer {
        let mut of_token = self.of_token;
        if !fs.is_live() {
            let key = derive(&self.of_token.key(), &[b"snapshot", &fs.0.to_le_bytes()]);
            of_token = sip::SipHasher24::new_with_key(&key.to_le_bytes());
        }
        Sealer { of_token, ..*self }
    }
}
