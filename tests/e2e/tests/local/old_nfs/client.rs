//! An RPC client that can send what real clients do not.

use bytes::Bytes;
use nfs_wire::v3::{self, Args, CreateArgs, CreateHow, CreateOk, DirOp, Handle, Sattr, SetTime};
use nfs_wire::{StableHow, mount};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use xdr::record::FragmentHeader;
use xdr::rpc::{AuthSys, Call, Credential, ReplyStatus};
use xdr::{Decode, Decoder, Encode, Encoder, List, Opaque};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn opaque<const MAX: usize>(text: &str) -> Opaque<MAX> {
    Opaque(Bytes::copy_from_slice(text.as_bytes()))
}

pub(crate) fn message(
    xid: u32,
    uid: u32,
    [program, version, procedure]: [u32; 3],
    args: &impl Encode,
) -> Bytes {
    let sys = AuthSys { stamp: 0, machine: Opaque::default(), uid, gid: uid, gids: List::default() };
    let mut e = Encoder::new();
    Call { xid, program, version, procedure, credential: Credential::Sys(sys) }.encode(&mut e);
    args.encode(&mut e);
    e.into_bytes()
}

pub(crate) fn mode(mode: u32) -> Sattr {
    Sattr {
        mode: Some(mode),
        uid: None,
        gid: None,
        size: None,
        atime: SetTime::Keep(()),
        mtime: SetTime::Keep(()),
    }
}

pub(crate) fn at(dir: &Handle, name: &str) -> DirOp {
    DirOp { dir: dir.clone(), name: opaque(name) }
}

pub(crate) struct Client {
    stream: TcpStream,
    pub(crate) uid: u32,
    /// That of the latest call.
    pub(crate) xid: u32,
}

impl Client {
    pub(crate) fn connect() -> Client {
        let stream = TcpStream::connect("127.0.0.1:2049").unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Client { stream, uid: 0, xid: 0 }
    }

    pub(crate) fn call(&mut self, procedure: [u32; 3], args: &impl Encode) -> Decoder {
        self.xid += 1;
        let call = message(self.xid, self.uid, procedure, args);
        self.stream
            .write_all(&[&FragmentHeader::whole(call.len()).unwrap()[..], &call[..]].concat())
            .unwrap();
        let mut header = [0; 4];
        self.stream.read_exact(&mut header).unwrap();
        let mut reply = vec![0; FragmentHeader::parse(header).length as usize];
        self.stream.read_exact(&mut reply).unwrap();
        let mut reply = Decoder::new(reply.into());
        assert_eq!(ReplyStatus::decode_success(&mut reply), Ok((self.xid, true)));
        reply
    }

    /// The results, or the status of a failure.
    fn status_and<R: Decode>(&mut self, procedure: [u32; 3], args: &impl Encode) -> Result<R, u32> {
        let mut results = self.call(procedure, args);
        match results.u32().unwrap() {
            0 => Ok(R::decode(&mut results).unwrap()),
            status => Err(status),
        }
    }

    pub(crate) fn mount(&mut self, path: &str) -> Result<Handle, u32> {
        self.status_and([mount::PROGRAM, mount::VERSION, 1], &mount::Args::Mnt(opaque(path)))
    }

    pub(crate) fn nfs<R: Decode>(&mut self, args: Args) -> Result<R, u32> {
        self.status_and([nfs_wire::PROGRAM, v3::VERSION, args.procedure()], &args)
    }

    pub(crate) fn create(&mut self, dir: &Handle, name: &str, bits: u32) -> Result<CreateOk, u32> {
        self.nfs(Args::Create(CreateArgs { at: at(dir, name), how: CreateHow::Guarded(mode(bits)) }))
    }

    pub(crate) fn mkdir(&mut self, dir: &Handle, name: &str, bits: u32) -> Handle {
        let args = Args::Mkdir(v3::MkdirArgs { at: at(dir, name), attrs: mode(bits) });
        self.nfs::<CreateOk>(args).unwrap().object.unwrap()
    }

    pub(crate) fn write(&mut self, file: &Handle) -> Result<(), u32> {
        let (file, stable) = (file.clone(), StableHow::FileSync);
        self.nfs(Args::Write(v3::WriteArgs { file, offset: 0, count: 4, stable, data: opaque("data") }))
    }

    pub(crate) fn read(&mut self, file: &Handle) -> Result<(), u32> {
        self.nfs(Args::Read(v3::RangeArgs { file: file.clone(), offset: 0, count: 4 }))
    }
}
