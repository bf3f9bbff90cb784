//! How stripes are compressed and encrypted: the settings of a filesystem, and what a stripe's record says of its
//! stored bytes. Format: docs/formats/encryption.md.
//!
//! Pieces and extents address a stripe's plain bytes, so no other command needs to know of this. The keys in these
//! records are wrapped, and no command uses them.

use crate::command::{Action, NewStripe, Put, PutSource};
use crate::commands::filesystem;
use crate::inodes::{Step, Work};
use crate::keys;
use crate::outcome::Reply;
use crate::queries::{Answer, reader};
use crate::records::{Record, Stripe};
use bytes::Bytes;
use map::OrderedMap;
use serde::{Deserialize, Serialize};
use types::{FsError, FsId, Slot, StripeId};

/// Kinds of records, all in slot 0 of filesystem 0.
pub mod kind {
    /// The [`Settings`](super::Settings) of a filesystem.
    pub const SETTINGS: u8 = 0xb0;
    /// The [`KeyServers`](super::KeyServers).
    pub const KEY_SERVERS: u8 = 0xb1;
}

/// The plain bytes in one block of an encoded stripe; the last block may be shorter.
pub const BLOCK_BYTES: usize = 64 << 10;

/// A compression algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Codec {
    /// No compression.
    #[default]
    None,
    /// The LZ4 block format.
    Lz4,
    /// A Zstandard frame.
    Zstd,
}

/// How a stripe's stored bytes are made from its plain bytes, block by block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encoding {
    /// The sum of the stored blocks; at most the plain length.
    pub stored_length: u32,
    /// The algorithm of the compressed blocks.
    pub codec: Codec,
    /// Unless `codec` is none: for each block two bytes, big-endian, with its compressed length or 0.
    pub lengths: Bytes,
    /// The id of the key; 0 if the stripe is not encrypted.
    pub key: u64,
    /// With the key, it gives the stripe's own key.
    pub salt: [u8; 16],
    /// If it is encrypted: the 16-byte authentication tag of each block.
    pub tags: Bytes,
}

impl Stripe {
    /// The bytes that its data chunks hold, without padding.
    #[must_use]
    pub fn stored_length(&self) -> u32 {
        self.encoding.as_ref().map_or(self.length, |encoding| encoding.stored_length)
    }

    /// Whether a key is needed to read it.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encoding.as_ref().is_some_and(|encoding| encoding.key != 0)
    }
}

impl NewStripe {
    /// See [`Stripe::stored_length`].
    #[must_use]
    pub fn stored_length(&self) -> u32 {
        self.encoding.as_ref().map_or(self.length, |encoding| encoding.stored_length)
    }
}

/// How a filesystem's new stripes are encoded. A filesystem without a record has the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Their compression.
    pub compression: Codec,
    /// Their key. Once set, only its wrapping changes.
    pub key: Option<WrappedKey>,
    /// The filesystem was encrypted after its creation, and may still have stripes from before.
    pub is_converting: bool,
}

/// A filesystem's key, encrypted by a master key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// The id by which stripes name it.
    pub id: u64,
    /// The key server that has the master key; empty for the key file.
    pub server: String,
    /// What that has made of the key.
    pub wrapped: Bytes,
}

/// The table of key servers, which only the daemon understands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyServers {
    /// Its text.
    pub table: String,
}

impl Record for Settings {}
impl Record for KeyServers {}

/// A change of these records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum EncodingAction {
    /// [`Action::MakeFilesystem`] with settings. Fails if the name exists.
    MakeFilesystem {
        /// Its name.
        name: String,
        /// The key of the hash in its cookies.
        hash_key: [u8; 16],
        /// Its settings.
        settings: Settings,
    },
    /// Replaces the settings of a filesystem. Fails if that would drop or change its key.
    Set {
        /// The filesystem.
        id: FsId,
        /// Its settings.
        settings: Settings,
    },
    /// Replaces the table of key servers.
    SetKeyServers {
        /// Its text.
        table: String,
    },
}

impl Action {
    /// Whether it brings a stripe that is compressed or encrypted.
    pub(crate) fn has_encoded_stripe(&self) -> bool {
        let stripes = match self {
            Action::Commit { stripes, .. }
            | Action::Put(Put { source: PutSource::Laid { stripes, .. }, .. }) => stripes.as_slice(),
            Action::Relocate { new, .. } => new.as_slice(),
            Action::Restripe { new, .. } => std::slice::from_ref(new),
            _ => &[],
        };
        stripes.iter().any(|stripe| stripe.encoding.is_some())
    }
}

fn key_of(kind: u8, body: &[u8]) -> Vec<u8> {
    [&keys::all_of(FsId(0), Slot(0), kind).0[..], body, &[0xff; keys::SUFFIX_BYTES]].concat()
}

/// The key of a filesystem's [`Settings`].
#[must_use]
pub fn settings_key(fs: FsId) -> Vec<u8> {
    key_of(kind::SETTINGS, &fs.0.to_be_bytes())
}

pub(crate) fn run(work: &mut Work<'_>, action: EncodingAction) -> Step<Reply> {
    match action {
        EncodingAction::MakeFilesystem { name, hash_key, settings } => {
            if work.map.get(&keys::filesystem_name(&name))?.is_some() {
                return Err(FsError::Exists.into());
            }
            let reply = filesystem::make(work, &name, hash_key)?;
            if let Reply::Filesystem(id) = reply {
                work.put(&settings_key(id), &settings);
            }
            Ok(reply)
        }
        EncodingAction::Set { id, settings } => {
            work.map.get(&keys::filesystem(id))?.ok_or(FsError::NotFound)?;
            let old: Settings = work.read().record(&settings_key(id))?.unwrap_or_default();
            if old.key.is_some_and(|old| settings.key.as_ref().is_none_or(|new| new.id != old.id)) {
                return Err(FsError::Invalid.into());
            }
            work.put(&settings_key(id), &settings);
            Ok(Reply::Done)
        }
        EncodingAction::SetKeyServers { table } => {
            work.put(&key_of(kind::KEY_SERVERS, &[]), &KeyServers { table });
            Ok(Reply::Done)
        }
    }
}

/// Deletes the settings of a filesystem that is being removed, and its key with them.
pub(crate) fn erase(work: &mut Work<'_>, fs: FsId) -> Step<()> {
    if work.map.get(&settings_key(fs))?.is_some() {
        work.map.delete(&settings_key(fs));
    }
    Ok(())
}

/// The settings of a filesystem.
///
/// # Errors
/// [`FsError::Stale`] if it does not exist; those of the map.
pub fn settings(map: &dyn OrderedMap, fs: FsId) -> Answer<Settings> {
    map.get(&keys::filesystem(fs))?.ok_or(FsError::Stale)?;
    Ok(reader(map, FsId(0)).record(&settings_key(fs))?.unwrap_or_default())
}

/// The settings of all filesystems that have a record.
///
/// # Errors
/// Those of the map.
pub fn all_settings(map: &dyn OrderedMap) -> Answer<Vec<(FsId, Settings)>> {
    let (from, to) = keys::all_of(FsId(0), Slot(0), kind::SETTINGS);
    let mut found = Vec::new();
    map.scan(&from, &to, &mut |key, value| {
        // The body is a filesystem, as in the key of a removal.
        found.extend(keys::removal_of(key).map(|fs| Settings::decode(value).map(|it| (fs, it))));
        true
    })?;
    Ok(found.into_iter().collect::<Result<_, _>>()?)
}

/// The table of key servers; empty if it was never set.
///
/// # Errors
/// Those of the map.
pub fn key_servers(map: &dyn OrderedMap) -> Answer<String> {
    let found: Option<KeyServers> = reader(map, FsId(0)).record(&key_of(kind::KEY_SERVERS, &[]))?;
    Ok(found.unwrap_or_default().table)
}

/// The record of a live stripe.
///
/// # Errors
/// Those of the map.
pub fn stripe(map: &dyn OrderedMap, fs: FsId, stripe: StripeId) -> Answer<Option<Stripe>> {
    Ok(reader(map, fs).record(&keys::stripe(fs, stripe))?)
}

#[cfg(test)]
mod tests;
