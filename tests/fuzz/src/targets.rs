//! The table of targets.

#[cfg(feature = "core")]
mod commands;
#[cfg(feature = "core")]
mod keys;
#[cfg(feature = "core")]
mod nfs;
#[cfg(feature = "core")]
mod nfs3;
mod smb;
mod smb_support;
#[cfg(feature = "core")]
mod text;
#[cfg(feature = "core")]
mod wire;

/// Something that reads bytes of strangers.
pub struct Target {
    /// Its name; its corpus has it, too.
    pub name: &'static str,
    /// Reads one input, whatever it is.
    pub run: fn(&[u8]),
    /// Inputs that are right, to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All of them.
pub const TARGETS: &[Target] = &[
    #[cfg(feature = "core")]
    Target { name: "rpc", run: wire::rpc, seeds: wire::rpc_seeds },
    #[cfg(feature = "core")]
    Target { name: "compound", run: wire::compound, seeds: nfs::compound_seeds },
    #[cfg(feature = "core")]
    Target { name: "nfs-stream", run: nfs::stream, seeds: nfs::stream_seeds },
    #[cfg(feature = "core")]
    Target { name: "nfs-session", run: nfs::session, seeds: nfs::session_seeds },
    #[cfg(feature = "core")]
    Target { name: "nfs3", run: nfs3::run, seeds: nfs3::seeds },
    #[cfg(feature = "core")]
    Target { name: "fabric", run: wire::fabric, seeds: wire::fabric_seeds },
    #[cfg(feature = "core")]
    Target { name: "drive", run: drive::fuzz::decode, seeds: drive::fuzz::seeds },
    #[cfg(feature = "core")]
    Target { name: "drive-messages", run: data::fuzz::decode, seeds: data::fuzz::seeds },
    #[cfg(feature = "core")]
    Target { name: "log", run: metadata::fuzz::decode, seeds: metadata::fuzz::seeds },
    #[cfg(feature = "core")]
    Target { name: "shard-messages", run: metadata::fuzz::message, seeds: metadata::fuzz::messages },
    #[cfg(feature = "core")]
    Target { name: "commands", run: commands::run, seeds: commands::seeds },
    #[cfg(feature = "core")]
    Target { name: "keys", run: keys::run, seeds: keys::seeds },
    #[cfg(feature = "core")]
    Target { name: "config", run: text::config, seeds: text::config_seeds },
    #[cfg(feature = "core")]
    Target { name: "pac", run: kerberos::fuzz::decode, seeds: kerberos::fuzz::seeds },
    #[cfg(feature = "core")]
    Target { name: "netlogon", run: directory::fuzz::decode, seeds: directory::fuzz::seeds },
    #[cfg(feature = "core")]
    Target { name: "kmip", run: ::keys::fuzz::decode, seeds: ::keys::fuzz::seeds },
    #[cfg(feature = "core")]
    Target { name: "s3_policy", run: s3::fuzz::decode, seeds: s3::fuzz::seeds },
    #[cfg(feature = "core")]
    Target { name: "archive", run: archive::fuzz::decode, seeds: archive::fuzz::seeds },
    Target { name: "smb", run: smb::frame, seeds: smb::frame_seeds },
    Target { name: "ntlmssp", run: smb_support::ntlmssp, seeds: smb_support::ntlmssp_seeds },
    Target { name: "spnego", run: smb_support::spnego, seeds: smb_support::spnego_seeds },
    Target { name: "descriptor", run: smb_support::descriptor, seeds: smb_support::descriptor_seeds },
    Target { name: "dcerpc", run: smb_support::dcerpc, seeds: smb_support::dcerpc_seeds },
];
