//! A connection to a share of another server (MS-SMB2 3.2), for imports.
//!
//! It has one request in flight. Every message after the logon is signed, or encrypted if the server demands that.

use crate::crypto::{Keys, PreauthHash, Suite};
use crate::transport::{read_frame, write_frame};
use bytes::Bytes;
use env::{Random, SystemRandom};
use mechs::initiator;
use smb_wire::fields::{Fields, Writer, utf16};
use smb_wire::flags::{capability, command, header, security_mode};
use smb_wire::header::Transform;
use smb_wire::negotiate::{Cipher, Dialect, SigningAlgorithm};
use smb_wire::{Header, Status};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

pub use crate::dos::flags as dos_flags;
pub use crate::names::stored as stored_name;
pub use crate::security::imported as imported_permissions;

/// The payload that one credit covers, and that every server allows.
pub const CREDIT_BYTES: usize = 64 << 10;
const READ_BYTES_MAX: usize = 1 << 20;
const CREDITS_WANTED: usize = 32;
/// Longer than the break of another client's lease may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// After an interim reply, the server may be recalling a file from a slow tier.
const PENDING_TIMEOUT: Duration = Duration::from_secs(900);
const SESSION_IS_GUEST_OR_NULL: u16 = 0x3;
const SESSION_ENCRYPTS: u16 = 0x4;
const SHARE_ENCRYPTS: u32 = 0x8000;
const DISK_SHARE: u8 = 1;

/// Why a connection cannot be used.
#[derive(Debug)]
pub enum OutboundError {
    /// Another connection may work.
    Broken(String),
    /// The server refuses the logon or the share. Further attempts could lock the account.
    Refused(String),
}

impl From<Status> for OutboundError {
    fn from(_: Status) -> OutboundError {
        broken("the server's reply is malformed")
    }
}

fn broken(why: impl std::fmt::Display) -> OutboundError {
    OutboundError::Broken(why.to_string())
}

fn require(step: &str, reply: &Header, wanted: Status) -> Result<(), OutboundError> {
    match Status(reply.status) {
        status if status == wanted => Ok(()),
        status => Err(OutboundError::Refused(format!("the source refuses {step}: {status:?}"))),
    }
}

/// A session with one tree.
pub struct Outbound {
    stream: TcpStream,
    /// The ids of the next request.
    next: Header,
    credits: usize,
    has_large_reads: bool,
    read_bytes: usize,
    hash: PreauthHash,
    keys: Option<Keys>,
    encrypts: bool,
}

impl Outbound {
    /// Logs on with NTLMv2, and connects to the share `\\HOST\NAME`.
    ///
    /// # Errors
    /// See [`OutboundError`].
    pub async fn new(
        stream: TcpStream,
        share: &str,
        user: &str,
        password: &str,
    ) -> Result<Outbound, OutboundError> {
        let mut it = Outbound {
            stream,
            next: Header::default(),
            credits: 1,
            has_large_reads: false,
            read_bytes: CREDIT_BYTES,
            hash: PreauthHash::START,
            keys: None,
            encrypts: false,
        };
        let (suite, filetime) = it.negotiate().await?;
        let (head, reply) = it.session_setup(&initiator::first_token()).await?;
        require("NTLM", &head, Status::MORE_PROCESSING_REQUIRED)?;
        it.hash.add(&reply);
        it.next.session_id = head.session_id;
        let (fields, nonce) = (Fields(&reply), SystemRandom.next().to_le_bytes());
        let challenge = fields.slice(fields.size16(68)?, fields.size16(70)?)?;
        let (token, key) =
            initiator::second_token(challenge, user, password, nonce, filetime).map_err(broken)?;
        let (head, reply) = it.session_setup(&token).await?;
        require("the logon", &head, Status::SUCCESS)?;
        let flags = Fields(&reply).u16(66)?;
        if flags & SESSION_IS_GUEST_OR_NULL != 0 {
            return Err(OutboundError::Refused("the source takes this user for a guest".to_owned()));
        }
        it.keys = Some(Keys::derive(suite, &key, &it.hash).map_err(broken)?.of_client());
        it.encrypts = flags & SESSION_ENCRYPTS != 0;

        let path = utf16(share);
        let body = Writer::new().u16(9).u16(0).u16(72).size16(path.len()).bytes(&path);
        let (head, reply) = it.call(command::TREE_CONNECT, body, 0).await?;
        require("the share", &head, Status::SUCCESS)?;
        if Fields(&reply).u8(66)? != DISK_SHARE {
            return Err(OutboundError::Refused("the share holds no files".to_owned()));
        }
        it.encrypts |= Fields(&reply).u32(68)? & SHARE_ENCRYPTS != 0;
        it.next.tree_id = head.tree_id;
        Ok(it)
    }

    /// Returns the algorithms and the server's time.
    async fn negotiate(&mut self) -> Result<(Suite, u64), OutboundError> {
        let mut random = [0_u8; 48];
        SystemRandom.fill(&mut random);
        let (guid, salt) = random.split_at(16);
        let body = Writer::new().u16(36).u16(5).u16(security_mode::SIGNING_REQUIRED).u16(0);
        let body =
            body.u32(capability::LARGE_MTU | capability::ENCRYPTION).bytes(guid).u32(112).u16(3).u16(0);
        let body = body.u16(0x202).u16(0x210).u16(0x300).u16(0x302).u16(0x311).align();
        // The contexts: SHA-512; the four ciphers, GCM first; GMAC and CMAC.
        let body = body.u16(1).u16(38).u32(0).u16(1).u16(32).u16(1).bytes(salt).align();
        let body = body.u16(2).u16(10).u32(0).u16(4).u16(2).u16(4).u16(1).u16(3).align();
        let body = body.u16(8).u16(6).u32(0).u16(2).u16(2).u16(1);
        let (head, reply) = self.call(command::NEGOTIATE, body, 0).await?;
        require("SMB 2 and 3", &head, Status::SUCCESS)?;
        self.hash.add(&reply);
        let reply = Fields(&reply);
        let (dialect, capabilities) =
            (Dialect::best(&[reply.u16(68)?]).ok_or(Status::NOT_SUPPORTED)?, reply.u32(88)?);
        self.has_large_reads = capabilities & capability::LARGE_MTU != 0;
        if self.has_large_reads {
            self.read_bytes = reply.size32(96)?.clamp(CREDIT_BYTES, READ_BYTES_MAX);
        }
        let signing =
            if dialect < Dialect::Smb300 { SigningAlgorithm::HmacSha256 } else { SigningAlgorithm::AesCmac };
        let cipher = (capabilities & capability::ENCRYPTION != 0).then_some(Cipher::Aes128Ccm);
        let (mut suite, mut at) = (Suite { dialect, signing, cipher }, reply.size32(124)?);
        let contexts = if dialect == Dialect::Smb311 { reply.u16(70)? } else { 0 };
        for _ in 0..contexts {
            match reply.u16(at)? {
                2 => suite.cipher = Cipher::best(&[reply.u16(at + 10)?]),
                8 => suite.signing = SigningAlgorithm::best(&[reply.u16(at + 10)?]).unwrap_or(signing),
                _ => {}
            }
            at += 8 + reply.size16(at + 2)?.next_multiple_of(8);
        }
        Ok((suite, reply.u64(104)?))
    }

    async fn session_setup(&mut self, token: &[u8]) -> Result<(Header, Bytes), OutboundError> {
        let body = Writer::new().u16(25).u8(0).u8(security_mode::SIGNING_REQUIRED as u8).zeros(8);
        self.call(command::SESSION_SETUP, body.u16(88).size16(token.len()).u64(0).bytes(token), 0).await
    }

    /// The most that the next request may read.
    #[must_use]
    pub fn read_bytes(&self) -> usize {
        self.read_bytes.min(self.credits.max(1).saturating_mul(CREDIT_BYTES))
    }

    /// Sends a request that asks for up to `payload_bytes`. Returns the reply's header, and the whole reply.
    ///
    /// # Errors
    /// [`OutboundError::Broken`]. The connection must then be dropped, as it must if this call is.
    pub async fn call(
        &mut self,
        command: u16,
        body: Writer,
        payload_bytes: usize,
    ) -> Result<(Header, Bytes), OutboundError> {
        let charge = payload_bytes.div_ceil(CREDIT_BYTES).max(1);
        self.credits = self.credits.saturating_sub(charge);
        let head = Header {
            command,
            credit_charge: if self.has_large_reads { charge as u16 } else { 0 },
            credits: CREDITS_WANTED.saturating_sub(self.credits).max(1) as u16,
            flags: if self.keys.is_some() && !self.encrypts { header::SIGNED } else { 0 },
            ..self.next
        };
        self.next.message_id += charge as u64;
        let (mut message, mut transform) = (Vec::<u8>::new(), Vec::<u8>::new());
        head.encode(&mut message);
        message.extend(body.0);
        match &self.keys {
            None => self.hash.add(&message),
            Some(keys) if self.encrypts => {
                transform = keys.encrypt(head.session_id, &mut message).map_err(broken)?
            }
            Some(keys) => keys.sign(&head, &mut message, &[]).map_err(broken)?,
        }
        write_frame(&mut self.stream, &transform, &message, &[]).await.map_err(broken)?;
        self.receive(head.message_id).await
    }

    async fn receive(&mut self, message_id: u64) -> Result<(Header, Bytes), OutboundError> {
        const FORGED: &str = "the server's reply has no valid signature";
        let (sent, mut limit) = (Instant::now(), REPLY_TIMEOUT);
        loop {
            let read =
                timeout_at(sent + limit, read_frame(&mut self.stream, READ_BYTES_MAX + CREDIT_BYTES)).await;
            let mut frame = read
                .map_err(|_| broken(format!("no answer within {} s", limit.as_secs())))?
                .map_err(broken)?;
            let is_encrypted = frame.starts_with(&Transform::MAGIC);
            if is_encrypted {
                let (keys, transform) =
                    (self.keys.as_ref().ok_or(Status::NOT_SUPPORTED)?, Transform::decode(&frame)?);
                keys.decrypt(&transform, &mut frame).map_err(|_| broken(FORGED))?;
            }
            let start = if is_encrypted { Transform::BYTES } else { 0 };
            let message = frame.freeze().slice(start..);
            let head = Header::decode(&message)?;
            self.credits += usize::from(head.credits);
            if !head.has(header::REPLY) || head.message_id != message_id {
                continue;
            }
            if Status(head.status) == Status::PENDING {
                limit = PENDING_TIMEOUT;
                continue;
            }
            if !is_encrypted && self.keys.as_ref().is_some_and(|keys| !keys.verify(&head, &message)) {
                return Err(broken(FORGED));
            }
            return Ok((head, message));
        }
    }
}
