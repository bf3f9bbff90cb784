//! What the daemon tells the server.

use crate::ExportTable;
use std::sync::Arc;
use std::time::Duration;

/// The server id of a single node.
pub(crate) const FIRST_SERVER: u32 = 1;

/// Everything that can be chosen. Times and identities come in from outside, so that a simulation can
/// choose them too.
#[derive(Clone)]
pub struct NfsConfig {
    /// What is served to whom; [`crate::Server::set_exports`] replaces it at run time.
    pub exports: ExportTable,
    /// Where the groups of users are looked up; `None` believes what clients say, up to 16 of them.
    pub groups: Option<crate::HostUsers>,
    /// Accepts tickets, and knows the users and the directory.
    pub kerberos: Arc<kerberos::Kerberos>,
    /// How long a client may be silent before it may lose its state (RFC 8881 section 8.3).
    pub lease: Duration,
    /// How much longer than its lease a silent client keeps its state while nobody else wants it.
    pub courtesy: Duration,
    /// A number that no other run of any server of this cluster has, at best random.
    pub instance: u64,
    /// The name of the cluster: servers with the same name share identities of clients and files (the
    /// server's owner and scope of RFC 8881 section 2.10.4).
    pub scope: String,
    /// Which server of a cluster this is, the same over restarts and on whichever node it runs; `None` on a
    /// single node. Each server has its own clients. Server 1 continues with those of the single node.
    pub server_id: Option<u32>,
    /// Whether client records list the clients' connections, for [`crate::Server::former_peers`] of the next
    /// run. For a server whose address can move to another machine.
    pub records_peers: bool,
    /// Whether NFSv3, MOUNT, NLM and NSM are served. [`crate::Server::serve_version3`] has to run then.
    pub version3: serve::Switch,
    /// Whether all servers accept handles with a path tag, as they do from cluster version 6.
    pub tags_paths: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The servers over which pNFS spreads I/O.
    pub data_servers: Option<Arc<dyn crate::DataServers>>,
    /// Connections at a time.
    pub connections: usize,
    /// Requests at a time, over all connections; each holds at most about 2 MiB.
    pub requests: usize,
    /// Clients at a time.
    pub clients: usize,
    /// Opens and locks of one client.
    pub states_per_client: usize,
    /// Slots of all sessions together; each remembers a reply of at most 4 KiB.
    pub slots: usize,
    /// A connection without a request for so long is closed.
    pub idle: Duration,
}

impl NfsConfig {
    /// The id in the server's owner and in its client records.
    pub(crate) fn server(&self) -> u32 {
        self.server_id.unwrap_or(FIRST_SERVER)
    }

    /// Defaults for everything but what has none.
    #[must_use]
    pub fn new(exports: ExportTable, instance: u64) -> NfsConfig {
        NfsConfig {
            exports,
            groups: None,
            kerberos: Arc::default(),
            lease: Duration::from_secs(45),
            courtesy: Duration::from_secs(45),
            instance,
            scope: "plexus".to_owned(),
            server_id: None,
            records_peers: false,
            version3: false.into(),
            tags_paths: Arc::new(|| true),
            data_servers: None,
            connections: 16_384,
            requests: 512,
            clients: 16_384,
            states_per_client: 262_144,
            slots: 262_144,
            idle: Duration::from_secs(360),
        }
    }
}
