//! The requests on one open file (MS-SMB2 2.2.13 to 2.2.38). An open denies others nothing, and takes no lease.

use super::{Share, replies};
use bytes::Bytes;
use import::{Entry, Error, Result, Stat};
use smb::outbound::{CREDIT_BYTES, Outbound, OutboundError};
use smb_wire::Status;
use smb_wire::fields::{Fields, Writer, buffer};
use smb_wire::flags::{access, attribute, command, info_type, option, sharing};
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;
use types::FileKind;

/// Information classes (MS-FSCC 2.4).
pub(super) mod class {
    pub(crate) const FULL_EA: u8 = 15;
    pub(crate) const ALL: u8 = 18;
    pub(crate) const STREAMS: u8 = 22;
    pub(crate) const ATTRIBUTE_TAG: u8 = 35;
    pub(crate) const ID_BOTH_DIRECTORY: u8 = 37;
}

/// It includes the wait for the logons of other connections.
const LOGON_TIMEOUT: Duration = Duration::from_secs(60);
const IMPERSONATION: u32 = 2;
const FILE_OPEN: u32 = 1;
const IS_FSCTL: u32 = 1;

pub(super) fn failed(error: OutboundError) -> Error {
    match error {
        OutboundError::Broken(why) => Error::Unavailable(why),
        OutboundError::Refused(why) => Error::Fatal(why),
    }
}

pub(super) fn malformed(_: Status) -> Error {
    crate::malformed()
}

fn refusal(status: Status) -> Error {
    match status {
        Status::OBJECT_NAME_NOT_FOUND | Status::OBJECT_PATH_NOT_FOUND | Status::DELETE_PENDING => {
            Error::Vanished
        }
        Status::NETWORK_NAME_DELETED
        | Status::USER_SESSION_DELETED
        | Status::NETWORK_SESSION_EXPIRED
        | Status::INSUFFICIENT_RESOURCES => Error::Unavailable(format!("{status:?}")),
        _ => Error::Refused(format!("the source answers {status:?}")),
    }
}

/// The buffer of a reply to QUERY_INFO or QUERY_DIRECTORY.
fn output(reply: &Bytes) -> Result<Bytes> {
    let fields = Fields(reply);
    fields.size16(66).and_then(|at| buffer(reply, at, fields.size32(68)?)).map_err(malformed)
}

/// Dropping it closes its connection, and so the file.
pub(super) struct Open<'a> {
    share: &'a Share,
    _permit: Option<SemaphorePermit<'a>>,
    connection: Box<Outbound>,
    id: [u8; 16],
    pub(super) stat: Stat,
    pub(super) attributes: u32,
}

impl<'a> Open<'a> {
    pub(super) async fn new(share: &'a Share, entry: &Entry, rights: u32, options: u32) -> Result<Open<'a>> {
        Open::if_exists(share, entry, rights, options).await?.ok_or(Error::Vanished)
    }

    /// Returns `None` if the server replies that the last name of the path does not exist.
    pub(super) async fn if_exists(
        share: &'a Share,
        entry: &Entry,
        rights: u32,
        options: u32,
    ) -> Result<Option<Open<'a>>> {
        let Ok(path_bytes) = u16::try_from(entry.handle.len()) else {
            return Err(Error::refused("its path is too long"));
        };
        let (_permit, idle) = share.pool.take().await?;
        let connection = match idle {
            Some(connection) => connection,
            None => timeout(LOGON_TIMEOUT, share.log_on())
                .await
                .map_err(|_| crate::unavailable("no logon within 60 s"))??,
        };
        let mut open =
            Open { share, _permit, connection, id: [0; 16], stat: Stat::of(FileKind::File), attributes: 0 };
        let body =
            Writer::new().u16(57).u16(0).u32(IMPERSONATION).zeros(16).u32(rights | access::READ_ATTRIBUTES);
        let body = body.u32(0).u32(sharing::ALL).u32(FILE_OPEN).u32(options | option::BACKUP_INTENT);
        let body = body.u16(120).u16(path_bytes).zeros(8).bytes(&entry.handle).u16(0);
        let error = match open.call(command::CREATE, body, 0).await {
            Ok((Status::SUCCESS, reply)) => {
                open.id = Fields(&reply).array(128).map_err(malformed)?;
                return open.identify(entry).await.map(|()| Some(open));
            }
            Ok((Status::OBJECT_NAME_NOT_FOUND, _)) => {
                share.pool.give_back(open.connection, None);
                return Ok(None);
            }
            Ok((status, _)) => refusal(status),
            Err(error) => error,
        };
        share.pool.give_back(open.connection, Some(&error));
        Err(error)
    }

    /// The server resolves the path, so only the file's number shows that a link was swapped into it.
    async fn identify(&mut self, entry: &Entry) -> Result<()> {
        let all = self.query(info_type::FILE, class::ALL, 0).await?;
        self.attributes = Fields(&all).u32(32).map_err(malformed)?;
        let mut tag = 0;
        if self.attributes & attribute::REPARSE_POINT != 0 {
            let reply = self.query(info_type::FILE, class::ATTRIBUTE_TAG, 0).await?;
            tag = Fields(&reply).u32(4).map_err(malformed)?;
        }
        self.stat = replies::stat(Fields(&all), tag).map_err(malformed)?;
        let differs =
            |listed: Stat| listed.kind != self.stat.kind || ![0, self.stat.number].contains(&listed.number);
        if entry.stat.is_some_and(differs) { Err(Error::Vanished) } else { Ok(()) }
    }

    async fn call(&mut self, command: u16, body: Writer, payload_bytes: usize) -> Result<(Status, Bytes)> {
        let (header, reply) =
            Box::pin(self.connection.call(command, body, payload_bytes)).await.map_err(failed)?;
        Ok((Status(header.status), reply))
    }

    /// Closes the file, and passes on the result of the work on it.
    pub(super) async fn close<T>(mut self, result: Result<T>) -> Result<T> {
        if !matches!(result, Err(Error::Unavailable(_))) {
            let body = Writer::new().u16(24).zeros(6).bytes(&self.id);
            self.call(command::CLOSE, body, 0).await?;
        }
        self.share.pool.give_back(self.connection, result.as_ref().err());
        result
    }

    /// Empty if the file or its file system has no such information.
    pub(super) async fn query(&mut self, kind: u8, class: u8, parts: u32) -> Result<Bytes> {
        let body = Writer::new().u16(41).u8(kind).u8(class).size32(CREDIT_BYTES).zeros(8).u32(parts).u32(0);
        let body = body.bytes(&self.id).u8(0);
        let (status, reply) = self.call(command::QUERY_INFO, body, CREDIT_BYTES).await?;
        match status {
            Status::SUCCESS => output(&reply),
            Status::NO_EAS_ON_FILE
            | Status::NO_MORE_EAS
            | Status::EAS_NOT_SUPPORTED
            | Status::NOT_SUPPORTED
            | Status::INVALID_DEVICE_REQUEST
            | Status::INVALID_INFO_CLASS => Ok(Bytes::new()),
            status => Err(refusal(status)),
        }
    }

    /// The output may be cut after `bytes_max`.
    pub(super) async fn control(&mut self, code: u32, input: &[u8], bytes_max: usize) -> Result<Bytes> {
        let body =
            Writer::new().u16(57).u16(0).u32(code).bytes(&self.id).u32(120).size32(input.len()).zeros(12);
        let body = body.size32(bytes_max).u32(IS_FSCTL).u32(0).bytes(input).u8(0);
        let (status, reply) = self.call(command::IOCTL, body, bytes_max).await?;
        let fields = Fields(&reply);
        match (status, fields.size32(96).and_then(|at| buffer(&reply, at, fields.size32(100)?))) {
            (Status::SUCCESS, output) => output.map_err(malformed),
            (Status::BUFFER_OVERFLOW, Ok(output)) if !output.is_empty() => Ok(output),
            _ => Err(refusal(status)),
        }
    }

    pub(super) async fn next_entries(&mut self) -> Result<Option<Bytes>> {
        let body = Writer::new().u16(33).u8(class::ID_BOTH_DIRECTORY).u8(0).u32(0).bytes(&self.id);
        let body = body.u16(96).u16(2).size32(CREDIT_BYTES).bytes(b"*\0");
        match self.call(command::QUERY_DIRECTORY, body, CREDIT_BYTES).await? {
            (Status::SUCCESS, reply) => output(&reply).map(Some),
            (Status::NO_MORE_FILES | Status::NO_SUCH_FILE, _) => Ok(None),
            (status, _) => Err(refusal(status)),
        }
    }

    pub(super) async fn read(&mut self, offset: u64, length: usize) -> Result<Bytes> {
        let mut data: Vec<u8> = Vec::with_capacity(length);
        while data.len() < length {
            let count = self.connection.read_bytes().min(length - data.len());
            let body = Writer::new().u16(49).u8(80).u8(0).size32(count).u64(offset + data.len() as u64);
            let body = body.bytes(&self.id).zeros(17);
            let reply = match self.call(command::READ, body, count).await? {
                (Status::SUCCESS, reply) => reply,
                (Status::END_OF_FILE, _) => break,
                (status, _) => return Err(refusal(status)),
            };
            let fields = Fields(&reply);
            match fields
                .u8(66)
                .and_then(|at| fields.slice(at.into(), fields.size32(68)?))
                .map_err(malformed)?
            {
                [] => break,
                part => data.extend_from_slice(part),
            }
        }
        Ok(data.into())
    }
}
