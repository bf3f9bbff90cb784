//! Clients meet present nodes, and servers that have the authority's key but only older anchors.

use super::*;
use crate::{
    Access, Address, Client, Credentials, FabricError, Handler, Identity, Limits, Peer, Port, Query,
    Registration,
};
use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa};
use std::net::SocketAddr;
use tokio::net::TcpListener;

#[derive(Serialize, Deserialize)]
struct Ping;

impl Query for Ping {}

impl Handler<Ping, ()> for Ping {
    async fn handle(&self, _: &Peer, _: Ping, _: Bytes) -> ((), Bytes) {
        ((), Bytes::new())
    }
}

struct Cluster(CertifiedIssuer<'static, rcgen::KeyPair>);

struct Server {
    identity: Identity,
    address: SocketAddr,
    _service: Registration,
}

fn seeds(newest: u8) -> BTreeMap<u32, [u8; 32]> {
    (1..=newest).map(|generation| (u32::from(generation), [generation; 32])).collect()
}

impl Cluster {
    fn new() -> Cluster {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        Cluster(CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap())
    }

    fn credentials(&self) -> Credentials {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![crate::node_name(1)]).unwrap();
        let certificate = params.signed_by(&key, &*self.0).unwrap().der().to_vec();
        Credentials { authority: self.0.der().to_vec(), certificate, key: key.serialize_der() }
    }

    async fn serve(&self, seeds: BTreeMap<u32, [u8; 32]>) -> Server {
        let identity = Identity::new(&self.credentials()).unwrap();
        identity.set_anchor_keys(seeds);
        let port = Port::new(identity.clone(), Arc::new(|_| true));
        let service =
            port.register::<Ping, (), Ping>("ping", Access::Anyone, Arc::new(Ping), Limits::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { port.serve(listener, std::future::pending()).await });
        Server { identity, address, _service: service }
    }

    async fn connect(&self, server: &Server, trust: &Trust) -> Result<Client<Ping, ()>, FabricError> {
        let (address, fingerprint) = (server.address, crate::fingerprint(self.0.der()));
        Address::Pinned { address, fingerprint, trust: trust.clone() }
            .connect("ping", Limits::default())
            .await
    }
}

#[tokio::test]
async fn a_client_that_has_met_the_cluster_refuses_the_keys_of_a_discarded_drive() {
    let cluster = Cluster::new();
    let (present, discarded) = (cluster.serve(seeds(200)).await, cluster.serve(seeds(1)).await);
    // This client has been off for 199 revocations.
    let trust = Trust::new(discarded.identity.newest_anchor());
    cluster.connect(&present, &trust).await.unwrap();
    assert_eq!(trust.anchor(), present.identity.newest_anchor());

    let (without, guessing) = (cluster.serve(seeds(0)).await, cluster.serve([(200, [9; 32])].into()).await);
    for server in [&discarded, &without, &guessing] {
        assert!(matches!(cluster.connect(server, &trust).await, Err(FabricError::Certificate(_))));
    }
    // A node that was off is accepted once it has the documents, also with a new key.
    discarded.identity.replace(&cluster.credentials()).unwrap();
    discarded.identity.set_anchor_keys(seeds(200));
    cluster.connect(&discarded, &trust).await.unwrap();
    cluster.connect(&without, &Trust::default()).await.unwrap();
}

#[tokio::test]
async fn an_open_connection_brings_the_newest_anchor() {
    let cluster = Cluster::new();
    let server = cluster.serve(seeds(0)).await;
    let (saved, mut received) = tokio::sync::mpsc::channel(1);
    let trust = Trust::default().saving(move |anchor| saved.blocking_send(anchor).unwrap());
    let _client = cluster.connect(&server, &trust).await.unwrap();
    server.identity.set_anchor_keys(seeds(2));
    let anchor = tokio::time::timeout(Duration::from_secs(60), received.recv()).await.unwrap();
    assert_eq!(anchor, server.identity.newest_anchor());
}

#[test]
fn a_proof_is_frozen_and_holds_for_one_key() {
    let (cluster, keys) = (Cluster::new(), AnchorKeys::default());
    keys.replace(seeds(1));
    let (anchor, own) = (keys.newest(), cluster.credentials().certificate);
    assert_eq!(request(anchor), b"plexus-anchor/1:\0\0\0\x01");
    let proof = keys.prove(1, &own).unwrap();
    assert_eq!(proof[..34], [&[1_u8][..], &anchor.unwrap().key[..], &[64_u8][..]].concat());
    let proves = |certificate: Vec<u8>| {
        Trust::new(anchor).verify(anchor, &[certificate, Vec::new(), proof.clone()].map(CertificateDer::from))
    };
    assert!(proves(own) && !proves(cluster.credentials().certificate));
}
