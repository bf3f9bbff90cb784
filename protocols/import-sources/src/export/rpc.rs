//! ONC RPC calls on a TCP connection, one at a time (RFC 5531).

use super::take;
use crate::pool::connect;
use crate::unavailable;
use bytes::Bytes;
use env::{Random, SystemRandom};
use import::{Error, Result};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use xdr::record::FragmentHeader;
use xdr::rpc::{AuthSys, Call, Credential};
use xdr::{Decoder, Encoder, List, Opaque};

pub(super) const NFS_PORT: u16 = 2049;
pub(super) const REPLY_BYTES_MAX: usize = nfs_wire::IO_BYTES_MAX + 4096;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn not_offered() -> Error {
    Error::refused("the source does not offer this version to this node")
}

pub(super) struct Connection {
    stream: BufReader<TcpStream>,
    xid: u32,
}

impl Connection {
    pub(super) async fn open(host: &str, port: u16) -> Result<Connection> {
        let stream = BufReader::new(connect(host, port, true).await?);
        Ok(Connection { stream, xid: SystemRandom.next() as u32 })
    }

    /// The results; `None` if the server lacks the program, its version or the procedure.
    pub(super) async fn call(
        &mut self,
        [program, version, procedure]: [u32; 3],
        arguments: &[u8],
    ) -> Result<Option<Decoder>> {
        self.xid = self.xid.wrapping_add(1);
        let machine = Opaque(Bytes::from_static(b"plexus"));
        let credential =
            Credential::Sys(AuthSys { stamp: 0, machine, uid: 0, gid: 0, gids: List::default() });
        let mut call = Encoder::new();
        Call { xid: self.xid, program, version, procedure, credential }.encode(&mut call);
        call.fixed_opaque(arguments);
        let reply = timeout(REPLY_TIMEOUT, self.exchange(call.into_bytes())).await;
        let reply = reply.map_err(|_| unavailable("no answer within 60 s"))?.map_err(unavailable)?;
        let mut reply = Decoder::new(reply.into());
        if (reply.u32(), reply.u32()) != (Ok(self.xid), Ok(1)) {
            return Err(unavailable("its reply is not for this request"));
        }
        if take::<u32>(&mut reply)? != 0 {
            return Err(Error::refused("the source refuses AUTH_SYS from this node or port"));
        }
        let _verifier = (take::<u32>(&mut reply)?, take::<Opaque<400>>(&mut reply)?);
        match take::<u32>(&mut reply)? {
            0 => Ok(Some(reply)),
            1..=3 => Ok(None),
            code => Err(Error::Refused(format!("the source answers with the RPC error {code}"))),
        }
    }

    async fn exchange(&mut self, call: Bytes) -> io::Result<Vec<u8>> {
        let header = FragmentHeader::whole(call.len()).ok_or(io::ErrorKind::InvalidInput)?;
        self.stream.write_all(&[&header[..], &call[..]].concat()).await?;
        let mut reply: Vec<u8> = Vec::new();
        loop {
            let header = FragmentHeader::parse(self.stream.read_u32().await?.to_be_bytes());
            if reply.len() + header.length as usize > REPLY_BYTES_MAX {
                return Err(io::Error::other("its reply is too long"));
            }
            let mut fragment = vec![0_u8; header.length as usize];
            self.stream.read_exact(&mut fragment).await?;
            reply = if reply.is_empty() { fragment } else { [reply, fragment].concat() };
            if header.last {
                return Ok(reply);
            }
        }
    }
}

/// Arguments that are all words.
pub(super) fn words(values: &[u32]) -> Encoder {
    let mut arguments = Encoder::new();
    arguments.words(values);
    arguments
}

/// Arguments that begin with a name or a handle.
pub(super) fn opaque(value: &[u8]) -> Encoder {
    let mut arguments = Encoder::new();
    arguments.opaque(value);
    arguments
}
