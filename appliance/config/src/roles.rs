//! The roles that a node of a cluster takes.

use crate::Config;
use crate::option::{OptionSpec, Reload};
use crate::value::Value;

/// What a node does; everything by default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roles {
    /// It serves NFS, SMB and S3, and holds floating addresses.
    pub frontend: bool,
    /// It may hold a voter, and so be an owner.
    pub compute: bool,
    /// It stores chunks.
    pub drive: bool,
    /// It serves the API and the console on the network.
    pub management: bool,
    /// It serves `/metrics` on the network.
    pub telemetry: bool,
}

const NAMES: [&str; 5] = ["frontend", "compute", "drive", "management", "telemetry"];

impl Roles {
    /// All of them.
    pub const ALL: Roles =
        Roles { frontend: true, compute: true, drive: true, management: true, telemetry: true };
}

pub(crate) const OPTION: OptionSpec<Config> = OptionSpec {
    key: "cluster.roles",
    flag: None,
    default: "[\"frontend\", \"compute\", \"drive\", \"management\", \"telemetry\"]",
    unit: "",
    meaning: "What this node does once it is in a cluster: serve NFS, SMB and S3 (frontend), hold metadata and \
              be an owner (compute), store file data (drive), serve the API and the console (management), and \
              serve /metrics (telemetry).",
    fits: "a list of \"frontend\", \"compute\", \"drive\", \"management\" and \"telemetry\"; compute needs drive",
    reload: Reload::Cold,
    read: |config, value| {
        let Value::List(names) = value else { return None };
        let [frontend, compute, drive, management, telemetry] =
            NAMES.map(|name| names.iter().any(|it| it == name));
        config.cluster_roles = Roles { frontend, compute, drive, management, telemetry };
        (!names.is_empty() && names.iter().all(|name| NAMES.contains(&name.as_str())) && (drive || !compute))
            .then_some(())
    },
    show: |config| {
        let Roles { frontend, compute, drive, management, telemetry } = config.cluster_roles;
        let taken = NAMES.into_iter().zip([frontend, compute, drive, management, telemetry]);
        format!("{:?}", taken.filter_map(|(name, is_taken)| is_taken.then_some(name)).collect::<Vec<_>>())
    },
};

pub(crate) const HEADS_SOCKET: OptionSpec<Config> = OptionSpec {
    key: "heads.socket",
    flag: None,
    default: "\"off\"",
    unit: "",
    meaning: "With a path, a node of a cluster leaves NFS, SMB and S3 to the process `plexusd heads`, which \
              attaches through this Unix socket. The daemon's user and group reach all files through it.",
    fits: "\"off\", or a path",
    reload: Reload::Cold,
    read: |config, value| {
        config.heads_socket = if value.is("off") { None } else { Some(value.local_path()?) };
        Some(())
    },
    show: |config| match &config.heads_socket {
        None => "\"off\"".to_owned(),
        path => crate::option::show_file_or_own(path.as_ref()),
    },
};
