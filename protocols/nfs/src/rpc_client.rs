//! Calls to the lock manager and the status monitor of an NFSv3 client, which are found through its rpcbind.

use crate::auth::Caller;
use crate::rpcbind::{netid, text};
use bytes::Bytes;
use env::{Random, SystemRandom};
use nfs_wire::rpcbind::{self, IPPROTO_TCP, IPPROTO_UDP, Mapping, Rpcb, Text};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;
use xdr::record::FragmentHeader;
use xdr::rpc::{Call, Credential, ReplyStatus};
use xdr::{Decode, Decoder, Encode, Encoder};

/// For each step of a call.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// The longest reply, which is the table of the machine's own rpcbind.
const REPLY_BYTES_MAX: usize = 256 * 1024;
const DATAGRAM_BYTES_MAX: usize = 2048;

/// A client's machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Remote {
    pub(crate) ip: IpAddr,
    /// The source of calls. The client knows the server by this address, and ignores calls from others.
    pub(crate) local: IpAddr,
    pub(crate) is_datagram: bool,
}

enum Socket {
    Stream(TcpStream),
    Datagram(UdpSocket),
}

/// A socket to one program of a remote machine.
pub(crate) struct RpcClient {
    socket: Socket,
    program: u32,
    version: u32,
}

impl Remote {
    /// The caller's machine, over the transport that it has used.
    pub(crate) fn of(caller: &Caller) -> Remote {
        Remote { ip: caller.ip(), local: caller.local.ip().to_canonical(), is_datagram: caller.is_datagram }
    }

    /// Finds a program and connects to it. Nothing is sent to the program yet.
    pub(crate) async fn connect(self, program: u32, version: u32) -> io::Result<RpcClient> {
        let port = if self.ip.is_ipv4() {
            let protocol = if self.is_datagram { IPPROTO_UDP } else { IPPROTO_TCP };
            let wanted = Mapping { program, version, protocol, port: 0 };
            let mut mapper = self.connect_at(rpcbind::PORT, rpcbind::PROGRAM, 2).await?;
            u16::try_from(mapper.call::<u32>(rpcbind::PROC_GETADDR, encoded(&wanted)).await?).ok()
        } else {
            let netid = text(netid(self.is_datagram, self.ip));
            let wanted = Rpcb { program, version, netid, address: Text::default(), owner: Text::default() };
            let mut mapper = self.connect_at(rpcbind::PORT, rpcbind::PROGRAM, 3).await?;
            rpcbind::port_of(&mapper.call::<Text>(rpcbind::PROC_GETADDR, encoded(&wanted)).await?)
        };
        let port =
            port.filter(|port| *port != 0).ok_or_else(|| io::Error::other("not registered with rpcbind"))?;
        self.connect_at(port, program, version).await
    }

    async fn connect_at(self, port: u16, program: u32, version: u32) -> io::Result<RpcClient> {
        let (from, to) = (SocketAddr::new(self.local, 0), SocketAddr::new(self.ip, port));
        let socket = if self.is_datagram {
            let socket = UdpSocket::bind(from).await?;
            socket.connect(to).await?;
            Socket::Datagram(socket)
        } else {
            let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            socket.bind(from)?;
            Socket::Stream(timeout(TIMEOUT, socket.connect(to)).await??)
        };
        Ok(RpcClient { socket, program, version })
    }
}

impl RpcClient {
    /// Sends a call once, and waits for its results.
    pub(crate) async fn call<R: Decode>(&mut self, procedure: u32, arguments: Encoder) -> io::Result<R> {
        let call = message([self.program, self.version, procedure], arguments);
        let mut results = match &mut self.socket {
            Socket::Stream(stream) => exchange(stream, &call).await?,
            Socket::Datagram(socket) => {
                socket.send(&call).await?;
                let mut reply = vec![0; DATAGRAM_BYTES_MAX];
                let length = timeout(TIMEOUT, socket.recv(&mut reply)).await??;
                reply.truncate(length);
                results_of(&call, reply)?
            }
        };
        R::decode(&mut results).map_err(io::Error::other)
    }

    /// Sends a call that may get no reply.
    pub(crate) async fn send(&mut self, procedure: u32, arguments: Encoder) -> io::Result<()> {
        let call = message([self.program, self.version, procedure], arguments);
        match &mut self.socket {
            Socket::Datagram(socket) => socket.send(&call).await.map(drop),
            // The receiver may drop a call whose connection has closed, so a reply is given time.
            Socket::Stream(stream) => match exchange(stream, &call).await {
                Err(error) if error.kind() != io::ErrorKind::TimedOut => Err(error),
                _ => Ok(()),
            },
        }
    }
}

pub(crate) fn encoded(value: &impl Encode) -> Encoder {
    let mut e = Encoder::new();
    value.encode(&mut e);
    e
}

/// A call with a random xid.
pub(crate) fn message([program, version, procedure]: [u32; 3], arguments: Encoder) -> Bytes {
    let mut e = Encoder::new();
    Call { xid: SystemRandom.next() as u32, program, version, procedure, credential: Credential::None }
        .encode(&mut e);
    e.append(arguments);
    e.into_bytes()
}

/// Sends `call` over a stream and returns the results of its reply.
pub(crate) async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    call: &[u8],
) -> io::Result<Decoder> {
    let header = FragmentHeader::whole(call.len()).ok_or(io::ErrorKind::InvalidInput)?;
    let both = async {
        stream.write_all(&[&header[..], call].concat()).await?;
        let mut reply = Vec::new();
        loop {
            let header = FragmentHeader::parse(stream.read_u32().await?.to_be_bytes());
            let (start, end) = (reply.len(), reply.len() + header.length as usize);
            if end > REPLY_BYTES_MAX {
                return Err(io::Error::other("the reply is too long"));
            }
            reply.resize(end, 0);
            stream.read_exact(&mut reply[start..]).await?;
            if header.last {
                return results_of(call, reply);
            }
        }
    };
    timeout(TIMEOUT, both).await?
}

fn results_of(call: &[u8], reply: Vec<u8>) -> io::Result<Decoder> {
    let mut reply = Decoder::new(reply.into());
    match ReplyStatus::decode_success(&mut reply) {
        Ok((xid, true)) if call.starts_with(&xid.to_be_bytes()) => Ok(reply),
        _ => Err(io::Error::other("the call was refused")),
    }
}
