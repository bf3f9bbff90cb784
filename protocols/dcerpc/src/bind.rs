//! Presentation contexts: bind and alter_context (C706 12.6.4, MS-RPCE 3.3.1.5.3).

use crate::interface::{Endpoint, Interface};
use crate::ndr::{Reader, Writer};
use crate::pdu::{FRAGMENT_BYTES_MAX, FRAGMENT_BYTES_MIN};

/// A UUID and a version.
pub(crate) const SYNTAX_BYTES: usize = 20;
/// 8a885d04-1ceb-11c9-9fe8-08002b104860, version 2.
const NDR: &[u8; SYNTAX_BYTES] =
    b"\x04\x5d\x88\x8a\xeb\x1c\xc9\x11\x9f\xe8\x08\x00\x2b\x10\x48\x60\x02\0\0\0";
/// 6cb71c2c-9812-4540; the rest of this UUID holds the client's feature bits.
const FEATURE_NEGOTIATION: &[u8] = b"\x2c\x1c\xb7\x6c\x12\x98\x40\x45";
/// Per PDU and per association. The reply to that many fits the smallest fragment.
const CONTEXTS_MAX: usize = 32;
/// Context handles are not shared, so all associations can be in one group.
const GROUP: u32 = 1;

// Results and reasons.
const ACCEPTED: (u16, u16) = (0, 0);
const UNKNOWN_INTERFACE: (u16, u16) = (2, 1);
const UNKNOWN_TRANSFER_SYNTAX: (u16, u16) = (2, 2);
const LIMIT_EXCEEDED: (u16, u16) = (2, 3);
const NO_FEATURES: (u16, u16) = (3, 0);

/// The body of a bind_nak: the authentication type is not recognised; protocol version 5.0 is supported.
pub(crate) const NAK_AUTHENTICATION: &[u8] = &[8, 0, 1, 5, 0, 0, 0, 0];

/// What has been negotiated on a pipe.
#[derive(Debug)]
pub(crate) struct Association {
    /// The largest fragment that the server sends.
    pub(crate) fragment_bytes: u16,
    /// The accepted context ids; each means an interface in NDR.
    contexts: Vec<(u16, Interface)>,
    offered: &'static [Interface],
}

impl Association {
    /// Handles the body of a bind; returns the body of the bind_ack.
    pub(crate) fn bind(body: &[u8], endpoint: Endpoint) -> Option<(Association, Vec<u8>)> {
        let client_receives = Reader::new(body.get(2..)?).u16()?;
        let fragment_bytes = client_receives.clamp(FRAGMENT_BYTES_MIN, FRAGMENT_BYTES_MAX);
        let mut association =
            Association { fragment_bytes, contexts: Vec::new(), offered: endpoint.interfaces };
        let reply = association.negotiate(body, endpoint.address)?;
        Some((association, reply))
    }

    /// The interface of an accepted context.
    pub(crate) fn interface(&self, context: u16) -> Option<Interface> {
        self.contexts.iter().find(|(id, _)| *id == context).map(|(_, interface)| *interface)
    }

    /// Handles the body of an alter_context; returns the body of the response.
    pub(crate) fn alter(&mut self, body: &[u8]) -> Option<Vec<u8>> {
        self.negotiate(body, b"")
    }

    fn negotiate(&mut self, body: &[u8], address: &[u8]) -> Option<Vec<u8>> {
        let mut request = Reader::new(body.get(8..)?);
        let count = request.bytes(4)?[0];
        if usize::from(count) > CONTEXTS_MAX {
            return None;
        }
        let mut reply = Writer::default();
        reply.u16(self.fragment_bytes).u16(FRAGMENT_BYTES_MAX).u32(GROUP);
        reply.u16(address.len() as u16).bytes(address).u32(count.into());
        for _ in 0..count {
            let (id, offered) = (request.u16()?, request.bytes(2)?[0]);
            let interface = request.bytes(SYNTAX_BYTES)?;
            let (syntaxes, _) = request.bytes(usize::from(offered) * SYNTAX_BYTES)?.as_chunks();
            let result = self.offer(id, interface, syntaxes);
            reply.u16(result.0).u16(result.1).bytes(if result == ACCEPTED {
                NDR
            } else {
                &[0; SYNTAX_BYTES]
            });
        }
        Some(reply.finish())
    }

    fn offer(&mut self, id: u16, interface: &[u8], syntaxes: &[[u8; SYNTAX_BYTES]]) -> (u16, u16) {
        if syntaxes.iter().any(|syntax| syntax.starts_with(FEATURE_NEGOTIATION)) {
            return NO_FEATURES;
        }
        let Some(interface) = self.offered.iter().copied().find(|it| it.syntax().as_slice() == interface)
        else {
            return UNKNOWN_INTERFACE;
        };
        match self.interface(id) {
            _ if !syntaxes.contains(NDR) => UNKNOWN_TRANSFER_SYNTAX,
            Some(bound) if bound == interface => ACCEPTED,
            // A context keeps its interface.
            Some(_) => UNKNOWN_INTERFACE,
            None if self.contexts.len() == CONTEXTS_MAX => LIMIT_EXCEEDED,
            None => {
                self.contexts.push((id, interface));
                ACCEPTED
            }
        }
    }
}
