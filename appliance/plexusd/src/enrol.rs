//! `cluster create` and `cluster join` on a single node.
//!
//! The command obtains the node's first state. The daemon then stops serving, stores that state and restarts.
//! A node that joins formats its drives again, so it must hold no files, when asked and when it has stopped. The
//! first node of a cluster keeps the files that it has, with its identity, its drives and one metadata replica.

use crate::core::Core;
use admin::{ControlError, CreateCluster, EnrolmentHandler, ErrorKind, JoinCluster, NodeReport, NodeState};
use async_trait::async_trait;
use bytes::Bytes;
use cluster::Scheme;
use config::{CLUSTER_PORT, Config};
use control::node_directory::{self, NodeDirectory};
use control::owners::{self, OwnerCount};
use control::tokens::JoinToken;
use control::topology::{Adopted, Applicant, Topology};
use env::SystemRandom;
use frontend::Frontend;
use node::cluster_node::join::{self, Enrolment};
use node::drives::DriveManager;
use operations::control_error;
use server::Coherent;
use settings::DEFAULT_FILESYSTEM;
use settings::tenants::storage;
use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard, Notify};
use types::{Cookie, Cred};
use vfs::{Ctx, ReadDir, Vfs};

const DEFAULT_NODES: u16 = 3;
/// An address reserved for documentation (RFC 5737), which only the default route leads to.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), CLUSTER_PORT);

/// What a new cluster is to be.
#[derive(Clone, Copy)]
struct Shape {
    nodes: u16,
    scheme: Option<Scheme>,
    owners: Option<OwnerCount>,
}

/// What the daemon does when it has stopped.
enum Plan {
    Format(Box<Enrolment>),
    /// The topology is made then, since the cluster map may change until then.
    KeepFiles(Applicant, Shape),
}

/// Makes this single node a node of a cluster.
pub(crate) struct Enroller {
    config: Config,
    former_cluster: [u8; 16],
    files: Arc<Frontend>,
    drives: Arc<DriveManager>,
    shared: Arc<Coherent>,
    /// Locked through each command.
    enrolment: Mutex<Option<Plan>>,
    enrolled: Notify,
}

/// Handles the two commands.
pub(crate) struct EnrolmentAdmin(pub(crate) Arc<Enroller>);

#[async_trait]
impl EnrolmentHandler for EnrolmentAdmin {
    async fn cluster_create(&self, request: CreateCluster) -> Result<NodeReport, ControlError> {
        self.0.create(request).await
    }

    async fn cluster_join(&self, request: JoinCluster) -> Result<NodeReport, ControlError> {
        self.0.clone().join(request).await
    }
}

impl Enroller {
    pub(crate) fn new(config: &Config, former_cluster: [u8; 16], core: &Core, shared: Arc<Coherent>) -> Self {
        let (enrolment, enrolled) = (Mutex::default(), Notify::new());
        let (files, drives) = (core.files.clone(), core.drives.clone());
        Enroller { config: config.clone(), former_cluster, files, drives, shared, enrolment, enrolled }
    }

    async fn create(&self, request: CreateCluster) -> Result<NodeReport, ControlError> {
        let scheme = request.protection.as_deref().map(str::parse::<Scheme>).transpose().map_err(invalid)?;
        if !self.config.cluster_roles.compute {
            return Err(invalid("the first node's cluster.roles must include \"compute\" and \"drive\""));
        }
        let owners = request.owners.as_deref().map(str::parse).transpose().map_err(invalid)?;
        let applicant = self.applicant(request.address, request.domain, ELSEWHERE)?;
        let slot = self.begin().await?;
        let shape = Shape { nodes: request.nodes.unwrap_or(DEFAULT_NODES), scheme, owners };
        if self.check_empty().await.is_err() || self.has_resized() {
            operations::require_upgrade(self.files.cluster_version())?;
            let voter = self.drives.voter_replica().map_err(operations::drive_error)?;
            // A trial, so that the caller learns of a refusal.
            self.adopted(voter, &applicant, shape).await?;
            return Ok(self.finish(slot, applicant.clone(), Plan::KeepFiles(applicant, shape)));
        }
        let enrolment =
            join::create(&applicant, (shape.nodes, scheme), self.documents(shape)?, &SystemRandom).await;
        Ok(self.finish(slot, applicant, Plan::Format(Box::new(enrolment.map_err(control_error)?))))
    }

    /// Runs to its end even if the caller goes away, because the cluster may have admitted this node by then.
    async fn join(self: Arc<Self>, request: JoinCluster) -> Result<NodeReport, ControlError> {
        let token: JoinToken = request.token.parse().map_err(invalid)?;
        let first = token.addresses.first().copied().unwrap_or(ELSEWHERE);
        let applicant = self.applicant(request.address, request.domain, first)?;
        let joining = env::spawn(async move {
            let slot = self.begin().await?;
            self.check_empty().await?;
            if crypto::cluster_key::get().is_some() {
                let why = "this node has an encryption key of its own; join with an empty data directory";
                return Err(ControlError::new(ErrorKind::Conflict, why));
            }
            if self.has_resized() {
                let why = "a drive of this node was removed; join with an empty data directory";
                return Err(ControlError::new(ErrorKind::Conflict, why));
            }
            let own = self.settings()?;
            let enrolment = join::join(applicant.clone(), &token).await.map_err(control_error)?;
            for (name, _) in own {
                tracing::warn!("the cluster's {name} replace this node's");
            }
            Ok(self.finish(slot, applicant, Plan::Format(Box::new(enrolment))))
        });
        joining.await.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?
    }

    /// Completes when a command has succeeded.
    pub(crate) async fn enrolled(&self) {
        self.enrolled.notified().await;
    }

    /// Closes the core, and stores the node's first state if a command has succeeded. All servers must have stopped.
    pub(crate) async fn close(&self, core: Core) -> Result<(), Box<dyn Error>> {
        let plan = self.enrolment.lock().await.take();
        let state = match plan {
            None => return core.close().await,
            Some(Plan::Format(enrolment)) => {
                let is_empty = self.check_empty().await;
                core.close().await?;
                is_empty.map(|_| enrolment.into_state(self.former_cluster))
            }
            Some(Plan::KeepFiles(applicant, shape)) => {
                match core.close_after(async |drives| drives.hand_over().await).await? {
                    Ok(voter) => self.adopted(voter, &applicant, shape).await,
                    Err(error) => Err(operations::drive_error(error)),
                }
            }
        };
        match state {
            Ok(state) => NodeDirectory::enrol(&self.config.data, &state)?,
            Err(error) => tracing::error!(%error, "this daemon stays a single node"),
        }
        Ok(())
    }

    /// This node's first state in a cluster that keeps its files.
    async fn adopted(
        &self,
        voter: (types::DriveId, Adopted),
        applicant: &Applicant,
        shape: Shape,
    ) -> Result<node_directory::NodeState, ControlError> {
        let topology =
            Topology::adopt(&self.drives.current().layout, voter, applicant, (shape.nodes, shape.scheme));
        let topology = topology.map_err(|error| control_error(error.into()))?;
        let epoch = u32::try_from(self.drives.writer().epoch).map_err(invalid)?;
        join::adopt(&topology, epoch, self.documents(shape)?).await.map_err(control_error)
    }

    /// Whether a bay has been given up, so that the drives cannot simply be formatted again.
    fn has_resized(&self) -> bool {
        let current = self.drives.current();
        current.bays.len() != usize::from(current.layout.bays())
    }

    async fn begin(&self) -> Result<MutexGuard<'_, Option<Plan>>, ControlError> {
        let slot = self.enrolment.lock().await;
        if slot.is_some() {
            return Err(ControlError::new(
                ErrorKind::Conflict,
                "this daemon is restarting as a cluster node",
            ));
        }
        let filesystems =
            self.files.filesystems().await.map_err(|error| admin::errors::failed("filesystems", error))?;
        if filesystems.iter().any(|(_, fs)| self.shared.mounts_of(*fs) > 0) {
            return Err(ControlError::new(ErrorKind::Conflict, "this node is mounted: unmount it first"));
        }
        Ok(slot)
    }

    fn finish(&self, mut slot: MutexGuard<'_, Option<Plan>>, applicant: Applicant, plan: Plan) -> NodeReport {
        let id = if let Plan::Format(enrolment) = &plan { enrolment.node() } else { 1 };
        *slot = Some(plan);
        self.enrolled.notify_one();
        let (address, port) = (applicant.address.ip().to_string(), Some(applicant.address.port()));
        NodeReport {
            id,
            address,
            port,
            state: NodeState::Up,
            domain: applicant.label,
            owner: false,
            shards: 0,
            voter: false,
            maintenance_until: None,
        }
    }

    /// The id of the default filesystem, if that is the only one and has neither files nor snapshots.
    async fn check_empty(&self) -> Result<types::FsId, ControlError> {
        let failed = |error| admin::errors::failed("filesystems", error);
        let ctx = Ctx::new(Cred::root());
        let name = DEFAULT_FILESYSTEM.to_owned();
        let dir = self.files.filesystem(&ctx, vfs::Filesystem { name }).await.map_err(failed)?.root;
        let first =
            self.files.readdir(&ctx, ReadDir { dir, after: Cookie::START, limit: 1, attrs: false }).await;
        if first.map_err(failed)?.entries.is_empty()
            && self.files.snapshots().list(dir.fs).snapshots.is_empty()
            && self.files.filesystems().await.map_err(failed)?.len() == 1
        {
            return Ok(dir.fs);
        }
        Err(ControlError::new(
            ErrorKind::Conflict,
            "this node holds files or filesystems, or has snapshots, and joining a cluster formats its drives: delete them, or use an empty data directory",
        ))
    }

    /// A new cluster's first documents.
    fn documents(&self, shape: Shape) -> Result<Vec<(&'static str, Bytes)>, ControlError> {
        let mut documents = self.settings()?;
        documents
            .extend(shape.owners.map(|count| (owners::COUNT_DOCUMENT, control::snapshot::encode(&count))));
        Ok(documents)
    }

    /// The settings files that exist.
    fn settings(&self) -> Result<Vec<(&'static str, Bytes)>, ControlError> {
        let read = |name| match std::fs::read(self.config.data.join(name)) {
            Ok(content) => Some(Ok((name, Bytes::from(content)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                Some(Err(ControlError::new(ErrorKind::Failed, format!("cannot read {name}: {error}"))))
            }
        };
        let tables = settings::HEAD_TABLES.into_iter().chain(settings::MANAGEMENT_TABLES);
        // Leaked, since the daemon is about to restart.
        let of_tenants = storage::tables_in(&self.config.data).into_iter().map(|name| &*name.leak());
        let names = tables
            .chain([crypto::cluster_key::ENVELOPE_FILE, settings::store_marks::TABLE])
            .chain(of_tenants);
        let all: Vec<(&'static str, Bytes)> = names.filter_map(read).collect::<Result<_, _>>()?;
        storage::check_sizes(all.iter().map(|(name, content)| (*name, content.len())))?;
        Ok(all)
    }

    /// Without an address, this node takes the configured one, or the one from which it reaches `peer`.
    fn applicant(
        &self,
        address: Option<String>,
        label: Option<String>,
        peer: SocketAddr,
    ) -> Result<Applicant, ControlError> {
        let address = match (address, self.config.cluster_listen) {
            (Some(text), configured) => {
                let port = configured.map_or(CLUSTER_PORT, |configured| configured.port());
                let parsed =
                    text.parse().or_else(|_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, port)));
                parsed.map_err(|_| invalid(format!("{text:?} is no address: write IP or IP:PORT")))?
            }
            (None, Some(configured)) => configured,
            (None, None) => SocketAddr::new(
                source_address(peer).map_err(|error| {
                    invalid(format!("cannot choose this node's address ({error}); give it with --address"))
                })?,
                CLUSTER_PORT,
            ),
        };
        // All drives of a joining node are formatted with one size. Each must fit where its predecessor was.
        let current = self.drives.current();
        let smallest = current.bays.iter().map(|bay| bay.size).filter(|size| *size > 0).min();
        let drive_bytes = smallest.unwrap_or(self.config.drive_size.0);
        let bays = if self.config.cluster_roles.drive { current.layout.bays() } else { 0 };
        Ok(Applicant { address, label, bays, drive_bytes })
    }
}

/// Asks the routing table; nothing is sent.
fn source_address(peer: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(peer)?;
    Ok(socket.local_addr()?.ip())
}

fn invalid(why: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Invalid, why.to_string())
}
