//! `cluster create` and `cluster join` on a standalone node.
//!
//! A node with files creates its cluster between two tenures, which its clients see as a pause. A node that joins, or
//! creates a cluster while it is empty, formats its drives again in a new run. So it must hold no files, when asked
//! and when it has stopped serving.

use super::Context;
use super::owner::{self, Owner, Serving};
use admin::errors::conflict;
use admin::{ControlError, CreateCluster, EnrolmentHandler, ErrorKind, JoinCluster, NodeReport, NodeState};
use bytes::Bytes;
use config::CLUSTER_PORT;
use control::owners::{COUNT_DOCUMENT, OwnerCount};
use control::tokens::JoinToken;
use control::topology::Applicant;
use env::SystemRandom;
use node::cluster_node::join::{self, Enrolment};
use node::cluster_node::{Founding, Standalone};
use operations::control_error;
use placement::Scheme;
use settings::DEFAULT_FILESYSTEM;
use settings::tenants::storage;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use types::{Cookie, Cred, Feature};
use vfs::{Ctx, ReadDir, Vfs};

const DEFAULT_NODES: u16 = 3;
/// An address reserved for documentation (RFC 5737), which only the default route leads to.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), CLUSTER_PORT);

enum Command {
    Create(CreateCluster),
    Join(JoinCluster),
}

/// A command for the daemon's main loop, which runs it to its end even if the caller goes away.
pub(super) struct Request(Command, oneshot::Sender<Result<NodeReport, ControlError>>);

/// What a command has made of the node.
pub(super) enum Outcome {
    Refused,
    /// It is the first node of a cluster, with the tasks of `follow_cluster`.
    Founded(JoinSet<()>),
    /// It is to stop, and to start again with this state.
    Format(Box<Enrolment>),
}

struct Requests(mpsc::Sender<Request>);

/// The handler of the two commands, and the queue that it fills.
pub(super) fn requests() -> (Arc<dyn EnrolmentHandler>, mpsc::Receiver<Request>) {
    let (sender, receiver) = mpsc::channel(1);
    (Arc::new(Requests(sender)), receiver)
}

impl Requests {
    async fn send(&self, command: Command) -> Result<NodeReport, ControlError> {
        let (reply, replied) = oneshot::channel();
        drop(self.0.send(Request(command, reply)).await);
        replied
            .await
            .unwrap_or_else(|_| Err(conflict("this daemon is stopping, or restarting as a cluster node")))
    }
}

#[env::boxed]
impl EnrolmentHandler for Requests {
    async fn cluster_create(&self, request: CreateCluster) -> Result<NodeReport, ControlError> {
        self.send(Command::Create(request)).await
    }

    async fn cluster_join(&self, request: JoinCluster) -> Result<NodeReport, ControlError> {
        self.send(Command::Join(request)).await
    }
}

/// Makes a standalone node a node of a larger cluster.
#[derive(Clone, Copy)]
pub(super) struct Enroller<'a>(pub(super) &'a Arc<Context>);

impl Enroller<'_> {
    pub(super) async fn answer(self, Request(command, reply): Request, owner: &mut Owner) -> Outcome {
        let Some(standalone) = self.0.standalone.as_ref().filter(|_| self.0.node.is_standalone()) else {
            drop(reply.send(Err(conflict("this daemon is already node 1 of a cluster"))));
            return Outcome::Refused;
        };
        let result = match command {
            Command::Create(request) => self.create(standalone, request, owner).await,
            Command::Join(request) => self.join(standalone, request).await,
        };
        match result {
            Ok((applicant, outcome)) => {
                let id = if let Outcome::Format(enrolment) = &outcome { enrolment.node() } else { 1 };
                drop(reply.send(Ok(report(id, applicant))));
                outcome
            }
            Err(refusal) => {
                self.0.resume_token_port().await;
                drop(reply.send(Err(refusal)));
                Outcome::Refused
            }
        }
    }

    async fn create(
        self,
        standalone: &Standalone,
        request: CreateCluster,
        owner: &mut Owner,
    ) -> Result<(Applicant, Outcome), ControlError> {
        let scheme = request.protection.as_deref().map(str::parse::<Scheme>).transpose().map_err(invalid)?;
        if !self.0.config.cluster_roles.compute {
            return Err(invalid("the first node's cluster.roles must include \"compute\" and \"drive\""));
        }
        let owners = request.owners.as_deref().map(str::parse::<OwnerCount>).transpose().map_err(invalid)?;
        let owners = owners.map(|count| (COUNT_DOCUMENT, control::snapshot::encode(&count)));
        let applicant = self.applicant(request.address, request.domain, ELSEWHERE)?;
        let (shape, tables) = ((request.nodes.unwrap_or(DEFAULT_NODES), scheme), self.settings()?);
        // Tokens name the authority and the filesystems, which formatting would replace.
        if self.check_empty().await.is_err() || self.has_resized() || self.0.has_tokens() {
            self.0.node.require(Feature::FoundingInPlace)?;
            let (files, documents) = (self.table_names(), owners.into_iter().collect());
            let founding = Founding { applicant: applicant.clone(), shape, files, documents };
            return Ok((applicant, self.found(standalone, founding, owner).await?));
        }
        self.check_unmounted().await?;
        let mut documents: Vec<(&str, Bytes)> = owners.into_iter().collect();
        documents.extend(tables.iter().map(|(name, content)| (name.as_str(), content.clone())));
        standalone.close_port().await;
        let enrolment =
            join::create(&applicant, shape, documents, &SystemRandom).await.map_err(control_error)?;
        Ok((applicant, Outcome::Format(Box::new(enrolment))))
    }

    /// Ends the tenure, makes the node the first of its cluster, and waits for the next tenure.
    async fn found(
        self,
        standalone: &Standalone,
        founding: Founding,
        owner: &mut Owner,
    ) -> Result<Outcome, ControlError> {
        let Context { config, node, serving, .. } = &**self.0;
        // While the tenure lasts, a failure loses nothing.
        let flushed = self.serving()?.files.write_back().flush_all().await;
        flushed.map_err(|error| conflict(format!("cannot store buffered writes: {error}")))?;
        standalone.close_port().await;
        let listener = standalone.prepare(&founding).await.map_err(control_error)?;
        let founded = match owner.stop().await.unwrap_or_else(|error| Some(Err(error.to_string()))) {
            Some(Err(why)) => {
                Err(ControlError::new(ErrorKind::Failed, format!("cannot store buffered writes: {why}")))
            }
            _ => standalone.found(founding, listener).await.map_err(control_error),
        };
        let outcome = if node.is_standalone() {
            founded.map(|()| Outcome::Refused)
        } else {
            if let Err(error) = founded {
                tracing::error!(%error, "the cluster was created, but its metadata replica is not open yet");
            }
            let tasks = super::follow_cluster(config, node).inspect_err(|error| {
                tracing::error!(%error, "mounts on this machine cannot connect until plexusd restarts");
            });
            Ok(Outcome::Founded(tasks.unwrap_or_default()))
        };
        *owner = owner::start(self.0);
        drop(tokio::time::timeout(super::STOP_TIMEOUT, serving.subscribe().wait_for(Option::is_some)).await);
        outcome
    }

    async fn join(
        self,
        standalone: &Standalone,
        request: JoinCluster,
    ) -> Result<(Applicant, Outcome), ControlError> {
        let token: JoinToken = request.token.parse().map_err(invalid)?;
        let first = token.addresses.first().copied().unwrap_or(ELSEWHERE);
        let applicant = self.applicant(request.address, request.domain, first)?;
        self.check_unmounted().await?;
        self.check_empty().await?;
        if crypto::cluster_key::get().is_some() {
            return Err(conflict(
                "this node has an encryption key of its own; join with an empty data directory",
            ));
        }
        if self.has_resized() {
            return Err(conflict("a drive of this node was removed; join with an empty data directory"));
        }
        let own = self.settings()?;
        standalone.close_port().await;
        let enrolment = join::join(applicant.clone(), &token).await.map_err(control_error)?;
        for (name, _) in own {
            tracing::warn!("the cluster's {name} replace this node's");
        }
        Ok((applicant, Outcome::Format(Box::new(enrolment))))
    }

    /// Whether a bay has been given up, so that the drives cannot simply be formatted again.
    fn has_resized(self) -> bool {
        let current = self.0.node.drive_manager().ok().map(|drives| drives.current());
        current.is_none_or(|current| current.bays.len() != usize::from(current.layout.bays()))
    }

    fn serving(self) -> Result<Arc<Serving>, ControlError> {
        self.0.serving.borrow().clone().ok_or_else(|| conflict("this node serves no files now; try again"))
    }

    async fn check_unmounted(self) -> Result<(), ControlError> {
        let serving = self.serving()?;
        let filesystems =
            serving.files.filesystems().await.map_err(|error| admin::errors::failed("filesystems", error))?;
        if filesystems.iter().any(|(_, fs)| serving.shared.mounts_of(*fs) > 0) {
            return Err(conflict("this node is mounted: unmount it first"));
        }
        Ok(())
    }

    /// Checks that the default filesystem is the only one, and has neither files nor snapshots.
    pub(super) async fn check_empty(self) -> Result<(), ControlError> {
        let files = self.serving()?.files.clone();
        let failed = |error| admin::errors::failed("filesystems", error);
        let ctx = Ctx::new(Cred::root());
        let name = DEFAULT_FILESYSTEM.to_owned();
        let dir = files.filesystem(&ctx, vfs::Filesystem { name }).await.map_err(failed)?.root;
        let first = files.readdir(&ctx, ReadDir { dir, after: Cookie::START, limit: 1, attrs: false }).await;
        if first.map_err(failed)?.entries.is_empty()
            && files.snapshots().list(dir.fs).snapshots.is_empty()
            && files.filesystems().await.map_err(failed)?.len() == 1
        {
            return Ok(());
        }
        Err(ControlError::new(
            ErrorKind::Conflict,
            "this node holds files or filesystems, or has snapshots, and joining a cluster formats its drives: delete them, or use an empty data directory",
        ))
    }

    fn table_names(self) -> Vec<String> {
        let tables = settings::HEAD_TABLES.into_iter().chain(settings::MANAGEMENT_TABLES);
        let names = tables.chain([crypto::cluster_key::ENVELOPE_FILE, settings::store_marks::TABLE]);
        let names = names.chain([operations::IMPORTS_TABLE]);
        names.map(str::to_owned).chain(storage::tables_in(&self.0.config.data)).collect()
    }

    /// The settings files that exist.
    fn settings(self) -> Result<Vec<(String, Bytes)>, ControlError> {
        let read = |name: String| match std::fs::read(self.0.config.data.join(&name)) {
            Ok(content) => Some(Ok((name, Bytes::from(content)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                Some(Err(ControlError::new(ErrorKind::Failed, format!("cannot read {name}: {error}"))))
            }
        };
        let all: Vec<(String, Bytes)> =
            self.table_names().into_iter().filter_map(read).collect::<Result<_, _>>()?;
        storage::check_sizes(all.iter().map(|(name, content)| (name.as_str(), content.len())))?;
        Ok(all)
    }

    /// Without an address, this node takes the configured one, or the one from which it reaches `peer`.
    fn applicant(
        self,
        address: Option<String>,
        label: Option<String>,
        peer: SocketAddr,
    ) -> Result<Applicant, ControlError> {
        let address = match (address, self.0.config.cluster_listen) {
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
        let current = self.0.node.drive_manager().map_err(control_error)?.current();
        let smallest = current.bays.iter().map(|bay| bay.size).filter(|size| *size > 0).min();
        let drive_bytes = smallest.unwrap_or(self.0.config.drive_size.0);
        let bays = if self.0.config.cluster_roles.drive { current.layout.bays() } else { 0 };
        Ok(Applicant { address, label, bays, drive_bytes })
    }
}

fn report(id: u32, applicant: Applicant) -> NodeReport {
    NodeReport {
        id,
        address: applicant.address.ip().to_string(),
        port: Some(applicant.address.port()),
        state: NodeState::Up,
        domain: applicant.label,
        owner: false,
        shards: 0,
        voter: false,
        maintenance_until: None,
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
