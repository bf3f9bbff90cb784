//! What each cluster version allows.
//!
//! A cluster's version rises only at `plexus upgrade finish`. Until then, an older release must be able to read all that
//! is stored, and to answer all that is sent. So whatever is new to a release is a [`Feature`], which is off below its
//! version. `docs/formats/README.md` has the format of each version.

/// The version of a cluster that has never been upgraded.
pub const FIRST_VERSION: u32 = 1;
/// The highest cluster version that this release implements.
pub const NEWEST_VERSION: u32 = 13;
/// The newest version of the oldest release whose nodes may run beside this one: 0.12.
pub const OLDEST_PEER_VERSION: u32 = 12;

macro_rules! features {
    ($($version:literal { $($feature:ident: $subject:literal,)* })*) => {
        /// Something that a cluster can do from a certain version on.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Feature {
            $($(#[doc = concat!("From version ", $version, ": ", $subject, ".")] $feature,)*)*
        }

        impl Feature {
            /// The first cluster version that allows it.
            #[must_use]
            pub const fn version(self) -> u32 {
                match self {
                    $($(Feature::$feature)|* => $version,)*
                }
            }

            fn subject(self) -> &'static str {
                match self {
                    $($(Feature::$feature => $subject,)*)*
                }
            }
        }
    };
}

features! {
    2 {
        ParentLinks: "a link from each inode to its directory",
        Streams: "a named stream",
        BasicShareOptions: "a share option",
        PublishedBuckets: "a published bucket",
        LocalUserS3Keys: "an S3 key of a Plexus user",
        Snapshots: "a snapshot",
        LayoutChanges: "a change of drives or protection",
        FoundingInPlace: "creating a cluster on a node that is in use",
        RetiredUids: "a record of the uid of a deleted user",
    }
    3 {
        Tenants: "a tenant",
        Directory: "a directory service",
        Kerberos: "Kerberos",
        SnapshotBuckets: "a bucket of a snapshot",
        Clones: "a clone",
        Archives: "an archive",
        Encoding: "compression or encryption",
        Tier: "an object store",
        Quotas: "a quota",
        AccessTimes: "an access time",
        UnnamedFiles: "a file without a name",
    }
    4 {
        DirectIo: "direct I/O",
        StoredOwnerCount: "a stored number of owners",
    }
    5 {
        WriteBehind: "metadata write-behind",
        ServedRestore: "serving a filesystem during its restore",
    }
    6 {
        Maintenance: "maintenance",
        LostStripeRecord: "the record of lost stripes",
        NodeKeyRotation: "a new key for a node",
        ProgressRecords: "a record of the progress of an allocation or reflink",
        Recovery: "the recovery of a cluster",
        StoreAccessOptions: "a read-only, temporary or virtual-hosted access to an object store",
        TaggedNfsPaths: "an NFS handle that names the path to a snapshot",
    }
    7 {
        WindowsRules: "a privilege, an audit entry or a restored change time",
        AclCommand: "setting an ACL",
        Administrators: "a member of the built-in administrators",
        ShareOptions: "one of these share options",
        DefaultQuotas: "a default quota",
        SkippedProjects: "skipping the project ids that a recovery may have lost",
        DirectoryPolicy: "a directory's policy or trust",
        DirectoryJoinOptions: "following referrals, or the transport kerberos,",
        DirectoryEntryIds: "an S3 key that follows a renamed LDAP user",
        UnicodeAccountNames: "a name with other characters than ASCII letters, digits and \"._-\"",
        RecycleBin: "the recycle bin",
        MountKeys: "a key of their own for the mounts on a node",
        ClosedRevokedConnections: "closing the connections of a revoked key",
        KeyFileReports: "a report on the key files of other nodes",
        PaddedHeartbeats: "a padded heartbeat",
        ArchiveDamage: "the record of damage in an archive",
        LossOverflow: "a repair with a full record of lost stripes",
        WidenedStripes: "adding parity to a stripe in place",
    }
    8 {
        Settings: "an option as a setting",
        SignOn: "single sign-on, a second factor, the operator role or an S3 role",
        AlertRules: "a silence or a threshold",
        RetiredIds: "the record of the ids of deleted users and groups",
        StandaloneMountTokens: "a mount token on a single node",
        StoredDelegations: "an NFS delegation in a cluster",
        DirectoryAccessTimes: "the access time of a directory",
    }
    9 {
        ShardGroups: "more than one owner",
        RelayedHeartbeats: "a heartbeat with the reports of other nodes",
        StoredSessions: "a list of sessions in the metadata",
        DirectIoByDefault: "direct I/O by default",
    }
    10 {
        Replication: "replication",
        Imports: "an import",
        SnapshotDiff: "a comparison of snapshots",
    }
    11 {
        WriteBehindInExisting: "metadata write-behind in an existing directory",
    }
    12 {
        GroupVoters: "a set of voters for each shard group",
        ShardSplits: "a split of a shard",
        Spreading: "spreading a tree over shard groups",
        DirectorySizes: "the size of a directory",
        Zones: "a zone",
        LabelChanges: "changing a label",
        SecondNetwork: "a second network",
        TopologyPages: "a topology of several documents",
        ParallelNfs: "pNFS",
    }
    13 {
        PinnedAccounts: "a setting that records the identity of an account",
        TokenCreators: "an API token that ends with its administrator",
        ReplicatedAccounts: "replicating the ids of users",
        MissingBlocks: "replicating or archiving a file with unreadable blocks",
        SteadyTime: "guarding retention against a clock that is ahead",
        ForeignShareModes: "checking the share modes at another owner",
        SystemDirectoryTimes: "creating the system directory without changing the time of the root",
        SnapshotReconciliation: "finding the snapshots that a shard group has missed",
        ImportAccessOptions: "a session token or a virtual host",
        SplitChunks: "a chunk in several runs",
        DriveFiles: "a drive of several files",
        JoinProbe: "probing the port of a joining node",
        TrustAnchors: "a trust anchor",
        SealedBins: "keeping the earlier permissions and the attributes of directories in the recycle bin",
        DrainedRestores: "draining the clients of a filesystem before its restore",
        StoredMounts: "the list of mounts in the metadata of a single node",
        StoredEntitlements: "the record of the shards in which a client may reclaim",
        StoreComparison: "comparing the stores of voters",
        ArchiveVerification: "a schedule for verifying an archive",
        MetadataRepair: "repairing the metadata",
        OpenProofs: "requiring a proof to reclaim a file outside a mount token's directory",
        SharedSmbGuid: "one SMB server GUID for all addresses",
        BinExclusions: "excluding files from the recycle bin",
        MailAuthorities: "a private authority for a mail server",
        CalendarSchedules: "a schedule with a time of day",
        UserDetails: "a user's full name, disabling a user, or a minimum password length",
        PortSurvey: "watching the ports of other nodes",
        ForwardedOpens: "opening a new file in the call that creates it at another owner",
        UnsentWrites: "reporting that a mount at another owner has kept its buffered writes",
    }
}

impl Feature {
    /// Whether a cluster of this version has the feature.
    #[must_use]
    pub const fn is_in(self, cluster_version: u32) -> bool {
        cluster_version >= self.version()
    }

    /// Refuses the feature in a cluster of an earlier version.
    ///
    /// # Errors
    /// Until the upgrade is finished.
    pub fn require(self, cluster_version: u32) -> Result<(), NeedsUpgrade> {
        if self.is_in(cluster_version) { Ok(()) } else { Err(NeedsUpgrade(self)) }
    }
}

/// The refusal of a feature until the switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{} needs cluster version {}: run `plexus upgrade finish` first", .0.subject(), .0.version())]
pub struct NeedsUpgrade(pub Feature);

impl From<NeedsUpgrade> for crate::FsError {
    fn from(_: NeedsUpgrade) -> crate::FsError {
        crate::FsError::NotSupported
    }
}
