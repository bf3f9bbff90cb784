//! What can be written on the command line.

use admin::{CreateS3Key, DeleteFilesystem, SetExport};
use clap::{Parser, Subcommand};
use std::path::PathBuf;

const DATA_DEFAULT: &str = "./plexus-data";

/// Administers a Plexus daemon.
#[derive(Parser, Debug)]
#[command(name = "plexus", version, arg_required_else_help = true)]
pub(crate) struct Arguments {
    /// The daemon's data directory [default: $PLEXUS_DATA, else ./plexus-data]
    #[arg(long, global = true, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Print JSON for programs
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Act inside this tenant [default: that of the token, else "default"]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) tenant: Option<String>,
    #[command(flatten)]
    pub(crate) remote: crate::remote::Remote,
    /// Whether the object of a `set` must exist: false if `create` was typed for it, true if `update` was.
    #[arg(skip)]
    pub(crate) must_exist: Option<bool>,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Mounts a filesystem for mount(8).
#[derive(Parser, Debug)]
#[command(name = "mount.plexus", version)]
pub(crate) struct HelperArguments {
    /// The filesystem, or plexus:FS
    #[arg(value_name = "FS")]
    pub(crate) source: String,
    /// The mount point, an existing directory
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Comma-separated options: data=DIR (the daemon's data directory), cluster=HOST (repeatable), token_file=FILE, log=FILE, ro, nosuid, nodev, noexec, allow_other, relatime, idmap, io_uring, noprefetch, write_behind, rdma
    #[arg(short = 'o', value_name = "OPTIONS")]
    pub(crate) options: Vec<String>,
    /// Only validate the options
    #[arg(short)]
    pub(crate) fake: bool,
    /// Accept unknown options
    #[arg(short)]
    pub(crate) sloppy: bool,
    /// Accepted for mount(8) and ignored
    #[arg(short = 'n', hide = true)]
    no_mtab: bool,
    #[arg(short = 'v', hide = true)]
    verbose: bool,
}

impl Arguments {
    /// See [`data_folder`].
    pub(crate) fn data(&self) -> PathBuf {
        data_folder(self.data.clone())
    }
}

/// The daemon's data folder: what was given, else the environment, else the default.
pub(crate) fn data_folder(given: Option<PathBuf>) -> PathBuf {
    let from_environment = || std::env::var_os("PLEXUS_DATA").filter(|value| !value.is_empty());
    let path = given.or_else(|| from_environment().map(PathBuf::from));
    path.map_or_else(|| PathBuf::from(DATA_DEFAULT), with_home)
}

/// `path` with `~` expanded as the daemon does it. Shells leave it in `--data=~/x` and in mount options.
pub(crate) fn with_home(path: PathBuf) -> PathBuf {
    config::expand_home(&path).unwrap_or(path)
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show health, space, addresses and work in progress
    Status {
        /// Also show raw capacity, the cache and background jobs
        #[arg(long, short)]
        verbose: bool,
    },
    /// Show throughput, operations and latency of each protocol, refreshed every two seconds
    Top {
        /// Print once and exit, as when the output is not a terminal
        #[arg(long)]
        once: bool,
    },
    /// Show who uses the space and the load
    #[command(subcommand)]
    Usage(crate::usage::UsageCommand),
    /// Show the bytes and files below a directory and its subdirectories, without a scan
    Du {
        /// FILESYSTEM or FILESYSTEM/DIRECTORY
        #[arg(default_value = "default")]
        path: String,
    },
    /// List and silence alerts, and set their thresholds and where they are sent
    #[command(subcommand)]
    Alert(crate::alert::AlertCommand),
    /// Show the event log: changes, logins and alerts of all nodes
    Events {
        /// The number of newest events, up to 1000
        #[arg(long, short = 'n', value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
    },
    /// Manage administrators and API tokens
    #[command(subcommand)]
    Admin(crate::administrators::AdminCommand),
    /// Manage tenants, which have their own filesystems, users, shares and administrators
    #[command(subcommand)]
    Tenant(crate::tenant::TenantCommand),
    /// Save or restore the configuration
    #[command(subcommand)]
    Backup(crate::backup::BackupCommand),
    /// Write a tar archive of state and settings, without secrets
    SupportBundle {
        /// The file to create
        file: PathBuf,
    },
    /// Write scripts for PowerShell and sh that test a share from a Windows, macOS or Linux client
    Selftest {
        /// An existing directory for the scripts
        #[arg(value_name = "DIR", default_value = ".")]
        directory: PathBuf,
    },
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write man pages for all commands
    Man {
        /// An existing directory, such as /usr/local/share/man/man1
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Write the page of the mount helper instead, mount.plexus.8
        #[arg(long)]
        mount_helper: bool,
    },
    /// Form a cluster of several servers
    #[command(subcommand)]
    Cluster(crate::cluster::ClusterCommand),
    /// Manage the nodes of a cluster
    #[command(subcommand)]
    Node(crate::cluster::NodeCommand),
    /// Run a cluster on this machine's loopback addresses; stays in the foreground until interrupted
    Demo {
        /// The directory for the nodes' data, configuration and logs; a demo that is there is resumed
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// The number of nodes, 3 to 16; protection is 2+1, from 6 nodes 4+2 [default: 3]
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        nodes: Option<i64>,
        /// How many nodes share the metadata work; see `plexus cluster owners` [default: all, or as before]
        #[arg(long, value_name = "all|N", value_parser = ["all", "1", "2", "3", "4", "5", "6", "7", "8"], hide_possible_values = true)]
        owners: Option<String>,
    },
    /// Manage the floating addresses of a cluster
    #[command(subcommand)]
    Address(crate::address::AddressCommand),
    /// Show this node's network, and change it on an appliance
    #[command(subcommand)]
    Network(crate::network::NetworkCommand),
    /// Show and change the protocols, their addresses and other options of all nodes
    #[command(subcommand, alias = "setting")]
    Settings(crate::settings::SettingsCommand),
    /// Manage the HTTPS certificates of the console and of S3
    #[command(subcommand)]
    Certificate(crate::settings::CertificateCommand),
    /// Manage the audit records of filesystems
    #[command(subcommand)]
    Audit(crate::audit::AuditCommand),
    /// Choose the drives of a daemon that is waiting for them; --erase may be repeated
    Setup(crate::disk::SetupArguments),
    /// List and format this node's disks
    #[command(subcommand)]
    Disk(crate::disk::DiskCommand),
    /// Manage drives
    #[command(subcommand)]
    Drive(DriveCommand),
    /// Copy files in from another server or a local directory; a repeat copies only differences
    Import(Box<crate::import::ImportArguments>),
    /// Keep snapshots in an object store, and restore them from there
    #[command(subcommand)]
    Archive(crate::archive::ArchiveCommand),
    /// Keep a read-only copy of a filesystem at another site, and fail over to it
    #[command(subcommand)]
    Replication(crate::replication::ReplicationCommand),
    /// Take, compare and restore snapshots
    #[command(subcommand)]
    Snapshot(crate::snapshot::SnapshotCommand),
    /// Keep deleted files for a time, and restore them
    #[command(subcommand)]
    RecycleBin(crate::recycle_bin::RecycleBinCommand),
    /// Limit the bytes and files of tenants, filesystems, directories, users and groups
    #[command(subcommand)]
    Quota(crate::quota::QuotaCommand),
    /// Move cold data to an object store
    #[command(subcommand)]
    Tier(crate::tier::TierCommand),
    /// Manage external object stores
    #[command(subcommand)]
    ObjectStore(crate::object_store::ObjectStoreCommand),
    /// Manage the keys of encryption at rest
    #[command(subcommand)]
    Encryption(crate::encryption::EncryptionCommand),
    /// Change how data are protected
    #[command(subcommand)]
    Protection(crate::layout::ProtectionCommand),
    /// Switch on the features of a new release
    #[command(subcommand)]
    Upgrade(crate::layout::UpgradeCommand),
    /// Check metadata and data online; exits 0 when clean, 1 on damage
    Fsck {
        /// Show how the damage can be repaired, ask, and repair it
        #[arg(long)]
        repair: bool,
        /// Do not ask for confirmation
        #[arg(long, requires = "repair")]
        yes: bool,
    },
    /// Show diagnostic details
    #[command(subcommand)]
    Explain(ExplainCommand),
    /// List and close the clients of NFS, SMB and FUSE
    #[command(subcommand)]
    Client(crate::clients::ClientCommand),
    /// Manage filesystems
    #[command(subcommand)]
    Filesystem(FilesystemCommand),
    /// Manage NFS exports
    #[command(subcommand)]
    Export(ExportCommand),
    /// Manage Kerberos keys, and map principals to users
    #[command(subcommand)]
    Kerberos(crate::kerberos::KerberosCommand),
    /// Manage S3 access keys
    #[command(subcommand)]
    S3(S3Command),
    /// Manage local users for SMB logon
    #[command(subcommand)]
    User(crate::user::UserCommand),
    /// Join an Active Directory domain or an LDAP directory
    #[command(subcommand)]
    Directory(crate::directory::DirectoryCommand),
    /// Manage local groups
    #[command(subcommand)]
    Group(crate::permissions::GroupCommand),
    /// Show and edit the permissions of files and directories
    #[command(subcommand)]
    Acl(crate::acl::AclCommand),
    /// SMB shares
    #[command(subcommand)]
    Share(crate::share::ShareCommand),
    /// S3 buckets
    #[command(subcommand)]
    Bucket(crate::bucket::BucketCommand),
    /// Manage the tokens with which machines without a daemon mount
    #[command(subcommand)]
    MountToken(crate::mount_token::MountTokenCommand),
    /// Mount a filesystem here through FUSE; stays in the foreground until unmounted
    Mount {
        /// The filesystem, FS@SNAPSHOT for a snapshot, or either with /PATH for one directory of it
        #[arg(value_name = "FS")]
        filesystem: String,
        /// The mount point, an existing directory
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Mount from a machine without a daemon, through any of these nodes [default port: 7440]
        #[arg(long, value_name = "HOST[,HOST]", value_delimiter = ',', requires = "token_file")]
        cluster: Vec<String>,
        /// The file with the token from `plexus mount-token create`
        #[arg(long, value_name = "FILE", requires = "cluster")]
        token_file: Option<PathBuf>,
        /// Return once it is mounted
        #[arg(long)]
        background: bool,
        /// Log file, used once mounted [default: standard error; none in the background]
        #[arg(long, value_name = "FILE")]
        log: Option<PathBuf>,
        /// Comma-separated mount(8) options: ro, nosuid, nodev, noexec, allow_other, relatime, idmap, io_uring, noprefetch, write_behind, rdma
        #[arg(short = 'o', value_name = "OPTIONS")]
        options: Vec<String>,
    },
    /// Run a mount's watchdog (started by the mount)
    #[command(hide = true)]
    WatchMount {
        /// The process that serves it
        process: u32,
        /// The number of its connection to the kernel
        connection: u32,
        /// Where it is mounted
        folder: PathBuf,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum DriveCommand {
    /// List the drives and their state
    List,
    #[command(flatten)]
    Resize(crate::layout::ResizeCommand),
    /// Take a drive out of service, as if it had failed
    Fail {
        /// The drive's number
        id: u32,
    },
    /// Replace a failed drive with an empty one
    Replace {
        /// The drive's number
        id: u32,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum ExplainCommand {
    /// Show a user's rights on a file, and the entry that decides each
    Access {
        /// The file: FILESYSTEM/PATH
        path: String,
        /// A local or directory user's name, root, or UID:GID with further GIDs after commas
        user: String,
    },
    /// Show a user's ids and groups, and where the user is defined
    User {
        /// A local user, NAME@DOMAIN or DOMAIN\NAME, or a user of the server
        name: String,
    },
    /// Show who has a file open, and its leases, delegations and locks
    Locks {
        /// The file or directory: FILESYSTEM/PATH
        path: String,
    },
    /// Show what would be at risk if a node or a failure domain failed now
    Failure {
        /// A node's id, or the label of a failure domain
        #[arg(value_name = "NODE|DOMAIN")]
        target: String,
    },
    /// Show the drive, backing file and offset of each chunk of a file
    Placement {
        /// The file: FILESYSTEM/PATH
        path: String,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum FilesystemCommand {
    /// Create a filesystem
    Create {
        /// Its name
        name: String,
        #[command(flatten)]
        encoding: crate::encryption::EncodingOptions,
    },
    /// Change a filesystem's compression or key server, or encrypt it while it is in use
    #[command(group(clap::ArgGroup::new("change").required(true).multiple(true).args(["compression", "encrypted", "key_server"])))]
    Set {
        /// Its name
        name: String,
        #[command(flatten)]
        encoding: crate::encryption::EncodingOptions,
    },
    /// Create a writable filesystem that shares the data of a snapshot
    Clone(crate::snapshot::CloneArguments),
    /// List the filesystems
    List,
    /// Remove a filesystem and everything in it
    Delete {
        #[command(flatten)]
        request: DeleteFilesystem,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Wait until all its space is freed
        #[arg(long)]
        wait: bool,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum S3Command {
    /// Access keys
    #[command(subcommand)]
    Key(S3KeyCommand),
    /// The roles for which STS issues temporary keys
    #[command(subcommand)]
    Role(crate::s3_role::S3RoleCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum S3KeyCommand {
    /// Create a key; its secret is shown only now
    Create(CreateS3Key),
    /// List the keys, without their secrets
    List,
    /// Delete a key
    Delete {
        /// The access key
        access_key: String,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum ExportCommand {
    /// List the exports
    List,
    /// Add an export, or change the one of the same path; omitted options keep their values. --client may be repeated,
    /// and --security takes a list with commas
    Set {
        #[command(flatten)]
        request: SetExport,
        /// Allow no clients
        #[arg(long, conflicts_with = "clients")]
        no_clients: bool,
    },
    /// Remove an export added by `export set`; the configuration file applies to its path again
    Remove {
        /// The path that clients mount
        path: String,
    },
}
