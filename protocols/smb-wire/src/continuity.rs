//! Oplocks, leases and durable handles: their create contexts (MS-SMB2 2.2.13.2, 2.2.14.2), their breaks (2.2.23 to
//! 2.2.25), and the controls for resilient handles and multichannel.

use crate::fields::{Fields, Writer};
use crate::request::HandleId;
use crate::{SmbResult, Status};
use std::net::IpAddr;

/// Oplock levels.
pub mod level {
    pub const NONE: u8 = 0;
    pub const II: u8 = 1;
    pub const EXCLUSIVE: u8 = 8;
    pub const BATCH: u8 = 9;
    pub const LEASE: u8 = 0xFF;
}

pub const FSCTL_REQUEST_RESILIENCY: u32 = 0x0014_01D4;

const BREAK_IN_PROGRESS: u32 = 0x2;
const PARENT_KEY_SET: u32 = 0x4;
const PERSISTENT: u32 = 0x2;
const APP_INSTANCE_ID: &[u8] = b"\x45\xBC\xA6\x6A\xEF\xA7\xF7\x4A\x90\x08\xFA\x46\x2E\x14\x4D\x74";
const APP_INSTANCE_VERSION: &[u8] = b"\xB9\x82\xD0\xB7\x3B\x56\x07\x4F\xA0\x7B\x52\x4A\x81\x16\xA0\x10";
const OPLOCK_BREAK_BYTES: u16 = 24;
const LEASE_ACKNOWLEDGEMENT_BYTES: u16 = 36;

/// A lease in a request or a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaseContext {
    pub key: u128,
    /// Read 1, handle 2, write 4.
    pub state: u8,
    pub is_breaking: bool,
    /// `None` in version 1.
    pub epoch: Option<u16>,
    pub parent: Option<u128>,
}

/// DH2Q.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DurableV2 {
    pub timeout_ms: u32,
    pub persistent: bool,
    pub create_guid: u128,
}

/// DHnC, or with a GUID DH2C.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reconnect {
    pub handle: HandleId,
    pub create_guid: Option<u128>,
}

/// What a CREATE asks for beyond the open itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Wishes {
    pub oplock_level: u8,
    pub lease: Option<LeaseContext>,
    pub durable_v1: bool,
    pub durable_v2: Option<DurableV2>,
    pub reconnect: Option<Reconnect>,
    pub app_instance: Option<u128>,
    /// The high and the low part.
    pub app_version: Option<(u64, u64)>,
}

impl Wishes {
    /// Takes note of a create context, if it is one of these.
    pub(crate) fn add(&mut self, name: &[u8], data: &[u8]) -> SmbResult<()> {
        let fields = Fields(data);
        match (name, data.len()) {
            (b"RqLs", 32 | 52) => {
                let is_v2 = data.len() == 52;
                let has_parent = is_v2 && fields.u32(20)? & PARENT_KEY_SET != 0;
                self.lease = Some(LeaseContext {
                    key: guid(fields, 0)?,
                    state: fields.u8(16)? & 7,
                    is_breaking: false,
                    epoch: is_v2.then(|| fields.u16(48)).transpose()?,
                    parent: has_parent.then(|| guid(fields, 32)).transpose()?,
                });
            }
            (b"DHnQ", 16) => self.durable_v1 = true,
            (b"DH2Q", 32) => {
                let (timeout_ms, persistent) = (fields.u32(0)?, fields.u32(4)? & PERSISTENT != 0);
                self.durable_v2 = Some(DurableV2 { timeout_ms, persistent, create_guid: guid(fields, 16)? });
            }
            (b"DHnC", 16) | (b"DH2C", 36) if self.reconnect.is_none() => {
                let create_guid = (data.len() == 36).then(|| guid(fields, 16)).transpose()?;
                self.reconnect = Some(Reconnect { handle: HandleId::decode(fields, 0)?, create_guid });
            }
            (APP_INSTANCE_ID, 20) => self.app_instance = Some(guid(fields, 4)?),
            (APP_INSTANCE_VERSION, 24) => self.app_version = Some((fields.u64(8)?, fields.u64(16)?)),
            (b"RqLs" | b"DHnQ" | b"DH2Q" | b"DHnC" | b"DH2C" | APP_INSTANCE_ID, _) => {
                return Err(Status::INVALID_PARAMETER);
            }
            _ => {}
        }
        let reconnects_v2 = self.reconnect.is_some_and(|reconnect| reconnect.create_guid.is_some());
        let mixes = match self.durable_v2 {
            Some(_) => self.durable_v1 || self.reconnect.is_some(),
            None => self.durable_v1 && reconnects_v2,
        };
        if mixes { Err(Status::INVALID_PARAMETER) } else { Ok(()) }
    }
}

fn guid(fields: Fields<'_>, at: usize) -> SmbResult<u128> {
    fields.array(at).map(u128::from_le_bytes)
}

/// A context of a CREATE reply.
#[derive(Clone, Copy, Debug)]
pub enum Granted {
    Lease(LeaseContext),
    DurableV1,
    DurableV2 { timeout_ms: u32, persistent: bool },
}

impl Granted {
    /// The name and the data.
    pub(crate) fn encode(self) -> (&'static [u8; 4], Vec<u8>) {
        let flag = |is_set: bool, bit: u32| if is_set { bit } else { 0 };
        match self {
            Granted::Lease(LeaseContext { key, state, is_breaking, epoch, parent }) => {
                let parent = epoch.and(parent);
                let flags = flag(is_breaking, BREAK_IN_PROGRESS) | flag(parent.is_some(), PARENT_KEY_SET);
                let mut out = Writer::new().bytes(&key.to_le_bytes()).u32(state.into()).u32(flags).u64(0);
                if let Some(epoch) = epoch {
                    out = out.bytes(&parent.unwrap_or(0).to_le_bytes()).u16(epoch).u16(0);
                }
                (b"RqLs", out.0)
            }
            Granted::DurableV1 => (b"DHnQ", vec![0; 8]),
            Granted::DurableV2 { timeout_ms, persistent } => {
                (b"DH2Q", Writer::new().u32(timeout_ms).u32(flag(persistent, PERSISTENT)).0)
            }
        }
    }
}

/// Sets the oplock level in the body of a CREATE reply.
pub fn set_oplock_level(body: &mut [u8], level: u8) {
    if let Some(field) = body.get_mut(2) {
        *field = level;
    }
}

/// The answer of a client to a break.
#[derive(Clone, Copy, Debug)]
pub enum Acknowledgement {
    Oplock { handle: HandleId, level: u8 },
    Lease { key: u128, state: u32 },
}

impl Acknowledgement {
    pub(crate) fn decode(body: Fields<'_>) -> SmbResult<Acknowledgement> {
        match body.u16(0)? {
            OPLOCK_BREAK_BYTES => {
                Ok(Acknowledgement::Oplock { handle: HandleId::decode(body, 8)?, level: body.u8(2)? })
            }
            LEASE_ACKNOWLEDGEMENT_BYTES => {
                Ok(Acknowledgement::Lease { key: guid(body, 8)?, state: body.u32(24)? })
            }
            _ => Err(Status::INVALID_PARAMETER),
        }
    }
}

/// The notification of an oplock break, and the reply to its acknowledgement.
pub fn oplock_break(handle: HandleId, level: u8) -> Vec<u8> {
    Writer::new().u16(OPLOCK_BREAK_BYTES).u8(level).zeros(5).u64(handle.persistent).u64(handle.volatile).0
}

/// The notification of a lease break.
pub fn lease_break(key: u128, epoch: u16, from: u8, to: u8, needs_acknowledgement: bool) -> Vec<u8> {
    let out = Writer::new().u16(44).u16(epoch).u32(needs_acknowledgement.into()).bytes(&key.to_le_bytes());
    out.u32(from.into()).u32(to.into()).zeros(12).0
}

/// The reply to the acknowledgement of a lease break.
pub fn lease_acknowledged(key: u128, state: u8) -> Vec<u8> {
    Writer::new()
        .u16(LEASE_ACKNOWLEDGEMENT_BYTES)
        .zeros(6)
        .bytes(&key.to_le_bytes())
        .u32(state.into())
        .u64(0)
        .0
}

/// The timeout, in milliseconds, in the input of FSCTL_LMR_REQUEST_RESILIENCY.
pub fn resiliency_timeout(input: &[u8]) -> SmbResult<u32> {
    Fields(Fields(input).slice(0, 8)?).u32(0)
}

/// The output of FSCTL_QUERY_NETWORK_INTERFACE_INFO (MS-SMB2 2.2.32.5) for one interface that can spread connections
/// over processors.
pub fn network_interface(address: IpAddr, bits_per_second: u64) -> Vec<u8> {
    const RSS_CAPABLE: u32 = 1;
    let out = Writer::new().u32(0).u32(1).u32(RSS_CAPABLE).u32(0).u64(bits_per_second);
    match address.to_canonical() {
        IpAddr::V4(address) => out.u16(0x2).u16(0).bytes(&address.octets()).zeros(120).0,
        IpAddr::V6(address) => out.u16(0x17).zeros(6).bytes(&address.octets()).zeros(104).0,
    }
}
