//! The options of a cluster node.

use crate::option::{OptionSpec, Reload, size_in};
use crate::{Config, Size};

/// The cluster port of a node whose address names none.
pub const CLUSTER_PORT: u16 = 7440;

const REPLACE_AFTER_SECONDS_MAX: u64 = 365 * 86_400;

pub(crate) const LISTEN: OptionSpec<Config> = OptionSpec {
    key: "cluster.listen",
    flag: None,
    default: "\"auto\"",
    unit: "",
    meaning: "The address of the cluster port, used if `plexus cluster create` or `join` is given no \
              --address; \"auto\" is the machine's routed address with port 7440. Changing it to another \
              address moves the node there. A single node opens the port with its first mount or replication token.",
    fits: "\"auto\", or an address and a port that the other nodes can reach, such as \"10.0.0.1:7440\"",
    reload: Reload::Cold,
    read: |config, value| {
        config.cluster_listen = if value.is("auto") {
            None
        } else {
            Some(value.listen_address().filter(|at| !at.ip().is_unspecified() && at.port() != 0)?)
        };
        Some(())
    },
    show: |config| config.cluster_listen.map_or("\"auto\"".to_owned(), |address| format!("\"{address}\"")),
};

pub(crate) const SECOND_LISTEN: OptionSpec<Config> = OptionSpec {
    key: "cluster.second_listen",
    flag: None,
    default: "\"off\"",
    unit: "",
    meaning: "The address of the cluster port on a second network. Other nodes connect to it when the first address \
              does not answer. It needs cluster version 12. A single node ignores it.",
    fits: "\"off\", or an address and a port that the other nodes can reach, such as \"10.1.0.1:7440\"",
    reload: Reload::Cold,
    read: |config, value| {
        config.cluster_second_listen = if value.is("off") {
            None
        } else {
            Some(value.listen_address().filter(|at| !at.ip().is_unspecified() && at.port() != 0)?)
        };
        Some(())
    },
    show: |config| {
        config.cluster_second_listen.map_or("\"off\"".to_owned(), |address| format!("\"{address}\""))
    },
};

pub(crate) const DIRECT_IO: OptionSpec<Config> = OptionSpec {
    key: "cluster.direct_io",
    flag: None,
    default: "\"auto\"",
    unit: "",
    meaning: "Whether protocol servers and mounts do large reads and writes straight on the drives of all nodes. \
              With false, the data of the files that this node owns pass through it; set it alike on all \
              nodes. \"auto\" is true from cluster version 9; true needs version 4. A single node ignores it.",
    fits: "\"auto\", true or false",
    reload: Reload::Cold,
    read: |config, value| {
        config.cluster_direct_io = if value.is("auto") { None } else { Some(value.boolean()?) };
        Some(())
    },
    show: |config| config.cluster_direct_io.map_or("\"auto\"".to_owned(), |is_on| is_on.to_string()),
};

pub(crate) const RDMA: OptionSpec<Config> = OptionSpec {
    key: "fabric.rdma",
    flag: None,
    default: "false",
    unit: "",
    meaning: "Whether a cluster node uses RDMA with the other nodes that have this option, and with mounts that \
              have `-o rdma`. Where RDMA fails, connections use TCP. A single node ignores it.",
    fits: "true or false",
    reload: Reload::Cold,
    read: |config, value| {
        config.fabric_rdma = value.boolean()?;
        Some(())
    },
    show: |config| config.fabric_rdma.to_string(),
};

pub(crate) const REPLACE_AFTER: OptionSpec<Config> = OptionSpec {
    key: "cluster.replace_after",
    flag: None,
    default: "600",
    unit: "seconds",
    meaning: "A node that is down for this long is replaced: its data and metadata are rebuilt on other \
              nodes, if any can take them. So is a drive that hangs for this long, also on a single node.",
    fits: "a number from 1 to 31536000",
    reload: Reload::Cold,
    read: |config, value| {
        config.cluster_replace_after = value.duration(1..=REPLACE_AFTER_SECONDS_MAX)?;
        Some(())
    },
    show: |config| config.cluster_replace_after.as_secs().to_string(),
};

pub(crate) const REBUILD_RATE: OptionSpec<Config> = OptionSpec {
    key: "rebuild.rate",
    flag: None,
    default: "\"unlimited\"",
    unit: "bytes per second",
    meaning: "The most that each node writes to rebuild, move or re-encode data. In any case a node works on \
              at most four stripes at a time. In a cluster, the owner's value applies to all nodes.",
    fits: "\"unlimited\", or a size from \"1M\" to \"1T\"",
    reload: Reload::Cold,
    read: |config, value| {
        config.rebuild_rate =
            if value.is("unlimited") { None } else { Some(size_in(value, Size(1 << 20), Size(1 << 40))?) };
        Some(())
    },
    show: |config| config.rebuild_rate.map_or("\"unlimited\"".to_owned(), |rate| format!("\"{rate}\"")),
};
