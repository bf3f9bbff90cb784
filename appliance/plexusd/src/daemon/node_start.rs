//! Starts the node of a data directory.

use crate::args::Options;
use crate::shape;
use config::{Config, Protection};
use control::data_directory::DataDirectory;
use control::node_directory::NodeDirectory;
use env::Random;
use heads::{Listeners, Settings};
use node::cluster_node::{ClusterNode, Standalone, StandaloneOptions, StorageRoles};
use node::platform::SystemPlatform;
use settings::object_stores::ObjectStoreTable;
use settings::options::NodeOptions;
use std::error::Error;
use std::sync::Arc;

/// The full default of `memory.cache`.
const CACHE_BYTES: usize = 128 << 20;

/// A node whose drives and voter are open.
pub(super) struct Started {
    pub(super) node: Arc<ClusterNode>,
    pub(super) live: Arc<NodeOptions>,
    pub(super) standalone: Option<Arc<Standalone>>,
    pub(super) object_stores: ObjectStoreTable,
    /// The ports and tables of the protocol servers, unless those have to wait for other nodes.
    pub(super) prepared: Option<(Listeners, Settings)>,
}

pub(super) async fn start(
    config: &mut Config,
    options: &Options,
    random: Arc<dyn Random>,
) -> Result<Started, Box<dyn Error>> {
    if config.fabric_rdma {
        fabric::enable_rdma();
    }
    if NodeDirectory::is_at(&config.data) {
        member(config, options, random).await
    } else {
        standalone(config, options, random).await
    }
}

fn cache_bytes(config: &Config) -> u64 {
    config.memory_cache.map_or(env::share::budget(CACHE_BYTES) as u64, |size| size.0)
}

async fn member(
    config: &mut Config,
    options: &Options,
    random: Arc<dyn Random>,
) -> Result<Started, Box<dyn Error>> {
    let config::Roles { compute, drive, .. } = config.cluster_roles;
    let node = ClusterNode::start(
        &config.data,
        config.cluster_listen,
        cache_bytes(config),
        shape::given_drive_bytes(config, options),
        StorageRoles { compute, drive },
        random,
        Arc::new(SystemPlatform),
    )
    .await?;
    let live = options.with_settings(config, Some(&node))?;
    let scheme = node.topology().scheme.to_string();
    if config.protection != Protection::NONE && config.protection.to_string() != scheme {
        tracing::warn!("the option `protection` applies only to a single node; this cluster has {scheme}");
    }
    shape::warn_of_node_differences(&node, config, options);
    let object_stores = ObjectStoreTable::replicated(node.clone(), node.cluster())?;
    Ok(Started { node, live, standalone: None, object_stores, prepared: None })
}

async fn standalone(
    config: &mut Config,
    options: &Options,
    random: Arc<dyn Random>,
) -> Result<Started, Box<dyn Error>> {
    let first_shape = (config.drives, config.protection.data, config.protection.parity);
    let mut directory =
        DataDirectory::open(&config.data, first_shape, &*random, node::headrooms::release_for_startup)?;
    let given_bytes = shape::given_drive_bytes(config, options);
    shape::settle(&mut directory, config, options)?;
    let of_node = StandaloneOptions {
        listen: config.cluster_listen,
        cache_bytes: cache_bytes(config),
        drive_bytes: config.drive_size.0,
        upgrades: config.upgrade_automatic,
    };
    let standalone =
        Arc::new(Standalone::open(directory, of_node, random.clone(), Arc::new(SystemPlatform))?);
    let node = standalone.node().clone();
    let live = options.with_settings(config, Some(&node))?;
    // A taken port or a damaged table should cost neither a recovery nor the way back to the last release.
    let listeners = Listeners::bind(&live).await?;
    let settings = Settings::replicated(config, node.clone(), node.cluster(), random)?;
    let object_stores = ObjectStoreTable::replicated(node.clone(), node.cluster())?;
    standalone.start(given_bytes).await?;
    shape::warn_of_shared_disks(config);
    Ok(Started {
        node,
        live,
        standalone: Some(standalone),
        object_stores,
        prepared: Some((listeners, settings)),
    })
}
