//! Export rules, permissions, share modes and retransmissions in NFSv3.

use crate::local::old_nfs::client::{Client, TIMEOUT, at, message, mode, opaque};
use crate::local::old_nfs::site::{Site, VERSION3, enter};
use nfs_wire::v3::{Args, LookupOk, SetattrArgs};
use nfs_wire::{self as v4, rpcbind};
use std::net::UdpSocket;
use xdr::{Decode, Encode, Encoder, Opaque};

const NOENT: u32 = 2;
const ACCES: u32 = 13;
const EXIST: u32 = 17;
const XDEV: u32 = 18;
const ROFS: u32 = 30;
const STALE: u32 = 70;

#[test]
fn export_rules_hold_on_every_request() {
    if !enter() {
        return;
    }
    let (site, mut client) = (Site::start(VERSION3), Client::connect());
    let top = client.mount("/default").unwrap();
    let outside = client.create(&top, "outside", 0o666).unwrap().object.unwrap();
    let sub = client.mkdir(&top, "sub", 0o777);
    let private = client.mkdir(&sub, "private", 0o700);
    client.mkdir(&private, "below", 0o777);
    site.plexus("export set /sub --filesystem default/sub");

    let root = client.mount("/sub/").unwrap();
    assert_eq!(client.mount("/sub/private/below"), Err(ACCES), "root is squashed on the way");
    assert!(client.mount("/default/sub/private/below").is_ok() && client.mount("/sub/..").is_err());
    let made = client.create(&root, "file", 0o644).unwrap();
    assert_eq!(made.attrs.unwrap().uid, 65_534);
    assert_eq!(client.nfs::<LookupOk>(Args::Lookup(at(&root, ".."))).unwrap().object, root);
    let forged = Opaque([&root[..12], &outside[12..20], &root[20..]].concat().into());
    assert_eq!(client.read(&forged), Err(STALE));
    let link = v4::v3::LinkArgs { file: outside, link: at(&root, "link") };
    assert_eq!(client.nfs::<()>(Args::Link(link)), Err(XDEV));

    let file = made.object.unwrap();
    site.plexus("export set /sub --access ro");
    assert_eq!((client.read(&file), client.write(&file)), (Ok(()), Err(ROFS)));
    assert_eq!(client.nfs::<()>(Args::Remove(at(&root, "file"))), Err(ROFS));
    for rule in ["--ports privileged", "--ports any --client 192.0.2.1"] {
        site.plexus(&format!("export set /sub {rule}"));
        assert_eq!((client.read(&file), client.mount("/sub")), (Err(ACCES), Err(ACCES)), "{rule}");
    }
    site.plexus("export remove /sub");
    assert_eq!(client.read(&file), Err(STALE));
}

#[test]
fn the_owner_writes_whatever_the_mode_and_a_retransmission_does_not_run_again() {
    if !enter() {
        return;
    }
    let (_site, mut client) = (Site::start(VERSION3), Client::connect());
    let top = client.mount("/default").unwrap();
    let dir = client.mkdir(&top, "dir", 0o777);
    client.uid = 7;
    let made = client.create(&dir, "file", 0o401).unwrap();
    client.xid -= 1;
    assert_eq!(client.create(&dir, "file", 0o401).as_ref(), Ok(&made));
    assert_eq!(client.create(&dir, "file", 0o401), Err(EXIST));
    let file = made.object.unwrap();
    assert_eq!(client.write(&file), Ok(()));
    client.uid = 8;
    assert_eq!((client.read(&file), client.write(&file)), (Ok(()), Err(ACCES)));
    client.uid = 7;
    let chmod = |guard| Args::Setattr(SetattrArgs { object: file.clone(), attrs: mode(0o400), guard });
    assert_eq!(client.nfs::<()>(chmod(Some(v4::v3::Time { seconds: 1, nseconds: 0 }))), Err(10_002));
    client.nfs::<()>(chmod(None)).unwrap();
    client.uid = 8;
    assert_eq!(client.read(&file), Err(ACCES));
    for (step_back, expected) in [(0, Ok(())), (1, Ok(())), (0, Err(NOENT))] {
        client.xid -= step_back;
        assert_eq!(client.nfs::<()>(Args::Remove(at(&dir, "file"))), expected);
    }
}

struct Compound(Vec<v4::Args>);

impl Encode for Compound {
    fn encode(&self, e: &mut Encoder) {
        v4::CompoundArgs { tag: Opaque::default(), minor: 0, count: self.0.len() as u32 }.encode(e);
        self.0.iter().for_each(|op| op.encode(e));
    }
}

/// The reply to the last operation of an NFSv4.0 compound.
fn compound(client: &mut Client, ops: Vec<v4::Args>) -> v4::Reply {
    let mut d = client.call([v4::PROGRAM, v4::VERSION, v4::PROC_COMPOUND], &Compound(ops));
    let count = v4::CompoundReply::decode(&mut d).unwrap().count;
    (0..count).map(|_| v4::decode_outcome(&mut d).unwrap().1.unwrap()).collect::<Vec<_>>().pop().unwrap()
}

#[test]
fn stateless_io_obeys_share_reservations() {
    if !enter() {
        return;
    }
    let (_site, mut client) = (Site::start(VERSION3), Client::connect());
    let top = client.mount("/default").unwrap();
    let file = client.create(&top, "file", 0o666).unwrap().object.unwrap();
    let introduction = v4::Args::Setclientid(v4::SetclientidArgs {
        client: v4::ClientOwner { verifier: [1; 8], ownerid: opaque("client") },
        cb_program: 0,
        cb_location: v4::Netaddr { netid: Opaque::default(), addr: Opaque::default() },
        cb_ident: 0,
    });
    let v4::Reply::Setclientid(v4::SetclientidOk { clientid, confirm }) =
        compound(&mut client, vec![introduction])
    else {
        panic!("no client id")
    };
    let deny_write = v4::OpenArgs {
        seqid: 0,
        share_access: 1,
        share_deny: 2,
        owner: v4::StateOwner { clientid, owner: opaque("owner") },
        how: v4::OpenHow::NoCreate(()),
        claim: v4::OpenClaim::Null(opaque("file")),
    };
    let ops = vec![
        v4::Args::SetclientidConfirm(v4::SetclientidConfirmArgs { clientid, confirm }),
        v4::Args::Putfh(v4::PutfhArgs { object: Opaque(top.0.clone()) }),
        v4::Args::Open(deny_write),
    ];
    compound(&mut client, ops);
    assert_eq!((client.read(&file), client.write(&file)), (Ok(()), Err(ACCES)));
    let cut = v4::v3::Sattr { size: Some(0), ..mode(0o666) };
    assert_eq!(
        client.nfs::<()>(Args::Setattr(SetattrArgs { object: file, attrs: cut.clone(), guard: None })),
        Err(ACCES)
    );
    let create = v4::v3::CreateArgs { at: at(&top, "file"), how: v4::v3::CreateHow::Unchecked(cut) };
    assert_eq!(client.nfs::<()>(Args::Create(create)), Err(ACCES));
}

#[test]
fn no_datagram_gets_a_longer_reply() {
    if !enter() {
        return;
    }
    let _site = Site::start(VERSION3);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let programs =
        [(111, rpcbind::PROGRAM, 2), (111, rpcbind::PROGRAM, 4), (2049, 100_003, 3), (2049, 100_005, 3)];
    for (port, program, version) in programs {
        for procedure in 0..22 {
            let call = message(procedure, 0, [program, version, procedure], &[0u8; 20]);
            socket.send_to(&call, ("127.0.0.1", port)).unwrap();
            let length = socket.recv(&mut [0; 4096]).unwrap();
            assert!(length <= 32, "{length} bytes from procedure {procedure} of {program}");
        }
    }
}
