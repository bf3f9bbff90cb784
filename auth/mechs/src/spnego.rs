//! SPNEGO tokens (RFC 4178 4.2, MS-SPNG 2.2.1).

use crate::AuthError;
use crate::der::{self, APPLICATION_0, ENUMERATED, GENERAL_STRING, OCTET_STRING, OID, Reader, SEQUENCE};

/// 1.3.6.1.5.5.2
pub(crate) const SPNEGO_OID: &[u8] = &[0x2b, 6, 1, 5, 5, 2];
/// 1.3.6.1.4.1.311.2.2.10
pub(crate) const NTLM_OID: &[u8] = &[0x2b, 6, 1, 4, 1, 0x82, 0x37, 2, 2, 10];
/// Bounds what an unauthenticated client makes the server keep.
pub(crate) const MECH_LIST_BYTES_MAX: usize = 1024;

/// The server's NegTokenInit2 for the SMB NEGOTIATE response. It offers NTLM.
#[must_use]
pub fn initial_token() -> Vec<u8> {
    offer(&[NTLM_OID])
}

pub(crate) fn offer(oids: &[&[u8]]) -> Vec<u8> {
    let listed: Vec<u8> = oids.iter().flat_map(|oid| der::element(OID, oid)).collect();
    let mechanisms = der::explicit(0, SEQUENCE, &listed);
    let hint = der::explicit(0, GENERAL_STRING, b"not_defined_in_RFC4178@please_ignore");
    let init = der::explicit(0, SEQUENCE, &[mechanisms, der::explicit(3, SEQUENCE, &hint)].concat());
    der::element(APPLICATION_0, &[der::element(OID, SPNEGO_OID), init].concat())
}

/// The token that ends a logon without a key.
#[must_use]
pub fn accepted_token() -> Vec<u8> {
    NegTokenResp { state: Some(NegState::AcceptCompleted), ..NegTokenResp::default() }.encode()
}

/// The client's first token, which offers NTLM.
pub(crate) struct NegTokenInit<'a> {
    /// The encoded mechanism list, which a mechListMIC covers.
    pub(crate) mech_list: &'a [u8],
    /// Whether NTLM is the first choice. If not, `token` is for another mechanism.
    pub(crate) prefers_ntlm: bool,
    pub(crate) token: Option<&'a [u8]>,
}

impl NegTokenInit<'_> {
    pub(crate) fn decode(bytes: &[u8]) -> Result<NegTokenInit<'_>, AuthError> {
        let mut outer = Reader(Reader(bytes).required(APPLICATION_0)?);
        if outer.required(OID)? != SPNEGO_OID {
            return Err(AuthError::NoCommonMechanism);
        }
        let mut fields = Reader(Reader(outer.required(der::field(0))?).required(SEQUENCE)?);
        let mech_list = fields.required(der::field(0))?;
        if mech_list.len() > MECH_LIST_BYTES_MAX {
            return Err(AuthError::Malformed("SPNEGO mechanism list"));
        }
        let mut mechanisms = Reader(Reader(mech_list).required(SEQUENCE)?);
        let mut prefers_ntlm = true;
        while mechanisms.optional(OID)?.ok_or(AuthError::NoCommonMechanism)? != NTLM_OID {
            prefers_ntlm = false;
        }
        // The acceptor must ignore reqFlags.
        fields.optional(der::field(1))?;
        Ok(NegTokenInit { mech_list, prefers_ntlm, token: fields.explicit(2, OCTET_STRING)? })
    }
}

/// The `negState` of a [`NegTokenResp`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NegState {
    AcceptCompleted = 0,
    AcceptIncomplete = 1,
    Reject = 2,
    RequestMic = 3,
}

/// Every later token, in both directions.
#[derive(Default)]
pub(crate) struct NegTokenResp<'a> {
    pub(crate) state: Option<NegState>,
    /// Only in the server's first reply.
    pub(crate) mechanism: Option<&'a [u8]>,
    pub(crate) token: Option<&'a [u8]>,
    pub(crate) mic: Option<&'a [u8]>,
}

impl NegTokenResp<'_> {
    pub(crate) fn decode(bytes: &[u8]) -> Result<NegTokenResp<'_>, AuthError> {
        let mut fields = Reader(Reader(Reader(bytes).required(der::field(1))?).required(SEQUENCE)?);
        let state = match fields.explicit(0, ENUMERATED)? {
            None => None,
            Some([0]) => Some(NegState::AcceptCompleted),
            Some([1]) => Some(NegState::AcceptIncomplete),
            Some([2]) => Some(NegState::Reject),
            Some([3]) => Some(NegState::RequestMic),
            Some(_) => return Err(AuthError::Malformed("SPNEGO state")),
        };
        Ok(NegTokenResp {
            state,
            mechanism: fields.explicit(1, OID)?,
            token: fields.explicit(2, OCTET_STRING)?,
            mic: fields.explicit(3, OCTET_STRING)?,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let fields = [
            self.state.map(|state| der::explicit(0, ENUMERATED, &[state as u8])),
            self.mechanism.map(|oid| der::explicit(1, OID, oid)),
            self.token.map(|token| der::explicit(2, OCTET_STRING, token)),
            self.mic.map(|mic| der::explicit(3, OCTET_STRING, mic)),
        ];
        der::explicit(1, SEQUENCE, &fields.into_iter().flatten().flatten().collect::<Vec<u8>>())
    }
}
