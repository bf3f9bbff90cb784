//! The limits of direct I/O's grants, as a mount with a token meets them on a cluster of real daemons.

use crate::cluster::fixture::options;
use admin::{FsckReport, Health};
use bytes::Bytes;
use client::{Address, ClientOptions, TokenAccess, VfsClient};
use control::tokens::MountToken;
use direct::wire::{self, ChunkCall, ChunkReply, Refusal};
use direct::{DirectClient, DirectError, Terms};
use drive::DriveError;
use drive::chunk::block_crcs;
use fabric::{Client, Trust};
use harness::Cluster;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use types::{ByteRange, Cred, FileId, FsError, Mode, Name, SetAttr};
use vfs::*;

const MIB: u64 = 1 << 20;
const RANGE: ByteRange = ByteRange { offset: 0, end: MIB };
const TIMEOUT: Duration = Duration::from_secs(120);

/// A mount with a token, which takes each step of direct I/O by itself.
struct Mount {
    vfs: VfsClient,
    drives: DirectClient,
    ctx: Ctx,
    root: FileId,
    fingerprint: [u8; 32],
}

/// Repeats `attempt` until it yields a value.
async fn until<T>(what: &str, attempt: impl AsyncFn() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn content(seed: u8) -> Bytes {
    (0..MIB).map(|at| (at % 251) as u8 ^ seed).collect()
}

impl Mount {
    async fn new(cluster: &Cluster, session: u128, flags: &[&str]) -> Mount {
        let name = format!("token-{session}");
        let create = ["mount-token", "create", &name, "--filesystem", "default"];
        let token = cluster.plexus(1, &[&create, flags].concat()).unwrap();
        let MountToken { fingerprint, secret, .. } = token.trim().parse().unwrap();
        let seeds: Vec<_> = (1..=3).map(|node| cluster.cluster_address(node)).collect();
        let guest = fabric::Address::Pinned { address: seeds[0], fingerprint, trust: Trust::default() };
        let access = TokenAccess::discover(seeds, fingerprint, secret).await.unwrap();
        let vfs = VfsClient::connect(Address::Token(access), ClientOptions::new(session)).await.unwrap();
        vfs.listen(|_| async {});
        let ctx = Ctx { client: ClientId(session), ..Ctx::new(Cred::root()) };
        let root = vfs.filesystem(&ctx, Filesystem { name: "default".into() }).await.unwrap().root;
        Mount {
            vfs,
            drives: DirectClient::new(Box::new(move || vec![guest.clone()])),
            ctx,
            root,
            fingerprint,
        }
    }

    async fn create(&self, name: &str) -> FileId {
        let (dir, name, set) = (self.root, Name::new(name.to_owned()).unwrap(), SetAttr::default());
        let request = Mknod { dir, name, kind: NodeKind::File, mode: Mode(0o644), set };
        self.vfs.mknod(&self.ctx, request).await.unwrap().attr.file
    }

    async fn grant(&self, file: FileId, range: ByteRange) -> FsResult<GrantWriteReply> {
        self.vfs.grant_write(&self.ctx, GrantWrite { file, open: None, range }).await
    }

    /// Stores a stripe, and returns its grant and the request that would commit it.
    async fn store(&self, file: FileId, data: &Bytes) -> (StripeGrant, WriteDirect) {
        until("a stored stripe", async || {
            let GrantWriteReply { id, stripes } = self.grant(file, RANGE).await.ok()?;
            let receipts = self.drives.write(&stripes, data.clone().into()).await.ok()?;
            Some((stripes[0].clone(), WriteDirect { file, open: None, range: RANGE, id, receipts }))
        })
        .await
    }

    async fn commit(&self, request: WriteDirect) -> FsResult<()> {
        self.vfs.write_direct(&self.ctx, request).await.map(drop)
    }

    async fn layout(&self, file: FileId) -> Option<Layout> {
        let request = ReadLayout { file, open: None, offset: 0, length: MIB as u32, unshared_only: false };
        match self.vfs.read_layout(&self.ctx, request).await.unwrap() {
            ReadLayoutReply::Layout(layout) => Some(layout),
            ReadLayoutReply::Data(_) => None,
        }
    }

    async fn read(&self, file: FileId) -> Bytes {
        self.vfs.read(&self.ctx, Read { file, open: None, offset: 0, length: MIB as u32 }).await.unwrap().data
    }

    /// Sends `call` to the node that has chunk `index` of a granted stripe.
    async fn call(&self, grant: &StripeGrant, index: usize, call: ChunkCall, data: Bytes) -> ChunkReply {
        let address = Terms::of(grant).unwrap().targets[index].unwrap().address;
        let node =
            fabric::Address::Pinned { address, fingerprint: self.fingerprint, trust: Trust::default() };
        let client: Client<ChunkCall, ChunkReply> =
            node.connect(wire::SERVICE, wire::limits()).await.unwrap();
        client.call(call, data, None).await.unwrap().0
    }

    /// Sends `bytes` ones as chunk `index` to the node of chunk 0.
    async fn write_chunk(&self, grant: &StripeGrant, index: u8, bytes: u64) -> ChunkReply {
        let data = Bytes::from(vec![1; bytes as usize]);
        let crcs = block_crcs(Terms::of(grant).unwrap().place.key(index.into()).chunk, 0, &data);
        self.call(grant, 0, ChunkCall::Write { grant: grant.clone(), index, crcs }, data).await
    }

    /// Asks the node of chunk 0 of `at` for a block of chunk `index` of `grant`.
    async fn read_chunk(&self, at: &StripeGrant, grant: StripeGrant, index: u8) -> ChunkReply {
        self.call(at, 0, ChunkCall::Read { grant, index, first: 0, count: 1 }, Bytes::new()).await
    }
}

#[test]
#[ignore = "run by the long run direct-io"]
fn a_grant_allows_one_write_of_its_own_chunks_for_a_limited_time() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(scratch.path(), &options("")).unwrap();
    let runtime = Runtime::new().unwrap();
    let mount = runtime.block_on(Mount::new(&cluster, 1, &["--no-root-squash", "--direct-writes"]));
    let (file, old) = runtime.block_on(async {
        let (file, other) = (mount.create("file").await, mount.create("other").await);
        limits_of_writes(&mount, file, other).await;
        limits_of_reads(&mount, file, other).await;
        limits_of_tokens(&mount, &Mount::new(&cluster, 2, &["--read-only"]).await, file).await;
        let plain = Mount::new(&cluster, 3, &["--no-root-squash"]).await;
        assert_eq!(plain.grant(plain.create("plain").await, RANGE).await, Err(FsError::NotSupported));
        expiry(&mount, file).await;
        wait_for_one_stripe(&cluster);
        (file, mount.store(file, &content(9)).await.1)
    });
    // The owner has freed the expired stripes. Its successor must free this one.
    let owner = cluster.owner().unwrap();
    cluster.kill(owner).unwrap();
    cluster.restart(owner).unwrap();
    runtime.block_on(async {
        assert_eq!(mount.commit(old).await, Err(FsError::NotSupported));
        assert!(mount.read(file).await == content(1));
    });
    cluster.wait_status(1, |status| status.health == Health::Healthy).unwrap();
    wait_for_one_stripe(&cluster);
    runtime.block_on(async { drop(mount) });
}

fn wait_for_one_stripe(cluster: &Cluster) {
    let is_clean = |report: &FsckReport| report.damage.is_empty() && report.chunks == 3;
    cluster.wait_for("no leftovers", || cluster.json(1, &["fsck"]).ok().filter(is_clean)).unwrap();
}

async fn limits_of_writes(mount: &Mount, file: FileId, other: FileId) {
    for range in [ByteRange::new(0, 4096), ByteRange::new(0, 17 * MIB), ByteRange { offset: MIB, end: 0 }] {
        assert_eq!(mount.grant(file, range).await, Err(FsError::Invalid));
    }
    assert_eq!(mount.grant(mount.root, RANGE).await, Err(FsError::IsDirectory));
    let (_, foreign) = mount.store(other, &content(2)).await;
    let (grant, commit) = mount.store(file, &content(1)).await;
    let chunk = u64::from(Terms::of(&grant).unwrap().place.chunk_length());
    let outside = ChunkReply::Refused(Refusal::Scope);
    assert_eq!(mount.write_chunk(&grant, 0, chunk).await, ChunkReply::Refused(Refusal::Used));
    assert_eq!(mount.write_chunk(&grant, 0, chunk + 4096).await, outside);
    assert_eq!(mount.write_chunk(&grant, 3, chunk).await, outside);
    assert_eq!(
        mount.write_chunk(&grant, 1, chunk).await,
        ChunkReply::Failed(DriveError::Closed),
        "another node's"
    );
    assert_eq!(mount.read_chunk(&grant, grant.clone(), 0).await, outside);

    let mut reordered = commit.receipts.clone();
    reordered.swap(0, 1);
    let faster = commit.receipts.iter().map(|it| ChunkReceipt { took_us: 0, ..*it }).collect();
    for receipts in [Vec::new(), faster, commit.receipts[..2].to_vec(), reordered, foreign.receipts] {
        assert_eq!(mount.commit(WriteDirect { receipts, ..commit.clone() }).await, Err(FsError::Invalid));
    }
    let elsewhere = WriteDirect { range: ByteRange::new(MIB, MIB), ..commit.clone() };
    for wrong in [elsewhere, WriteDirect { file: other, ..commit.clone() }] {
        assert_eq!(mount.commit(wrong).await, Err(FsError::NotSupported));
    }
    assert!(mount.read(file).await.is_empty());
    mount.commit(commit.clone()).await.unwrap();
    assert_eq!(mount.commit(commit).await, Err(FsError::NotSupported));
    assert!(mount.read(file).await == content(1));
}

async fn limits_of_reads(mount: &Mount, file: FileId, other: FileId) {
    let layout = until("a layout", async || mount.layout(file).await).await;
    let grant = &layout.runs[0].grant;
    assert!(matches!(mount.read_chunk(grant, grant.clone(), 0).await, ChunkReply::Blocks(_)));
    assert_eq!(mount.read_chunk(grant, grant.clone(), 3).await, ChunkReply::Refused(Refusal::Scope));
    assert_eq!(mount.write_chunk(grant, 0, MIB / 2).await, ChunkReply::Refused(Refusal::Scope));
    let mut body = grant.body.to_vec();
    // The stripe's ID comes first.
    body[0] ^= 1;
    for changed in
        [StripeGrant { body: body.into(), ..grant.clone() }, StripeGrant { mac: [0; 32], ..grant.clone() }]
    {
        assert_eq!(mount.read_chunk(grant, changed, 0).await, ChunkReply::Refused(Refusal::Signature));
    }

    let (from_open, to_open, length) = (None, None, MIB / 2);
    let clone =
        CloneRange { from: file, from_open, from_offset: 0, to: other, to_open, to_offset: 0, length };
    mount.vfs.clone_range(&mount.ctx, clone).await.unwrap();
    assert_eq!(mount.layout(other).await, None, "the rest of the stripe is not in this file");
    assert!(mount.read(other).await == content(1).slice(..length as usize));
}

async fn limits_of_tokens(mount: &Mount, reader: &Mount, file: FileId) {
    let lookup = Lookup { dir: reader.root, name: Name::new("file".to_owned()).unwrap() };
    let seen = reader.vfs.lookup(&reader.ctx, lookup).await.unwrap().attr.file;
    assert_eq!(reader.grant(seen, RANGE).await, Err(FsError::ReadOnly));
    until("a reader's layout", async || reader.layout(seen).await).await;

    let stranger = Ctx { cred: Cred::user(7, 7), ..mount.ctx.clone() };
    let write = GrantWrite { file, open: None, range: RANGE };
    assert_eq!(mount.vfs.grant_write(&stranger, write).await, Err(FsError::AccessDenied));
    let (_, commit) = mount.store(file, &content(3)).await;
    assert_eq!(mount.vfs.write_direct(&stranger, commit).await, Err(FsError::AccessDenied));
    let set = SetAttr { mode: Some(Mode(0o600)), ..SetAttr::default() };
    mount.vfs.setattr(&mount.ctx, SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap();
    let read = ReadLayout { file: seen, open: None, offset: 0, length: MIB as u32, unshared_only: false };
    assert_eq!(reader.vfs.read_layout(&reader.ctx, read).await, Err(FsError::AccessDenied));
}

async fn expiry(mount: &Mount, file: FileId) {
    let layout = until("a layout", async || mount.layout(file).await).await;
    let (grant, commit) = mount.store(file, &content(4)).await;
    let is_expired = |error: &DirectError| matches!(error, DirectError::Refused(Refusal::Expired));
    until("the end of a layout", async || mount.drives.read(&layout).await.err().filter(is_expired)).await;
    let stripes = [grant];
    until("the end of a grant", async || {
        mount.drives.write(&stripes, content(4).into()).await.err().filter(is_expired)
    })
    .await;
    // Without receipts, the request shows whether the owner still has the grant, and commits nothing.
    let probe = WriteDirect { receipts: Vec::new(), ..commit.clone() };
    until("the owner", async || {
        (mount.commit(probe.clone()).await == Err(FsError::NotSupported)).then_some(())
    })
    .await;
    assert_eq!(mount.commit(commit).await, Err(FsError::NotSupported));
}
