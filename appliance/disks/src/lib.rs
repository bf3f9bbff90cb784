//! Whole disks as drives. Each has a file system that is mounted by its UUID, and `drive-N` is a link into it.

#![forbid(unsafe_code)]

pub mod commands;
pub mod copies;
mod devices;
pub mod service;
pub mod smart;
mod volumes;

use admin::{ControlError, DiskReport, DiskState, Disks, ErrorKind};
use devices::Device;
use env::{Random, SystemRandom};
use service::Request;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Holds the mount points, and the socket of the disk service.
const ROOT: &str = "/run/plexus-disks";
/// The directory of a volume that belongs to the daemon's user.
const PRIVATE: &str = "plexus";
/// The drive's directory in that.
const DRIVE: &str = "drive";
/// A start waits for absent disks only while the machine has been up for less than this.
const BOOT_TIME: Duration = Duration::from_secs(120);
const ABSENT_TIMEOUT: Duration = Duration::from_secs(30);
const DISK_BYTES_MIN: u64 = 256 << 20;

fn private_directory(uuid: &str) -> PathBuf {
    Path::new(ROOT).join(uuid).join(PRIVATE)
}

/// The drive's directory on a mounted volume.
pub fn drive_directory(uuid: &str) -> PathBuf {
    private_directory(uuid).join(DRIVE)
}

/// The volume that a path leads into.
fn volume_of(target: &Path) -> Option<String> {
    let uuid = target.strip_prefix(ROOT).ok()?.iter().next()?.to_str()?;
    devices::is_uuid(uuid).then(|| uuid.to_owned())
}

/// The volume of each `drive-N` that is a link to a disk.
fn links(data: &Path) -> BTreeMap<u16, String> {
    let link = |entry: std::fs::DirEntry| {
        let number = entry.file_name().to_str()?.strip_prefix("drive-")?.parse().ok()?;
        Some((number, volume_of(&std::fs::read_link(entry.path()).ok()?)?))
    };
    std::fs::read_dir(data).into_iter().flatten().flatten().filter_map(link).collect()
}

/// Durably makes `drive-N` a link to a volume, in place of another link.
pub fn link(data: &Path, number: u16, uuid: &str) -> io::Result<()> {
    let (staged, path) = (data.join("link.new"), data.join(format!("drive-{number}")));
    match std::fs::remove_file(&staged) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    std::os::unix::fs::symlink(drive_directory(uuid), &staged)?;
    std::fs::rename(&staged, &path)?;
    env::durable::sync_parent(&path)
}

/// Removes the links that an interrupted setup left.
pub fn unlink_all(data: &Path) -> io::Result<()> {
    links(data).keys().try_for_each(|number| std::fs::remove_file(data.join(format!("drive-{number}"))))
}

/// Runs work that may hang on a disk in a thread that nothing waits for. `None` after `limit`.
async fn detached<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    env::threads::spawn("disk-call", move || sender.send(work()).is_ok()).ok()?;
    tokio::time::timeout(limit, receiver).await.ok()?.ok()
}

/// Mounts the disks of a data directory. One that stays absent is a missing drive, like any other.
#[env::boxed]
pub async fn mount_linked(data: &Path) {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let uptime =
        Duration::from_secs(uptime.split('.').next().and_then(|text| text.parse().ok()).unwrap_or(0));
    let deadline = Instant::now() + BOOT_TIME.saturating_sub(uptime).min(ABSENT_TIMEOUT);
    loop {
        let uuids: Vec<String> = links(data).into_values().collect();
        if uuids.is_empty() {
            return;
        }
        let absent: Result<Vec<String>, _> = Request::Mount { uuids }.call().await;
        let absent = absent.unwrap_or_else(|error| vec![error.message]);
        if absent.is_empty() || Instant::now() >= deadline {
            return absent.iter().for_each(|why| tracing::warn!("a drive is not mounted: {why}"));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Mounts a volume unless it is mounted, and returns the drive's directory on it.
async fn mount(uuid: &str) -> Result<PathBuf, ControlError> {
    let mut absent: Vec<String> = Request::Mount { uuids: vec![uuid.to_owned()] }.call().await?;
    absent.pop().map_or_else(|| Ok(drive_directory(uuid)), |why| Err(refusal(why)))
}

/// The error for a request that the disks rule out.
pub fn refusal(why: String) -> ControlError {
    ControlError::new(ErrorKind::Conflict, why)
}

/// The machine's disks at one moment.
pub struct Inventory {
    devices: Vec<Device>,
    links: BTreeMap<u16, String>,
}

/// A disk that has been formatted and mounted.
pub struct Formatted {
    /// The UUID of its file system.
    pub uuid: String,
    /// The drive's empty directory.
    pub(crate) directory: PathBuf,
    /// The drive size that leaves space for metadata.
    pub drive_bytes: u64,
}

impl Inventory {
    /// Without `data`, no disk counts as a drive.
    pub async fn take(data: Option<&Path>, smart: bool) -> Result<Inventory, ControlError> {
        // Each listing runs programs as root for every disk.
        static LISTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _listing = LISTING.lock().await;
        Ok(Inventory {
            devices: Request::List { smart }.call().await?,
            links: data.map(links).unwrap_or_default(),
        })
    }

    /// The N of the `drive-N` that a device is.
    fn number(&self, device: &Device) -> Option<u16> {
        let uuid = &device.volume.as_ref()?.uuid;
        self.links.iter().find(|(_, linked)| *linked == uuid).map(|(number, _)| *number)
    }

    /// The volume of the disk `name`, if the link `drive-N` of `bay` leads to that disk.
    fn linked_volume(&self, name: &str, bay: Option<u16>) -> Option<&str> {
        let number = self.number(self.find(name).ok()?).filter(|number| Some(*number) == bay)?;
        self.links.get(&number).map(String::as_str)
    }

    fn id<'a>(&self, device: &'a Device) -> &'a str {
        let unique = self.devices.iter().filter(|other| other.serial == device.serial).count() == 1;
        device.serial.as_ref().filter(|_| unique).unwrap_or(&device.path)
    }

    /// `drive_id` gives the id of the drive in `drive-N`.
    pub fn report(&self, drive_id: impl Fn(u16) -> Option<u32>) -> Disks {
        let report = |device: &Device| DiskReport {
            id: self.id(device).to_owned(),
            path: device.path.clone(),
            model: device.model.clone(),
            serial: device.serial.clone(),
            bytes: device.bytes,
            rotational: device.rotational,
            smart: device.smart,
            state: match device {
                _ if self.number(device).is_some() => DiskState::Drive,
                Device { busy: Some(_), .. } => DiskState::Busy,
                Device { volume: Some(_), .. } => DiskState::Plexus,
                Device { contents: Some(_), .. } => DiskState::Foreign,
                _ => DiskState::Empty,
            },
            contents: device.busy.clone().or_else(|| device.contents.clone()),
            drive: self.number(device).and_then(&drive_id),
            set: device.volume.as_ref().map(|volume| volume.set.clone()),
        };
        Disks { disks: self.devices.iter().map(report).collect() }
    }

    /// Finds a disk by serial number, path or kernel name. The packaged daemon cannot see `/dev`, so the command
    /// line resolves links there.
    fn find(&self, name: &str) -> Result<&Device, ControlError> {
        let path = Path::new("/dev").join(name);
        let path = path.canonicalize().unwrap_or(path);
        let is_at_path = |device: &Device| device.paths().any(|own| Path::new(own) == path);
        self.devices.iter().find(|device| self.id(device) == name || is_at_path(device)).ok_or_else(|| {
            let message = format!("there is no whole disk {name:?}; `plexus disk list` shows the disks");
            ControlError::new(ErrorKind::NotFound, message)
        })
    }

    /// The named disks, if all may be formatted. The disk of the failed `drive-N` given as `replaced` may be reused.
    pub fn choose(
        &self,
        names: &[String],
        erase: &[String],
        replaced: Option<u16>,
    ) -> Result<Vec<&Device>, ControlError> {
        let find = |names: &[String]| names.iter().map(|name| self.find(name)).collect::<Result<Vec<_>, _>>();
        let (chosen, erased) = (find(names)?, find(erase)?);
        if let Some(other) = erased.iter().find(|device| !chosen.contains(device)) {
            return Err(refusal(format!(
                "{} is to be erased, but is not among the chosen disks",
                other.path
            )));
        }
        for (index, device) in chosen.iter().enumerate() {
            let Device { path, busy, contents, volume, .. } = device;
            let contents = volume
                .as_ref()
                .map(|volume| format!("a Plexus drive of set {}", volume.set))
                .or(contents.clone());
            let drives =
                self.devices.iter().filter(|it| self.number(it).is_some_and(|n| Some(n) != replaced));
            let mut others = drives.chain(chosen[..index].iter().copied());
            let shares_device = |other: &&Device| {
                other.path != *path && other.subsystem.is_some() && other.subsystem == device.subsystem
            };
            if let Some(other) = others.find(shares_device) {
                return Err(refusal(format!(
                    "{path} and {} are namespaces of one NVMe device, and would fail together; use only one",
                    other.path
                )));
            }
            return Err(refusal(match (busy, contents) {
                _ if chosen[..index].contains(device) => {
                    let paths: Vec<&str> = device.paths().map(String::as_str).collect();
                    format!("the disk {} is named twice", paths.join(" = "))
                }
                _ if self.number(device).is_some_and(|number| Some(number) != replaced) => {
                    format!("{path} is a drive of this node")
                }
                (Some(why), _) => format!("{path} is in use: {why}"),
                _ if device.bytes < DISK_BYTES_MIN => format!("{path} is smaller than 256 MiB"),
                (None, Some(contents)) if !erased.contains(device) => {
                    format!(
                        "{path} is not empty ({contents}); to destroy that, add --erase {}",
                        self.id(device)
                    )
                }
                (None, _) => continue,
            }));
        }
        Ok(chosen)
    }

    /// Formats disks side by side, into the set of this node's other disks.
    pub async fn format(&self, chosen: &[&Device]) -> Result<Vec<Formatted>, ControlError> {
        let mut own = self.devices.iter().filter(|device| self.number(device).is_some());
        let set = own.find_map(|device| Some(device.volume.as_ref()?.set.clone()));
        let set = set.unwrap_or_else(|| format!("{:08x}", SystemRandom.next() as u32));
        let start = |device: &&Device| {
            env::spawn(
                Request::Format { device: Box::new((*device).clone()), set: set.clone() }.call::<String>(),
            )
        };
        let mut results = Vec::new();
        for (device, task) in chosen.iter().zip(chosen.iter().map(start).collect::<Vec<_>>()) {
            let result = task.await.unwrap_or_else(|error| Err(refusal(error.to_string())));
            results.push(result.map_err(|error| {
                let message = format!("cannot format {}: {}", device.path, error.message);
                tracing::error!("{message}");
                refusal(message)
            }));
        }
        let prepare = |uuid: Result<String, ControlError>| {
            let uuid = uuid?;
            let directory = drive_directory(&uuid);
            let failed = |error: io::Error| refusal(format!("{}: {error}", directory.display()));
            std::fs::create_dir(&directory)
                .and_then(|()| env::durable::sync_parent(&directory))
                .map_err(failed)?;
            let drive_bytes = drive_bytes(env::space::left(&directory).map_err(failed)?.bytes);
            Ok(Formatted { uuid, directory, drive_bytes })
        };
        let formatted = results.into_iter().map(prepare).collect::<Result<Vec<_>, ControlError>>()?;
        // Two paths to a disk without an identity show only now, and the next start could not choose between them.
        let devices = Inventory::take(None, false).await?.devices;
        for disk in &formatted {
            if let [first, second, ..] = devices::with_uuid(&devices, &disk.uuid)[..] {
                return Err(refusal(format!(
                    "{} and {} are paths to one disk that has no WWN; disconnect one of them",
                    first.path, second.path
                )));
            }
        }
        Ok(formatted)
    }

    /// Mounts the disks of a set, and returns their volumes.
    pub async fn mount_set(&self, set: &str) -> Result<Vec<String>, ControlError> {
        let volumes = self.devices.iter().filter_map(|device| device.volume.as_ref());
        let uuids: Vec<String> =
            volumes.filter(|volume| volume.set == set).map(|volume| volume.uuid.clone()).collect();
        if uuids.is_empty() {
            return Err(ControlError::new(ErrorKind::NotFound, format!("no disk is of the set {set:?}")));
        }
        let absent: Vec<String> = Request::Mount { uuids: uuids.clone() }.call().await?;
        absent.iter().for_each(|why| tracing::warn!("a drive is not mounted: {why}"));
        Ok(uuids)
    }
}

/// Logs and metadata share the file system: they get a tenth of it and 1 GiB, but at most half.
pub fn drive_bytes(free: u64) -> u64 {
    let metadata = (free / 10 + (1 << 30)).min(free / 2);
    (free - metadata).min(256 << 40) >> 20 << 20
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    #[test]
    fn only_one_namespace_of_a_device_becomes_a_drive() {
        let device = |name: &str, subsystem: &str| Device {
            path: format!("/dev/{name}"),
            other_paths: Vec::new(),
            subsystem: Some(subsystem.to_owned()),
            model: None,
            serial: None,
            bytes: 1 << 30,
            rotational: false,
            smart: admin::SmartState::Unknown,
            busy: None,
            contents: None,
            volume: Some(devices::Volume { uuid: name.to_owned(), set: String::new() }),
        };
        let devices = vec![device("a1", "a"), device("a2", "a"), device("b1", "b"), device("b2", "b")];
        let inventory = Inventory { devices, links: BTreeMap::from([(0, "b1".to_owned())]) };
        let refused = |names: &[&str], replaced: Option<u16>| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            inventory.choose(&names, &names, replaced).err().map(|error| error.message)
        };
        assert_eq!(refused(&["a1"], None), None);
        assert!(refused(&["a1", "a2"], None).unwrap().contains("one NVMe device"));
        assert!(refused(&["b2"], None).unwrap().contains("one NVMe device"));
        assert_eq!(refused(&["b2"], Some(0)), None);
    }
}
