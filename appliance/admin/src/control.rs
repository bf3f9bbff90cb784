//! The table of operations. Each line yields a method of its group's handler, a route, a [`Client`] method, a
//! [`ControlCall`], an event-log entry and an OpenAPI operation.
//!
//! ```text
//! group Name: Handler {
//!     /// What it does; this text goes into the OpenAPI document.
//!     method(PLACE argument: Type, ..) -> Reply, VERB "/v1/path/{argument}", ROLE, SCOPE[, needs FEATURE];
//! }
//! ```
//!
//! `PLACE` is `path`, `query`, `body` (JSON), or `fields` for a struct whose fields are path and query parameters.
//! A `query` argument is optional if it is an `Option` or a `bool`. A `GET` must change nothing, and `ReadOnly`
//! must reveal no secret and no file content. The event log omits fields by name: see `event_details.rs`.
//!
//! `ROLE` is `Public`, `ReadOnly`, `Operator` or `Admin`. `Operator` is routine work that shows no files, gives nobody
//! access and destroys no data.
//!
//! `SCOPE` is what keeps the operation inside a tenant: see `tenancy/rules.rs`. An operation that names a path on
//! the server, an outbound URL or a user of the host is `CLUSTER` or `reserved()`.
//!
//! `FEATURE` is a [`types::Feature`]. The operation is refused until the cluster version has it.

use crate::tenancy::rules::{AWARE, CLUSTER, OWN, shared};
use crate::*;

crate::declare::operations! {
    /// Health and the drives of the whole node or cluster. In a cluster, any node passes these on to the
    /// first owner.
    group Storage: StorageHandler {
        /// Health, capacity and what was found and repaired.
        status() -> Status, GET "/v1/status", ReadOnly, CLUSTER;
        /// All drives.
        drives() -> Drives, GET "/v1/drives", ReadOnly, CLUSTER;
        /// Takes a drive out of service, as if it had failed.
        drive_fail(path id: u32) -> (), POST "/v1/drives/{id}/fail", Admin, CLUSTER;
        /// Puts an empty drive in the place of one that is lost.
        drive_replace(path id: u32) -> (), POST "/v1/drives/{id}/replace", Operator, CLUSTER;
        /// Moves a drive's data to the others in the background, then erases and removes it.
        drive_remove(path id: u32) -> (), DELETE "/v1/drives/{id}", Admin, CLUSTER, needs LayoutChanges;
        /// Removes all drives of a node in the same way.
        node_drain(path id: u32) -> (), POST "/v1/nodes/{id}/drain", Admin, CLUSTER, needs LayoutChanges;
        /// Changes the protection. Existing data are re-encoded in the background.
        protection_set(body request: SetProtection) -> (),
            PUT "/v1/protection", Admin, CLUSTER, needs LayoutChanges;
        /// Switches to the newest cluster version. Older releases cannot open the data afterwards.
        upgrade_finish() -> UpgradeStatus, POST "/v1/upgrade/finish", Admin, CLUSTER;
        /// Removes a filesystem and all that is in it; its space is freed in the background.
        filesystem_delete(fields request: DeleteFilesystem) -> Removal,
            DELETE "/v1/filesystems/{name}", Admin, shared(&["/request/name"], &["/name"]);
        /// Waits until clients that have lost their NFS export or mount token can no longer change the filesystem.
        filesystem_fence(path name: String) -> (),
            POST "/v1/filesystems/{name}/fence", Admin, shared(&["/name"], &[]);
        /// Permanently removes a node that is down or drained.
        node_remove(path id: u32) -> (), DELETE "/v1/nodes/{id}", Admin, CLUSTER;
        /// Puts a node into another rack or zone. Data follow in the background.
        node_label(path id: u32, body request: LabelNode) -> (),
            PUT "/v1/nodes/{id}/label", Admin, CLUSTER, needs LabelChanges;
        /// Keeps a node from being replaced for a time. It is refused if the node cannot be spared.
        node_maintenance(path id: u32, body request: BeginMaintenance) -> MaintenanceReport,
            PUT "/v1/nodes/{id}/maintenance", Operator, CLUSTER;
        /// Ends a node's maintenance.
        node_maintenance_end(path id: u32) -> (), DELETE "/v1/nodes/{id}/maintenance", Operator, CLUSTER;
        /// What would be at risk if a node, given by its id, or a failure domain, given by its label, failed now.
        explain_failure(query target: String) -> FailureImpact, GET "/v1/failure-impact", ReadOnly, CLUSTER;
        /// Where the chunks of a file are; the path begins with the filesystem's name.
        placement(query path: String) -> ChunkPlaces,
            GET "/v1/placement", ReadOnly, shared(&["/path"], &[]).reserved();
        /// The errors and latency of each drive that is open.
        drive_health() -> DrivesHealth, GET "/v1/drive-health", ReadOnly, CLUSTER;
    }

    /// Membership, floating addresses and mount tokens. The node that is asked answers.
    group Node: NodeHandler {
        /// Creates a drive in a directory of the node that is asked. It takes its share of the data in the
        /// background.
        drive_add(body request: AddDrive) -> Drive, POST "/v1/drives", Admin, CLUSTER, needs LayoutChanges;
        /// The cluster version in use, and the release of each node.
        upgrade_status() -> UpgradeStatus, GET "/v1/upgrade", ReadOnly, CLUSTER;
        /// All floating addresses.
        addresses() -> Addresses, GET "/v1/addresses", ReadOnly, AWARE.reserved();
        /// Adds a floating address.
        address_add(body request: AddAddress) -> AddressReport, POST "/v1/addresses", Admin, AWARE.reserved();
        /// Removes a floating address, and ends its NFS clients.
        address_remove(path ip: String) -> (), DELETE "/v1/addresses/{ip}", Admin, AWARE.reserved();
        /// All mount tokens, without their secrets.
        mount_tokens() -> MountTokens,
            GET "/v1/mount-tokens", ReadOnly, shared(&[], &["/tokens/*/name", "/tokens/*/filesystem"]);
        /// Creates a mount token.
        mount_token_create(body request: CreateMountToken) -> MountTokenReport,
            POST "/v1/mount-tokens", Admin,
            shared(&["/request/name", "/request/filesystem"], &["/name", "/filesystem"]);
        /// Revokes a mount token and ends its mounts.
        mount_token_revoke(path name: String) -> (),
            DELETE "/v1/mount-tokens/{name}", Admin, shared(&["/name"], &[]);
        /// Issues a one-time join token.
        cluster_token() -> JoinTokenReport, POST "/v1/cluster/tokens", Admin, CLUSTER;
        /// How many nodes are to own metadata shards, and which do.
        cluster_owners() -> OwnersReport, GET "/v1/cluster/owners", ReadOnly, CLUSTER;
        /// Sets how many nodes own metadata shards. The shards move in the background, and clients pause
        /// briefly.
        cluster_owners_set(body request: SetOwners) -> OwnersReport, PUT "/v1/cluster/owners", Admin, CLUSTER;
        /// What a recovery on this node would remove and may lose. It is refused while a majority of the voters
        /// works.
        cluster_recovery_plan() -> RecoveryPlan, GET "/v1/cluster/recovery", Admin, CLUSTER;
        /// Goes on with this node's voter after the majority is lost for good. Only through the local socket.
        cluster_recover(body request: RecoverCluster) -> RecoveryPlan, POST "/v1/cluster/recovery", Admin, CLUSTER;
        /// Checks a recovered cluster. If it is clean or its damage is accepted, it frees space again.
        cluster_recovery_confirm(body request: ConfirmRecovery) -> FsckReport,
            POST "/v1/cluster/recovery/confirm", Admin, CLUSTER;
        /// Gives the node that is asked the new address of another node, which must answer there.
        node_locate(path id: u32, body request: LocateNode) -> (), POST "/v1/nodes/{id}/locate", Admin, CLUSTER;
        /// All nodes.
        nodes() -> Nodes, GET "/v1/nodes", ReadOnly, CLUSTER;
    }

    /// The change from a single node to a node of a cluster.
    group Enrolment: EnrolmentHandler {
        /// Makes this daemon the first node of a new cluster. If it is empty, its servers restart after the reply.
        cluster_create(body request: CreateCluster) -> NodeReport, POST "/v1/cluster", Admin, CLUSTER;
        /// Makes this daemon a node of an existing cluster. Its servers restart after the reply.
        cluster_join(body request: JoinCluster) -> NodeReport, POST "/v1/cluster/join", Admin, CLUSTER;
    }

    /// The block devices of the node that is asked.
    group Disks: DiskHandler {
        /// Whether this node has its drives.
        setup_state() -> SetupState, GET "/v1/setup", ReadOnly, CLUSTER;
        /// Gives an unconfigured node its drives. It starts serving after the reply.
        setup(body request: Setup) -> SetupReport, POST "/v1/setup", Admin, CLUSTER;
        /// This node's block devices.
        disks() -> Disks, GET "/v1/disks", ReadOnly, CLUSTER;
        /// Formats a disk of this node and adds it as a drive.
        disk_add(body request: AddDisk) -> (), POST "/v1/disks/add", Admin, CLUSTER, needs LayoutChanges;
        /// Formats a disk of this node and rebuilds a failed drive on it.
        disk_replace(body request: ReplaceDisk) -> (), POST "/v1/disks/replace", Operator, CLUSTER;
    }

    /// Lists, creates and checks filesystems, on the frontend.
    group Filesystems: FilesystemHandler {
        /// Checks metadata and data while they are in use.
        fsck() -> FsckReport, POST "/v1/fsck", Admin, CLUSTER;
        /// Checks, and lists the steps that a repair would take. It changes nothing.
        fsck_repair_plan() -> FsckSteps, POST "/v1/fsck/repair/plan", Admin, CLUSTER, needs MetadataRepair;
        /// Repairs the metadata while they are in use, and checks again.
        fsck_repair(body request: FsckRepair) -> FsckSteps, POST "/v1/fsck/repair", Admin, CLUSTER, needs MetadataRepair;
        /// All filesystems.
        filesystems() -> Filesystems, GET "/v1/filesystems", ReadOnly, shared(&[], &["/filesystems/*/name"]);
        /// Creates a filesystem.
        filesystem_create(body request: CreateFilesystem) -> FilesystemReport,
            POST "/v1/filesystems", Admin, shared(&["/request/name"], &["/name"]);
        /// The largest directories and owners below a path, as last measured. The path begins with the
        /// filesystem's name.
        space(query path: String) -> SpaceReport, GET "/v1/usage/space", Admin, shared(&["/path"], &[]);
        /// Starts measuring a directory in the background.
        space_scan(body request: ScanSpace) -> (), POST "/v1/usage/space", Admin, shared(&["/request/path"], &[]);
        /// The stored sizes of a directory and its subdirectories. The path begins with the filesystem's name.
        directory_sizes(query path: String) -> DirectorySizes,
            GET "/v1/usage/sizes", Admin, shared(&["/path"], &[]), needs DirectorySizes;
        /// The paths of up to 100 inodes in their filesystems. Each is `FILESYSTEM_ID:INODE`; commas separate them.
        inode_paths(query inodes: String) -> ResolvedNames, GET "/v1/inode-paths", Admin, CLUSTER;
    }

    /// Snapshots, their schedules and clones, on the frontend.
    group Snapshots: SnapshotHandler {
        /// The snapshots and snapshot schedules of a filesystem.
        snapshots(path name: String) -> SnapshotList,
            GET "/v1/filesystems/{name}/snapshots", ReadOnly, shared(&["/name"], &[]);
        /// Takes a snapshot.
        snapshot_create(path name: String, body request: CreateSnapshot) -> SnapshotReport,
            POST "/v1/filesystems/{name}/snapshots", Operator, shared(&["/name"], &[]), needs Snapshots;
        /// Deletes a snapshot that is not locked; its space is freed in the background.
        snapshot_delete(path name: String, path snapshot: String) -> SnapshotReport,
            DELETE "/v1/filesystems/{name}/snapshots/{snapshot}", Admin, shared(&["/name"], &[]);
        /// Locks a snapshot, or extends its lock.
        snapshot_lock(path name: String, path snapshot: String, body request: LockSnapshot) -> SnapshotReport,
            PUT "/v1/filesystems/{name}/snapshots/{snapshot}/lock", Admin, shared(&["/name"], &[]).reserved();
        /// Makes the filesystem equal to a snapshot, and replies when that is done.
        snapshot_restore(path name: String, path snapshot: String, body request: RestoreSnapshot)
            -> SnapshotReport,
            POST "/v1/filesystems/{name}/snapshots/{snapshot}/restore", Admin, shared(&["/name"], &[]);
        /// Creates a writable filesystem that shares the data of a snapshot.
        snapshot_clone(path name: String, path snapshot: String, body request: CreateClone) -> CloneReport,
            POST "/v1/filesystems/{name}/snapshots/{snapshot}/clones", Admin, shared(&["/name"], &["/name"]),
            needs Clones;
        /// The paths that differ between a snapshot and the newer snapshot `to`, or the live files.
        snapshot_diff(path name: String, path snapshot: String, query to: Option<String>, query skip: Option<u32>,
            query after: Option<String>) -> SnapshotDiff,
            GET "/v1/filesystems/{name}/snapshots/{snapshot}/diff", Admin, shared(&["/name"], &[]);
        /// Adds a snapshot schedule, or changes the one of the same name.
        snapshot_schedule_set(path name: String, path schedule: String, body request: SetSnapshotSchedule)
            -> SnapshotSchedule,
            PUT "/v1/filesystems/{name}/snapshot-schedules/{schedule}", Admin, shared(&["/name"], &[]);
        /// Removes a snapshot schedule; its snapshots stay.
        snapshot_schedule_remove(path name: String, path schedule: String) -> SnapshotSchedule,
            DELETE "/v1/filesystems/{name}/snapshot-schedules/{schedule}", Admin, shared(&["/name"], &[]);
    }

    /// Recycle bins, on the frontend.
    group RecycleBins: RecycleBinHandler {
        /// The settings of a filesystem's recycle bin.
        recycle_bin(path name: String) -> RecycleBin,
            GET "/v1/filesystems/{name}/recycle-bin", ReadOnly, shared(&["/name"], &[]);
        /// Switches the recycle bin on or off, or changes how long it keeps entries.
        recycle_bin_set(path name: String, body request: SetRecycleBin) -> RecycleBin,
            PUT "/v1/filesystems/{name}/recycle-bin", Admin, shared(&["/name"], &[]), needs RecycleBin;
        /// The latest entries of the recycle bin, or of those at and below `path` whose paths contain `search`.
        /// With `*` or `?`, it is a pattern for the last names of a path.
        recycle_bin_entries(path name: String, query path: Option<String>, query search: Option<String>)
            -> DeletedEntries,
            GET "/v1/filesystems/{name}/recycle-bin/entries", Admin, shared(&["/name"], &[]);
        /// Takes a file or a whole directory out of the recycle bin. It overwrites nothing.
        recycle_bin_restore(path name: String, body request: RestoreDeleted) -> (),
            POST "/v1/filesystems/{name}/recycle-bin/restore", Admin, shared(&["/name"], &[]);
        /// Deletes all entries of the recycle bin for good, or those at and below an old path.
        recycle_bin_empty(path name: String, query path: Option<String>) -> DeletedTotal,
            DELETE "/v1/filesystems/{name}/recycle-bin/entries", Admin, shared(&["/name"], &[]);
    }

    /// Archives of snapshots, on the frontend.
    group Archives: ArchiveHandler {
        /// The filesystems' archives of snapshots in object stores, and the restores in progress.
        archives() -> Archives, GET "/v1/archives", ReadOnly, CLUSTER;
        /// Gives a filesystem an archive, or changes it. The reply has its key.
        archive_set(path name: String, body request: SetArchive) -> ArchiveAccess,
            PUT "/v1/filesystems/{name}/archive", Admin, CLUSTER;
        /// Forgets a filesystem's archive and its key; the objects stay in the store.
        archive_remove(path name: String) -> (), DELETE "/v1/filesystems/{name}/archive", Admin, CLUSTER;
        /// Requests the upload of a snapshot, which runs in the background.
        archive_upload(path name: String, path snapshot: String) -> (),
            PUT "/v1/filesystems/{name}/archive/snapshots/{snapshot}", Admin, CLUSTER;
        /// Deletes a snapshot from the archive; its objects are deleted in the background.
        archive_delete(path name: String, path snapshot: String) -> (),
            DELETE "/v1/filesystems/{name}/archive/snapshots/{snapshot}", Admin, CLUSTER;
        /// The snapshots in any cluster's archive.
        archive_show(body request: ArchiveAccess) -> ArchivedSnapshots,
            POST "/v1/archives/show", Admin, CLUSTER;
        /// Restores an archived snapshot into a new or empty filesystem, in the background.
        archive_restore(path name: String, body request: RestoreArchive) -> ArchivedSnapshot,
            POST "/v1/filesystems/{name}/archive/restore", Admin, CLUSTER, needs Archives;
        /// Reads an archive whole and checks it, in the background.
        archive_verify(body request: VerifyArchive) -> ArchiveVerification,
            POST "/v1/archives/verifications", Admin, CLUSTER;
        /// The running verifications of archives, and the last that have ended.
        archive_verifications() -> ArchiveVerifications, GET "/v1/archives/verifications", ReadOnly, CLUSTER;
    }

    /// Replication to and from other clusters, on the frontend.
    group Replication: ReplicationHandler {
        /// The filesystems that are sent to another cluster or received from one.
        replications() -> Replications,
            GET "/v1/replications", ReadOnly, shared(&[], &["/replications/*/filesystem"]);
        /// Starts replicating a filesystem, once the receiver has accepted the token.
        replication_create(path name: String, body request: SetReplication) -> (),
            POST "/v1/replications/{name}", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// Changes how a filesystem is sent.
        replication_set(path name: String, body request: SetReplication) -> (),
            PATCH "/v1/replications/{name}", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// Stops sending a filesystem, or forgets that a promoted one was a replica. No data are deleted.
        replication_delete(path name: String) -> (),
            DELETE "/v1/replications/{name}", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// Takes a snapshot now, and sends it in the background.
        replication_sync(path name: String) -> PendingSnapshot,
            POST "/v1/replications/{name}/sync", Operator, shared(&["/name"], &[]).reserved(),
            needs Replication;
        /// Makes a source read-only, and sends its last snapshot in the background.
        replication_switch(path name: String) -> PendingSnapshot,
            POST "/v1/replications/{name}/switch", Admin, shared(&["/name"], &[]).reserved(),
            needs Replication;
        /// Makes a filesystem a replica, and returns its token. An earlier token ends.
        replica_accept(path name: String, body request: AcceptReplica) -> AcceptedReplica,
            POST "/v1/replicas/{name}", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// Changes a replica's retention or alert.
        replica_set(path name: String, body request: ReplicaPolicy) -> (),
            PATCH "/v1/replicas/{name}", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// Revokes a replica's token. It stays read-only, and its snapshots no longer expire.
        replica_revoke(path name: String) -> (),
            DELETE "/v1/replicas/{name}/token", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// Makes a replica writable, and revokes its token. That needs `force` unless its source has switched.
        replica_promote(path name: String, query force: bool) -> (),
            POST "/v1/replicas/{name}/promote", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// The shares, exports, quotas, users and groups that have come with a replica.
        replica_settings(path name: String) -> CarriedSettings,
            GET "/v1/replicas/{name}/settings", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
        /// Switches those on in the replica's tenant. Nothing that exists is changed.
        replica_activate(path name: String) -> CarriedSettings,
            POST "/v1/replicas/{name}/settings", Admin, shared(&["/name"], &[]).reserved(), needs Replication;
    }

    /// Quotas, on the frontend.
    group Quotas: QuotaHandler {
        /// The quotas of all tenants and filesystems, with their usage.
        all_quotas() -> AllQuotas, GET "/v1/quotas", ReadOnly, shared(&[], &["/filesystems/*/name"]);
        /// The quotas of a filesystem, with their usage.
        quotas(path name: String) -> QuotaList,
            GET "/v1/filesystems/{name}/quotas", ReadOnly, shared(&["/name"], &[]);
        /// Adds a quota, or replaces its limits. Existing files are counted in the background.
        quota_set(path name: String, body request: SetQuota) -> QuotaReport,
            PUT "/v1/filesystems/{name}/quotas", Admin, shared(&["/name"], &[]), needs Quotas;
        /// Removes the quota of a directory, a user or a group, or else that of the whole filesystem.
        quota_remove(path name: String, query directory: Option<String>, query uid: Option<u32>, query gid: Option<u32>)
            -> QuotaReport,
            DELETE "/v1/filesystems/{name}/quotas", Admin, shared(&["/name"], &[]);
        /// The quotas of tenants, with their usage.
        tenant_quotas() -> QuotaList, GET "/v1/tenant-quotas", ReadOnly, CLUSTER;
        /// Adds a quota over all filesystems of a tenant, or replaces its limits.
        tenant_quota_set(path name: String, body limits: QuotaLimits) -> QuotaReport,
            PUT "/v1/tenant-quotas/{name}", Admin, CLUSTER, needs Quotas;
        /// Removes a tenant's quota.
        tenant_quota_remove(path name: String) -> QuotaReport,
            DELETE "/v1/tenant-quotas/{name}", Admin, CLUSTER;
    }

    /// Object stores and the object tier, on the frontend.
    group Tier: TierHandler {
        /// All object stores, without their credentials.
        object_stores() -> ObjectStores, GET "/v1/object-stores", ReadOnly, CLUSTER;
        /// Adds an object store, after writing, reading and deleting an object in it.
        object_store_add(body request: AddObjectStore) -> (),
            POST "/v1/object-stores", Admin, CLUSTER, needs Tier;
        /// Replaces an object store's credentials, after testing them.
        object_store_set_credentials(path name: String, body request: SetStoreCredentials) -> (),
            PUT "/v1/object-stores/{name}/credentials", Admin, CLUSTER;
        /// Removes an object store that no policy and no tiered data need.
        object_store_remove(path name: String) -> (), DELETE "/v1/object-stores/{name}", Admin, CLUSTER;
        /// The tier policies, what has moved, and the state of the object stores.
        tier_status() -> TierStatus, GET "/v1/tier", ReadOnly, CLUSTER;
        /// Moves a filesystem's cold data to an object store, in place of any earlier policy.
        tier_policy_set(path filesystem: String, body request: SetTierPolicy) -> (),
            PUT "/v1/tier/policies/{filesystem}", Admin, CLUSTER, needs Tier;
        /// Stops moving a filesystem's data. What has moved stays readable.
        tier_policy_remove(path filesystem: String) -> (),
            DELETE "/v1/tier/policies/{filesystem}", Admin, CLUSTER;
        /// The running and recent jobs of the tier, with their progress.
        tier_jobs() -> TierJobs, GET "/v1/tier/jobs", ReadOnly, CLUSTER;
        /// Starts counting, fetching or releasing the data of a file or directory.
        tier_job_start(body request: StartTierJob) -> TierJob, POST "/v1/tier/jobs", Admin, CLUSTER;
        /// Lets a server that was copied or moved delete objects of the tier again. The original must be gone for good.
        tier_adopt() -> (), POST "/v1/tier/adopt", Admin, CLUSTER;
    }

    /// Imports from other servers, on the first owner's node.
    group Imports: ImportHandler {
        /// All imports from other servers, each with its last pass.
        imports() -> Imports, GET "/v1/imports", ReadOnly, CLUSTER;
        /// Starts a pass in the background. It replaces an import with the same URL and target.
        import_start(body request: StartImport) -> ImportReport,
            POST "/v1/imports", Admin, CLUSTER, needs Imports;
        /// An import's last pass, and what it could not copy.
        import_show(path id: u32) -> ImportDetails, GET "/v1/imports/{id}", Admin, CLUSTER, needs Imports;
        /// Starts another pass, which copies only differences.
        import_repeat(path id: u32, body pass: ImportPass) -> ImportReport,
            POST "/v1/imports/{id}/repeat", Admin, CLUSTER, needs Imports;
        /// Stops a pass. The next one continues its work.
        import_stop(path id: u32) -> ImportReport,
            POST "/v1/imports/{id}/stop", Admin, CLUSTER, needs Imports;
        /// Stops and forgets an import, with its password. The files stay.
        import_remove(path id: u32) -> (), DELETE "/v1/imports/{id}", Admin, CLUSTER, needs Imports;
    }

    /// Compression, keys and key servers, on the frontend.
    group Encryption: EncryptionHandler {
        /// Changes a filesystem's compression or key server, or encrypts it.
        filesystem_set_encoding(path name: String, body request: SetEncoding) -> EncodingReport,
            PUT "/v1/filesystems/{name}/encoding", Admin, shared(&["/name"], &[]), needs Encoding;
        /// The key file and the key servers, without secrets.
        encryption() -> EncryptionStatus, GET "/v1/encryption", ReadOnly, CLUSTER;
        /// Creates the key file and encrypts all metadata, unless that is done, and returns the recovery key.
        encryption_enable() -> RecoveryKey, POST "/v1/encryption/enable", Admin, CLUSTER, needs Encoding;
        /// Returns the recovery key. It is a POST so that the event log records it.
        recovery_key() -> RecoveryKey, POST "/v1/encryption/recovery-key", Admin, CLUSTER, needs Encoding;
        /// Returns the next recovery key. The current one stays sufficient until the rotation is finished.
        key_rotation_begin() -> RecoveryKey, POST "/v1/encryption/rotation", Admin, CLUSTER, needs Encoding;
        /// Rewraps all keys under the next recovery key, and drops the former one. No data are rewritten.
        key_rotation_finish(body request: FinishRotation) -> (),
            POST "/v1/encryption/rotation/finish", Admin, CLUSTER;
        /// Adds a key server, or replaces the one of the same name.
        key_server_set(body request: SetKeyServer) -> KeyServerReport,
            PUT "/v1/key-servers", Admin, CLUSTER, needs Encoding;
        /// Has a key server make a new master key, and rewraps the keys of its filesystems.
        key_server_rotate(path name: String) -> KeyServerReport,
            POST "/v1/key-servers/{name}/rotate", Admin, CLUSTER;
        /// Removes a key server that no filesystem uses.
        key_server_remove(path name: String) -> (), DELETE "/v1/key-servers/{name}", Admin, CLUSTER;
    }

    /// The settings and clients of one tenant's protocol servers. The node that is asked answers.
    group Heads: HeadsHandler {
        /// All NFS exports.
        exports() -> Exports, GET "/v1/exports", ReadOnly, OWN;
        /// Adds an export, or changes the one of the same path.
        export_set(body export: SetExport) -> (), PUT "/v1/exports", Admin, OWN;
        /// Removes what was set for the export of this path.
        export_remove(query path: String) -> (), DELETE "/v1/exports", Admin, OWN;
        /// The Kerberos keys, without their secrets, and the rules that map principals to users.
        kerberos() -> KerberosReport, GET "/v1/kerberos", ReadOnly, OWN;
        /// Changes the options of Kerberos.
        kerberos_set(body request: SetKerberos) -> (), PUT "/v1/kerberos", Admin, OWN, needs Kerberos;
        /// Imports the AES keys of a keytab. They replace the earlier keys of the same principals.
        kerberos_import(body request: ImportKeytab) -> KerberosReport,
            POST "/v1/kerberos/keys", Admin, OWN, needs Kerberos;
        /// Removes the imported keys of a service principal.
        kerberos_remove(query principal: String) -> (), DELETE "/v1/kerberos/keys", Admin, OWN;
        /// Adds a rule that maps a principal to a user, or replaces the one for the same principal.
        kerberos_map(body rule: KerberosRule) -> (), PUT "/v1/kerberos/rules", Admin, OWN, needs Kerberos;
        /// Removes the rule for a principal.
        kerberos_unmap(query principal: String) -> (), DELETE "/v1/kerberos/rules", Admin, OWN;
        /// The filesystems that are audited.
        audits() -> Audits, GET "/v1/audits", ReadOnly, shared(&[], &["/audits/*/filesystem"]).reserved();
        /// Sends a record of each change and refusal in a filesystem to a sink, in place of any earlier one.
        audit_set(path filesystem: String, body request: SetAudit) -> (),
            PUT "/v1/audits/{filesystem}", Admin, shared(&["/filesystem"], &[]).reserved();
        /// Stops auditing a filesystem.
        audit_remove(path filesystem: String) -> (),
            DELETE "/v1/audits/{filesystem}", Admin, shared(&["/filesystem"], &[]).reserved();
        /// All S3 access keys, without their secrets.
        s3_keys() -> S3Keys, GET "/v1/s3/keys", ReadOnly, OWN;
        /// Creates an S3 access key.
        s3_key_create(body request: CreateS3Key) -> S3KeyReport, POST "/v1/s3/keys", Admin, OWN;
        /// Deletes an S3 access key.
        s3_key_delete(path access_key: String) -> (), DELETE "/v1/s3/keys/{access_key}", Admin, OWN;
        /// The roles for which STS issues temporary S3 keys.
        s3_roles() -> S3Roles, GET "/v1/s3/roles", ReadOnly, OWN;
        /// Adds an S3 role, or replaces its settings. A change revokes its keys.
        s3_role_set(path name: String, body request: S3Role) -> S3RoleReport,
            PUT "/v1/s3/roles/{name}", Admin, OWN, needs SignOn;
        /// Ends all temporary keys that have been issued for a role.
        s3_role_revoke(path name: String) -> (), POST "/v1/s3/roles/{name}/revoke", Operator, OWN;
        /// Removes an S3 role, which ends its keys.
        s3_role_remove(path name: String) -> (), DELETE "/v1/s3/roles/{name}", Admin, OWN;
        /// All local users.
        users() -> Users, GET "/v1/users", ReadOnly, OWN;
        /// Creates a local user.
        user_create(body request: CreateUser) -> UserReport, POST "/v1/users", Admin, OWN;
        /// Changes a local user's password.
        user_set_password(path name: String, body request: SetPassword) -> (),
            PUT "/v1/users/{name}/password", Admin, OWN;
        /// Changes a local user's full name, or disables or enables the user.
        user_set(path name: String, body request: SetUser) -> (),
            PUT "/v1/users/{name}", Admin, OWN, needs UserDetails;
        /// Deletes a local user.
        user_delete(path name: String) -> (), DELETE "/v1/users/{name}", Admin, OWN;
        /// The joined LDAP or Active Directory domain, and whether this node reaches it.
        directory() -> DirectoryStatus, GET "/v1/directory", ReadOnly, OWN;
        /// Joins a domain, or replaces the settings of the joined one.
        directory_join(body request: JoinDirectory) -> DirectoryStatus,
            POST "/v1/directory/join", Admin, OWN.reserved(), needs Directory;
        /// Replaces the addresses of the computer's name in the domain's DNS.
        directory_register(body request: DnsRegistration) -> DnsRegistration,
            POST "/v1/directory/register", Admin, OWN.reserved();
        /// Leaves the domain, and returns its last state.
        directory_leave(body request: LeaveDirectory) -> DirectoryStatus,
            POST "/v1/directory/leave", Admin, OWN.reserved();
        /// Connects from this node to each server of the domain.
        directory_test() -> DirectoryTest, POST "/v1/directory/test", Operator, OWN;
        /// Has the directory check a user's password.
        directory_check_login(body request: Login) -> UserExplanation,
            POST "/v1/directory/check-login", Admin, OWN;
        /// Changes the password of the computer account.
        directory_rotate() -> (), POST "/v1/directory/rotate", Admin, OWN;
        /// Lets the members of a directory group log in with a role.
        directory_role_set(body request: GroupRole) -> (), PUT "/v1/directory/roles", Admin, OWN;
        /// Takes a directory group's role away.
        directory_role_remove(query group: String) -> (), DELETE "/v1/directory/roles", Admin, OWN;
        /// The trusted domains, and whether SID history and low group ids are accepted.
        directory_policy() -> DirectoryPolicy, GET "/v1/directory/policy", ReadOnly, OWN;
        /// Changes whether SID history and low group ids are accepted.
        directory_policy_set(body request: SetDirectoryPolicy) -> DirectoryPolicy,
            PUT "/v1/directory/policy", Admin, OWN, needs DirectoryPolicy;
        /// Accepts the users and groups of a trusted or child domain.
        directory_trust_add(body request: AddTrust) -> DirectoryPolicy,
            PUT "/v1/directory/trusts", Admin, OWN, needs DirectoryPolicy;
        /// Ends the access of a trusted domain's users.
        directory_trust_remove(query domain: String) -> DirectoryPolicy,
            DELETE "/v1/directory/trusts", Admin, OWN;
        /// The names of up to 100 user ids, which commas separate.
        user_names(query uids: String) -> ResolvedNames, GET "/v1/identity/names", ReadOnly, OWN;
        /// A user's ids and groups, and where it is defined. `numeric` leaves out the names of the groups.
        explain_user(query name: String, query numeric: bool) -> UserExplanation,
            GET "/v1/identity", ReadOnly, OWN;
        /// The id and the full name of a local group, or else of a group of the directory.
        explain_group(query name: String) -> UserGroup, GET "/v1/identity/group", ReadOnly, OWN;
        /// All local groups.
        groups() -> Groups, GET "/v1/groups", ReadOnly, OWN;
        /// Creates a local group.
        group_create(body request: CreateGroup) -> GroupReport, POST "/v1/groups", Admin, OWN;
        /// Deletes a local group and ends its memberships.
        group_delete(path name: String) -> (), DELETE "/v1/groups/{name}", Admin, OWN;
        /// Adds a local user to a group, or also a user or group of the directory to `administrators`.
        group_add_member(path name: String, path user: String) -> (),
            PUT "/v1/groups/{name}/members/{user}", Admin, OWN;
        /// Removes a member from a group.
        group_remove_member(path name: String, path user: String) -> (),
            DELETE "/v1/groups/{name}/members/{user}", Admin, OWN;
        /// A user's rights on a file, and what decides each; the path begins with the filesystem's name.
        explain_access(query path: String, query user: String) -> AccessReport,
            GET "/v1/access", ReadOnly, OWN;
        /// The owner and the ACL of a file; the path begins with the filesystem's name.
        acl(query path: String) -> AclReport, GET "/v1/files/acl", Admin, OWN;
        /// Sets the ACL of a file, and optionally of everything below it. It replies when that is done.
        acl_set(body request: SetAcl) -> AclOutcome, PUT "/v1/files/acl", Admin, OWN, needs AclCommand;
        /// Who would gain or lose access by a new ACL. It changes nothing.
        acl_preview(body request: SetAcl) -> AclPreview,
            POST "/v1/files/acl/preview", Admin, OWN, needs AclCommand;
        /// The id and the name of `USER`, `@GROUP`, `uid:N` or `gid:N`.
        principal(query name: String) -> AclPrincipal, GET "/v1/identity/principal", ReadOnly, OWN;
        /// The local and directory users and groups whose names begin with a text.
        principal_search(query text: String) -> AclPrincipals, GET "/v1/identity/search", ReadOnly, OWN;
        /// The NFSv4, SMB and FUSE clients of all nodes.
        clients() -> Clients, GET "/v1/clients", ReadOnly, CLUSTER;
        /// Ends a client's opens, locks and leases.
        client_close(path id: String) -> (), DELETE "/v1/clients/{id}", Operator, CLUSTER;
        /// The opens, leases and locks of a file; the path begins with the filesystem's name.
        locks(query path: String) -> FileLocks, GET "/v1/locks", ReadOnly, OWN;
        /// All SMB shares.
        shares() -> Shares, GET "/v1/shares", ReadOnly, OWN;
        /// Adds an SMB share, or changes the one of the same name.
        share_set(body request: SetShare) -> ShareReport, PUT "/v1/shares", Admin, OWN;
        /// Who can use an SMB share, by its lists and its directory's permissions; or only one `USER` or `@GROUP`.
        share_access(path name: String, query user: Option<String>) -> ShareAccess,
            GET "/v1/shares/{name}/access", ReadOnly, OWN;
        /// Removes an SMB share.
        share_remove(path name: String) -> (), DELETE "/v1/shares/{name}", Admin, OWN;
        /// All S3 buckets: those that are published, and those that S3 clients have created.
        buckets() -> Buckets, GET "/v1/buckets", ReadOnly, OWN;
        /// Publishes a directory as an S3 bucket, or changes the published one of the same name.
        bucket_set(body request: SetBucket) -> BucketReport, PUT "/v1/buckets", Admin, OWN;
        /// Stops publishing a directory. Its files stay.
        bucket_remove(path name: String) -> (), DELETE "/v1/buckets/{name}", Admin, OWN;
    }

    /// Logins, tenants, the network, monitoring and backups. They work before the node has drives.
    group Management: ManagementHandler {
        /// This node's network interfaces and, on an appliance, its network settings.
        network() -> NetworkReport, GET "/v1/network", ReadOnly, CLUSTER;
        /// Tries network settings on this appliance, just after the reply. They are undone unless they are
        /// confirmed.
        network_set(body request: SetNetwork) -> NetworkReport, PUT "/v1/network", Admin, CLUSTER;
        /// Keeps the network settings that are being tried.
        network_confirm() -> NetworkReport, POST "/v1/network/confirm", Admin, CLUSTER;
        /// Ends a trial: the former network settings return just after the reply.
        network_undo() -> NetworkReport, POST "/v1/network/undo", Admin, CLUSTER;
        /// The system slots and release keys of this appliance.
        system() -> SystemReport, GET "/v1/system", ReadOnly, CLUSTER;
        /// Has this appliance's next boot try the other slot. If that is planned already, it is cancelled.
        system_rollback() -> SystemReport, POST "/v1/system/rollback", Admin, CLUSTER;
        /// Reboots this appliance just after the reply, if an upgrade or a roll-back waits for that.
        /// While another node is down, that needs `force`.
        system_restart(query force: bool) -> SystemReport, POST "/v1/system/restart", Admin, CLUSTER;
        /// The settings of the cluster, their state on each node, and the certificates without their keys.
        settings() -> SettingsReport, GET "/v1/settings", ReadOnly, CLUSTER;
        /// Changes settings on all nodes. It is refused if a node that answers could not apply them.
        settings_change(body request: ChangeSettings) -> SettingsReport,
            PATCH "/v1/settings", Admin, CLUSTER, needs Settings;
        /// Keeps the console's address or certificate that is being tried.
        settings_confirm() -> SettingsReport, POST "/v1/settings/confirm", Admin, CLUSTER;
        /// Returns to the console's former address and certificate at once.
        settings_undo() -> SettingsReport, POST "/v1/settings/undo", Admin, CLUSTER;
        /// Restarts the daemon that is asked after the reply, if a setting waits for that.
        settings_restart() -> (), POST "/v1/settings/restart", Admin, CLUSTER;
        /// Gives all nodes a certificate for the service `admin` or `s3`.
        certificate_set(path service: String, body request: SetCertificate) -> SettingsReport,
            PUT "/v1/certificates/{service}", Admin, CLUSTER, needs Settings;
        /// Removes an uploaded certificate, so that each node uses its self-signed one.
        certificate_remove(path service: String) -> SettingsReport,
            DELETE "/v1/certificates/{service}", Admin, CLUSTER, needs Settings;
        /// All tenants.
        tenants() -> Tenants, GET "/v1/tenants", ReadOnly, CLUSTER;
        /// Creates a tenant, with an empty filesystem and an SMB share that are both named `default`.
        tenant_create(body request: CreateTenant) -> TenantReport,
            POST "/v1/tenants", Admin, CLUSTER, needs Tenants;
        /// Changes a tenant's addresses or limits.
        tenant_set(path name: String, body request: SetTenant) -> TenantReport,
            PUT "/v1/tenants/{name}", Admin, CLUSTER;
        /// Deletes a tenant with its settings and administrators. With `force` it may still have files, and
        /// with `retained` also objects under S3 object lock.
        tenant_delete(path name: String, query force: bool, query retained: bool) -> (),
            DELETE "/v1/tenants/{name}", Admin, CLUSTER;
        /// The addresses, usage and limits of the request's tenant.
        tenant() -> TenantReport, GET "/v1/tenant", ReadOnly, AWARE;
        /// The deleted filesystems whose space is still being freed.
        removals() -> Removals, GET "/v1/removals", ReadOnly, shared(&[], &["/removals/*/name"]);
        /// Whether the first administrator has yet to be created.
        login_state() -> LoginState, GET "/v1/login", Public, CLUSTER;
        /// Starts a browser session and sets its cookie.
        login(body request: Login) -> Session, POST "/v1/login", Public, CLUSTER;
        /// Creates the first administrator with the one-time password, and starts a browser session.
        first_login(body request: FirstLogin) -> Session, POST "/v1/first-login", Public, CLUSTER;
        /// Lets a local user change their own password. Five wrong passwords block a name for five minutes.
        user_set_own_password(body request: SetOwnPassword) -> (), POST "/v1/password", Public, CLUSTER;
        /// Ends the caller's browser session.
        logout() -> (), POST "/v1/logout", ReadOnly, AWARE;
        /// The caller's name and role.
        session() -> Session, GET "/v1/session", ReadOnly, AWARE;
        /// Changes the password of the administrator who is logged in, and ends that administrator's
        /// sessions.
        session_set_password(body request: ChangePassword) -> (), PUT "/v1/session/password", ReadOnly, AWARE;
        /// How the caller has logged in.
        session_sign_on() -> SignOn, GET "/v1/session/sign-on", ReadOnly, AWARE;
        /// Draws a key for the caller's authenticator app. It is not yet in force.
        session_totp_key() -> TotpKey, POST "/v1/session/totp", ReadOnly, AWARE, needs SignOn;
        /// Puts that key in force, returns the recovery codes, and ends the caller's sessions.
        session_totp_enable(body request: EnableTotp) -> TotpKey,
            PUT "/v1/session/totp", ReadOnly, AWARE, needs SignOn;
        /// Removes the caller's second factor, and ends the caller's sessions.
        session_totp_disable(body request: DisableTotp) -> (), POST "/v1/session/totp/disable", ReadOnly, AWARE;
        /// Begins a login through OpenID Connect. `redirect_uri` is the console's address, as the provider knows it.
        oidc_redirect(query redirect_uri: String) -> OidcRedirect, GET "/v1/oidc/login", Public, CLUSTER;
        /// Finishes that login, starts a browser session and sets its cookie.
        oidc_login(body request: OidcLogin) -> Session, POST "/v1/oidc/login", Public, CLUSTER;
        /// The OpenID Connect provider, without its secret, and the claims that give a role.
        oidc() -> OidcStatus, GET "/v1/oidc", Admin, CLUSTER;
        /// Sets the provider, after fetching its keys. This ends the sessions that began through it.
        oidc_set(body request: OidcProvider) -> (), PUT "/v1/oidc", Admin, CLUSTER, needs SignOn;
        /// Removes the provider with its roles, and ends its sessions.
        oidc_remove() -> (), DELETE "/v1/oidc", Admin, CLUSTER;
        /// Gives the users who have a claim a role in the cluster, or in the request's tenant.
        oidc_role_set(body request: SetClaimRole) -> (), PUT "/v1/oidc/roles", Admin, AWARE.reserved();
        /// Takes a claim's role away, wherever it applies.
        oidc_role_remove(query claim: String, query value: String) -> (), DELETE "/v1/oidc/roles", Admin, CLUSTER;
        /// All administrators.
        administrators() -> Administrators,
            GET "/v1/administrators", Admin, shared(&[], &["/administrators/*/name"]);
        /// Creates an administrator.
        administrator_create(body request: CreateAdministrator) -> Administrator,
            POST "/v1/administrators", Admin, shared(&["/request/name"], &["/name"]);
        /// Changes an administrator's role or password, and ends a lock-out on this node.
        administrator_set(path name: String, body request: SetAdministrator) -> (),
            PUT "/v1/administrators/{name}", Admin, shared(&["/name"], &[]);
        /// Gives an administrator a new second factor with recovery codes, and ends that administrator's sessions.
        administrator_totp_enable(path name: String) -> TotpKey,
            POST "/v1/administrators/{name}/totp", Admin, shared(&["/name"], &[]), needs SignOn;
        /// Removes an administrator's second factor, and ends that administrator's sessions.
        administrator_totp_disable(path name: String) -> (),
            DELETE "/v1/administrators/{name}/totp", Admin, shared(&["/name"], &[]);
        /// Deletes an administrator.
        administrator_delete(path name: String) -> (),
            DELETE "/v1/administrators/{name}", Admin, shared(&["/name"], &[]);
        /// All API tokens, without their secrets.
        api_tokens() -> ApiTokens, GET "/v1/api-tokens", Admin, shared(&[], &["/tokens/*/name"]);
        /// Creates an API token.
        api_token_create(body request: CreateApiToken) -> ApiToken,
            POST "/v1/api-tokens", Admin, shared(&["/request/name"], &["/name"]);
        /// Revokes an API token.
        api_token_revoke(path name: String) -> (),
            DELETE "/v1/api-tokens/{name}", Admin, shared(&["/name"], &[]);
        /// The newest events of all nodes: `limit` of them, 100 by default and 1000 at most.
        events(query limit: Option<u32>) -> Events, GET "/v1/events", ReadOnly, CLUSTER;
        /// The active alerts.
        alerts() -> Alerts, GET "/v1/alerts", ReadOnly, CLUSTER;
        /// The silences of alerts.
        alert_silences() -> AlertSilences, GET "/v1/alert-silences", ReadOnly, CLUSTER;
        /// Keeps the alerts of a kind, or of one subject, from being sent for a time.
        alert_silence(body request: SilenceAlert) -> AlertSilence,
            PUT "/v1/alert-silences", Operator, CLUSTER, needs AlertRules;
        /// Ends a silence. Alerts that are still active are sent.
        alert_unsilence(path kind: String, query subject: Option<String>) -> (),
            DELETE "/v1/alert-silences/{kind}", Operator, CLUSTER;
        /// The thresholds of alerts.
        alert_thresholds() -> AlertThresholds, GET "/v1/alert-thresholds", ReadOnly, CLUSTER;
        /// Changes a threshold on all nodes.
        alert_threshold_set(path name: String, body request: SetAlertThreshold) -> (),
            PUT "/v1/alert-thresholds/{name}", Admin, CLUSTER, needs AlertRules;
        /// The mail servers and webhooks that receive alerts, without their secrets.
        alert_sinks() -> AlertSinks, GET "/v1/alert-sinks", Admin, CLUSTER;
        /// Adds an alert sink, or replaces the one of the same name.
        alert_sink_set(body request: SetAlertSink) -> (), PUT "/v1/alert-sinks", Admin, CLUSTER;
        /// Changes the named settings of an alert sink, or adds it.
        alert_sink_change(path name: String, body request: ChangeAlertSink) -> (),
            PATCH "/v1/alert-sinks/{name}", Admin, CLUSTER;
        /// Removes an alert sink.
        alert_sink_remove(path name: String) -> (), DELETE "/v1/alert-sinks/{name}", Admin, CLUSTER;
        /// Sends a test message to an alert sink and returns the server's reply.
        alert_sink_test(path name: String) -> Delivery, POST "/v1/alert-sinks/{name}/test", Admin, CLUSTER;
        /// Throughput, operations and latency of all nodes in the last `seconds`: 300 by default, 31 days
        /// at most. Beyond an hour, the intervals are five minutes or longer.
        performance(query seconds: Option<u32>) -> Performance, GET "/v1/performance", ReadOnly, CLUSTER;
        /// A month of the space in use, its trend, and when it will be full.
        growth() -> Growth, GET "/v1/usage/growth", ReadOnly, AWARE;
        /// The busiest clients, users and paths of all nodes in the last `seconds`: 300 by default, a day at most.
        busiest(query seconds: Option<u32>) -> BusiestReport, GET "/v1/usage/busiest", Admin, AWARE;
        /// The drives of different failure domains that are on one device.
        shared_devices() -> SharedDevices, GET "/v1/shared-devices", ReadOnly, CLUSTER;
        /// This node's metrics in the Prometheus text format.
        metrics() -> Download, GET "/metrics", ReadOnly, CLUSTER;
        /// The configuration as one document, which holds secrets.
        backup() -> Backup, GET "/v1/backup", Admin, CLUSTER;
        /// Replaces the configuration with that of a backup.
        restore(body backup: Backup) -> Restored, POST "/v1/restore", Admin, CLUSTER;
        /// A tar archive of the state and settings, without secrets.
        support_bundle() -> Download, GET "/v1/support-bundle", Admin, CLUSTER;
    }
}
