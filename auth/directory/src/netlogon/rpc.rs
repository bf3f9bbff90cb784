//! The client side of DCE/RPC over TCP (C706 chapter 12, MS-RPCE), and the endpoint mapper.

use super::malformed;
use super::seal::{SIGNATURE_BYTES, Sealer};
use dcerpc::ndr::{Reader, Writer};
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// An interface: its UUID as on the wire, and its major version.
pub(super) type Syntax = (&'static [u8; 16], u16);
const NDR: Syntax = (b"\x04\x5d\x88\x8a\xeb\x1c\xc9\x11\x9f\xe8\x08\x00\x2b\x10\x48\x60", 2);
const ENDPOINT_MAPPER: Syntax = (b"\x08\x83\xaf\xe1\x1f\x5d\xc9\x11\x91\xa4\x08\x00\x2b\x14\xa0\xfa", 3);
pub(super) const LSA: Syntax = (b"\x78\x57\x34\x12\x34\x12\xcd\xab\xef\x00\x01\x23\x45\x67\x89\xab", 0);
pub(super) const NETLOGON: Syntax = (b"\x78\x56\x34\x12\x34\x12\xcd\xab\xef\x00\x01\x23\x45\x67\xcf\xfb", 1);
const ENDPOINT_MAPPER_PORT: u16 = 135;
const EPT_MAP: u16 = 3;
const TCP_FLOOR: u8 = 7;

const REQUEST: u8 = 0;
pub(super) const RESPONSE: u8 = 2;
pub(super) const FAULT: u8 = 3;
const BIND: u8 = 11;
pub(super) const BIND_ACK: u8 = 12;
const FIRST_FRAGMENT: u8 = 1;
const LAST_FRAGMENT: u8 = 2;
pub(super) const HEADER_BYTES: usize = 16;
const TRAILER_BYTES: usize = 8;
const FRAGMENT_BYTES: u16 = 4280;
/// Requests are one fragment. Real NTLMv2 responses take a few hundred bytes.
pub(super) const REQUEST_BYTES_MAX: usize = 4096;
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The Netlogon security provider, at the level of packet privacy.
const SECURE_CHANNEL: [u8; 2] = [0x44, 6];

/// The server has not run a call to its end.
#[derive(PartialEq, Debug, thiserror::Error)]
#[error("RPC fault {0:#x}")]
pub(super) struct Fault(pub(super) u32);

/// A connection that is bound to one interface.
pub(super) struct Association {
    stream: TcpStream,
    sealer: Option<Sealer>,
    call_id: u32,
}

/// A received fragment.
pub(super) struct Fragment {
    kind: u8,
    is_last: bool,
    /// What follows the common header.
    pub(super) body: Vec<u8>,
    signature_bytes: usize,
}

pub(super) fn trailer(padding: usize) -> [u8; TRAILER_BYTES] {
    [SECURE_CHANNEL[0], SECURE_CHANNEL[1], padding as u8, 0, 1, 0, 0, 0]
}

impl Fragment {
    /// The caller fills the body, which has the length that the header states.
    pub(super) fn with_header(header: [u8; HEADER_BYTES], expected_id: u32) -> io::Result<Fragment> {
        let [5, 0, kind, flags, 0x10, _, _, _, a, b, c, d, call_id @ ..] = header else {
            return Err(malformed());
        };
        let body_bytes = usize::from(u16::from_le_bytes([a, b])).checked_sub(HEADER_BYTES);
        let body =
            vec![0; body_bytes.filter(|_| call_id == expected_id.to_le_bytes()).ok_or_else(malformed)?];
        Ok(Fragment {
            kind,
            is_last: flags & LAST_FRAGMENT != 0,
            body,
            signature_bytes: u16::from_le_bytes([c, d]).into(),
        })
    }

    pub(super) fn accepts_bind(&self) -> bool {
        let result = |mut reader: Reader<'_>| {
            reader.bytes(8)?;
            let address_bytes = reader.u16()?;
            reader.bytes(address_bytes.into())?;
            reader.u32()?;
            reader.u16()
        };
        self.kind == BIND_ACK && result(Reader::new(&self.body)) == Some(0)
    }

    /// This fragment's part of a reply.
    pub(super) fn stub(&self, sealer: Option<&mut Sealer>) -> io::Result<Vec<u8>> {
        let payload = self.body.get(8..).ok_or_else(malformed)?;
        match (self.kind, sealer) {
            (FAULT, _) => Err(io::Error::other(Fault(Reader::new(payload).u32().unwrap_or(0)))),
            (RESPONSE, None) => Ok(payload.to_vec()),
            (RESPONSE, Some(sealer)) => {
                let data_bytes = payload.len().checked_sub(TRAILER_BYTES + self.signature_bytes);
                let (data, rest) = payload.split_at(data_bytes.ok_or_else(malformed)?);
                let mut stub = sealer.unseal(data, &rest[TRAILER_BYTES..])?;
                // The signature does not cover this length, so it may remove no more than padding can be.
                let padding = Some(usize::from(rest[2])).filter(|padding| *padding < 16);
                stub.truncate(
                    padding.and_then(|padding| stub.len().checked_sub(padding)).ok_or_else(malformed)?,
                );
                Ok(stub)
            }
            _ => Err(malformed()),
        }
    }
}

impl Association {
    pub(super) async fn bind(
        address: SocketAddr,
        interface: Syntax,
        sealer: Option<Sealer>,
    ) -> io::Result<Association> {
        let mut body = Writer::default();
        // A new association group, and one context with one transfer syntax.
        body.u16(FRAGMENT_BYTES).u16(FRAGMENT_BYTES).u32(0).u32(1).u16(0).u16(1);
        body.bytes(interface.0).u32(interface.1.into()).bytes(NDR.0).u32(NDR.1.into());
        if let Some(sealer) = &sealer {
            body.bytes(&trailer(0)).bytes(&sealer.greeting);
        }
        let greeting_bytes = sealer.as_ref().map_or(0, |sealer| sealer.greeting.len());
        let mut association = Association { stream: TcpStream::connect(address).await?, sealer, call_id: 0 };
        association.stream.set_nodelay(true)?;
        association.send(BIND, &body.finish(), greeting_bytes).await?;
        if !association.receive().await?.accepts_bind() {
            return Err(io::Error::other("the server refuses the RPC bind"));
        }
        Ok(association)
    }

    async fn send(&mut self, kind: u8, body: &[u8], signature_bytes: usize) -> io::Result<()> {
        self.call_id = self.call_id.wrapping_add(1);
        let mut pdu = Writer::default();
        pdu.bytes(&[5, 0, kind, FIRST_FRAGMENT | LAST_FRAGMENT, 0x10, 0, 0, 0]);
        pdu.u16((HEADER_BYTES + body.len()) as u16).u16(signature_bytes as u16).u32(self.call_id).bytes(body);
        self.stream.write_all(&pdu.finish()).await
    }

    async fn receive(&mut self) -> io::Result<Fragment> {
        let mut header = [0; HEADER_BYTES];
        self.stream.read_exact(&mut header).await?;
        let mut fragment = Fragment::with_header(header, self.call_id)?;
        self.stream.read_exact(&mut fragment.body).await?;
        Ok(fragment)
    }

    pub(super) async fn call(&mut self, operation: u16, stub: &[u8]) -> io::Result<Vec<u8>> {
        let mut body = Writer::default();
        body.u32(stub.len() as u32).u16(0).u16(operation);
        let signature_bytes = if let Some(sealer) = &mut self.sealer {
            let mut padded = stub.to_vec();
            padded.resize(stub.len().next_multiple_of(16), 0);
            let signature = sealer.seal(&mut padded)?;
            body.bytes(&padded).bytes(&trailer(padded.len() - stub.len())).bytes(&signature);
            SIGNATURE_BYTES
        } else {
            body.bytes(stub);
            0
        };
        self.send(REQUEST, &body.finish(), signature_bytes).await?;
        let mut reply = Vec::new();
        while reply.len() < REPLY_BYTES_MAX {
            let fragment = self.receive().await?;
            reply.extend(fragment.stub(self.sealer.as_mut())?);
            if fragment.is_last {
                return Ok(reply);
            }
        }
        Err(malformed())
    }
}

/// Asks the endpoint mapper for an interface's TCP port.
pub(super) async fn endpoint(address: IpAddr, interface: Syntax) -> io::Result<SocketAddr> {
    let floor =
        |left: &[u8], right: &[u8]| [&[left.len() as u8, 0], left, &[right.len() as u8, 0], right].concat();
    let syntax =
        |(uuid, version): Syntax| floor(&[&[0x0d], &uuid[..], &version.to_le_bytes()].concat(), &[0; 2]);
    // Five floors: the interface, NDR, connection-oriented RPC, TCP and IP.
    let protocols = [floor(&[0x0b], &[0; 2]), floor(&[TCP_FLOOR], &[0; 2]), floor(&[9], &[0; 4])].concat();
    let tower = [vec![5, 0], syntax(interface), syntax(NDR), protocols].concat();
    let mut request = Writer::default();
    request.u32(1).bytes(&[0; 16]).u32(2).u32(tower.len() as u32).u32(tower.len() as u32).bytes(&tower);
    // A null handle, and at most one tower.
    request.u32(0).bytes(&[0; 16]).u32(1);
    let mut mapper =
        Association::bind(SocketAddr::new(address, ENDPOINT_MAPPER_PORT), ENDPOINT_MAPPER, None).await?;
    let reply = mapper.call(EPT_MAP, &request.finish()).await?;
    let port =
        tcp_port(&reply).ok_or_else(|| io::Error::other("the endpoint mapper does not know the service"))?;
    Ok(SocketAddr::new(address, port))
}

/// The port in a reply of the endpoint mapper.
pub(super) fn tcp_port(reply: &[u8]) -> Option<u16> {
    // The handle, the counts, a pointer, the tower's two lengths and its number of floors come first.
    let mut floors = reply.get(50..)?;
    let mut side = || {
        let (length, rest) = floors.split_first_chunk()?;
        let side;
        (side, floors) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        Some(side)
    };
    loop {
        if let (&[TCP_FLOOR], &[high, low]) = (side()?, side()?) {
            return Some(u16::from_be_bytes([high, low]));
        }
    }
}
