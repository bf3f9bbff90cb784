//! The administration of compression and encryption, on a single node or on a cluster's owner.

mod key_servers;
mod tokens;
mod unlock;

use crate::master_keys::node_keys;
use admin::errors::failed as failed_on;
use admin::errors::{conflict, invalid};
use admin::{
    Compression, ControlError, CreateFilesystem, ENCRYPTION_IS_OFF, EncodingReport, EncryptionHandler,
    EncryptionStatus, ErrorKind, FinishRotation, KEY_FILE, KeyServerReport, Password, RecoveryKey,
    SetEncoding, SetKeyServer,
};
use crypto::Key;
use env::Random;
use frontend::Frontend;
use keys::Envelope;
use namespace::encoding::{Codec, Settings, WrappedKey};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::task::JoinHandle;
use types::{Cred, Feature, FsError, FsId};
use unlock::Problems;

/// What the administration shares with the task that unlocks filesystems.
struct Encodings {
    files: Arc<Frontend>,
    /// Held through each change of keys, their wrapping or the key servers.
    changing: AsyncMutex<()>,
    problems: Mutex<Problems>,
    /// Why a key server's token will expire, by the server's name.
    expiring: Mutex<BTreeMap<String, String>>,
    /// Wakes the task.
    changed: Notify,
}

/// Answers the operations on keys, and unlocks filesystems until it is dropped.
pub(crate) struct EncodingAdmin {
    state: Arc<Encodings>,
    unlocking: JoinHandle<()>,
}

impl Drop for EncodingAdmin {
    fn drop(&mut self) {
        self.unlocking.abort();
    }
}

fn codec(compression: Compression) -> Codec {
    match compression {
        Compression::None => Codec::None,
        Compression::Lz4 => Codec::Lz4,
        Compression::Zstd => Codec::Zstd,
    }
}

fn failed(why: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Failed, why.to_string())
}

fn key_id(id: u64) -> String {
    format!("{id:016x}")
}

/// The master key with this id.
fn recovery_key(id: Option<&u64>) -> Result<RecoveryKey, ControlError> {
    let id = *id.ok_or_else(|| conflict(ENCRYPTION_IS_OFF))?;
    let key = node_keys()?.ring.masters(&[id]).pop();
    let key =
        key.ok_or_else(|| conflict(format!("the key file lacks the key with the id {}", key_id(id))))?;
    Ok(RecoveryKey { id: key_id(id), secret: Password(key.to_text()) })
}

/// The ids of the master keys: the current one, then that of an unfinished rotation.
fn masters(envelope: Option<&Envelope>) -> Vec<u64> {
    envelope.map(Envelope::masters).unwrap_or_default()
}

impl Encodings {
    /// The id of the current master key. This must be the last check of a request: on its refusal the command line
    /// enables encryption, which cannot be undone.
    async fn require_enabled(&self) -> Result<u64, ControlError> {
        let (envelope, _) = node_keys()?.current().await?;
        masters(envelope.as_ref()).first().copied().ok_or_else(|| conflict(ENCRYPTION_IS_OFF))
    }

    /// The filesystems that have a key, including deleted ones whose clones need it.
    async fn wrapped_keys(&self) -> Result<Vec<(FsId, WrappedKey)>, ControlError> {
        let all = self.files.encodings().all_encodings().await.map_err(|e| failed_on("filesystems", e))?;
        Ok(all.into_iter().filter_map(|(fs, settings)| Some((fs, settings.key?))).collect())
    }

    /// Wraps `key` for the filesystem `name` by the key server that is `asked` for, or by its tenant's default.
    async fn wrap(&self, key: &Key, name: &str, asked: Option<&str>) -> Result<WrappedKey, ControlError> {
        let servers = self.key_servers().await?;
        let tenant = name.split_once(':').map_or("default", |(tenant, _)| tenant);
        let mut allowed =
            servers.iter().filter(|it| it.default_for.as_deref().is_none_or(|only| only == tenant));
        let server = match asked {
            None => allowed.find(|server| server.default_for.is_some()),
            Some(KEY_FILE) => None,
            Some(asked) => Some(allowed.find(|server| server.name == asked).ok_or_else(|| {
                ControlError::new(
                    ErrorKind::NotFound,
                    format!("there is no key server {asked:?} for this filesystem"),
                )
            })?),
        };
        let master = self.require_enabled().await?;
        let wrapped = match server {
            Some(server) => server.wrap(key).await,
            None => node_keys()?.ring.wrap(master, key),
        };
        let server = server.map(|server| server.name.clone()).unwrap_or_default();
        Ok(WrappedKey { id: key.id(), server, wrapped: wrapped.map_err(failed)?.into() })
    }

    /// Gives `key`'s wrapping to all filesystems that have this key, and returns them. A clone and its origin, even a
    /// deleted one, have one key, and any of their wrappings unlocks them all.
    async fn rewrap_all(&self, key: &WrappedKey) -> Result<BTreeSet<FsId>, ControlError> {
        // Until a listing finds no other: a clone made meanwhile may have copied the old wrapping.
        let mut done = BTreeSet::new();
        loop {
            let mut old = self.wrapped_keys().await?;
            old.retain(|(fs, other)| other.id == key.id && done.insert(*fs));
            if old.is_empty() {
                return Ok(done);
            }
            for (fs, _) in old {
                self.rewrap(fs, key.clone()).await?;
            }
        }
    }

    /// Replaces the wrapping of a filesystem's key, unless the filesystem is gone.
    async fn rewrap(&self, fs: FsId, key: WrappedKey) -> Result<(), ControlError> {
        match self.files.encodings().change_encoding(fs, |settings| settings.key = Some(key)).await {
            Ok(()) | Err(FsError::NotFound | FsError::Stale) => Ok(()),
            Err(error) => Err(failed_on("filesystems", error)),
        }
    }
}

impl EncodingAdmin {
    pub(crate) fn start(files: Arc<Frontend>) -> EncodingAdmin {
        let (changing, problems, expiring, changed) = Default::default();
        let state = Arc::new(Encodings { files, changing, problems, expiring, changed });
        EncodingAdmin { unlocking: env::spawn(unlock::run(state.clone())), state }
    }

    /// Creates the filesystem of a request whose name has been checked.
    pub(crate) async fn create(
        &self,
        owner: Cred,
        request: &CreateFilesystem,
        random: &dyn Random,
    ) -> Result<FsId, ControlError> {
        let (Encodings { files, changing, .. }, name) = (&*self.state, &request.name);
        let is_encrypted = request.encrypted || request.key_server.is_some();
        let mut settings =
            Settings { compression: codec(request.compression.unwrap_or_default()), ..Settings::default() };
        if !is_encrypted && settings == Settings::default() {
            return files.make_filesystem_for(owner, name, random).await.map_err(|e| failed_on(name, e));
        }
        files.require(Feature::Encoding)?;
        let _one = changing.lock().await;
        if is_encrypted {
            let key = Key::generate();
            settings.key = Some(self.state.wrap(&key, name, request.key_server.as_deref()).await?);
            files.encodings().unlock(key);
        }
        files.encodings().make_encoded_filesystem(owner, name, settings, random).await.map_err(|error| {
            match error {
                FsError::Exists => conflict(format!("filesystem {name} already exists")),
                error => failed_on(name, error),
            }
        })
    }

    /// The report on each filesystem that has settings.
    pub(crate) async fn reports(&self) -> Result<BTreeMap<FsId, EncodingReport>, ControlError> {
        let files = &self.state.files;
        let all = files.encodings().all_encodings().await.map_err(|e| failed_on("filesystems", e))?;
        if all.is_empty() {
            return Ok(BTreeMap::new());
        }
        let sizes =
            files.encodings().compressed_by_filesystem().await.map_err(|e| failed_on("filesystems", e))?;
        // A move that was interrupted, or made by an older release, has left a key under the key file too.
        let keys = all.iter().filter_map(|(_, settings)| settings.key.as_ref());
        let local: BTreeSet<u64> = keys.filter(|key| key.server.is_empty()).map(|key| key.id).collect();
        let report = |(fs, settings): (FsId, Settings)| {
            let (size, key) = (sizes.get(&fs).copied().unwrap_or_default(), settings.key.as_ref());
            let locked = key.filter(|key| files.encodings().unlocked_key(key.id).is_none());
            let report = EncodingReport {
                compression: match settings.compression {
                    Codec::None => Compression::None,
                    Codec::Lz4 => Compression::Lz4,
                    Codec::Zstd => Compression::Zstd,
                },
                plain_bytes: size.plain,
                stored_bytes: size.stored,
                encrypted: key.is_some(),
                key_server: key
                    .map(|key| if local.contains(&key.id) { KEY_FILE } else { &key.server }.to_owned()),
                shares_key_with: Vec::new(),
                locked: locked.map(|key| self.state.problems.lock().of_key(key.id)),
                converting: settings.is_converting,
                unencrypted_bytes: files.maintenance().unconverted(fs).filter(|_| settings.is_converting),
            };
            (fs, report)
        };
        Ok(all.into_iter().map(report).collect())
    }

    /// Call after a filesystem has been deleted, so that its key leaves the memory too.
    pub(crate) fn forget_deleted(&self) {
        self.state.changed.notify_one();
    }
}

#[env::boxed]
impl EncryptionHandler for EncodingAdmin {
    async fn filesystem_set_encoding(
        &self,
        name: String,
        request: SetEncoding,
    ) -> Result<EncodingReport, ControlError> {
        let Encodings { files, changing, .. } = &*self.state;
        let SetEncoding { compression, encrypted, key_server } = request;
        let _one = changing.lock().await;
        let known = files.filesystems().await.map_err(|e| failed_on("filesystems", e))?;
        let missing = || ControlError::new(ErrorKind::NotFound, format!("there is no filesystem {name}"));
        let &(_, fs) = known.iter().find(|(other, _)| *other == name).ok_or_else(missing)?;
        let old = self.state.wrapped_keys().await?.into_iter().find(|(other, _)| *other == fs);
        let key = match (old, encrypted) {
            (Some(_), Some(false)) => {
                return Err(invalid(format!("{name} is encrypted, and that cannot be undone")));
            }
            (Some(_), _) if key_server.is_none() => None,
            (Some((_, old)), _) => {
                let locked =
                    || conflict(format!("{name} is locked: {}", self.state.problems.lock().of_key(old.id)));
                Some(files.encodings().unlocked_key(old.id).ok_or_else(locked)?)
            }
            (None, Some(true)) if files.encodings().shares_with_clones(fs) => {
                return Err(conflict(format!(
                    "{name} is a clone or has one, and the data that they share would stay unencrypted"
                )));
            }
            (None, Some(true)) => Some(Key::generate()),
            (None, _) if key_server.is_some() => return Err(invalid(format!("{name} is not encrypted"))),
            (None, _) => None,
        };
        let (mut wrapped, mut moved) = (None, BTreeSet::new());
        if let Some(key) = key {
            let new = self.state.wrap(&key, &name, key_server.as_deref()).await?;
            files.encodings().unlock(key);
            moved = self.state.rewrap_all(&new).await?;
            self.state.changed.notify_one();
            wrapped = Some(new);
        }
        let change = move |settings: &mut Settings| {
            settings.compression = compression.map_or(settings.compression, codec);
            if let Some(wrapped) = wrapped {
                settings.is_converting |= settings.key.replace(wrapped).is_none();
            }
        };
        files.encodings().change_encoding(fs, change).await.map_err(|e| failed_on(&name, e))?;
        let others = known.iter().filter(|(_, other)| *other != fs && moved.contains(other));
        let shares_key_with = others.map(|(name, _)| vfs::tenant::local(name).to_owned()).collect();
        Ok(EncodingReport { shares_key_with, ..self.reports().await?.remove(&fs).ok_or_else(missing)? })
    }

    async fn encryption(&self) -> Result<EncryptionStatus, ControlError> {
        let keys = node_keys()?;
        let ids = masters(keys.ring.envelope().as_ref());
        Ok(EncryptionStatus {
            enabled: !ids.is_empty(),
            key_file: keys
                .blocking(|ring| Ok(ring.key_file().display().to_string()))
                .await
                .map_err(failed)?,
            key_file_problem: keys.blocking(keys::Keyring::check).await.err(),
            key_file_shares_disk: keys
                .blocking(|ring| Ok(ring.shares_disk_with_drive()))
                .await
                .map_err(failed)?,
            key_files: keys.key_files(self.state.files.supports(Feature::KeyFileReports)).await,
            recovery_key_ids: ids.into_iter().map(key_id).collect(),
            unencrypted_stores: drive::map::unencrypted_stores() as u64,
            key_servers: self.state.key_server_reports().await?,
        })
    }

    async fn encryption_enable(&self) -> Result<RecoveryKey, ControlError> {
        let (keys, _one) = (node_keys()?, self.state.changing.lock().await);
        let current = keys.current().await?;
        if current.0.is_none() {
            keys.replace(current, vec![Key::generate()]).await?;
        }
        recovery_key(masters(keys.ring.envelope().as_ref()).first())
    }

    async fn recovery_key(&self) -> Result<RecoveryKey, ControlError> {
        recovery_key(Some(&self.state.require_enabled().await?))
    }

    async fn key_rotation_begin(&self) -> Result<RecoveryKey, ControlError> {
        let (keys, _one) = (node_keys()?, self.state.changing.lock().await);
        self.state.require_enabled().await?;
        let current = keys.current().await?;
        if let [only] = masters(current.0.as_ref())[..] {
            keys.replace(current, [keys.ring.masters(&[only]), vec![Key::generate()]].concat()).await?;
        }
        recovery_key(masters(keys.ring.envelope().as_ref()).last())
    }

    async fn key_rotation_finish(&self, request: FinishRotation) -> Result<(), ControlError> {
        let (keys, _one) = (node_keys()?, self.state.changing.lock().await);
        let current = keys.current().await?;
        let ids = masters(current.0.as_ref());
        let new = ids.last().copied().filter(|id| key_id(*id) == request.id);
        let new = new.ok_or_else(|| conflict("that is not the id of the newest recovery key"))?;
        recovery_key(Some(&new))?;
        // Until a listing finds none: a clone made meanwhile may have copied the old wrapping.
        loop {
            let mut old = self.state.wrapped_keys().await?;
            old.retain(|(_, key)| key.server.is_empty() && keys::master_of(&key.wrapped) != Some(new));
            if old.is_empty() {
                break;
            }
            for (fs, key) in old {
                let wrapped = keys.ring.unwrap(&key.wrapped).and_then(|key| keys.ring.wrap(new, &key));
                self.state
                    .rewrap(fs, WrappedKey { wrapped: wrapped.map_err(conflict)?.into(), ..key })
                    .await?;
            }
        }
        if ids.len() > 1 { keys.replace(current, keys.ring.masters(&[new])).await } else { Ok(()) }
    }

    async fn key_server_set(&self, request: SetKeyServer) -> Result<KeyServerReport, ControlError> {
        self.state.set_key_server(request).await
    }

    async fn key_server_rotate(&self, name: String) -> Result<KeyServerReport, ControlError> {
        self.state.rotate_key_server(&name).await
    }

    async fn key_server_remove(&self, name: String) -> Result<(), ControlError> {
        self.state.remove_key_server(&name).await
    }
}
