//! pNFS: what a layout allows, when it ends, and when a client gets none. NFSv3 is off in all these tests.

mod guards;
mod planted;

use crate::local::nfs::client::*;
use crate::local::nfs::delegations::callable;
use bytes::Bytes;
use env::{SeededRandom, SystemClock};
use frontend::{Frontend, Options};
use nfs::{DataServer, DataServers, ExportTable, NfsConfig};
use nfs_wire::layout::*;
use nfs_wire::*;
use serve::{ClientPorts, Export, ExportAccess, Security};
use server::Coherent;
use sim::parts::{Life, MemoryShards, MemoryStripes};
use sim::weather::Weather;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use xdr::record::FragmentHeader;
use xdr::rpc::{AuthSys, Call, Credential, ReplyStatus};
use xdr::{Decode, Decoder, Encode, Encoder, List, Opaque};

/// Share access, without a delegation.
const READ: u32 = 0x401;
const WRITE: u32 = 0x402;
const BOTH: u32 = 0x403;
const BOTH_DELEGATED: u32 = 3;
const DENY_WRITE: u32 = 2;

#[derive(Default)]
struct Servers {
    up: Mutex<Vec<DataServer>>,
    are_far: AtomicBool,
}

impl DataServers for Servers {
    fn key(&self) -> Option<[u8; 16]> {
        Some([7; 16])
    }

    fn are_near(&self, _: IpAddr, _: SocketAddr) -> bool {
        !self.are_far.load(Ordering::Relaxed)
    }

    fn list(&self, _: SocketAddr) -> Vec<DataServer> {
        self.up.lock().unwrap().clone()
    }
}

/// Two servers of the same files. Any server takes any layout, so the tests send all data to the second.
struct Site {
    servers: Arc<Servers>,
    metadata: Running,
    data: Running,
    _storage: MemoryShards,
}

/// A segment of a layout.
#[derive(PartialEq, Debug)]
struct Granted {
    stateid: Stateid,
    device: DeviceId,
    handle: Bytes,
}

impl Site {
    async fn start(has_planted_bug: bool) -> Site {
        let (storage, life) = (MemoryShards::new(2, &Weather::default()).unwrap(), Life::default());
        let (clock, random) = (Arc::new(SystemClock::new()), SeededRandom::new(1));
        let shards = storage.open(&life, 1, clock.clone(), &random).await.unwrap();
        let stripes = MemoryStripes::new(1 << 20).in_life(&life);
        let owner = Frontend::start(shards, stripes, Options::default(), clock, &random).await.unwrap();
        owner.make_filesystem("default", &random).await.unwrap();
        let files = Arc::new(Coherent::new(Arc::new(owner), Instant::now() - Duration::from_secs(5)));
        let servers = Arc::new(Servers::default());
        let listed: Arc<dyn DataServers> = servers.clone();
        let lease = Duration::from_secs(3600);
        let of = |instance| NfsConfig { data_servers: Some(listed.clone()), lease, ..config(instance) };
        let metadata = start(&files, of(1)).await;
        let data = match has_planted_bug {
            true => start(&Arc::new(planted::StatelessWrites(files)), of(2)).await,
            false => start(&files, of(2)).await,
        };
        let both = [metadata.address, data.address].map(|address| DataServer { address, generation: 0 });
        servers.up.lock().unwrap().extend(both);
        Site { servers, metadata, data, _storage: storage }
    }

    fn report_restarts(&self) {
        self.servers.up.lock().unwrap().iter_mut().for_each(|server| server.generation += 1);
    }

    async fn client(&self, owner: &'static str) -> Client {
        recent_linux(&self.metadata, owner).await
    }

    /// Calls the data server as root. `None` if the call is refused or fails.
    async fn call<R: Decode>(&self, args: v3::Args) -> Option<R> {
        static XID: AtomicU32 = AtomicU32::new(0);
        let sys = AuthSys { stamp: 0, machine: Opaque::default(), uid: 0, gid: 0, gids: List::default() };
        let (xid, procedure) = (XID.fetch_add(1, Ordering::Relaxed), args.procedure());
        let mut record = Encoder::new();
        Call { xid, program: PROGRAM, version: v3::VERSION, procedure, credential: Credential::Sys(sys) }
            .encode(&mut record);
        args.encode(&mut record);
        let mut connection = Client::connect(self.data.address).await;
        connection.send(&FragmentHeader::whole(record.len()).unwrap()).await;
        connection.send(&record.into_bytes()).await;
        let mut reply = Decoder::new(connection.receive().await.unwrap());
        let is_accepted = ReplyStatus::decode_success(&mut reply) == Ok((xid, true));
        (is_accepted && (procedure == 0 || reply.u32() == Ok(0))).then(|| R::decode(&mut reply).unwrap())
    }

    async fn write(&self, handle: &Bytes) -> Option<v3::WriteOk> {
        let (file, data) = (Opaque(handle.clone()), Opaque(Bytes::from_static(b"data")));
        self.call(v3::Args::Write(v3::WriteArgs {
            file,
            offset: 0,
            count: 4,
            stable: StableHow::Unstable,
            data,
        }))
        .await
    }

    async fn read(&self, handle: &Bytes) -> Option<v3::ReadOk> {
        self.call(v3::Args::Read(range(handle))).await
    }
}

async fn recent_linux(server: &Running, owner: &'static str) -> Client {
    let mut client = callable(server, owner).await;
    let probe = getattr(&[attr::SUPPORTED_ATTRS, attr::OPEN_ARGUMENTS]);
    assert!(client.run(vec![Args::Putrootfh(()), probe]).await[1].is_ok());
    client
}

fn range(handle: &Bytes) -> v3::RangeArgs {
    v3::RangeArgs { file: Opaque(handle.clone()), offset: 0, count: 9 }
}

/// Opens the file `f`.
async fn open(client: &mut Client, access: u32, deny: u32) -> Result<OpenOk, Status> {
    let Reply::Open(opened) = client.at(&[], vec![Args::Open(open_args("f", "o", access, deny))]).await?
    else {
        panic!()
    };
    Ok(opened)
}

async fn on_file(client: &mut Client, args: Args) -> Outcome {
    client.at(&["f"], vec![args]).await
}

fn layoutget(stateid: Stateid, iomode: u32) -> LayoutgetArgs {
    let (kind, length) = (FLEX_FILES, u64::MAX);
    LayoutgetArgs {
        signal_available: false,
        kind,
        iomode,
        offset: 0,
        length,
        minlength: 1,
        stateid,
        maxcount: 4096,
    }
}

async fn get(client: &mut Client, stateid: Stateid, iomode: u32) -> Result<Granted, Status> {
    let Reply::Layoutget(got) = on_file(client, Args::Layoutget(layoutget(stateid, iomode))).await? else {
        panic!()
    };
    let flex = FlexLayout::decode(&mut Decoder::new(got.layouts[0].content.body.0.clone())).unwrap();
    let server = &flex.mirrors[0][0];
    Ok(Granted { stateid: got.stateid, device: server.device, handle: server.handles[0].0.clone() })
}

fn layoutreturn(granted: &Granted, error: Option<Status>) -> Args {
    let Granted { stateid, device, .. } = *granted;
    let errors =
        Vec::from_iter(error.map(|status| DeviceError { device, status: status.number(), opnum: 38 }));
    let reports: ErrorReports =
        List(vec![LayouterrorArgs { offset: 0, length: 4, stateid, errors: List(errors) }]);
    let mut body = Encoder::new();
    reports.encode(&mut body);
    body.count(0);
    let file = ReturnedFile { offset: 0, length: u64::MAX, stateid, body: Opaque(body.into_bytes()) };
    Args::Layoutreturn(LayoutreturnArgs {
        reclaim: false,
        kind: FLEX_FILES,
        iomode: IOMODE_ANY,
        returned: Returned::File(file),
    })
}

fn close(stateid: Stateid) -> Args {
    Args::Close(CloseArgs { seqid: 0, stateid })
}

/// A client with an open of `f` and a layout for writing.
async fn writer(site: &Site) -> (Client, Stateid, Granted) {
    let mut client = site.client("writer").await;
    let opened = open(&mut client, BOTH, 0).await.unwrap().stateid;
    let granted = get(&mut client, opened, IOMODE_RW).await.unwrap();
    assert!(site.write(&granted.handle).await.is_some());
    (client, opened, granted)
}

#[tokio::test]
async fn layouts_name_each_server_in_turn_and_allow_only_their_own_io() {
    let site = Site::start(false).await;
    let (mut client, opened, writing) = writer(&site).await;
    let reading = get(&mut client, writing.stateid, IOMODE_READ).await.unwrap();
    let mut ports = Vec::new();
    for device in [writing.device, reading.device] {
        let args = GetdeviceinfoArgs { device, kind: FLEX_FILES, maxcount: 4096, notify: Bitmap::default() };
        let Ok(Reply::Getdeviceinfo(info)) = on_file(&mut client, Args::Getdeviceinfo(args)).await else {
            panic!()
        };
        let flex = FlexDevice::decode(&mut Decoder::new(info.address.body.0)).unwrap();
        ports.extend(rpcbind::port_of(&flex.addresses[0].addr));
    }
    assert!(ports.contains(&site.metadata.address.port()) && ports.contains(&site.data.address.port()));

    assert!(site.call::<()>(v3::Args::Null(())).await.is_some());
    let written = site.write(&writing.handle).await.unwrap();
    let committed: v3::CommitOk = site.call(v3::Args::Commit(range(&writing.handle))).await.unwrap();
    assert_eq!(written.verifier, committed.verifier);
    assert_eq!(&site.read(&reading.handle).await.unwrap().data[..], b"data");
    let Ok(Reply::Read(got)) = on_file(&mut client, read(opened, 0, 9)).await else { panic!() };
    assert_eq!(&got.data[..], b"data");

    assert_eq!((site.write(&reading.handle).await, site.read(&writing.handle).await), (None, None));
    assert_eq!(site.call::<()>(v3::Args::Getattr(Opaque(reading.handle.clone()))).await, None);
    let Ok(Reply::Getfh(plain)) = on_file(&mut client, Args::Getfh(())).await else { panic!() };
    assert_eq!(site.read(&plain.object.0).await, None);
    let mut unsigned = reading.handle.to_vec();
    *unsigned.last_mut().unwrap() ^= 1;
    assert_eq!(site.read(&Bytes::from(unsigned)).await, None);
}

#[tokio::test]
async fn a_client_that_may_drop_failed_writes_gets_layouts_only_for_reading() {
    let site = Site::start(false).await;
    let mut client = callable(&site.metadata, "older Linux").await;
    let opened = open(&mut client, BOTH, 0).await.unwrap().stateid;
    assert_eq!(get(&mut client, opened, IOMODE_RW).await, Err(Status::LayoutUnavailable));
    get(&mut client, opened, IOMODE_READ).await.unwrap();
}

const ENDINGS: [&str; 8] =
    ["return", "new layout", "forgotten", "write", "downgrade", "close", "expiry", "reboot"];

/// The ways of ending a layout after which a late write through it still takes effect.
async fn endings_without_a_fence(has_planted_bug: bool) -> Vec<&'static str> {
    let mut unfenced = Vec::new();
    for ending in ENDINGS {
        let site = Site::start(has_planted_bug).await;
        let (mut client, stateid, granted) = writer(&site).await;
        let downgrade = OpenDowngradeArgs { stateid, seqid: 0, share_access: 1, share_deny: 0 };
        let server = &site.metadata.server;
        let has_ended = match ending {
            "return" => on_file(&mut client, layoutreturn(&granted, None)).await.is_ok(),
            "new layout" => get(&mut client, granted.stateid, IOMODE_RW).await.is_ok(),
            "forgotten" => get(&mut client, stateid, IOMODE_RW).await.is_ok(),
            "write" => on_file(&mut client, write(stateid, 0, b"next")).await.is_ok(),
            "downgrade" => on_file(&mut client, Args::OpenDowngrade(downgrade)).await.is_ok(),
            "close" => on_file(&mut client, close(stateid)).await.is_ok(),
            "expiry" => server.close_client(server.clients()[0].id).await,
            _ => {
                client.introduce("writer", 2).await;
                true
            }
        };
        assert!(has_ended, "{ending}");
        if site.write(&granted.handle).await.is_some() {
            unfenced.push(ending);
        }
    }
    unfenced
}

#[tokio::test]
async fn no_write_takes_effect_after_its_layout_has_ended() {
    assert_eq!(endings_without_a_fence(false).await, Vec::<&str>::new());
}

#[tokio::test]
async fn a_data_server_that_ignores_the_open_is_found() {
    assert_eq!(endings_without_a_fence(true).await, ENDINGS);
}

#[tokio::test]
async fn parallel_requests_share_a_segment() {
    let site = Site::start(false).await;
    let (mut client, _, first) = writer(&site).await;
    let one = get(&mut client, first.stateid, IOMODE_RW).await.unwrap();
    let other = get(&mut client, first.stateid, IOMODE_RW).await.unwrap();
    assert_eq!((&one.handle, other.stateid.seqid), (&other.handle, 3));
    assert!(site.write(&one.handle).await.is_some());
    assert_eq!(on_file(&mut client, layoutreturn(&one, None)).await, Err(Status::OldStateId));
}

#[tokio::test]
async fn a_data_server_applies_the_rules_of_the_export() {
    let site = Site::start(false).await;
    let (_client, _, granted) = writer(&site).await;
    for rules in [
        Export { access: ExportAccess::ReadOnly, ..export("/default") },
        Export { clients: Vec::new(), ..export("/default") },
        Export { ports: ClientPorts::Privileged, ..export("/default") },
        Export { security: vec![Security::Krb5p], ..export("/default") },
        export("/other"),
    ] {
        site.data.server.set_exports(ExportTable::new(vec![rules]).unwrap());
        assert_eq!(site.write(&granted.handle).await, None);
    }
    site.data.server.set_exports(config(0).exports);
    assert!(site.write(&granted.handle).await.is_some());

    // A client that has lost the export loses the layout, whatever a data server knows.
    site.metadata.server.set_exports(ExportTable::default());
    let fenced = async {
        while site.write(&granted.handle).await.is_some() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), fenced).await.unwrap();
}

#[tokio::test]
async fn a_layout_needs_an_open_that_the_acl_has_allowed() {
    let site = Site::start(false).await;
    let mut owner = site.client("owner").await;
    open(&mut owner, READ, 0).await.unwrap();
    let ace = |kind, mask, who: &'static str| Ace { kind, flag: 0, mask, who: Opaque(Bytes::from(who)) };
    // User 1000 may not write, and user 1001 may not read.
    let acl = List(vec![ace(1, 6, "1000"), ace(1, 1, "1001"), ace(0, 0x12_0087, "EVERYONE@")]);
    let attrs = Attributes { acl: Some(acl), ..Attributes::default() }.to_fattr(&Attributes::KNOWN);
    on_file(&mut owner, Args::Setattr(SetattrArgs { stateid: Stateid::ANONYMOUS, attrs })).await.unwrap();
    for (name, uid, access, allowed, denied) in
        [("a", 1000, READ, IOMODE_READ, IOMODE_RW), ("b", 1001, WRITE, IOMODE_RW, IOMODE_READ)]
    {
        let mut client = site.client(name).await;
        client.uid = uid;
        let existing = |access| {
            vec![Args::Open(OpenArgs { how: OpenHow::NoCreate(()), ..open_args("f", "o", access, 0) })]
        };
        assert_eq!(client.at(&[], existing(BOTH)).await, Err(Status::Access));
        let Ok(Reply::Open(opened)) = client.at(&[], existing(access)).await else { panic!() };
        let granted = get(&mut client, opened.stateid, allowed).await.unwrap();
        for stateid in [opened.stateid, granted.stateid] {
            assert_eq!(get(&mut client, stateid, denied).await, Err(Status::LayoutUnavailable));
        }
        for stateid in [Stateid::ANONYMOUS, Stateid::BYPASS] {
            assert_eq!(get(&mut client, stateid, denied).await, Err(Status::BadStateId));
        }
        assert_eq!(on_file(&mut client, write(granted.stateid, 0, b"x")).await, Err(Status::BadStateId));
    }
}

#[tokio::test]
async fn a_deny_mode_and_a_layout_for_writing_exclude_each_other() {
    let site = Site::start(false).await;
    let (mut client, opened, granted) = writer(&site).await;
    let mut denier = site.client("denier").await;
    // The layout is recalled first, like a delegation.
    assert_eq!(open(&mut denier, READ, DENY_WRITE).await, Err(Status::Delay));
    let CbArgs::Layoutrecall(recall) = client.next_call().await else { panic!() };
    let Recalled::File(RecalledFile { stateid, .. }) = recall.recalled;
    let granted = Granted { stateid, ..granted };
    on_file(&mut client, layoutreturn(&granted, None)).await.unwrap();
    while open(&mut denier, READ, DENY_WRITE).await == Err(Status::Delay) {}
    assert_eq!(open(&mut denier, READ, DENY_WRITE).await, Err(Status::ShareDenied));
    on_file(&mut client, close(opened)).await.unwrap();
    open(&mut denier, READ, DENY_WRITE).await.unwrap();
    assert_eq!(site.write(&granted.handle).await, None);
    let opened = open(&mut client, READ, 0).await.unwrap().stateid;
    assert_eq!(get(&mut client, opened, IOMODE_RW).await, Err(Status::LayoutUnavailable));
}

#[tokio::test]
async fn a_layout_lasts_as_long_as_its_delegation_and_does_not_recall_it() {
    let site = Site::start(false).await;
    let mut client = site.client("a").await;
    let opened = open(&mut client, BOTH_DELEGATED, 0).await.unwrap();
    let OpenDelegation::Write(WriteDelegation { stateid, .. }) = opened.delegation else { panic!() };
    let granted = get(&mut client, stateid, IOMODE_RW).await.unwrap();
    on_file(&mut client, close(opened.stateid)).await.unwrap();
    assert!(site.write(&granted.handle).await.is_some());
    on_file(&mut client, Args::Delegreturn(DelegreturnArgs { stateid })).await.unwrap();
    assert!(client.called.is_empty());
    assert_eq!(site.write(&granted.handle).await, None);
}

#[tokio::test]
async fn a_file_that_keeps_failing_gets_no_layout() {
    let site = Site::start(false).await;
    let (mut client, opened, first) = writer(&site).await;
    on_file(&mut client, layoutreturn(&first, Some(Status::Access))).await.unwrap();
    let second = get(&mut client, opened, IOMODE_RW).await.unwrap();
    on_file(&mut client, layoutreturn(&second, Some(Status::Access))).await.unwrap();
    assert_eq!(get(&mut client, opened, IOMODE_RW).await, Err(Status::LayoutUnavailable));
}

#[tokio::test]
async fn a_client_that_cannot_reach_a_running_server_gets_no_layouts() {
    let site = Site::start(false).await;
    let (mut client, opened, granted) = writer(&site).await;
    on_file(&mut client, layoutreturn(&granted, Some(Status::NxIo))).await.unwrap();
    assert_eq!(get(&mut client, opened, IOMODE_READ).await, Err(Status::LayoutUnavailable));
    site.report_restarts();
    get(&mut client, opened, IOMODE_READ).await.unwrap();
}

#[tokio::test]
async fn the_layouts_of_a_server_that_is_gone_are_recalled() {
    let site = Site::start(false).await;
    let (mut client, _, granted) = writer(&site).await;
    site.report_restarts();
    let CbArgs::Layoutrecall(recall) = client.next_call().await else { panic!() };
    let Recalled::File(RecalledFile { stateid, .. }) = recall.recalled;
    assert_eq!(stateid, Stateid { seqid: 2, ..granted.stateid });
    let returned = on_file(&mut client, layoutreturn(&Granted { stateid, ..granted }, None)).await;
    assert_eq!(returned, Ok(Reply::Layoutreturn(LayoutreturnOk { stateid: None })));
}

#[tokio::test]
async fn distant_clients_and_invalid_requests_get_no_layout() {
    let site = Site::start(false).await;
    let (mut client, opened, _) = writer(&site).await;
    let valid = layoutget(opened, IOMODE_RW);
    for (args, status) in [
        (LayoutgetArgs { kind: 1, ..valid }, Status::UnknownLayoutType),
        (LayoutgetArgs { iomode: IOMODE_ANY, ..valid }, Status::BadIoMode),
        (LayoutgetArgs { offset: u64::MAX, length: 2, ..valid }, Status::Inval),
        (LayoutgetArgs { maxcount: 8, ..valid }, Status::TooSmall),
    ] {
        assert_eq!(on_file(&mut client, Args::Layoutget(args)).await, Err(status));
    }
    let before_the_threshold = vec![getattr(&[attr::MDSTHRESHOLD]), Args::Layoutget(valid)];
    assert_eq!(client.at(&["f"], before_the_threshold).await, Err(Status::LayoutUnavailable));

    for (are_far, types) in [(false, Some(List(vec![FLEX_FILES]))), (true, None)] {
        site.servers.are_far.store(are_far, Ordering::Relaxed);
        assert_eq!(
            attributes(on_file(&mut client, getattr(&[attr::FS_LAYOUT_TYPES])).await).fs_layout_types,
            types
        );
        assert_eq!(get(&mut client, opened, IOMODE_RW).await.is_err(), are_far);
    }
}
