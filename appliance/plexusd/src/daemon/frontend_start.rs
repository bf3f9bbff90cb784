//! Starts a tenure's frontend with the configured options.

use config::Config;
use env::{Clock, Random};
use frontend::{DataPlane, Frontend, Options, Owners};
use node::shards::Shards;
use operations::filesystem_owner;
use settings::DEFAULT_FILESYSTEM;
use std::sync::Arc;
use types::FsError;

/// The full default of `memory.dirty`.
const DIRTY_BYTES: usize = 64 << 20;

/// Starts the frontend. The first owner creates the default filesystem if it is missing.
pub(crate) async fn start_frontend(
    (shards, owners): (Shards, Owners),
    plane: DataPlane,
    config: &Config,
    returning: Vec<vfs::ClientId>,
    clock: Arc<dyn Clock>,
    random: &dyn Random,
) -> Result<Arc<Frontend>, String> {
    // A group that a node takes in addition to others gets only a part of the cache.
    let nodes: Vec<u32> = owners.map().owners().map(|(_, node)| node).collect();
    let groups = nodes.iter().filter(|node| **node == nodes[usize::from(owners.own().0)]).count() as u64;
    let options = Options {
        dirty_bytes_max: config.memory_dirty.map_or(env::share::budget(DIRTY_BYTES) as u64, |size| size.0),
        peer_dirty_bytes_max: config.memory_dirty.map_or(DIRTY_BYTES as u64, |size| size.0),
        read_cache_bytes: config.memory_data.map_or_else(|| env::share::memory_bytes() / 8, |size| size.0)
            / groups,
        grace: config.nfs_grace,
        destage_age: config.destage_age,
        split_entries: config.directory_split,
        size_period: std::time::Duration::from_secs(5),
        scrub_period: config.scrub_period,
        tier_wait: config.tier_wait,
        tier_delete_after: config.tier_delete_after,
        open_archive: Some(archive::open_archive),
        owners,
        returning,
        ..Options::default()
    };
    let files = node::shards::start_frontend(shards, plane, options, clock, random).await;
    let files = files.map_err(|e| e.to_string())?;
    if !files.owners().is_first() {
        return Ok(Arc::new(files));
    }
    match files.make_filesystem_for(filesystem_owner(), DEFAULT_FILESYSTEM, random).await {
        Ok(_) => Ok(Arc::new(files)),
        Err(FsError::NoSpace) => Err(
            "too little space is left for metadata on the drives' file systems: free some space, or use smaller drives"
                .to_owned(),
        ),
        Err(error) => Err(error.to_string()),
    }
}

/// The options of the repair task.
pub(crate) fn repair_settings(config: &Config) -> repair::Settings {
    let rate = config.rebuild_rate.and_then(|rate| std::num::NonZeroU64::new(rate.0));
    repair::Settings { rate, replace_after: config.cluster_replace_after }
}
