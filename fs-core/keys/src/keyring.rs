//! A node's key file with its master keys, and the copies of the [`Envelope`] in its data directory and on its drives.
//!
//! The order of writes: a master key is durable before an envelope names it, and the envelope is durable before the
//! cluster key encrypts anything. A master key leaves the file only when an envelope without it replaces one with it.

use crate::Envelope;
use crypto::Key;
use crypto::cluster_key::{self, ENVELOPE_FILE};
use env::durable;
use parking_lot::Mutex;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

const COMMENT: &str =
    "# Plexus key file, version 1. Without a key below, the encrypted data cannot be read.\n";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// As many symbolic links as Linux follows.
const LINKS_MAX: usize = 40;
/// How long the drives may take; one may hang.
const DRIVE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    masters: Vec<Key>,
    envelope: Option<Envelope>,
}

/// The master keys of this process. All methods that change them block on the disk.
pub struct Keyring {
    key_file: PathBuf,
    data: PathBuf,
    /// Held through each change.
    changing: Mutex<()>,
    state: Mutex<State>,
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(|_| Some(bytes)),
    }
}

/// Runs `work` on each of `drives` in a thread of its own. Returns the results that came in time.
fn on_each<T: Send + 'static>(
    drives: Vec<PathBuf>,
    work: impl Fn(PathBuf) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let (sender, results) = mpsc::sync_channel(drives.len());
    for drive in drives {
        let (sender, work) = (sender.clone(), work.clone());
        drop(env::threads::spawn("keyring", move || sender.send(work(drive)).is_ok()));
    }
    drop(sender);
    let deadline = Instant::now() + DRIVE_TIMEOUT;
    std::iter::from_fn(|| results.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok())
        .collect()
}

/// The envelope's file on a drive.
fn on_drive(drive: &Path) -> PathBuf {
    drive.join("map").join(ENVELOPE_FILE)
}

impl Keyring {
    /// Reads nothing yet.
    #[must_use]
    pub fn new(key_file: PathBuf, data: PathBuf) -> Keyring {
        Keyring { key_file, data, changing: Mutex::new(()), state: Mutex::default() }
    }

    /// Where the master keys are: the configured path after its symbolic links, even if no file is there.
    #[must_use]
    pub fn key_file(&self) -> PathBuf {
        let follow = |path: &PathBuf| Some(path.parent()?.join(std::fs::read_link(path).ok()?));
        std::iter::successors(Some(self.key_file.clone()), follow)
            .take(LINKS_MAX + 1)
            .last()
            .unwrap_or_default()
    }

    /// Checks that the key file still has the master keys that are in force.
    ///
    /// # Errors
    /// It is missing, unreadable or incomplete.
    pub fn check(&self) -> Result<(), String> {
        let _one = self.changing.lock();
        let Some(envelope) = self.envelope() else { return Ok(()) };
        self.require_key_file()?;
        let stored = self.read_key_file()?;
        let lacking = envelope.masters().into_iter().find(|id| stored.iter().all(|key| key.id() != *id));
        lacking.map_or(Ok(()), |id| Err(self.lacks(id)))
    }

    /// A missing file is not written again: its device may be unmounted, and the keys would land on another.
    fn require_key_file(&self) -> Result<(), String> {
        if self.envelope().is_some() && matches!(self.key_file.try_exists(), Ok(false)) {
            return Err(format!("the key file {} is missing", self.key_file().display()));
        }
        Ok(())
    }

    fn drives(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(&self.data).into_iter().flatten().flatten();
        let is_drive = |name: &str| name.strip_prefix("drive-").is_some_and(|bay| bay.parse::<u16>().is_ok());
        entries.filter(|entry| entry.file_name().to_str().is_some_and(is_drive)).map(|it| it.path()).collect()
    }

    /// Installs the cluster key, if the data directory or a drive has an envelope. Call it before a drive is opened.
    ///
    /// # Errors
    /// There is an envelope, and the key file does not open it.
    pub fn load(&self) -> Result<(), String> {
        // Unless the data directory has lost its state, a foreign drive must not make it count as encrypted.
        let state = |name: &str| read(&self.data.join(name)).ok().flatten();
        if state("node").is_some_and(|node| !cluster_key::is_sealed(&node)) {
            return self.load_from(Vec::new(), None);
        }
        let text = String::from_utf8(state("cluster").unwrap_or_default()).unwrap_or_default();
        let own = text.lines().find_map(|line| line.strip_prefix("cluster = ")).map(str::to_owned);
        let if_own = move |drive: PathBuf| {
            let identity = read(&drive.join("identity")).ok().flatten().unwrap_or_default();
            own.as_ref().is_none_or(|id| String::from_utf8_lossy(&identity).contains(id)).then_some(drive)
        };
        self.load_from(on_each(self.drives(), if_own).into_iter().flatten().collect(), None)
    }

    /// [`Keyring::load`] with the drives in these directories, adding a recovery key to the key file if it fits.
    ///
    /// # Errors
    /// Those of [`Keyring::load`].
    pub fn load_from(&self, drives: Vec<PathBuf>, recovery_key: Option<Key>) -> Result<(), String> {
        let _one = self.changing.lock();
        let own = self.data.join(ENVELOPE_FILE);
        let found = read(&own).map_err(|error| format!("{}: {error}", own.display()))?;
        let mut copies: Vec<_> = found.map(|bytes| (own, bytes)).into_iter().collect();
        let of_drive = |drive: PathBuf| Some((on_drive(&drive), read(&on_drive(&drive)).ok()??));
        copies.extend(on_each(drives, of_drive).into_iter().flatten());
        let Some((path, first)) = copies.first() else { return Ok(()) };
        let masters = [self.read_key_file()?, recovery_key.iter().cloned().collect()].concat();
        let envelopes = copies.iter().filter_map(|(_, bytes)| Envelope::decode(bytes));
        let newest = envelopes.filter(|it| it.open(&masters).is_some()).max_by_key(|it| it.generation);
        let Some(envelope) = newest else {
            let ids = Envelope::decode(first).map(|envelope| envelope.masters()).unwrap_or_default();
            let id =
                ids.last().ok_or_else(|| format!("{}: not a state file of this version", path.display()))?;
            return Err(format!(
                "the drives are encrypted ({}), and the key file {} lacks their key: restore that file, or write \
                 the recovery key with the id {id:016x} into it",
                path.display(),
                self.key_file.display()
            ));
        };
        self.add(recovery_key.into_iter().collect())?;
        self.put_in_force(envelope, false)
    }

    fn read_key_file(&self) -> Result<Vec<Key>, String> {
        let path = self.key_file.display();
        let bytes = read(&self.key_file).map_err(|error| format!("the key file {path}: {error}"))?;
        crate::key_file::parse(&bytes.unwrap_or_default())
            .map_err(|number| format!("line {number} of the key file {path} is no key, or is mistyped"))
    }

    fn write_key_file(&self, masters: Vec<Key>) -> Result<(), String> {
        let failed = |why: &dyn std::fmt::Display| {
            format!("cannot write the key file {}: {why}", self.key_file.display())
        };
        if self
            .key_directory()
            .is_ok_and(|own| self.any_drive(move |drive| Ok(own.starts_with(drive.canonicalize()?))))
        {
            return Err(failed(&"it is in a drive's directory; set `encryption.key_file` to another path"));
        }
        let lines: String = masters.iter().map(|master| master.to_text() + "\n").collect();
        durable::replace_secret(&self.key_file(), format!("{COMMENT}{lines}").as_bytes())
            .map_err(|e| failed(&e))?;
        self.state.lock().masters = masters;
        Ok(())
    }

    fn key_directory(&self) -> io::Result<PathBuf> {
        std::path::absolute(self.key_file())?.parent().unwrap_or(Path::new("/")).canonicalize()
    }

    fn any_drive(&self, holds: impl Fn(PathBuf) -> io::Result<bool> + Clone + Send + 'static) -> bool {
        on_each(self.drives(), holds).into_iter().any(|result| result.unwrap_or(false))
    }

    /// Whether the key file is on the same file system as a drive, so that a thief would get both.
    #[must_use]
    pub fn shares_disk_with_drive(&self) -> bool {
        let Ok(own) = self.key_directory().and_then(std::fs::metadata) else { return false };
        self.any_drive(move |drive| Ok(std::fs::metadata(drive)?.dev() == own.dev()))
    }

    /// Makes the key file hold all that it has, all that this process knows, and `new`.
    fn add(&self, new: Vec<Key>) -> Result<(), String> {
        self.require_key_file()?;
        let mut masters = self.read_key_file()?;
        let stored = masters.len();
        let known = self.state.lock().masters.clone();
        for master in known.into_iter().chain(new) {
            if !masters.contains(&master) {
                masters.push(master);
            }
        }
        if masters.len() > stored {
            return self.write_key_file(masters);
        }
        self.state.lock().masters = masters;
        Ok(())
    }

    /// Adds master keys to the key file. They have no effect until an envelope names them.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn stage(&self, masters: Vec<Key>) -> Result<(), String> {
        let _one = self.changing.lock();
        self.add(masters)
    }

    /// Puts `envelope` in force, unless this node has the same or a newer one.
    ///
    /// # Errors
    /// No master key fits, the cluster key is another, or a file cannot be written.
    pub fn adopt(&self, envelope: Envelope) -> Result<(), String> {
        let _one = self.changing.lock();
        let before = self.envelope();
        if before.as_ref().is_some_and(|own| own.generation >= envelope.generation) {
            return Ok(());
        }
        self.add(Vec::new())?;
        let (had, has) = (before.map(|it| it.masters()).unwrap_or_default(), envelope.masters());
        self.put_in_force(envelope, true)?;
        let mut masters = self.state.lock().masters.clone();
        let count = masters.len();
        masters.retain(|master| has.contains(&master.id()) || !had.contains(&master.id()));
        if masters.len() < count { self.write_key_file(masters) } else { Ok(()) }
    }

    /// Unless it `is_new`, a copy of the envelope is durable already, and a full disk must not keep the node from starting.
    fn put_in_force(&self, envelope: Envelope, is_new: bool) -> Result<(), String> {
        let key =
            envelope.open(&self.state.lock().masters).ok_or("this node lacks the cluster's master key")?;
        if cluster_key::get().is_some_and(|installed| installed.key != key) {
            return Err("this node has the key of another cluster".to_owned());
        }
        let (text, own) = (envelope.encode(), self.data.join(ENVELOPE_FILE));
        if read(&own).ok().flatten().as_deref() != Some(text.as_bytes())
            && let Err(error) = durable::replace_secret(&own, text.as_bytes())
            && is_new
        {
            return Err(format!("cannot write {}: {error}", own.display()));
        }
        cluster_key::install(&key, text);
        self.state.lock().envelope = Some(envelope);
        if is_new {
            // A drive that is opened later gets its copy then.
            let copy = |drive: PathBuf| {
                (cluster_key::copy_envelope(&on_drive(&drive), durable::replace_secret), drive)
            };
            for (result, drive) in on_each(self.drives(), copy) {
                if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                    tracing::warn!(drive = %drive.display(), %error, "this drive's copy of the wrapped cluster key is out of date");
                }
            }
        }
        Ok(())
    }

    /// The envelope in force; `None` while nothing is encrypted.
    #[must_use]
    pub fn envelope(&self) -> Option<Envelope> {
        self.state.lock().envelope.clone()
    }

    /// Those of these master keys that this node has.
    #[must_use]
    pub fn masters(&self, ids: &[u64]) -> Vec<Key> {
        let state = self.state.lock();
        ids.iter().filter_map(|id| state.masters.iter().find(|master| master.id() == *id).cloned()).collect()
    }

    /// Wraps a filesystem's key by the master key with this id.
    ///
    /// # Errors
    /// This node lacks that key.
    pub fn wrap(&self, master: u64, key: &Key) -> Result<Vec<u8>, String> {
        Ok(crate::wrap(&self.masters(&[master]).pop().ok_or_else(|| self.lacks(master))?, key))
    }

    /// The inverse of [`Keyring::wrap`].
    ///
    /// # Errors
    /// This node lacks the master key.
    pub fn unwrap(&self, wrapped: &[u8]) -> Result<Key, String> {
        let key = crate::unwrap(&self.state.lock().masters, wrapped);
        key.ok_or_else(|| self.lacks(crate::master_of(wrapped).unwrap_or(0)))
    }

    fn lacks(&self, master: u64) -> String {
        format!("the key file {} lacks the key with the id {master:016x}", self.key_file.display())
    }
}
