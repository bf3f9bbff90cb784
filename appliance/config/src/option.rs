//! The table of the daemon's options.

use crate::fits::{LIST_MAX, domain, is_filesystem_name};
use crate::value::{Value, quoted};
use crate::{Config, GroupSource, Protection, Size, Transport};
use serve::Export;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// When a changed value takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reload {
    /// At SIGHUP.
    Hot,
    /// At the next start.
    Cold,
    /// Never: it was fixed when the data folder was made.
    Fixed,
}

impl Reload {
    /// As the reference page says it.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Reload::Hot => "SIGHUP",
            Reload::Cold => "restart",
            Reload::Fixed => "creation only",
        }
    }
}

/// One option of `T`: the daemon's [`Config`] or one [`Export`].
pub struct OptionSpec<T: 'static> {
    /// Its name in the file, with the table before the dot.
    pub key: &'static str,
    /// Its flag on the command line of `plexusd`, without dashes.
    pub flag: Option<&'static str>,
    /// The default as one would write it.
    pub default: &'static str,
    /// What its numbers count; empty when it has none.
    pub unit: &'static str,
    /// What it is for.
    pub meaning: &'static str,
    /// What fits, completing "must be".
    pub fits: &'static str,
    /// When a change takes effect.
    pub reload: Reload,
    pub(crate) read: fn(&mut T, &Value) -> Option<()>,
    pub(crate) show: fn(&T) -> String,
}

const DRIVES_MAX: u16 = 256;
const DRIVE_SIZE_MIN: Size = Size(64 << 20);
const DRIVE_SIZE_MAX: Size = Size(256 << 40);
const MEMORY_MIN: Size = Size(16 << 20);
const MEMORY_MAX: Size = Size(16 << 40);
const SECONDS_MAX: u64 = 3600;
const DAY_SECONDS: u64 = 86_400;
const YEAR_SECONDS: u64 = 365 * DAY_SECONDS;

const LISTEN_FITS: &str = "an address and a port such as \"127.0.0.1:12049\" or \"[::]:2049\", or \"none\"; the only host name is localhost";
const MEMORY_FITS: &str = "\"auto\", or a size from 16M to 16T, such as \"256M\"";

fn listen(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

pub(crate) fn size_in(value: &Value, least: Size, most: Size) -> Option<Size> {
    let size = match value {
        Value::Integer(bytes) => Size(u64::try_from(*bytes).ok()?),
        other => other.parse()?,
    };
    (least..=most).contains(&size).then_some(size)
}

impl Default for Config {
    fn default() -> Config {
        Config {
            data: PathBuf::from("./plexus-data"),
            drives: 1,
            drive_size: Size(8 << 30),
            protection: Protection::NONE,
            wait_for_setup: false,
            client_networks: vec![serve::ClientRule::Any],
            nfs_listen: Some(listen(12049)),
            nfs_lease: Duration::from_secs(90),
            nfs_grace: Duration::from_secs(90),
            nfs_groups: GroupSource::Client,
            nfs_version3: false,
            nfs_rpcbind: crate::RpcbindListen::Auto,
            smb_listen: crate::SmbListen::Default,
            smb_require_signing: true,
            smb_require_encryption: false,
            smb_directory_leases: true,
            s3_listen: Some(listen(9000)),
            s3_root: "/buckets".to_owned(),
            s3_region: "us-east-1".to_owned(),
            s3_domains: vec!["localhost".to_owned()],
            s3_tls_listen: None,
            s3_tls_certificate: None,
            s3_tls_key: None,
            users_password_min: 1,
            s3_connections: 4096,
            s3_timeout: Duration::from_secs(60),
            s3_lifecycle_period: Duration::from_secs(3600),
            s3_lifecycle_day: Duration::from_secs(DAY_SECONDS),
            s3_webhooks: Vec::new(),
            admin_listen: listen(8420),
            admin_tls_listen: None,
            admin_tls_certificate: None,
            admin_tls_key: None,
            cluster_listen: None,
            cluster_second_listen: None,
            cluster_replace_after: Duration::from_secs(600),
            cluster_roles: crate::Roles::ALL,
            rebuild_rate: None,
            cluster_direct_io: None,
            heads_socket: None,
            encryption_key_file: None,
            upgrade_automatic: true,
            memory_cache: None,
            memory_data: None,
            memory_dirty: None,
            destage_age: Duration::from_secs(10),
            directory_split: 1_000_000,
            scrub_period: Duration::from_secs(7 * 86_400),
            tier_wait: Duration::from_secs(20),
            tier_delete_after: Duration::from_secs(7 * 86_400),
            executors: 0,
            executors_poll: false,
            fabric_transport: Transport::Local,
            fabric_rdma: false,
            exports: vec![Export::default_filesystem()],
        }
    }
}

/// All options of the daemon but `[[export]]` and `[[s3.webhook]]`, in the order of the reference page.
pub const OPTIONS: &[OptionSpec<Config>] = &[
    OptionSpec {
        key: "data",
        flag: Some("data"),
        default: "\"./plexus-data\"",
        unit: "",
        meaning: "The directory that holds the drives and the daemon's state; created if missing.",
        fits: "a path; \"~/\" needs $HOME, and \"~user\" is not expanded",
        reload: Reload::Cold,
        read: |config, value| {
            config.data = value.local_path()?;
            Some(())
        },
        show: |config| quoted(&config.data.to_string_lossy()),
    },
    OptionSpec {
        key: "drives",
        flag: Some("drives"),
        default: "1",
        unit: "drives",
        meaning: "The number of drives, each a subdirectory of the data directory.",
        fits: "a number from 1 to 256",
        reload: Reload::Fixed,
        read: |config, value| {
            config.drives = value.number(1..=DRIVES_MAX)?;
            Some(())
        },
        show: |config| config.drives.to_string(),
    },
    OptionSpec {
        key: "drive_size",
        flag: Some("drive-size"),
        default: "\"8G\"",
        unit: "bytes",
        meaning: "The size of each drive; the space is reserved when the drive is created. A larger value \
                  grows the drives at the next start, except those of `plexus drive add`.",
        fits: "a size from 64M to 256T, such as \"8G\" (K, M, G, T are powers of 1,024)",
        reload: Reload::Cold,
        read: |config, value| {
            config.drive_size = size_in(value, DRIVE_SIZE_MIN, DRIVE_SIZE_MAX)?;
            Some(())
        },
        show: |config| format!("\"{}\"", config.drive_size),
    },
    OptionSpec {
        key: "protection",
        flag: Some("protection"),
        default: "\"none\"",
        unit: "chunks",
        meaning: "D+P: a stripe has D data and P parity chunks on distinct drives, and any P drives \
                  may be lost. Needs max(D + P, 2P + 1) drives, or two for 1+1. `plexus protection set` \
                  changes it later.",
        fits: "\"none\" or D+P with D from 1 to 16 and P 0, 1, 2 or 4, such as \"4+2\"",
        reload: Reload::Fixed,
        read: |config, value| {
            config.protection = value.parse()?;
            Some(())
        },
        show: |config| format!("\"{}\"", config.protection),
    },
    crate::setup::WAIT,
    crate::clients::NETWORKS,
    OptionSpec {
        key: "nfs.listen",
        flag: None,
        default: "\"127.0.0.1:12049\"",
        unit: "",
        meaning: "The NFS listen address; port 0 picks a free port, \"none\" turns NFS off.",
        fits: LISTEN_FITS,
        reload: Reload::Cold,
        read: |config, value| {
            config.nfs_listen = if value.is("none") { None } else { Some(value.listen_address()?) };
            Some(())
        },
        show: |config| config.nfs_listen.map_or("\"none\"".to_owned(), |address| format!("\"{address}\"")),
    },
    OptionSpec {
        key: "nfs.lease",
        flag: None,
        default: "90",
        unit: "seconds",
        meaning: "How long a client may be silent before its opens and locks are dropped.",
        fits: "a number from 2 to 3600",
        reload: Reload::Cold,
        read: |config, value| {
            config.nfs_lease = value.duration(2..=SECONDS_MAX)?;
            Some(())
        },
        show: |config| config.nfs_lease.as_secs().to_string(),
    },
    OptionSpec {
        key: "nfs.grace",
        flag: None,
        default: "90",
        unit: "seconds",
        meaning: "The grace period: the time after a restart in which NFS clients and FUSE \
                  mounts reclaim their state. It ends when the last client has finished, and is skipped \
                  if no client had state. A client that is still reclaiming, or a wait for mounts or nodes, \
                  extends it. Not shorter than nfs.lease, and equal to it if only nfs.lease is set.",
        fits: "a number from 2 to 3600",
        reload: Reload::Cold,
        read: |config, value| {
            config.nfs_grace = value.duration(2..=SECONDS_MAX)?;
            Some(())
        },
        show: |config| config.nfs_grace.as_secs().to_string(),
    },
    OptionSpec {
        key: "nfs.groups",
        flag: None,
        default: "\"client\"",
        unit: "",
        meaning: "The source of a user's groups: the client (the protocol carries at most 16), or the \
                  server's name service, NSS (the client, for users that it does not know).",
        fits: "\"client\" or \"server\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.nfs_groups = value.one_of(&GroupSource::NAMES)?;
            Some(())
        },
        show: |config| format!("\"{}\"", config.nfs_groups),
    },
    crate::nfs3::VERSION3,
    crate::nfs3::RPCBIND,
    crate::smb::LISTEN,
    crate::smb::SIGNING,
    crate::smb::ENCRYPTION,
    crate::smb::DIRECTORY_LEASES,
    OptionSpec {
        key: "s3.listen",
        flag: None,
        default: "\"127.0.0.1:9000\"",
        unit: "",
        meaning: "The S3 listen address; port 0 picks a free port, \"none\" turns S3 off.",
        fits: "\"none\", or an address and a port such as \"127.0.0.1:9000\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_listen = if value.is("none") { None } else { Some(value.listen_address()?) };
            Some(())
        },
        show: |config| match config.s3_listen {
            Some(address) => format!("\"{address}\""),
            None => "\"none\"".to_owned(),
        },
    },
    OptionSpec {
        key: "s3.root",
        flag: None,
        default: "\"/buckets\"",
        unit: "",
        meaning: "The directory of the filesystem `default` that holds the buckets; created if missing.",
        fits: "an absolute path other than \"/\", without \".\" or \"..\", such as \"/buckets\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_root = value.mount_path()?;
            Some(())
        },
        show: |config| quoted(&config.s3_root),
    },
    OptionSpec {
        key: "s3.region",
        flag: None,
        default: "\"us-east-1\"",
        unit: "",
        meaning: "The region reported for buckets.",
        fits: "1 to 64 lower-case letters, digits or \"-\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_region = value.text().filter(|name| is_filesystem_name(name))?.to_owned();
            Some(())
        },
        show: |config| format!("{:?}", config.s3_region),
    },
    OptionSpec {
        key: "s3.domains",
        flag: None,
        default: "[\"localhost\"]",
        unit: "",
        meaning: "Domains for virtual-hosted-style requests (BUCKET.localhost). Path-style requests work \
                  under any host.",
        fits: "a list of host names without ports, such as [\"s3.example.org\"]",
        reload: Reload::Cold,
        read: |config, value| {
            let Value::List(domains) = value else { return None };
            if domains.len() > LIST_MAX {
                return None;
            }
            config.s3_domains = domains.iter().map(|text| domain(text)).collect::<Option<_>>()?;
            Some(())
        },
        show: |config| format!("{:?}", config.s3_domains),
    },
    OptionSpec {
        key: "s3.tls_listen",
        flag: None,
        default: "\"none\"",
        unit: "",
        meaning: "The S3 listen address for HTTPS; port 0 picks a free port, \"none\" turns HTTPS off.",
        fits: "\"none\", or an address and a port such as \"0.0.0.0:9443\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_tls_listen = if value.is("none") { None } else { Some(value.listen_address()?) };
            Some(())
        },
        show: |config| match config.s3_tls_listen {
            Some(address) => format!("\"{address}\""),
            None => "\"none\"".to_owned(),
        },
    },
    OptionSpec {
        key: "s3.tls_certificate",
        flag: None,
        default: "\"own\"",
        unit: "",
        meaning: "A PEM file with the HTTPS certificate and its chain, reloaded on SIGHUP; \"own\" uses \
                  a self-signed certificate, s3-certificate.pem in the data directory. Set together with \
                  s3.tls_key.",
        fits: "\"own\", or a path",
        reload: Reload::Hot,
        read: |config, value| {
            config.s3_tls_certificate = read_file_or_own(value)?;
            Some(())
        },
        show: |config| show_file_or_own(config.s3_tls_certificate.as_ref()),
    },
    OptionSpec {
        key: "s3.tls_key",
        flag: None,
        default: "\"own\"",
        unit: "",
        meaning: "A file with the private key of s3.tls_certificate, in PEM.",
        fits: "\"own\", or a path",
        reload: Reload::Hot,
        read: |config, value| {
            config.s3_tls_key = read_file_or_own(value)?;
            Some(())
        },
        show: |config| show_file_or_own(config.s3_tls_key.as_ref()),
    },
    OptionSpec {
        key: "s3.connections",
        flag: None,
        default: "4096",
        unit: "",
        meaning: "The maximum number of concurrent S3 connections, within the open file limit; beyond \
                  it, the connection idle for longest is closed.",
        fits: "a number from 16 to 65536",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_connections = value.number(16..=65536)?;
            Some(())
        },
        show: |config| config.s3_connections.to_string(),
    },
    OptionSpec {
        key: "s3.timeout",
        flag: None,
        default: "60",
        unit: "seconds",
        meaning: "The timeout for an S3 client to send the request headers, and for each step of the \
                  request body and the response; then its connection is closed.",
        fits: "a number from 1 to 3600",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_timeout = value.duration(1..=3600)?;
            Some(())
        },
        show: |config| config.s3_timeout.as_secs().to_string(),
    },
    OptionSpec {
        key: "s3.lifecycle_period",
        flag: None,
        default: "3600",
        unit: "seconds",
        meaning: "The interval between passes that apply lifecycle rules.",
        fits: "a number from 1 to 86400",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_lifecycle_period = value.duration(1..=DAY_SECONDS)?;
            Some(())
        },
        show: |config| config.s3_lifecycle_period.as_secs().to_string(),
    },
    OptionSpec {
        key: "s3.lifecycle_day",
        flag: None,
        default: "86400",
        unit: "seconds",
        meaning: "The length of a day in lifecycle rules. Change it only to test rules: with a shorter \
                  day, objects are permanently deleted earlier than their rules specify.",
        fits: "a number from 1 to 86400",
        reload: Reload::Cold,
        read: |config, value| {
            config.s3_lifecycle_day = value.duration(1..=DAY_SECONDS)?;
            Some(())
        },
        show: |config| config.s3_lifecycle_day.as_secs().to_string(),
    },
    OptionSpec {
        key: "admin.listen",
        flag: None,
        default: "\"127.0.0.1:8420\"",
        unit: "",
        meaning: "The listen address of the administration API; port 0 picks a free port.",
        fits: "an address and a port such as \"127.0.0.1:8420\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.admin_listen = value.listen_address()?;
            Some(())
        },
        show: |config| format!("\"{}\"", config.admin_listen),
    },
    crate::admin::TLS_LISTEN,
    crate::admin::TLS_CERTIFICATE,
    crate::admin::TLS_KEY,
    crate::admin::PASSWORD_MIN,
    crate::cluster::LISTEN,
    crate::cluster::SECOND_LISTEN,
    crate::cluster::REPLACE_AFTER,
    crate::roles::OPTION,
    crate::cluster::DIRECT_IO,
    crate::roles::HEADS_SOCKET,
    crate::cluster::REBUILD_RATE,
    crate::encryption::KEY_FILE,
    crate::upgrade::AUTOMATIC,
    OptionSpec {
        key: "memory.cache",
        flag: None,
        default: "\"auto\"",
        unit: "bytes",
        meaning: "The size of the metadata cache, for all drives of the daemon together. \
                  \"auto\" is 128M, and less in proportion with under 4 GiB of memory.",
        fits: MEMORY_FITS,
        reload: Reload::Cold,
        read: |config, value| {
            config.memory_cache =
                if value.is("auto") { None } else { Some(size_in(value, MEMORY_MIN, MEMORY_MAX)?) };
            Some(())
        },
        show: |config| config.memory_cache.map_or("\"auto\"".to_owned(), |size| format!("\"{size}\"")),
    },
    OptionSpec {
        key: "memory.data",
        flag: None,
        default: "\"auto\"",
        unit: "bytes",
        meaning: "The size of the read cache, shared by all protocols; \"auto\" is an eighth of the \
                  memory of the machine or control group. A read is cached if it covers a whole stripe \
                  or a whole MiB of one; smaller reads are not. More than 128 KiB stays cached for long \
                  only if it is read again. Read-ahead takes up to a quarter as much beside it. \
                  0 turns both off.",
        fits: "\"auto\", 0, or a size from 16M to 16T, such as \"2G\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.memory_data = match (value.is("auto"), size_in(value, Size(0), MEMORY_MAX)) {
                (true, _) => None,
                (_, Some(size)) if size == Size(0) || size >= MEMORY_MIN => Some(size),
                _ => return None,
            };
            Some(())
        },
        show: |config| config.memory_data.map_or("\"auto\"".to_owned(), |size| format!("\"{size}\"")),
    },
    OptionSpec {
        key: "memory.dirty",
        flag: None,
        default: "\"auto\"",
        unit: "bytes",
        meaning: "The limit on dirty data (written but not yet durable); writers block when it is reached. \
                  \"auto\" is 64M, and less in proportion with under 4 GiB of memory.",
        fits: MEMORY_FITS,
        reload: Reload::Cold,
        read: |config, value| {
            config.memory_dirty =
                if value.is("auto") { None } else { Some(size_in(value, MEMORY_MIN, MEMORY_MAX)?) };
            Some(())
        },
        show: |config| config.memory_dirty.map_or("\"auto\"".to_owned(), |size| format!("\"{size}\"")),
    },
    OptionSpec {
        key: "destage.age",
        flag: None,
        default: "10",
        unit: "seconds",
        meaning: "Small writes are stored with the metadata, on P + 1 drives, until their file has been \
                  unchanged for this long; then they are destaged into stripes. 0 destages at once.",
        fits: "a number from 0 to 3600",
        reload: Reload::Cold,
        read: |config, value| {
            config.destage_age = value.duration(0..=SECONDS_MAX)?;
            Some(())
        },
        show: |config| config.destage_age.as_secs().to_string(),
    },
    OptionSpec {
        key: "directory.split",
        flag: None,
        default: "1000000",
        unit: "entries",
        meaning: "A directory with this many entries is split: further entries go to 16 parts in other \
                  shards. A cluster splits a busy one earlier. It stays split until it is removed. \
                  0 never splits.",
        fits: "a number from 0 to 1000000000",
        reload: Reload::Cold,
        read: |config, value| {
            config.directory_split = value.number(0..=1_000_000_000)?;
            Some(())
        },
        show: |config| config.directory_split.to_string(),
    },
    OptionSpec {
        key: "tier.wait",
        flag: None,
        default: "20",
        unit: "seconds",
        meaning: "How long a read of tiered data, or a write that needs data to move out, waits for an object \
                  store that fails.",
        fits: "a number from 1 to 3600",
        reload: Reload::Cold,
        read: |config, value| {
            config.tier_wait = value.duration(1..=3600)?;
            Some(())
        },
        show: |config| config.tier_wait.as_secs().to_string(),
    },
    OptionSpec {
        key: "tier.delete_after",
        flag: None,
        default: "604800",
        unit: "seconds",
        meaning: "How long an unneeded object of the tier or of an archive stays in its store. A server can be \
                  switched off for this long before a copy of it deletes its objects.",
        fits: "a number from 0 to 31536000",
        reload: Reload::Cold,
        read: |config, value| {
            config.tier_delete_after = value.duration(0..=31_536_000)?;
            Some(())
        },
        show: |config| config.tier_delete_after.as_secs().to_string(),
    },
    OptionSpec {
        key: "executors.count",
        flag: None,
        default: "0",
        unit: "processors",
        meaning: "Runs protocol requests on this many threads, each pinned to one of the last processors that the \
                  daemon may use. With 0 there is one thread for each processor, and none is pinned.",
        fits: "a number from 0 to 1024",
        reload: Reload::Cold,
        read: |config, value| {
            config.executors = value.number(0..=1024)?;
            Some(())
        },
        show: |config| config.executors.to_string(),
    },
    OptionSpec {
        key: "executors.poll",
        flag: None,
        default: "false",
        unit: "",
        meaning: "The pinned threads poll for work instead of sleeping, and use their processors fully even when \
                  idle. For dedicated servers; needs executors.count.",
        fits: "true or false",
        reload: Reload::Cold,
        read: |config, value| {
            config.executors_poll = value.boolean()?;
            Some(())
        },
        show: |config| config.executors_poll.to_string(),
    },
    OptionSpec {
        key: "scrub.period",
        flag: None,
        default: "604800",
        unit: "seconds",
        meaning: "The scrub period: within this time all data and all metadata stores are read from the \
                  drives, and any damage is repaired; the rate is set to fit. 0 turns scrubbing off.",
        fits: "a number from 0 to 31536000",
        reload: Reload::Cold,
        read: |config, value| {
            config.scrub_period = value.duration(0..=YEAR_SECONDS)?;
            Some(())
        },
        show: |config| config.scrub_period.as_secs().to_string(),
    },
    OptionSpec {
        key: "fabric.transport",
        flag: None,
        default: "\"local\"",
        unit: "",
        meaning: "Has no effect, and is accepted so that older configurations start. tcp logs a warning.",
        fits: "\"local\" or \"tcp\"",
        reload: Reload::Cold,
        read: |config, value| {
            config.fabric_transport = value.one_of(&Transport::NAMES)?;
            Some(())
        },
        show: |config| format!("\"{}\"", config.fabric_transport),
    },
    crate::cluster::RDMA,
];

/// Former names of options, which keep working, each with the current one.
pub(crate) const FORMER_NAMES: [(&str, &str); 2] =
    [("s3.patience", "s3.timeout"), ("fold.age", "destage.age")];

/// The name under which [`OPTIONS`] lists the option `name`.
pub(crate) fn current_name(name: &str) -> &str {
    FORMER_NAMES.iter().find(|(former, _)| *former == name).map_or(name, |(_, current)| *current)
}

/// A path, or what the cluster has of its own.
pub(crate) fn read_file_or_own(value: &Value) -> Option<Option<PathBuf>> {
    match value.text()? {
        "own" => Some(None),
        _ => value.local_path().map(Some),
    }
}

pub(crate) fn show_file_or_own(file: Option<&PathBuf>) -> String {
    quoted(&file.map_or("own".into(), |path| path.to_string_lossy()))
}
