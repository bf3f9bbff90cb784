//! Requests (MS-SMB2 2.2.3 to 2.2.39).

use crate::continuity::{Acknowledgement, Wishes};
use crate::fields::{Fields, buffer};
use crate::flags::command;
use crate::header::HEADER_BYTES;
use crate::negotiate::Negotiate;
use crate::{SmbResult, Status};
use bytes::Bytes;

/// The StructureSize of each command's request, by command code.
const STRUCTURE_SIZES: [usize; 18] = [36, 25, 4, 9, 4, 57, 24, 24, 49, 49, 48, 57, 4, 4, 33, 32, 41, 33];

/// SMB2_FILEID: the client's handle of an open.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct HandleId {
    pub persistent: u64,
    pub volatile: u64,
}

impl HandleId {
    /// No open; in a related request, the open of the request before.
    pub const NONE: HandleId = HandleId { persistent: u64::MAX, volatile: u64::MAX };

    pub(crate) fn decode(body: Fields<'_>, at: usize) -> SmbResult<HandleId> {
        Ok(HandleId { persistent: body.u64(at)?, volatile: body.u64(at + 8)? })
    }
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost an allocation for each CREATE")]
pub enum Request {
    Negotiate(Negotiate),
    SessionSetup(SessionSetup),
    Logoff,
    TreeConnect { path: String },
    TreeDisconnect,
    Create(Create),
    Acknowledge(Acknowledgement),
    Cancel,
    Echo,
    Ioctl(HandleId, Ioctl),
    OnHandle(HandleId, HandleRequest),
}

/// A request that always names an open.
#[derive(Clone, Debug)]
pub enum HandleRequest {
    Close {
        query_attributes: bool,
    },
    Flush,
    Read(Read),
    Write(Write),
    /// With its sequence: an index in the upper 28 bits, a number in the lower 4.
    Lock(Vec<LockElement>, u32),
    QueryDirectory(QueryDirectory),
    ChangeNotify(ChangeNotify),
    QueryInfo(QueryInfo),
    SetInfo(SetInfo),
}

#[derive(Clone, Debug)]
pub struct SessionSetup {
    pub binding: bool,
    pub security_mode: u16,
    pub previous_session_id: u64,
    pub token: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disposition {
    Supersede,
    Open,
    Create,
    OpenIf,
    Overwrite,
    OverwriteIf,
}

impl Disposition {
    /// Whether a missing file is created.
    pub fn creates(self) -> bool {
        !matches!(self, Disposition::Open | Disposition::Overwrite)
    }

    /// Whether an existing file is emptied.
    pub fn truncates(self) -> bool {
        matches!(self, Disposition::Supersede | Disposition::Overwrite | Disposition::OverwriteIf)
    }
}

#[derive(Clone, Debug)]
pub struct Create {
    pub desired_access: u32,
    pub attributes: u32,
    pub share_access: u32,
    pub disposition: Disposition,
    pub options: u32,
    pub path: String,
    pub contexts: CreateContexts,
}

/// The create contexts (MS-SMB2 2.2.13.2) that a request has, of those that a server may not ignore.
#[derive(Clone, Debug, Default)]
pub struct CreateContexts {
    pub extended_attributes: Vec<crate::chain::Ea>,
    pub apple: Option<crate::apple::Query>,
    pub maximal_access: bool,
    pub on_disk_id: bool,
    /// The security descriptor of a new file.
    pub security: Option<Vec<u8>>,
    /// The time of the snapshot to open the file in, as a FILETIME.
    pub timewarp: Option<u64>,
    pub wishes: Wishes,
}

#[derive(Clone, Copy, Debug)]
pub struct Read {
    pub offset: u64,
    pub length: u32,
    pub minimum: u32,
}

#[derive(Clone, Debug)]
pub struct Write {
    pub offset: u64,
    pub write_through: bool,
    pub data: Bytes,
}

#[derive(Clone, Copy, Debug)]
pub struct LockElement {
    pub offset: u64,
    pub length: u64,
    pub flags: u32,
}

#[derive(Clone, Debug)]
pub struct Ioctl {
    pub code: u32,
    pub is_fsctl: bool,
    pub input: Bytes,
    pub output_max: usize,
}

#[derive(Clone, Debug)]
pub struct QueryDirectory {
    pub class: u8,
    pub restart: bool,
    pub single_entry: bool,
    pub pattern: String,
    pub output_max: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct ChangeNotify {
    pub recursive: bool,
    pub filter: u32,
    pub output_max: usize,
}

#[derive(Clone, Debug)]
pub struct QueryInfo {
    pub info_type: u8,
    pub class: u8,
    pub output_max: usize,
    pub additional: u32,
    pub flags: u32,
    pub input: Bytes,
}

#[derive(Clone, Debug)]
pub struct SetInfo {
    pub info_type: u8,
    pub additional: u32,
    pub class: u8,
    pub input: Bytes,
}

impl Request {
    /// Decodes one message, which includes its header.
    pub fn decode(code: u16, message: &Bytes) -> SmbResult<Request> {
        let whole = Fields(message);
        let body = Fields(whole.rest(HEADER_BYTES)?);
        if code == command::OPLOCK_BREAK {
            return Acknowledgement::decode(body).map(Request::Acknowledge);
        }
        let size = *STRUCTURE_SIZES.get(usize::from(code)).ok_or(Status::INVALID_PARAMETER)?;
        // An odd size counts the first byte of a buffer that may be empty.
        if body.size16(0)? != size || body.0.len() < size & !1 {
            return Err(Status::INVALID_PARAMETER);
        }
        Ok(match code {
            command::NEGOTIATE => Request::Negotiate(Negotiate::decode(whole, body)?),
            command::SESSION_SETUP => Request::SessionSetup(SessionSetup {
                binding: body.u8(2)? & 1 != 0,
                security_mode: body.u8(3)?.into(),
                previous_session_id: body.u64(16)?,
                token: buffer(message, body.size16(12)?, body.size16(14)?)?,
            }),
            command::LOGOFF => Request::Logoff,
            command::TREE_CONNECT => {
                Request::TreeConnect { path: whole.text(body.size16(4)?, body.size16(6)?)? }
            }
            command::TREE_DISCONNECT => Request::TreeDisconnect,
            command::CREATE => Request::Create(create(whole, body)?),
            command::CANCEL => Request::Cancel,
            command::ECHO => Request::Echo,
            command::IOCTL => {
                let ioctl = Ioctl {
                    code: body.u32(4)?,
                    is_fsctl: body.u32(48)? == 1,
                    input: buffer(message, body.size32(24)?, body.size32(28)?)?,
                    output_max: body.size32(44)?,
                };
                Request::Ioctl(HandleId::decode(body, 8)?, ioctl)
            }
            _ => {
                let (handle_at, request) = on_handle(code, message, body)?;
                Request::OnHandle(HandleId::decode(body, handle_at)?, request)
            }
        })
    }

    /// The larger of the bytes sent and the bytes asked for, which the credit charge must cover.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Request::Ioctl(_, ioctl) => ioctl.input.len().max(ioctl.output_max),
            Request::OnHandle(_, HandleRequest::Read(read)) => read.length as usize,
            Request::OnHandle(_, HandleRequest::Write(write)) => write.data.len(),
            Request::OnHandle(_, HandleRequest::QueryDirectory(query)) => query.output_max,
            Request::OnHandle(_, HandleRequest::ChangeNotify(notify)) => notify.output_max,
            Request::OnHandle(_, HandleRequest::SetInfo(set)) => set.input.len(),
            _ => 0,
        }
    }
}

/// Returns the offset of the handle in the body, and the rest of the request.
fn on_handle(code: u16, message: &Bytes, body: Fields<'_>) -> SmbResult<(usize, HandleRequest)> {
    const RESTART_OR_REOPEN: u8 = 0x11;
    const SINGLE_ENTRY: u8 = 0x02;
    Ok(match code {
        command::CLOSE => (8, HandleRequest::Close { query_attributes: body.u16(2)? & 1 != 0 }),
        command::FLUSH => (8, HandleRequest::Flush),
        command::READ => (
            16,
            HandleRequest::Read(Read { length: body.u32(4)?, offset: body.u64(8)?, minimum: body.u32(32)? }),
        ),
        command::WRITE => {
            let data = buffer(message, body.size16(2)?, body.size32(4)?)?;
            (
                16,
                HandleRequest::Write(Write {
                    offset: body.u64(8)?,
                    write_through: body.u32(44)? & 1 != 0,
                    data,
                }),
            )
        }
        command::LOCK => {
            let elements = body.slice(24, body.size16(2)? * 24)?.chunks(24).map(Fields).map(|element| {
                Ok(LockElement { offset: element.u64(0)?, length: element.u64(8)?, flags: element.u32(16)? })
            });
            let elements: Vec<LockElement> = elements.collect::<SmbResult<_>>()?;
            if elements.is_empty() {
                return Err(Status::INVALID_PARAMETER);
            }
            (8, HandleRequest::Lock(elements, body.u32(4)?))
        }
        command::QUERY_DIRECTORY => {
            let query = QueryDirectory {
                class: body.u8(2)?,
                restart: body.u8(3)? & RESTART_OR_REOPEN != 0,
                single_entry: body.u8(3)? & SINGLE_ENTRY != 0,
                pattern: Fields(message).text(body.size16(24)?, body.size16(26)?)?,
                output_max: body.size32(28)?,
            };
            (8, HandleRequest::QueryDirectory(query))
        }
        command::CHANGE_NOTIFY => {
            let notify = ChangeNotify {
                recursive: body.u16(2)? & 1 != 0,
                filter: body.u32(24)?,
                output_max: body.size32(4)?,
            };
            (8, HandleRequest::ChangeNotify(notify))
        }
        command::QUERY_INFO => {
            let query = QueryInfo {
                info_type: body.u8(2)?,
                class: body.u8(3)?,
                output_max: body.size32(4)?,
                additional: body.u32(16)?,
                flags: body.u32(20)?,
                input: buffer(message, body.size16(8)?, body.size32(12)?)?,
            };
            (24, HandleRequest::QueryInfo(query))
        }
        command::SET_INFO => {
            let input = buffer(message, body.size16(8)?, body.size32(4)?)?;
            (
                16,
                HandleRequest::SetInfo(SetInfo {
                    info_type: body.u8(2)?,
                    additional: body.u32(12)?,
                    class: body.u8(3)?,
                    input,
                }),
            )
        }
        _ => return Err(Status::INVALID_PARAMETER),
    })
}

fn create(message: Fields<'_>, body: Fields<'_>) -> SmbResult<Create> {
    const IMPERSONATION_MAX: u32 = 3;
    let mut contexts = create_contexts(message.slice(body.size32(48)?, body.size32(52)?)?)?;
    contexts.wishes.oplock_level = body.u8(3)?;
    // Of a reconnect, only the path and the contexts count.
    let reconnects = contexts.wishes.reconnect.is_some();
    if body.u32(4)? > IMPERSONATION_MAX && !reconnects {
        return Err(Status::BAD_IMPERSONATION_LEVEL);
    }
    Ok(Create {
        desired_access: body.u32(24)?,
        attributes: body.u32(28)?,
        share_access: body.u32(32)?,
        disposition: match body.u32(36)? {
            0 => Disposition::Supersede,
            1 => Disposition::Open,
            2 => Disposition::Create,
            3 => Disposition::OpenIf,
            4 => Disposition::Overwrite,
            5 => Disposition::OverwriteIf,
            _ if reconnects => Disposition::Open,
            _ => return Err(Status::INVALID_PARAMETER),
        },
        options: body.u32(40)?,
        path: message.text(body.size16(44)?, body.size16(46)?)?,
        contexts,
    })
}

fn create_contexts(mut rest: &[u8]) -> SmbResult<CreateContexts> {
    let mut contexts = CreateContexts::default();
    while !rest.is_empty() {
        let next = Fields(rest).size32(0)?;
        let context = Fields(if next == 0 { rest } else { Fields(rest).slice(0, next)? });
        let data = context.slice(context.size16(10)?, context.size32(12)?)?;
        match context.slice(context.size16(4)?, context.size16(6)?)? {
            b"ExtA" => contexts.extended_attributes = crate::chain::decode_eas(data)?,
            b"AAPL" => contexts.apple = crate::apple::Query::decode(data)?,
            b"MxAc" => contexts.maximal_access = true,
            b"QFid" => contexts.on_disk_id = true,
            b"SecD" => contexts.security = Some(data.to_vec()),
            b"TWrp" => contexts.timewarp = Some(Fields(data).u64(0)?),
            name if name.len() < 4 => return Err(Status::INVALID_PARAMETER),
            name => contexts.wishes.add(name, data)?,
        }
        rest = &rest[context.0.len()..];
    }
    Ok(contexts)
}
