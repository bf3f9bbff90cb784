//! Tells clients the port of each program: as a read-only rpcbind, or through the machine's own (RFC 1833).
//!
//! No other program can register here, and CALLIT, the classic amplifier, is not served.

use crate::dispatch::Request;
use crate::rpc_client::{encoded, exchange, message};
use bytes::Bytes;
use nfs_wire::rpcbind::{
    IPPROTO_TCP, IPPROTO_UDP, Mapping, PROC_DUMP, PROC_GETADDR, PROC_GETVERSADDR, PROC_SET, PROC_UNSET,
    PROGRAM, Rpcb, Text, port_of,
};
use nfs_wire::{PROC_NULL, mount, nlm, nsm, v3};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use tokio::net::UnixStream;
use xdr::rpc::ReplyStatus;
use xdr::{Decode, Decoder, Encode, Encoder, XdrError};

/// What the NFS port serves: program, version, and whether over UDP rather than TCP.
const SERVED: [(u32, u32, bool); 8] = [
    (nfs_wire::PROGRAM, v3::VERSION, false),
    (nfs_wire::PROGRAM, nfs_wire::VERSION, false),
    // `showmount` of the BSDs and macOS uses version 1.
    (mount::PROGRAM, 1, false),
    (mount::PROGRAM, mount::VERSION, false),
    (nlm::PROGRAM, nlm::VERSION, false),
    (nlm::PROGRAM, nlm::VERSION, true),
    (nsm::PROGRAM, nsm::VERSION, false),
    (nsm::PROGRAM, nsm::VERSION, true),
];

pub(crate) fn netid(is_datagram: bool, ip: IpAddr) -> &'static str {
    match (is_datagram, ip.is_ipv4()) {
        (false, true) => "tcp",
        (true, true) => "udp",
        (false, false) => "tcp6",
        (true, false) => "udp6",
    }
}

pub(crate) fn text(text: &str) -> Text {
    Bytes::copy_from_slice(text.as_bytes()).into()
}

/// RFC 5665 section 5.2.3.
pub(crate) fn universal_address(at: SocketAddr) -> String {
    let [high, low] = at.port().to_be_bytes();
    format!("{}.{high}.{low}", at.ip())
}

fn rpcb((program, version, is_datagram): (u32, u32, bool), at: SocketAddr) -> Rpcb {
    let address = text(&universal_address(at));
    Rpcb { program, version, netid: text(netid(is_datagram, at.ip())), address, owner: text("plexus") }
}

/// Answers a call to the server's own rpcbind.
pub(crate) fn run(mut request: Request, nfs_port: u16) -> Result<Encoder, ReplyStatus> {
    request.require_version(2, 4)?;
    let (local, over_datagram) = (request.caller.local, request.caller.is_datagram);
    let own = (2..=4).flat_map(|version| [false, true].map(|udp| ((PROGRAM, version, udp), local.port())));
    let entries = own.chain(SERVED.map(|served| (served, nfs_port)));
    let at = |port| SocketAddr::new(local.ip().to_canonical(), port);
    // As in every rpcbind, another version's port is better than none: the program names its versions itself.
    let find = |program, version: Option<u32>, is_datagram| {
        let fits = |(p, v, udp): (u32, u32, bool)| {
            (p, udp) == (program, is_datagram) && version.is_none_or(|own| own == v)
        };
        entries.clone().find(|(entry, _)| fits(*entry))
    };
    let garbage = |_| ReplyStatus::GarbageArguments;
    let mut e = Encoder::new();
    match (request.version, request.procedure) {
        (_, PROC_NULL) => {}
        (_, PROC_SET | PROC_UNSET) => e.bool(false),
        (2, PROC_GETADDR) => {
            let wanted = Mapping::decode(&mut request.arguments).map_err(garbage)?;
            let found = find(wanted.program, None, wanted.protocol == IPPROTO_UDP);
            let found = found.filter(|_| [IPPROTO_TCP, IPPROTO_UDP].contains(&wanted.protocol));
            e.u32(found.map_or(0, |(_, port)| port.into()));
        }
        (_, PROC_GETADDR) | (4, PROC_GETVERSADDR) => {
            let wanted = Rpcb::decode(&mut request.arguments).map_err(garbage)?;
            let version = (request.procedure == PROC_GETVERSADDR).then_some(wanted.version);
            let found = match &wanted.netid[..] {
                b"tcp" | b"tcp6" => find(wanted.program, version, false),
                b"udp" | b"udp6" => find(wanted.program, version, true),
                b"" => find(wanted.program, version, over_datagram),
                _ => None,
            };
            found.map(|(entry, port)| rpcb(entry, at(port)).address).unwrap_or_default().encode(&mut e);
        }
        (asked, PROC_DUMP) if !over_datagram => {
            for (entry @ (program, version, is_datagram), port) in entries.clone() {
                e.bool(true);
                if asked == 2 {
                    let protocol = if is_datagram { IPPROTO_UDP } else { IPPROTO_TCP };
                    Mapping { program, version, protocol, port: port.into() }.encode(&mut e);
                } else {
                    rpcb(entry, at(port)).encode(&mut e);
                }
            }
            e.bool(false);
        }
        _ => return Err(ReplyStatus::ProcedureUnavailable),
    }
    Ok(e)
}

/// The server's entries in the machine's rpcbind.
#[derive(Debug)]
pub struct Registration {
    socket: PathBuf,
    entries: Vec<Rpcb>,
}

impl Registration {
    /// Registers the programs at `nfs` with the rpcbind that has the Unix socket `socket`. A program that another
    /// running service has registered is left to it, with a warning.
    ///
    /// # Errors
    /// When no rpcbind answers there.
    #[env::boxed]
    pub async fn new(socket: &Path, nfs: SocketAddr) -> io::Result<Registration> {
        let mut stream = UnixStream::connect(socket).await?;
        let dump = exchange(&mut stream, &message([PROGRAM, 3, PROC_DUMP], Encoder::new())).await?;
        let existing = entries_of(dump).map_err(io::Error::other)?;
        let also_ipv4 =
            (nfs.is_ipv6() && nfs.ip().is_unspecified()).then(|| (Ipv4Addr::UNSPECIFIED, nfs.port()).into());
        let mut entries = Vec::new();
        for at in [Some(nfs), also_ipv4].into_iter().flatten() {
            for served in SERVED {
                let entry = rpcb(served, at);
                let is_same = |other: &&Rpcb| {
                    (other.program, other.version, &other.netid)
                        == (entry.program, entry.version, &entry.netid)
                };
                let taken = existing.iter().find(is_same).and_then(|other| port_of(&other.address));
                let is_free =
                    taken.is_none_or(|port| port == nfs.port() || !is_bound(at.ip(), port, served.2));
                if is_free && taken.is_some() {
                    change(&mut stream, PROC_UNSET, &entry).await?;
                }
                if is_free && change(&mut stream, PROC_SET, &entry).await? {
                    entries.push(entry);
                } else {
                    tracing::warn!(
                        program = entry.program,
                        version = entry.version,
                        netid = netid(served.2, at.ip()),
                        "another service has this program in rpcbind, and NFSv3 clients will call that: \
                         stop the kernel's NFS server, lockd and rpc.statd on this machine"
                    );
                }
            }
        }
        Ok(Registration { socket: socket.to_owned(), entries })
    }

    /// Removes the entries.
    pub(crate) async fn withdraw(self) {
        let withdrawn = async {
            let mut stream = UnixStream::connect(&self.socket).await?;
            for entry in &self.entries {
                change(&mut stream, PROC_UNSET, entry).await?;
            }
            io::Result::Ok(())
        };
        if let Err(error) = withdrawn.await {
            tracing::warn!(%error, "cannot remove the NFS programs from rpcbind");
        }
    }
}

async fn change(stream: &mut UnixStream, procedure: u32, entry: &Rpcb) -> io::Result<bool> {
    exchange(stream, &message([PROGRAM, 3, procedure], encoded(entry)))
        .await?
        .bool()
        .map_err(io::Error::other)
}

fn entries_of(mut dump: Decoder) -> Result<Vec<Rpcb>, XdrError> {
    let mut entries = Vec::new();
    while dump.bool()? {
        entries.push(Rpcb::decode(&mut dump)?);
    }
    Ok(entries)
}

/// Whether the port of an entry may still be in use, rather than left by a program that has crashed.
fn is_bound(ip: IpAddr, port: u16, is_datagram: bool) -> bool {
    if is_datagram {
        std::net::UdpSocket::bind((ip, port)).is_err()
    } else {
        std::net::TcpListener::bind((ip, port)).is_err()
    }
}
