//! The options of NFS version 3.

use crate::Config;
use crate::option::{OptionSpec, Reload};
use std::net::SocketAddr;

/// How NFSv3 clients find the server's port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RpcbindListen {
    /// Through the machine's rpcbind if one runs, else through the daemon's own on port 111, if that can be bound.
    Auto,
    /// Through the daemon's own at this address, or the daemon does not start.
    At(SocketAddr),
    /// They are given the port.
    Off,
}

pub(crate) const VERSION3: OptionSpec<Config> = OptionSpec {
    key: "nfs.version3",
    flag: None,
    default: "\"off\"",
    unit: "",
    meaning: "Whether NFSv3 is served, with MOUNT, NLM and NSM, all on the port of nfs.listen (TCP; NLM and NSM also UDP).",
    fits: "\"on\" or \"off\"",
    reload: Reload::Cold,
    read: |config, value| {
        config.nfs_version3 = value.one_of(&[("on", true), ("off", false)])?;
        Some(())
    },
    show: |config| if config.nfs_version3 { "\"on\"" } else { "\"off\"" }.to_owned(),
};

pub(crate) const RPCBIND: OptionSpec<Config> = OptionSpec {
    key: "nfs.rpcbind",
    flag: None,
    default: "\"auto\"",
    unit: "",
    meaning: "How NFSv3 clients find the port. \"auto\" registers with the machine's rpcbind if one runs, and \
              otherwise answers on port 111 of the address of nfs.listen; an address makes the daemon answer \
              there; with \"none\" clients must be given the port, and cannot lock.",
    fits: "\"auto\", \"none\", or an address and a port such as \"0.0.0.0:111\"",
    reload: Reload::Cold,
    read: |config, value| {
        config.nfs_rpcbind = match value {
            value if value.is("auto") => RpcbindListen::Auto,
            value if value.is("none") => RpcbindListen::Off,
            value => RpcbindListen::At(value.listen_address()?),
        };
        Some(())
    },
    show: |config| match config.nfs_rpcbind {
        RpcbindListen::Auto => "\"auto\"".to_owned(),
        RpcbindListen::At(address) => format!("\"{address}\""),
        RpcbindListen::Off => "\"none\"".to_owned(),
    },
};
