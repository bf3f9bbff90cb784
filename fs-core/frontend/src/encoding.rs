//! Compression and encryption of stripes: the settings of filesystems, their keys, and the two steps between plain
//! and stored bytes.
//!
//! The frontend never wraps or unwraps a key. Its host reads the settings, and hands over the keys that it could
//! unwrap. Until then the filesystem is *locked*: its metadata can be used, but reads and writes of data are delayed.

mod blocks;

use crate::owners::peers::Notice;
use crate::propose::{run_to_completion, unexpected};
use crate::{PlacedStripe, Purpose, StripeError};
use bytes::Bytes;
use crypto::Key;
use env::Random;
use namespace::encoding::{self, Codec, EncodingAction, Settings};
use namespace::records::Stripe;
use namespace::{Action, NewStripe, Reply};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use types::{Cred, FsError, FsId, StripeId};

crate::core::service! {
    /// Compression and encryption of filesystems, and their keys.
    pub Encodings(EncodingState)
}

/// How long a request waits for a key before it is answered with [`FsError::Delay`].
const KEY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// What a write needs of a filesystem's settings.
#[derive(Clone, Copy, Default)]
struct Policy {
    codec: Codec,
    key: Option<u64>,
}

impl Policy {
    fn of(settings: &Settings) -> Policy {
        Policy { codec: settings.compression, key: settings.key.as_ref().map(|key| key.id) }
    }
}

/// What the other owners copy from the first.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct SharedEncodings {
    any_settings: bool,
    any_key: bool,
    /// The unlocked keys, if they may have changed.
    keys: Option<Vec<Vec<u8>>>,
}

/// The frontend's state of compression and encryption.
#[derive(Default)]
pub struct EncodingState {
    /// Whether any filesystem may have settings, and whether any may have a key.
    any_settings: AtomicBool,
    any_key: AtomicBool,
    /// The filesystems that were written to or changed in this run.
    policies: RwLock<HashMap<FsId, Policy>>,
    /// Held while settings change, or are read into `policies`.
    changing: AsyncMutex<()>,
    keys: RwLock<HashMap<u64, Key>>,
    unlocked: Notify,
    /// Signalled when an existing filesystem has been given a key.
    pub(crate) to_convert: Arc<Notify>,
    /// For each such filesystem, the bytes that are still stored unencrypted.
    pub(crate) unconverted: Mutex<BTreeMap<FsId, u64>>,
    undecodable: AtomicU64,
}

impl EncodingState {
    /// Whether any filesystem may be encrypted.
    pub(crate) fn any_key(&self) -> bool {
        self.any_key.load(Ordering::Relaxed)
    }

    /// Whether `fs` is encrypted, as far as that is known without a read. It is known for files with dirty data.
    pub(crate) fn has_key(&self, fs: FsId) -> bool {
        self.any_key() && self.policies.read().get(&fs).is_some_and(|policy| policy.key.is_some())
    }

    /// Call before any settings can be in the metadata.
    pub(crate) fn expect_any(&self, has_key: bool) {
        self.any_settings.store(true, Ordering::SeqCst);
        self.any_key.fetch_or(has_key, Ordering::SeqCst);
    }

    /// Waits until this owner follows the settings that are in the metadata now.
    pub(crate) async fn await_changes(&self) {
        drop(self.changing.lock().await);
    }

    pub(crate) fn export(&self, with_keys: bool) -> SharedEncodings {
        let keys = with_keys.then(|| self.keys.read().values().map(|key| key.as_bytes().to_vec()).collect());
        SharedEncodings {
            any_settings: self.any_settings.load(Ordering::SeqCst),
            any_key: self.any_key(),
            keys,
        }
    }

    pub(crate) fn undecodable(&self) -> u64 {
        self.undecodable.load(Ordering::Relaxed)
    }

    async fn key(&self, id: u64) -> Result<Key, StripeError> {
        let known = || self.keys.read().get(&id).cloned();
        if let Some(key) = known() {
            return Ok(key);
        }
        let arrives = async {
            loop {
                let unlocked = self.unlocked.notified();
                match known() {
                    Some(key) => return key,
                    None => unlocked.await,
                }
            }
        };
        Box::pin(tokio::time::timeout(KEY_TIMEOUT, arrives)).await.map_err(|_| StripeError::Locked)
    }
}

/// What compression has achieved in live stripes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Compressed {
    /// Their plain bytes.
    pub plain: u64,
    /// The same after compression, without parity and padding.
    pub stored: u64,
}

impl Encodings<'_> {
    pub(crate) async fn load_encodings(self) -> Result<(), FsError> {
        if self.core.query_stale(encoding::all_settings).await.is_err() {
            // Undecodable settings may have a key. Writes must read them, and fail, instead of storing plain data.
            self.state.expect_any(true);
        }
        for (_, settings) in self.all_encodings().await? {
            self.state.expect_any(settings.key.is_some());
            if settings.is_converting {
                self.state.to_convert.notify_one();
            }
        }
        Ok(())
    }

    /// The settings of all filesystems that have any, unless they are undecodable.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn all_encodings(&self) -> Result<Vec<(FsId, Settings)>, FsError> {
        self.core.query_decodable(encoding::all_settings).await
    }

    /// Whether a filesystem's new data are encrypted.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn is_encrypted(&self, fs: FsId) -> Result<bool, FsError> {
        Ok(self.encoding_policy(fs).await?.key.is_some())
    }

    /// Whether a filesystem's new data are neither compressed nor encrypted.
    pub(crate) async fn stores_plain(self, fs: FsId) -> Result<bool, FsError> {
        let Policy { codec, key } = self.encoding_policy(fs).await?;
        Ok(codec == Codec::None && key.is_none())
    }

    /// See [`vfs::StatFsReply::key_server`].
    pub(crate) async fn key_server_of(self, fs: FsId) -> Result<Option<String>, FsError> {
        if !self.state.any_key() {
            return Ok(None);
        }
        let key = Box::pin(self.core.query_stale(|map| encoding::settings(map, fs))).await?.key;
        Ok(key.map(|key| if key.server.is_empty() { "key-file".to_owned() } else { key.server }))
    }

    /// Creates a filesystem that has `settings` from its first moment.
    ///
    /// # Errors
    /// [`FsError::Exists`]; those of the shard.
    #[env::boxed]
    pub async fn make_encoded_filesystem(
        &self,
        owner: Cred,
        name: &str,
        settings: Settings,
        random: &dyn Random,
    ) -> Result<FsId, FsError> {
        let mut hash_key = [0; 16];
        random.fill(&mut hash_key);
        self.expect_encoding(&settings).await?;
        let action = EncodingAction::MakeFilesystem { name: name.to_owned(), hash_key, settings };
        match self.core.propose_as(owner, FsId(0), Action::Encoding(action)).await? {
            Reply::Filesystem(fs) => {
                self.core.note_new_filesystem().await;
                Ok(fs)
            }
            reply => Err(unexpected(&reply)),
        }
    }

    /// Applies `change` to a filesystem's settings. Does not return while the outcome is in doubt.
    ///
    /// # Errors
    /// [`FsError::Invalid`] if it drops or replaces the key; those of the shard.
    pub async fn change_encoding(
        self,
        fs: FsId,
        change: impl FnOnce(&mut Settings) + Send + 'static,
    ) -> Result<(), FsError> {
        self.apply_encoding(fs, Box::new(change)).await
    }

    #[env::boxed]
    async fn apply_encoding(
        &self,
        fs: FsId,
        change: Box<dyn FnOnce(&mut Settings) + Send>,
    ) -> Result<(), FsError> {
        let this = self.core.clone();
        run_to_completion(async move {
            let encodings = this.encodings();
            let changing = encodings.changing.lock().await;
            let mut settings = this.query_stale(|map| encoding::settings(map, fs)).await?;
            change(&mut settings);
            this.encodings().expect_encoding(&settings).await?;
            let (policy, is_converting) = (Policy::of(&settings), settings.is_converting);
            this.encodings().decide_encoding(EncodingAction::Set { id: fs, settings }).await?;
            encodings.policies.write().insert(fs, policy);
            if is_converting {
                encodings.to_convert.notify_one();
            }
            this.peers().post(Notice::Encoding(fs));
            drop(changing);
            this.peers().await_all_owners().await
        })
        .await
    }

    /// The table of key servers, as [`Self::set_key_servers`] stored it.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn key_servers(&self) -> Result<String, FsError> {
        self.core.query_stale(encoding::key_servers).await
    }

    /// Stores the table with the metadata, so that the drives have all that is needed to reach the keys.
    ///
    /// # Errors
    /// Those of the shard.
    #[env::boxed]
    pub async fn set_key_servers(&self, table: String) -> Result<(), FsError> {
        self.decide_encoding(EncodingAction::SetKeyServers { table }).await
    }

    /// Repeats an idempotent command until its outcome is known.
    async fn decide_encoding(self, action: EncodingAction) -> Result<(), FsError> {
        let mut is_in_doubt = false;
        loop {
            match self.core.propose_as(Cred::root(), FsId(0), Action::Encoding(action.clone())).await {
                Err(FsError::Uncertain) => is_in_doubt = true,
                Err(error) if is_in_doubt && !matches!(error, FsError::NotFound | FsError::Invalid) => {}
                decided => return decided.map(drop),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes the filesystems with this key usable. The first owner passes it on to the others.
    pub fn unlock(self, key: Key) {
        self.state.keys.write().insert(key.id(), key);
        self.state.unlocked.notify_waiters();
        self.core.peers().post(Notice::Keys);
        self.core.peers().prompt_in_background();
    }

    /// The key with this id, if it has been unlocked.
    #[must_use]
    pub fn unlocked_key(self, id: u64) -> Option<Key> {
        self.state.keys.read().get(&id).cloned()
    }

    /// Drops all keys from memory but those that are `needed`.
    pub fn retain_keys(self, needed: impl Fn(u64) -> bool) {
        let dropped = self.state.keys.write().extract_if(|id, _| !needed(*id)).count();
        if dropped > 0 {
            self.core.peers().post(Notice::Keys);
        }
    }

    /// Adopts the first owner's state. A key that a filesystem uses stays, since a new first owner starts without any.
    pub(crate) async fn import(self, shared: SharedEncodings) -> Result<(), FsError> {
        if shared.any_settings {
            self.state.expect_any(shared.any_key);
        }
        let Some(keys) = shared.keys else { return Ok(()) };
        let keys: Vec<Key> = keys.iter().filter_map(|bytes| Key::from_bytes(bytes)).collect();
        let mut needed: Vec<u64> = keys.iter().map(Key::id).collect();
        self.state.keys.write().extend(keys.into_iter().map(|key| (key.id(), key)));
        self.state.unlocked.notify_waiters();
        let all = self.all_encodings().await?;
        needed.extend(all.into_iter().filter_map(|(_, settings)| Some(settings.key?.id)));
        self.state.keys.write().retain(|id, _| needed.contains(id));
        Ok(())
    }

    /// The number of reads since startup whose stored bytes had the right checksums but did not decode.
    #[must_use]
    pub fn undecodable_reads(self) -> u64 {
        self.core.peers().with_reports(self.state.undecodable(), |sum, report| sum + report.undecodable_reads)
    }

    /// What compression has achieved in all filesystems.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn compressed(&self) -> Result<Compressed, FsError> {
        let total = self.core.peers().total_usage().await?;
        Ok(Compressed { plain: total.data, stored: total.data.saturating_sub(total.saved) })
    }

    /// What compression has achieved in each filesystem.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn compressed_by_filesystem(&self) -> Result<BTreeMap<FsId, Compressed>, FsError> {
        let all = self.core.peers().usage_by_filesystem().await?.into_iter();
        Ok(all
            .map(|(fs, (_, it))| {
                (fs, Compressed { plain: it.data, stored: it.data.saturating_sub(it.saved) })
            })
            .collect())
    }

    /// Call before `settings` can be in the metadata.
    async fn expect_encoding(self, settings: &Settings) -> Result<(), FsError> {
        self.state.expect_any(settings.key.is_some());
        self.core.peers().await_all_owners().await
    }

    /// Reads the settings of distinct filesystems, which another owner has changed, concurrently.
    pub(crate) async fn reload_encodings(self, filesystems: &[FsId]) -> Result<(), FsError> {
        let _one = self.state.changing.lock().await;
        let reads: Vec<_> = filesystems.iter().map(|fs| self.reload_policy(*fs)).collect();
        futures_util::future::try_join_all(reads).await.map(drop)
    }

    async fn reload_policy(self, fs: FsId) -> Result<(), FsError> {
        match self.core.query_stale(|map| encoding::settings(map, fs)).await {
            Ok(settings) => self.state.policies.write().insert(fs, Policy::of(&settings)),
            Err(FsError::Stale) => self.state.policies.write().remove(&fs),
            Err(error) => return Err(error),
        };
        Ok(())
    }

    async fn encoding_policy(self, fs: FsId) -> Result<Policy, FsError> {
        let encodings = self.state;
        if !encodings.any_settings.load(Ordering::SeqCst) {
            return Ok(Policy::default());
        }
        let known = encodings.policies.read().get(&fs).copied();
        if let Some(policy) = known {
            return Ok(policy);
        }
        Box::pin(async {
            let _one = encodings.changing.lock().await;
            let policy = Policy::of(&self.core.query_stale(|map| encoding::settings(map, fs)).await?);
            encodings.policies.write().insert(fs, policy);
            Ok(policy)
        })
        .await
    }

    /// Whether a filesystem is a clone or has one.
    #[must_use]
    pub fn shares_with_clones(self, fs: FsId) -> bool {
        fs.is_clone() || !self.core.snapshots().catalog(fs).clones.is_empty()
    }

    /// Whether `fs` waits for its key. Background work skips it then, so that it holds up no other filesystem.
    pub(crate) async fn is_locked(self, fs: FsId) -> bool {
        let key = self.encoding_policy(fs).await.ok().and_then(|policy| policy.key);
        key.is_some_and(|id| self.unlocked_key(id).is_none())
    }

    /// Fails unless data written to `fs` now could be written back.
    pub(crate) async fn require_unlocked(self, fs: FsId) -> Result<(), FsError> {
        match self.encoding_policy(fs).await?.key {
            Some(id) => self.state.key(id).await.map(drop).map_err(|_| FsError::Delay),
            None => Ok(()),
        }
    }

    /// Encodes new data as the filesystem's settings say, and writes them as [`Stripes::write`] does.
    pub(crate) async fn write_stripe(
        self,
        purpose: Purpose,
        fs: FsId,
        stripe: StripeId,
        plain: Bytes,
    ) -> Result<NewStripe, StripeError> {
        let unknown = |error| StripeError::Failed(format!("the settings of filesystem {}: {error}", fs.0));
        let policy = self.encoding_policy(fs).await.map_err(unknown)?;
        let key = match policy.key {
            Some(id) => Some((id, self.state.key(id).await?)),
            None => None,
        };
        // A stripe is at most 16 MiB long.
        let length = plain.len() as u32;
        let (stored, encoding) = if policy.codec == Codec::None && key.is_none() {
            (plain, None)
        } else {
            let encode = blocks::encode(plain, policy.codec, key.as_ref().map(|(id, key)| (*id, key)));
            Box::pin(encode).await.map_err(|why| StripeError::Failed(why.to_owned()))?
        };
        let place = self.core.stripes.write(purpose, fs, stripe, stored).await?;
        Ok(NewStripe { length, encoding, ..place.as_new() })
    }

    /// A range of a stripe's plain bytes.
    pub(crate) async fn read_plain(
        self,
        stripe: StripeId,
        record: &Stripe,
        range: Range<u32>,
    ) -> Result<Bytes, StripeError> {
        let undecodable = |why: &str| {
            self.state.undecodable.fetch_add(1, Ordering::Relaxed);
            StripeError::Failed(format!("stripe {stripe:?} {why}"))
        };
        let (mut span, mut key) = (None, None);
        if let Some(encoding) = &record.encoding {
            let found = blocks::Span::new(encoding, record.length, range.clone());
            span = Some(found.ok_or_else(|| undecodable("has an impossible encoding"))?);
            if encoding.key != 0 {
                key = Some(self.state.key(encoding.key).await?);
            }
        }
        let range = span.as_ref().map_or(range, blocks::Span::stored);
        let stored = match record.object(stripe) {
            Some(object) => Box::pin(self.core.tier().read_tiered(object, stripe, range)).await?,
            None => self.core.stripes.read(PlacedStripe::of(stripe, record), range).await?,
        };
        let Some(span) = span else { return Ok(stored) };
        span.decode(&stored, key.as_ref())
            .ok_or_else(|| undecodable("fails authentication or decompression: its bytes were changed"))
    }
}
