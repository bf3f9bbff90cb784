//! Finds the machine's block devices and what is on them. Needs root.

use admin::SmartState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How long all devices together have to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// So much of each end of a device must be zeros for it to count as empty.
const END_BYTES: u64 = 1 << 20;
const LABEL_PREFIX: &str = "plexus-";

/// A whole disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Device {
    /// The device file to use.
    pub(crate) path: String,
    /// The device files of further paths to the same disk.
    #[serde(default)]
    pub(crate) other_paths: Vec<String>,
    /// The NVMe device that it is a namespace of.
    #[serde(default)]
    pub(crate) subsystem: Option<String>,
    pub(crate) model: Option<String>,
    pub(crate) serial: Option<String>,
    pub(crate) bytes: u64,
    pub(crate) rotational: bool,
    pub(crate) smart: SmartState,
    /// Why it cannot be formatted. Our own mount of a drive is no such reason.
    pub(crate) busy: Option<String>,
    /// What is on it; `None` if it is empty.
    pub(crate) contents: Option<String>,
    /// Set if Plexus formatted it.
    pub(crate) volume: Option<Volume>,
}

impl Device {
    /// The device files of all paths to it.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.path).chain(&self.other_paths)
    }
}

/// One path to a disk, as if there were no other.
struct DiskPath {
    device: Device,
    identity: Option<String>,
    /// What uses it, apart from Plexus.
    user: Option<String>,
    is_mounted: bool,
    is_readable: bool,
}

impl DiskPath {
    /// Virtual disks can have equal identities, so different contents prove that there are two disks.
    fn is_same_disk(&self, other: &DiskPath) -> bool {
        let (a, b) = (&self.device, &other.device);
        let differs =
            self.is_readable && other.is_readable && (&a.contents, &a.volume) != (&b.contents, &b.volume);
        self.identity.is_some() && self.identity == other.identity && a.bytes == b.bytes && !differs
    }
}

/// Makes one disk of the paths that lead to it. The path to use is one that works: the mounted one, or else the first.
fn merge(paths: Vec<DiskPath>) -> Vec<Device> {
    let mut disks: Vec<Vec<DiskPath>> = Vec::new();
    for path in paths {
        match disks.iter().position(|disk| disk.iter().all(|known| known.is_same_disk(&path))) {
            Some(index) => disks[index].push(path),
            None => disks.push(vec![path]),
        }
    }
    let device = |mut paths: Vec<DiskPath>| {
        paths.sort_by_key(|path| (!path.is_readable, !path.is_mounted));
        let mut device = paths.remove(0).device;
        for other in paths {
            device.busy = device.busy.or(other.user);
            device.other_paths.push(other.device.path);
        }
        device
    };
    disks.into_iter().map(device).collect()
}

/// A file system that Plexus made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Volume {
    pub(crate) uuid: String,
    /// Eight hexadecimal digits that the disks of one node share.
    pub(crate) set: String,
}

#[derive(Deserialize)]
struct Listing {
    blockdevices: Vec<Entry>,
}

#[derive(Clone, Deserialize)]
struct Entry {
    path: String,
    #[serde(rename = "type")]
    kind: String,
    model: Option<String>,
    serial: Option<String>,
    size: Option<u64>,
    rota: Option<bool>,
    ro: Option<bool>,
    mountpoint: Option<String>,
    #[serde(default)]
    children: Vec<Entry>,
}

impl Entry {
    /// What uses this device or one of its partitions.
    fn user(&self) -> Option<String> {
        match self.mountpoint.as_deref() {
            Some(point) if point.starts_with(super::ROOT) => None,
            Some("[SWAP]") => Some("swap".to_owned()),
            Some(point) => Some(format!("mounted at {point}")),
            None => self.children.iter().find_map(|child| match child.kind.as_str() {
                "part" => child.user(),
                _ => Some(format!("part of {}", child.path)),
            }),
        }
    }

    fn unprobed(&self) -> DiskPath {
        let text = |text: &Option<String>| {
            text.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned)
        };
        let sysfs = Path::new("/sys/block").join(self.path.trim_start_matches("/dev/").replace('/', "!"));
        let device = Device {
            path: self.path.clone(),
            other_paths: Vec::new(),
            subsystem: env::device::nvme_subsystem(&sysfs),
            model: text(&self.model),
            serial: text(&self.serial),
            bytes: self.size.unwrap_or(0),
            rotational: self.rota == Some(true),
            smart: SmartState::Unknown,
            busy: Some("does not answer".to_owned()),
            contents: None,
            volume: None,
        };
        let (identity, is_mounted) = (env::device::identity(&sysfs), self.mountpoint.is_some());
        DiskPath { device, identity, user: self.user(), is_mounted, is_readable: false }
    }

    fn probe(&self, smart: bool) -> DiskPath {
        let mut path = self.unprobed();
        let device = &mut path.device;
        device.busy = self.user().or_else(|| (self.ro == Some(true)).then(|| "read-only".to_owned()));
        match contents(&self.path, device.bytes) {
            Ok(found) => {
                (device.contents, device.volume) = found;
                path.is_readable = true;
            }
            Err(why) => device.busy = device.busy.take().or(Some(why)),
        }
        if smart && self.kind == "disk" {
            // The exit status is a bit mask that also reports a failing disk.
            let output = output("smartctl", &["--json", "--health", "--nocheck=standby", &self.path]);
            device.smart = output.map_or(SmartState::Unknown, |output| smart_state(&output.stdout));
        }
        path
    }
}

/// The label of the disks of `set`.
pub(crate) fn label(set: &str) -> Option<String> {
    let valid = set.len() == 8 && set.bytes().all(|byte| byte.is_ascii_hexdigit());
    valid.then(|| format!("{LABEL_PREFIX}{set}"))
}

/// Whether `text` can be a UUID, and therefore one path component.
pub(crate) fn is_uuid(text: &str) -> bool {
    text.len() == 36 && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// All disks and attached loop devices, each once. A device that hangs delays the others by at most [`PROBE_TIMEOUT`].
pub(crate) fn list(smart: bool) -> Result<Vec<Device>, String> {
    let columns = "PATH,TYPE,MODEL,SERIAL,SIZE,ROTA,RO,MOUNTPOINT";
    let json = run("lsblk", &["--json", "--bytes", "--tree", "--output", columns])?;
    let listing: Listing =
        serde_json::from_str(&json).map_err(|error| format!("cannot read the output of lsblk: {error}"))?;
    let is_disk = |entry: &Entry| {
        matches!(entry.kind.as_str(), "disk" | "loop")
            && entry.size > Some(0)
            && !entry.path.starts_with("/dev/zram")
    };
    let entries: Vec<Entry> = listing.blockdevices.into_iter().filter(is_disk).collect();
    let mut paths: Vec<DiskPath> = entries.iter().map(Entry::unprobed).collect();
    let (sender, probed) = mpsc::sync_channel(entries.len());
    for (index, entry) in entries.into_iter().enumerate() {
        let sender = sender.clone();
        env::threads::spawn("disk-probe", move || sender.send((index, entry.probe(smart))).is_ok())
            .map_err(|error| format!("cannot start a thread: {error}"))?;
    }
    drop(sender);
    let deadline = Instant::now() + PROBE_TIMEOUT;
    while let Ok((index, path)) = probed.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        paths[index] = path;
    }
    Ok(merge(paths))
}

/// The disks that hold the volume `uuid`.
pub(crate) fn with_uuid<'a>(devices: &'a [Device], uuid: &str) -> Vec<&'a Device> {
    devices.iter().filter(|device| device.volume.as_ref().is_some_and(|volume| volume.uuid == uuid)).collect()
}

/// Reads the device itself, because udev's database lags behind.
pub(crate) fn contents(path: &str, bytes: u64) -> Result<(Option<String>, Option<Volume>), String> {
    let output = output("blkid", &["--probe", "--output", "export", path])?;
    let text = String::from_utf8_lossy(&output.stdout);
    let tags: BTreeMap<&str, &str> = text.lines().filter_map(|line| line.split_once('=')).collect();
    let set = tags.get("LABEL").and_then(|text| text.strip_prefix(LABEL_PREFIX));
    let volume = set.zip(tags.get("UUID")).and_then(|(set, uuid)| {
        let ours = tags.get("TYPE") == Some(&"ext4") && label(set).is_some() && is_uuid(uuid);
        ours.then(|| Volume { uuid: (*uuid).to_owned(), set: set.to_owned() })
    });
    let contents = match (tags.get("TYPE"), tags.get("PTTYPE"), output.status.code()) {
        (Some(kind), ..) => Some((*kind).to_owned()),
        (None, Some(table), _) => Some(format!("{table} partition table")),
        (None, None, Some(2)) if ends_are_zero(path, bytes).map_err(|error| error.to_string())? => None,
        (None, None, _) => Some("unknown data".to_owned()),
    };
    Ok((contents, volume))
}

fn ends_are_zero(path: &str, bytes: u64) -> std::io::Result<bool> {
    let (file, length) = (File::open(path)?, bytes.min(END_BYTES));
    let mut buffer = vec![0; length as usize];
    for offset in [0, bytes - length] {
        file.read_exact_at(&mut buffer, offset)?;
        if buffer.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn smart_state(json: &[u8]) -> SmartState {
    let report: serde_json::Value = serde_json::from_slice(json).unwrap_or_default();
    match report["smart_status"]["passed"].as_bool() {
        Some(true) => SmartState::Passed,
        Some(false) => SmartState::Failing,
        None => SmartState::Unknown,
    }
}

fn output(program: &str, arguments: &[&str]) -> Result<Output, String> {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
    command.output().map_err(|error| format!("cannot run {program}: {error}"))
}

/// The output of a system program, or its first line of errors.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = output(program, arguments)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let reason = errors.lines().find(|line| !line.trim().is_empty());
    Err(format!("{program} failed: {}", reason.map_or_else(|| output.status.to_string(), str::to_owned)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_answer_of_smartctl_counts() {
        assert_eq!(smart_state(br#"{"smart_status":{"passed":true}}"#), SmartState::Passed);
        assert_eq!(smart_state(br#"{"smart_status":{"passed":false}}"#), SmartState::Failing);
        assert_eq!(smart_state(br#"{"smartctl":{"exit_status":2}}"#), SmartState::Unknown);
        assert_eq!(smart_state(b"usage"), SmartState::Unknown);
    }

    fn disk_path(name: &str, identity: Option<&str>, uuid: Option<&str>) -> DiskPath {
        let json = format!(r#"{{"path":"{name}","type":"disk"}}"#);
        let mut device = serde_json::from_str::<Entry>(&json).unwrap().unprobed().device;
        device.volume = uuid.map(|uuid| Volume { uuid: uuid.to_owned(), set: String::new() });
        device.busy = None;
        let identity = identity.map(str::to_owned);
        DiskPath { device, identity, user: None, is_mounted: false, is_readable: true }
    }

    #[test]
    fn the_paths_to_a_disk_are_one_disk_and_its_copies_are_not() {
        let a = || disk_path("a", Some("1"), Some("u"));
        let b = || disk_path("b", Some("1"), Some("u"));
        let names = |paths: Vec<DiskPath>| -> Vec<String> {
            merge(paths).iter().map(|disk| disk.paths().cloned().collect::<String>()).collect()
        };
        assert_eq!(names(vec![a(), disk_path("c", Some("2"), Some("u")), b()]), ["ab", "c"]);
        assert_eq!(names(vec![disk_path("a", None, None), disk_path("b", None, None)]), ["a", "b"]);
        assert_eq!(names(vec![a(), disk_path("b", Some("1"), None)]), ["a", "b"], "other contents");
        assert_eq!(names(vec![a(), DiskPath { is_mounted: true, ..b() }]), ["ba"]);
        let dead = DiskPath { is_readable: false, is_mounted: true, ..disk_path("a", Some("1"), None) };
        assert_eq!(names(vec![dead, b()]), ["ba"]);
        let used = merge(vec![a(), DiskPath { user: Some("swap".to_owned()), ..b() }]);
        assert_eq!(used[0].busy.as_deref(), Some("swap"));
    }

    #[test]
    fn a_disk_is_in_use_through_its_partitions() {
        let user = |child: &str| {
            let json = format!(
                r#"{{"path":"/dev/a","type":"disk","children":[{{"path":"/dev/a1","type":"part",{child}}}]}}"#
            );
            serde_json::from_str::<Entry>(&json).unwrap().user()
        };
        assert_eq!(user(r#""mountpoint":null"#), None);
        assert_eq!(user(r#""mountpoint":"/""#).unwrap(), "mounted at /");
        assert_eq!(user(r#""children":[{"path":"/dev/md0","type":"raid1"}]"#).unwrap(), "part of /dev/md0");
    }
}
