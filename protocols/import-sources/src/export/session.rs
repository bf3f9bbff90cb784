//! A connection of NFS 4.2, 4.1 or 4.0, whichever is the server's newest. From 4.1 on it has a session with one slot.

use super::rpc::{Connection, NFS_PORT, REPLY_BYTES_MAX, not_offered, words};
use super::{check, take};
use crate::url::Url;
use env::{Random, SystemRandom};
use import::Result;
use nfs_wire::{CompoundReply, Op, PROC_COMPOUND, PROGRAM, SessionId, Status, VERSION};
use xdr::{Decoder, Encoder};

const REQUEST_BYTES_MAX: u32 = 16 << 10;
const OPERATIONS_MAX: u32 = 8;

pub(super) struct Session {
    connection: Connection,
    minor: u32,
    id: Option<SessionId>,
    sequence: u32,
}

impl Session {
    #[env::boxed]
    pub(super) async fn open(url: &Url) -> Result<Session> {
        let connection = Connection::open(&url.host, url.port.unwrap_or(NFS_PORT)).await?;
        let mut session = Session { connection, minor: 2, id: None, sequence: 0 };
        while session.minor > 0 && !session.begin().await? {
            session.minor -= 1;
        }
        Ok(session)
    }

    /// Returns false if the server lacks this minor version.
    async fn begin(&mut self) -> Result<bool> {
        let mut owner = words(&[0, 1]);
        owner.opaque(format!("plexus import {:016x}", SystemRandom.next()).as_bytes());
        // No flags, state protection or implementation id.
        owner.words(&[0, 0, 0]);
        let (status, mut reply) = self.compound(vec![(Op::ExchangeId, owner)]).await?;
        if status == Status::MinorVersMismatch {
            return Ok(false);
        }
        check(status)?;
        // The client id and sequence, no flags, both channels, and AUTH_NONE for callbacks, of which there are none.
        let mut create = Encoder::new();
        create.fixed_opaque(&take::<[u8; 12]>(&mut reply)?);
        create.u32(0);
        create.words(&[0, REQUEST_BYTES_MAX, REPLY_BYTES_MAX as u32, 4096, OPERATIONS_MAX, 1, 0]);
        create.words(&[0, 4096, 4096, 0, 2, 1, 0]);
        create.words(&[0x4000_0000, 1, 0]);
        let (status, mut reply) = self.compound(vec![(Op::CreateSession, create)]).await?;
        check(status)?;
        self.id = Some(take(&mut reply)?);
        check(self.compound(vec![(Op::ReclaimComplete, words(&[0]))]).await?.0)?;
        Ok(true)
    }

    pub(super) fn can_seek(&self) -> bool {
        self.minor >= 2
    }

    /// Returns the status, and after a success the result of the last operation. The others must have none.
    pub(super) async fn compound(&mut self, operations: Vec<(Op, Encoder)>) -> Result<(Status, Decoder)> {
        let count = operations.len();
        let mut call = words(&[0, self.minor, count as u32 + u32::from(self.id.is_some())]);
        if let Some(id) = &self.id {
            call.u32(Op::Sequence as u32);
            call.fixed_opaque(id);
            call.words(&[self.sequence.wrapping_add(1), 0, 0, 0]);
        }
        for (operation, arguments) in operations {
            call.u32(operation as u32);
            call.append(arguments);
        }
        let reply = self.connection.call([PROGRAM, VERSION, PROC_COMPOUND], &call.into_bytes()).await?;
        let mut reply = reply.ok_or_else(not_offered)?;
        let status = take::<CompoundReply>(&mut reply)?.status;
        if self.id.is_some() {
            take::<u32>(&mut reply)?;
            check(take(&mut reply)?)?;
            take::<[u8; 36]>(&mut reply)?;
            self.sequence = self.sequence.wrapping_add(1);
        }
        if status == Status::Ok {
            // The code and the status of each operation.
            reply.fixed_opaque(8 * count).map_err(|_| crate::malformed())?;
        }
        Ok((status, reply))
    }
}
