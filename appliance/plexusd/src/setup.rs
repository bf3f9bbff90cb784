//! The unconfigured daemon: it serves only the administration interface, until its drives are chosen.

use crate::args::Options;
use admin::errors::invalid;
use admin::{
    Access, AdminListeners, Answer, Control, ControlCall, ControlError, DiskHandler, Disks, ErrorKind,
    Routed, Setup, SetupReport, SetupState,
};
use config::{Config, Protection, Size};
use control::data_directory::{self, DataDirectory, DataDirectoryError};
use control::node_directory::NodeDirectory;
use disks::commands::{already_configured, to_the_end};
use disks::{Inventory, copies, refusal};
use env::{SystemRandom, durable};
use management::Management;
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, Notify};

/// Holds the choice, which takes the place of the options of the same names. Format: docs/formats/disks.md.
const FILE: &str = "setup";
/// Holds the reason why the first start after a setup has failed, until the next process has undone the setup.
const FAILURE_FILE: &str = "setup-failure";
const SHAPE_OPTIONS: [&str; 3] = ["drives", "drive_size", "protection"];
const DRIVES_MAX: usize = 256;
const DRIVE_BYTES_MIN: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Choice {
    version: u32,
    drives: u16,
    drive_bytes: u64,
    protection: String,
}

/// Whether the setup chooses the drives, and nothing has been served from them yet.
fn is_undoable(config: &Config, options: &Options) -> bool {
    let given = config::given_options(options.config.as_deref(), &options.overrides());
    let file = config.data.join("cluster");
    let state = std::fs::read_to_string(&file).ok().and_then(|text| data_directory::parse(&file, &text).ok());
    config.wait_for_setup
        && !SHAPE_OPTIONS.iter().any(|key| given.contains(key))
        && !NodeDirectory::is_at(&config.data)
        && state.is_some_and(|state| !state.complete)
}

/// Records why the first start after a setup has failed. False for any other run, which ends with its error.
pub(crate) fn record_failure(config: &Config, options: &Options, reason: &str) -> bool {
    let is_recorded = config.data.join(FILE).exists()
        && is_undoable(config, options)
        && durable::replace(&config.data.join(FAILURE_FILE), reason.as_bytes()).is_ok();
    if is_recorded {
        tracing::error!("the setup has failed: {reason}");
    }
    is_recorded
}

/// Makes the daemon unconfigured again after [`record_failure`], and returns the reason. A crash repeats it.
pub(crate) fn undo_failed(config: &Config, options: &Options) -> Result<Option<String>, DataDirectoryError> {
    let data = &config.data;
    let Ok(reason) = std::fs::read_to_string(data.join(FAILURE_FILE)) else { return Ok(None) };
    let io = |error| DataDirectoryError::Io { path: data.clone(), error };
    let remove = |name: &str| match std::fs::remove_file(data.join(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io(error)),
        _ => durable::sync_parent(&data.join(name)).map_err(io),
    };
    if is_undoable(config, options) {
        let directory = DataDirectory::open(data, (1, 1, 0), &SystemRandom, |_| Ok(()))?;
        // Checked again under the lock, since another daemon may have completed its start meanwhile.
        if !directory.state.complete {
            // A broken disk must not keep the administrator from choosing others.
            if let Err(error) = node::bays::discard_unused(data, directory.cluster(), directory.state.drives)
            {
                tracing::warn!(%error, "cannot erase a drive of the failed setup");
            }
            disks::unlink_all(data).map_err(io)?;
            // The drive of a setup without disks. Only empty directories are removed.
            let drive = data.join("drive-0");
            let _ = std::fs::remove_file(drive.join("lock"));
            let _ = [drive.join("log"), drive.join("map"), drive].map(std::fs::remove_dir);
            [FILE, "cluster-map", "cluster"].into_iter().try_for_each(remove)?;
        }
    }
    remove(FAILURE_FILE)?;
    Ok(Some(reason))
}

/// Waits for the setup if the daemon is unconfigured, and puts its choice into `config`. False if a signal stops it.
/// `failure` is the reason why the last setup has failed.
pub(crate) async fn complete(
    config: &mut Config,
    options: &Options,
    failure: Option<String>,
) -> Result<bool, Box<dyn Error>> {
    let given = config::given_options(options.config.as_deref(), &options.overrides());
    let (data, file) = (config.data.clone(), config.data.join(FILE));
    let configured = SHAPE_OPTIONS.iter().any(|key| given.contains(key))
        || file.exists()
        || data.join("cluster").exists()
        || NodeDirectory::is_at(&data);
    if config.wait_for_setup && !configured && !wait(config, options, failure).await? {
        return Ok(false);
    }
    let text = match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        other => other.map_err(|error| format!("{}: {error}", file.display()))?,
    };
    let choice = toml::from_str(&text).ok().filter(|choice: &Choice| choice.version == 1);
    let choice = choice.and_then(|choice| Some((choice.protection.parse().ok()?, choice)));
    let (protection, choice) =
        choice.ok_or_else(|| format!("{}: not a state file of this version", file.display()))?;
    if !given.contains(&"drives") {
        config.drives = choice.drives;
    }
    if !given.contains(&"drive_size") {
        config.drive_size = Size(choice.drive_bytes);
    }
    if !given.contains(&"protection") {
        config.protection = protection;
    }
    Ok(true)
}

async fn wait(config: &Config, options: &Options, failure: Option<String>) -> Result<bool, Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let _hangup = signal(SignalKind::hangup())?;
    let data = &config.data;
    let io = |error| DataDirectoryError::Io { path: data.clone(), error };
    control::permissions::create_data_directory(data).map_err(io)?;
    let lock = durable::lock(&data.join("lock")).map_err(io)?;
    let lock = lock.ok_or_else(|| DataDirectoryError::InUse(data.clone()))?;
    let listeners = AdminListeners::open(data, config.admin_listen).await?;
    let listeners = listeners.with_routes(Access::Public, web_console::routes());
    let management =
        Management::open(config, None, options.with_settings(&mut config.clone(), None)?).await?;
    let state =
        Arc::new(State { data: data.clone(), failure, outcome: Mutex::default(), done: Notify::new() });
    println!("plexus is waiting for its disks: choose them in the console, or with `plexus setup`");
    crate::console::announce(config);
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let mut stopped = false;
    let end = async {
        tokio::select! {
            () = state.done.notified() => {}
            _ = terminate.recv() => stopped = true,
            _ = interrupt.recv() => stopped = true,
        }
    };
    management.serve(listeners, Arc::new(Unconfigured(state.clone())), Box::pin(end)).await?;
    let outcome = *state.outcome.lock().await;
    drop(lock);
    if outcome == Some(Outcome::Recovered) && !NodeDirectory::is_at(data) {
        // The copy may be one start behind. Counting another keeps this run's epoch above all earlier ones.
        DataDirectory::open(data, (1, 1, 0), &SystemRandom, |_| Ok(()))?;
    }
    Ok(!stopped)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Created,
    Recovered,
}

struct State {
    data: PathBuf,
    /// Why the last setup has failed.
    failure: Option<String>,
    /// Locked through each request.
    outcome: Mutex<Option<Outcome>>,
    done: Notify,
}

struct Unconfigured(Arc<State>);

fn no_drives() -> ControlError {
    let message = "this node has no drives yet: choose them in the console, or with `plexus setup`";
    ControlError::new(ErrorKind::NotYet, message)
}

impl Control for Unconfigured {
    fn call(&self, call: ControlCall) -> Answer<'_> {
        match call.route() {
            Routed::Disks(call) => call.run(self),
            _ => Box::pin(std::future::ready(Err(no_drives()))),
        }
    }
}

async fn set_up(data: &Path, request: Setup) -> Result<(SetupReport, Outcome), ControlError> {
    let Setup { disks, erase, protection, size, recover, recovery_secret } = request;
    let failed = |error: io::Error| refusal(format!("{}: {error}", data.display()));
    let drive_directory = std::fs::read_dir(data).map_err(failed)?.flatten().find(|entry| {
        entry.file_name().to_string_lossy().starts_with("drive-") && !entry.path().is_symlink()
    });
    if let Some(entry) = drive_directory {
        let path = entry.path();
        return Err(refusal(format!(
            "{} exists: set `drives` in the configuration to use it",
            path.display()
        )));
    }
    if let (Some(set), [], [], None, None) = (&recover, &disks[..], &erase[..], &protection, &size) {
        let uuids = Inventory::take(None, false).await?.mount_set(set).await?;
        unlock(&uuids, recovery_secret).await.map_err(refusal)?;
        disks::unlink_all(data).map_err(failed)?;
        let drives = copies::restore(data, &uuids).map_err(refusal)?;
        return Ok((SetupReport { drives, drive_bytes: None, protection: None }, Outcome::Recovered));
    }
    if recover.is_some()
        || recovery_secret.is_some()
        || disks.is_empty() == size.is_none()
        || (disks.is_empty() && !erase.is_empty())
    {
        return Err(invalid("give either disks, or a size, or only a set to recover"));
    }
    if data.join("cluster-map").exists() {
        return Err(refusal(format!(
            "{} is in use but has lost its file `cluster`: recover it",
            data.display()
        )));
    }
    if disks.len() > DRIVES_MAX {
        return Err(invalid(format!("a node has at most {DRIVES_MAX} drives")));
    }
    let drives = disks.len().max(1) as u16;
    let protection = choose_protection(protection.as_deref(), drives)?;
    let drive_bytes = if let Some(size) = size {
        let free = env::space::left(data).map_err(failed)?.bytes;
        let fits = |size: &Size| (DRIVE_BYTES_MIN..=disks::drive_bytes(free)).contains(&size.0);
        let most = Size(disks::drive_bytes(free));
        let size = size.parse().ok().filter(fits);
        let size = size.ok_or_else(|| invalid(format!("the size must be from 64M to {most}")))?;
        disks::unlink_all(data).map_err(failed)?;
        size.0
    } else {
        let inventory = Inventory::take(None, false).await?;
        let formatted = inventory.format(&inventory.choose(&disks, &erase, None)?).await?;
        disks::unlink_all(data).map_err(failed)?;
        for (number, disk) in (0..).zip(&formatted) {
            disks::link(data, number, &disk.uuid).map_err(failed)?;
        }
        formatted.iter().map(|disk| disk.drive_bytes).min().unwrap_or(DRIVE_BYTES_MIN)
    };
    let choice = Choice { version: 1, drives, drive_bytes, protection: protection.to_string() };
    let text = toml::to_string(&choice).map_err(io::Error::other).map_err(failed)?;
    durable::replace(&data.join(FILE), text.as_bytes()).map_err(failed)?;
    let report = SetupReport { drives, drive_bytes: Some(drive_bytes), protection: Some(choice.protection) };
    Ok((report, Outcome::Created))
}

fn choose_protection(text: Option<&str>, drives: u16) -> Result<Protection, ControlError> {
    let usual = [(8, 2), (4, 2), (2, 1), (1, 1)].map(|(data, parity)| Protection { data, parity });
    let fits = |protection: &Protection| protection.domains_min() <= drives;
    let Some(text) = text else { return Ok(usual.into_iter().find(fits).unwrap_or(Protection::NONE)) };
    text.parse().ok().filter(fits).ok_or_else(|| {
        let fitting: Vec<String> = Protection::fitting(drives).iter().map(ToString::to_string).collect();
        invalid(format!("protection {text:?} does not fit {drives} drives; these do: {}", fitting.join(", ")))
    })
}

/// Installs the cluster key if these mounted volumes are encrypted, and makes `recovery_key` the node's key file.
async fn unlock(uuids: &[String], recovery_key: Option<admin::Password>) -> Result<(), String> {
    let parse = |text: admin::Password| crypto::Key::from_text(&text.0).ok_or("the recovery key is mistyped");
    let key = recovery_key.map(parse).transpose()?;
    let drives = uuids.iter().map(|uuid| disks::drive_directory(uuid)).collect();
    let keys = operations::master_keys::node_keys().map_err(|error| error.message)?;
    let loaded = keys.blocking(move |ring| ring.load_from(drives, key)).await;
    loaded.map_err(|why| format!("{why}, or give it to `plexus setup --recover SET --recovery-key-stdin`"))
}

#[env::boxed]
impl DiskHandler for Unconfigured {
    async fn setup_state(&self) -> Result<SetupState, ControlError> {
        // The failure is out of date once another setup is running or has been accepted.
        let is_waiting = self.0.outcome.try_lock().is_ok_and(|outcome| outcome.is_none());
        Ok(SetupState { configured: false, failure: self.0.failure.clone().filter(|_| is_waiting) })
    }

    async fn disks(&self) -> Result<Disks, ControlError> {
        Ok(Inventory::take(None, true).await?.report(|_| None))
    }

    async fn setup(&self, request: Setup) -> Result<SetupReport, ControlError> {
        let state = self.0.clone();
        to_the_end(async move {
            let mut outcome = state.outcome.lock().await;
            if outcome.is_some() {
                return Err(already_configured());
            }
            let (report, how) = set_up(&state.data, request).await?;
            *outcome = Some(how);
            state.done.notify_one();
            Ok(report)
        })
        .await
    }

    async fn disk_add(&self, _: admin::AddDisk) -> Result<(), ControlError> {
        Err(no_drives())
    }

    async fn disk_replace(&self, _: admin::ReplaceDisk) -> Result<(), ControlError> {
        Err(no_drives())
    }
}
