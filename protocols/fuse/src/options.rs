//! What can be chosen about a mount.

use vfs::ClientId;

/// Options of a mount; `Default` is what a coherent mount for everybody needs.
#[derive(Clone, Debug)]
pub struct MountOptions {
    /// What `/proc/mounts` shows as the source.
    pub source: String,
    /// To whom the opens and locks of this mount belong; unique among all mounts.
    pub client: ClientId,
    /// Threads that read requests, at least 1.
    pub threads: usize,
    /// Let all users in, not only the one who mounts.
    pub allow_other: bool,
    /// Fail where fuse.conf forbids `allow_other`, instead of mounting for the caller alone.
    pub require_allow_other: bool,
    /// Refuse changes.
    pub read_only: bool,
    /// Honour setuid and setgid programs, as far as who mounts may.
    pub suid: bool,
    /// Honour device nodes, as far as who mounts may.
    pub dev: bool,
    /// Run programs.
    pub exec: bool,
    /// Let reads set access times, by the rule of `relatime` in mount(8).
    pub relatime: bool,
    /// Allow idmapped bind mounts. The server must accept this client's root as root.
    pub idmap: bool,
    /// Fail where io_uring is unavailable, instead of reading /dev/fuse with `threads`.
    pub io_uring: bool,
    /// Fetch attributes and small files ahead in directories that have been listed.
    pub prefetch: bool,
    /// Requests that may wait in the runtime at once, beside waiting locks; more wait in the kernel.
    pub in_flight: usize,
    /// Kernel readahead in KiB; 0 leaves what the kernel chose. Needs the superuser.
    pub readahead_kib: u32,
}

impl Default for MountOptions {
    fn default() -> MountOptions {
        MountOptions {
            source: "plexus".to_owned(),
            client: ClientId(0),
            threads: 4,
            allow_other: true,
            require_allow_other: false,
            read_only: false,
            suid: true,
            dev: true,
            exec: true,
            relatime: false,
            idmap: false,
            io_uring: false,
            prefetch: true,
            in_flight: 256,
            readahead_kib: 1024,
        }
    }
}
