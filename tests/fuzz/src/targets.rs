//! The table of targets.

mod commands;
mod keys;
mod nfs;
mod nfs3;
mod smb;
mod smb_support;
mod text;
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
    Target { name: "rpc", run: wire::rpc, seeds: wire::rpc_seeds },
    Target { name: "compound", run: wire::compound, seeds: nfs::compound_seeds },
    Target { name: "nfs-stream", run: nfs::stream, seeds: nfs::stream_seeds },
    Target { name: "nfs-session", run: nfs::session, seeds: nfs::session_seeds },
    Target { name: "nfs3", run: nfs3::run, seeds: nfs3::seeds },
    Target { name: "fabric", run: wire::fabric, seeds: wire::fabric_seeds },
    Target { name: "drive", run: drive::fuzz::decode, seeds: drive::fuzz::seeds },
    Target { name: "drive-messages", run: data::fuzz::decode, seeds: data::fuzz::seeds },
    Target { name: "log", run: metadata::fuzz::decode, seeds: metadata::fuzz::seeds },
    Target { name: "shard-messages", run: metadata::fuzz::message, seeds: metadata::fuzz::messages },
    Target { name: "commands", run: commands::run, seeds: commands::seeds },
    Target { name: "keys", run: keys::run, seeds: keys::seeds },
    Target { name: "config", run: text::config, seeds: text::config_seeds },
    Target { name: "pac", run: kerberos::fuzz::decode, seeds: kerberos::fuzz::seeds },
    Target { name: "netlogon", run: directory::fuzz::decode, seeds: directory::fuzz::seeds },
    Target { name: "kmip", run: ::keys::fuzz::decode, seeds: ::keys::fuzz::seeds },
    Target { name: "s3_policy", run: s3::fuzz::decode, seeds: s3::fuzz::seeds },
    Target { name: "archive", run: archive::fuzz::decode, seeds: archive::fuzz::seeds },
    Target { name: "smb", run: smb::frame, seeds: smb::frame_seeds },
    Target { name: "ntlmssp", run: smb_support::ntlmssp, seeds: smb_support::ntlmssp_seeds },
    Target { name: "spnego", run: smb_support::spnego, seeds: smb_support::spnego_seeds },
    Target { name: "descriptor", run: smb_support::descriptor, seeds: smb_support::descriptor_seeds },
    Target { name: "dcerpc", run: smb_support::dcerpc, seeds: smb_support::dcerpc_seeds },
];
