//! One open named pipe: splits written bytes into PDUs, reassembles requests and queues the replies.

use crate::bind::{Association, NAK_AUTHENTICATION};
use crate::interface::{Endpoint, Interface};
use crate::lsarpc::{self, Lookups, Lsa};
use crate::ndr::Reader;
use crate::pdu::{self, Fault, HEADER_BYTES, Header, flag, kind};
use crate::samr::Sam;
use crate::{Accounts, Host, PipeError, Share, dssetup, srvsvc, wkssvc};
use std::collections::VecDeque;

const REQUEST_BYTES_MAX: usize = 16 << 10;
/// No PDU is taken while more than this is unread. One reply may be larger: it grows with the number of shares.
const BACKLOG_BYTES_MAX: usize = 64 << 10;
const WHOLE: u8 = flag::FIRST | flag::LAST;

/// A request whose fragments are arriving.
#[derive(Debug)]
struct Call {
    id: u32,
    context: u16,
    operation: u16,
    stub: Vec<u8>,
}

/// The server end of a pipe in message mode. Each reply fragment is one message.
#[derive(Debug)]
pub struct Pipe {
    endpoint: Endpoint,
    host: Host,
    accounts: Option<Box<dyn Accounts>>,
    lsa: Lsa,
    sam: Sam,
    association: Option<Association>,
    /// The beginning of the next PDU.
    input: Vec<u8>,
    call: Option<Call>,
    messages: VecDeque<Vec<u8>>,
    unread_bytes: usize,
    is_broken: bool,
}

impl Pipe {
    /// Opens the pipe of this name on `IPC$`, if there is one. Case and a leading `\` or `\PIPE\` are ignored.
    /// A guest has no `accounts`, and cannot open the pipes that name them.
    #[must_use]
    pub fn open(name: &str, host: Host, accounts: Option<Box<dyn Accounts>>) -> Option<Pipe> {
        let endpoint = Endpoint::named(name)
            .filter(|it| accounts.is_some() || !it.interfaces.contains(&Interface::Lsarpc))?;
        Some(Pipe {
            endpoint,
            host,
            accounts,
            lsa: Lsa::default(),
            sam: Sam::default(),
            association: None,
            input: Vec::new(),
            call: None,
            messages: VecDeque::new(),
            unread_bytes: 0,
            is_broken: false,
        })
    }

    /// Takes bytes from the client: any number of PDUs, or a part of one. `shares` are the disk
    /// shares; `IPC$` is added.
    ///
    /// # Errors
    /// [`PipeError`]. A call that merely fails is answered with a fault or a status instead.
    pub fn write(&mut self, bytes: &[u8], shares: &[Share]) -> Result<(), PipeError> {
        if self.is_broken {
            return Err(PipeError::Broken);
        }
        self.consume(bytes, shares).inspect_err(|_| self.is_broken = true)
    }

    /// What the [`Accounts`] would be asked if `bytes`, one whole PDU, were written next. It lets the caller fetch
    /// them first.
    #[must_use]
    pub fn lookups(&self, bytes: &[u8]) -> Lookups {
        let find = || {
            let (header, body) = bytes.split_first_chunk()?;
            let header = Header::decode(header)
                .ok()
                .filter(|it| it.kind == kind::REQUEST && it.flags & flag::LAST != 0)?;
            let (context, operation, stub) =
                decode_request(&header, body.get(..header.length - HEADER_BYTES)?)?;
            let earlier = self.call.as_ref().map_or(&[][..], |call| &call.stub);
            self.association.as_ref()?.interface(context).filter(|it| *it == Interface::Lsarpc)?;
            lsarpc::lookups(operation, &[earlier, stub].concat())
        };
        find().unwrap_or_default()
    }

    /// Up to `max` bytes of the next message, and whether more of that message follows. `None` if nothing is queued.
    pub fn read(&mut self, max: usize) -> Option<(Vec<u8>, bool)> {
        let mut message = self.messages.pop_front()?;
        let has_more = message.len() > max;
        if has_more {
            self.messages.push_front(message.split_off(max));
        }
        self.unread_bytes -= message.len();
        Some((message, has_more))
    }

    fn consume(&mut self, mut bytes: &[u8], shares: &[Share]) -> Result<(), PipeError> {
        loop {
            let header = self.input.first_chunk().map(Header::decode).transpose()?;
            let missing = header.as_ref().map_or(HEADER_BYTES, |header| header.length) - self.input.len();
            match header {
                Some(header) if missing == 0 => {
                    let pdu = std::mem::take(&mut self.input);
                    self.receive(&header, &pdu[HEADER_BYTES..], shares)?;
                }
                _ if bytes.is_empty() => return Ok(()),
                _ => {
                    let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
                    self.input.extend_from_slice(taken);
                    bytes = rest;
                }
            }
        }
    }

    fn receive(&mut self, header: &Header, body: &[u8], shares: &[Share]) -> Result<(), PipeError> {
        if self.unread_bytes > BACKLOG_BYTES_MAX {
            return Err(PipeError::Backlog);
        }
        match (header.kind, &mut self.association) {
            (kind::BIND, None) if header.has_auth => {
                self.send(pdu::encode(kind::BIND_NAK, WHOLE, header.call_id, NAK_AUTHENTICATION));
            }
            _ if header.has_auth => return Err(PipeError::Protocol("authentication was not negotiated")),
            (kind::BIND, None) => {
                let (association, reply) =
                    Association::bind(body, self.endpoint).ok_or(PipeError::Protocol("invalid bind"))?;
                self.association = Some(association);
                self.send(pdu::encode(kind::BIND_ACK, WHOLE, header.call_id, &reply));
            }
            (kind::ALTER_CONTEXT, Some(association)) => {
                let reply = association.alter(body).ok_or(PipeError::Protocol("invalid alter_context"))?;
                self.send(pdu::encode(kind::ALTER_CONTEXT_RESPONSE, WHOLE, header.call_id, &reply));
            }
            (kind::REQUEST, _) => {
                if let Some(call) = self.reassemble(header, body)? {
                    self.execute(&call, shares);
                }
            }
            // A call completes as soon as it has arrived, so there is nothing to cancel.
            (kind::CANCEL, _) => {}
            (kind::ORPHANED, _) => drop(self.call.take_if(|call| call.id == header.call_id)),
            _ => return Err(PipeError::Protocol("unexpected PDU type")),
        }
        Ok(())
    }

    /// Adds a request fragment; returns the call once it is complete.
    fn reassemble(&mut self, header: &Header, body: &[u8]) -> Result<Option<Call>, PipeError> {
        let (context, operation, stub) =
            decode_request(header, body).ok_or(PipeError::Protocol("short request"))?;
        let mut call = match (self.call.take(), header.flags & flag::FIRST != 0) {
            (None, true) => Call { id: header.call_id, context, operation, stub: Vec::new() },
            (Some(call), false) if call.id == header.call_id => call,
            _ => return Err(PipeError::Protocol("request fragment out of order")),
        };
        if call.stub.len() + stub.len() > REQUEST_BYTES_MAX {
            return Err(PipeError::RequestTooLarge);
        }
        call.stub.extend_from_slice(stub);
        self.call = Some(call);
        Ok(self.call.take_if(|_| header.flags & flag::LAST != 0))
    }

    fn execute(&mut self, call: &Call, shares: &[Share]) {
        let bound =
            self.association.as_ref().and_then(|it| Some((it.interface(call.context)?, it.fragment_bytes)));
        let fragments = bound.ok_or(Fault::UnknownInterface).and_then(|(interface, fragment_bytes)| {
            let stub = self.dispatch(interface, call, shares)?;
            Ok(pdu::response(call.id, call.context, &stub, fragment_bytes))
        });
        for fragment in fragments.unwrap_or_else(|fault| vec![pdu::fault(call.id, call.context, fault)]) {
            self.send(fragment);
        }
    }

    fn dispatch(&mut self, interface: Interface, call: &Call, shares: &[Share]) -> Result<Vec<u8>, Fault> {
        let (operation, stub, host) = (call.operation, call.stub.as_slice(), &self.host);
        match (interface, self.accounts.as_deref()) {
            (Interface::Srvsvc, accounts) => srvsvc::call(operation, stub, host, shares, accounts.is_none()),
            (Interface::Wkssvc, _) => wkssvc::call(operation, stub, host),
            (Interface::Dssetup, _) => dssetup::call(operation, stub, host),
            (Interface::Lsarpc, Some(accounts)) => self.lsa.call(operation, stub, host, accounts),
            (Interface::Samr, Some(accounts)) => self.sam.call(operation, stub, host, accounts),
            (Interface::Lsarpc | Interface::Samr, None) => Err(Fault::UnknownInterface),
        }
    }

    fn send(&mut self, message: Vec<u8>) {
        self.unread_bytes += message.len();
        self.messages.push_back(message);
    }
}

/// The context id, operation number and stub data of a request fragment.
fn decode_request<'a>(header: &Header, body: &'a [u8]) -> Option<(u16, u16, &'a [u8])> {
    let mut request = Reader::new(body);
    let (_allocation_hint, context, operation) = (request.u32()?, request.u16()?, request.u16()?);
    if header.flags & flag::OBJECT_UUID != 0 {
        request.bytes(16)?;
    }
    Some((context, operation, request.rest()))
}
