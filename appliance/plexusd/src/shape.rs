//! The number of drives, their size and the protection. Options set them until the daemon has served for the
//! first time; from then on they come from the data directory, and only a larger size is obeyed.

use crate::args::Options;
use config::{Config, Protection, Size};
use control::cluster_map::{self, weight};
use control::data_directory::DataDirectory;
use node::cluster_node::ClusterNode;
use std::collections::BTreeMap;
use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The options that set up a data directory.
#[derive(Clone, Copy)]
struct Shape {
    drives: u16,
    drive_bytes: u64,
    protection: Protection,
}

impl Shape {
    /// Each option's key, whether `config` has another value, and the configured and the stored value.
    fn compare(self, config: &Config) -> [(&'static str, bool, String, String); 3] {
        let Shape { drives, drive_bytes, protection } = self;
        let other_size = weight(drive_bytes) != weight(config.drive_size.0);
        [
            ("drives", drives != config.drives, config.drives.to_string(), drives.to_string()),
            ("drive_size", other_size, config.drive_size.to_string(), Size(drive_bytes).to_string()),
            (
                "protection",
                protection != config.protection,
                config.protection.to_string(),
                protection.to_string(),
            ),
        ]
    }

    /// Warns of each option that was given with a value that is neither this shape's nor the `first` one's.
    fn warn_of_differences(self, first: Shape, config: &Config, options: &Options) {
        let given = config::given_options(options.config.as_deref(), &options.overrides());
        for ((key, differs, configured, stored), (_, is_new, ..)) in
            self.compare(config).into_iter().zip(first.compare(config))
        {
            let command = match key {
                "drives" => "drive add` or `drive remove",
                "protection" => "protection set",
                // Growing the drives reports its own outcome.
                _ => continue,
            };
            if differs && is_new && given.contains(&key) {
                let data = config.data.display();
                tracing::warn!(
                    "ignoring `{key}` = {configured}: {data} has {stored}; `plexus {command}` changes that"
                );
            }
        }
    }
}

/// The option `drive_size`, unless it is only the default, which must not grow drives that were created smaller.
pub(crate) fn given_drive_bytes(config: &Config, options: &Options) -> Option<u64> {
    let given = config::given_options(options.config.as_deref(), &options.overrides());
    given.contains(&"drive_size").then_some(config.drive_size.0)
}

/// Warns if the options name more drives than a cluster node has.
pub(crate) fn warn_of_node_differences(node: &ClusterNode, config: &Config, options: &Options) {
    let topology = node.topology();
    let Some(record) = topology.node(node.id()) else { return };
    // A node has at most 100 drives. Those beyond the option were added later.
    let drives = config.drives.min(record.drives.len() as u16);
    let stored = Shape { drives, drive_bytes: record.drive_bytes, protection: config.protection };
    stored.warn_of_differences(stored, config, options);
}

/// Makes `config` and the data directory agree. If no start has completed yet, the drives hold nothing, and are
/// created again with the new options.
pub(crate) fn settle(
    data_dir: &mut DataDirectory,
    config: &mut Config,
    options: &Options,
) -> Result<(), Box<dyn Error>> {
    let (drives, data, parity) = data_dir.shape();
    let layout = cluster_map::load(data_dir)?;
    let planned = layout.as_ref().and_then(|layout| layout.map.drives.first().map(|drive| drive.weight));
    let drive_bytes = match planned.filter(|planned| *planned != weight(config.drive_size.0)) {
        Some(mebibytes) => u64::from(mebibytes) << 20,
        None => config.drive_size.0,
    };
    let stored = Shape { drives, drive_bytes, protection: Protection { data, parity } };
    if data_dir.state.complete {
        let now = layout.map_or(stored, |layout| {
            // At most 16 and 4.
            let protection =
                Protection { data: layout.map.scheme.data() as u8, parity: layout.map.scheme.parity() as u8 };
            Shape { drives: layout.bays(), drive_bytes, protection }
        });
        now.warn_of_differences(stored, config, options);
        (config.drives, config.drive_size, config.protection) =
            (now.drives, Size(drive_bytes), now.protection);
    } else if stored.compare(config).iter().any(|(_, differs, ..)| *differs) {
        config.check_protection("configuration")?;
        tracing::warn!("the first start did not complete: creating the drives again with the new options");
        node::bays::discard_unused(&data_dir.path, data_dir.cluster(), drives)?;
        data_dir.reshape((config.drives, config.protection.data, config.protection.parity))?;
    }
    Ok(())
}

/// Warns if several drives are on one disk, since the protection counts them as separate failures.
pub(crate) fn warn_of_shared_disks(config: &Config) {
    if config.protection.parity == 0 {
        return;
    }
    let mut by_disk: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for number in 0..config.drives {
        if let Some(disk) = disk_of(&config.data.join(format!("drive-{number}"))) {
            by_disk.entry(disk).or_default().push(number.to_string());
        }
    }
    for drives in by_disk.values().filter(|drives| drives.len() > 1) {
        tracing::warn!(
            "drives {} share one device and would fail together; protection {} assumes that each drive-N in {} \
             is a disk of its own",
            drives.join(", "),
            config.protection,
            config.data.display(),
        );
    }
}

/// Identifies the device under a directory. Partitions, paths and NVMe namespaces count as their disk.
fn disk_of(dir: &Path) -> Option<PathBuf> {
    let device = std::fs::metadata(dir).ok()?.dev();
    let link =
        PathBuf::from(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)));
    let mut disk = link.canonicalize().unwrap_or(link);
    if disk.join("partition").exists() {
        disk.pop();
    }
    let identity = env::device::nvme_subsystem(&disk).or_else(|| env::device::identity(&disk));
    Some(identity.map_or(disk, PathBuf::from))
}
