//! Kerberos in a logon token: raw, or as a mechanism of SPNEGO (RFC 4178, MS-SPNG 3.2.5).
//!
//! This module frames the tokens. The caller verifies the ticket and makes the MICs.

use crate::AuthError;
use crate::der::{self, APPLICATION_0, GENERAL_STRING, OCTET_STRING, OID, Reader, SEQUENCE};
use crate::spnego::{MECH_LIST_BYTES_MAX, NTLM_OID, NegState, NegTokenResp, SPNEGO_OID, offer};

/// 1.2.840.113554.1.2.2
const KERBEROS_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2];
/// 1.2.840.48018.1.2.2, which Windows lists first. It is the same mechanism.
const MICROSOFT_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x82, 0xf7, 0x12, 1, 2, 2];

fn is_kerberos(oid: &[u8]) -> bool {
    oid == KERBEROS_OID || oid == MICROSOFT_OID
}

/// The server's NegTokenInit2 for the SMB NEGOTIATE response. It offers Kerberos and NTLM.
#[must_use]
pub fn initial_token() -> Vec<u8> {
    offer(&[MICROSOFT_OID, KERBEROS_OID, NTLM_OID])
}

/// An initial context token (RFC 4121 section 4.1) with the standard OID, and the realm that its ticket claims to be
/// from; `None` if `token` is none.
#[must_use]
pub fn initial_request(token: &[u8]) -> Option<(Vec<u8>, String)> {
    const AP_REQ: u8 = 0x6e;
    const TICKET: u8 = 0x61;
    let mut content = Reader(Reader(token).required(APPLICATION_0).ok()?);
    content.required(OID).ok().filter(|oid| is_kerberos(oid))?;
    let request = Reader(content.0.strip_prefix(&[1, 0])?).required(AP_REQ).ok()?;
    let realm = field_of(field_of(request, 3, TICKET)?, 1, GENERAL_STRING)?;
    let standard = der::element(APPLICATION_0, &[&der::element(OID, KERBEROS_OID), content.0].concat());
    Some((standard, str::from_utf8(realm).ok()?.to_owned()))
}

/// The content of a field in a sequence whose earlier fields are all present.
fn field_of(sequence: &[u8], number: u8, tag: u8) -> Option<&[u8]> {
    let mut fields = Reader(Reader(sequence).required(SEQUENCE).ok()?);
    (0..number).try_for_each(|earlier| fields.required(der::field(earlier)).map(drop)).ok()?;
    fields.explicit(number, tag).ok()?
}

/// What a client's token carries.
#[derive(Default)]
pub struct Carried<'a> {
    /// The Kerberos token.
    pub ticket: Option<&'a [u8]>,
    /// The mechListMIC.
    pub mic: Option<&'a [u8]>,
}

/// The SPNEGO side of a logon for which Kerberos was chosen.
#[derive(Debug)]
pub struct Negotiation {
    /// Empty without SPNEGO.
    mech_list: Vec<u8>,
    /// The OID as the client listed it, until the first reply has named it.
    mechanism: Option<Vec<u8>>,
    is_first_choice: bool,
}

impl Negotiation {
    /// Reads a client's first token; `None` unless it prefers Kerberos to NTLM.
    #[must_use]
    pub fn start(token: &[u8]) -> Option<(Negotiation, Carried<'_>)> {
        let mut outer = Reader(Reader(token).required(APPLICATION_0).ok()?);
        let oid = outer.required(OID).ok()?;
        if is_kerberos(oid) {
            let raw = Negotiation { mech_list: Vec::new(), mechanism: None, is_first_choice: true };
            return Some((raw, Carried { ticket: Some(token), mic: None }));
        }
        let init = outer.required(der::field(0)).ok().filter(|_| oid == SPNEGO_OID)?;
        let mut fields = Reader(Reader(init).required(SEQUENCE).ok()?);
        let mech_list =
            fields.required(der::field(0)).ok().filter(|list| list.len() <= MECH_LIST_BYTES_MAX)?;
        let mut listed = Reader(Reader(mech_list).required(SEQUENCE).ok()?);
        let (rank, oid) = std::iter::from_fn(|| listed.required(OID).ok())
            .take_while(|oid| *oid != NTLM_OID)
            .enumerate()
            .find(|(_, oid)| is_kerberos(oid))?;
        fields.optional(der::field(1)).ok()?;
        let (ticket, mic) = (fields.explicit(2, OCTET_STRING).ok()?, fields.explicit(3, OCTET_STRING).ok()?);
        let is_first_choice = rank == 0;
        // The optimistic token is for the first mechanism.
        let carried = if is_first_choice { Carried { ticket, mic } } else { Carried::default() };
        Some((
            Negotiation { mech_list: mech_list.to_vec(), mechanism: Some(oid.to_vec()), is_first_choice },
            carried,
        ))
    }

    /// Reads a later token.
    ///
    /// # Errors
    /// It is malformed, or the client gave up.
    pub fn next(token: &[u8]) -> Result<Carried<'_>, AuthError> {
        match NegTokenResp::decode(token)? {
            NegTokenResp { state: Some(NegState::Reject), .. } => Err(AuthError::Rejected),
            NegTokenResp { token, mic, .. } => Ok(Carried { ticket: token, mic }),
        }
    }

    /// The bytes that a mechListMIC covers.
    #[must_use]
    pub fn mech_list(&self) -> &[u8] {
        &self.mech_list
    }

    /// Whether both sides must send a mechListMIC (RFC 4178 section 5). Otherwise the server sends one only in reply
    /// to one: Windows fails the logon if it gets one that it did not expect.
    #[must_use]
    pub fn requires_mic(&self) -> bool {
        !self.is_first_choice
    }

    /// The server's next token. `token` is Kerberos's reply, if any.
    pub fn reply(&mut self, is_complete: bool, token: &[u8], mic: Option<&[u8]>) -> Vec<u8> {
        if self.mech_list.is_empty() {
            return token.to_vec();
        }
        let mechanism = self.mechanism.take();
        let state = match is_complete {
            true => NegState::AcceptCompleted,
            false if mechanism.is_some() && self.requires_mic() => NegState::RequestMic,
            false => NegState::AcceptIncomplete,
        };
        let token = Some(token).filter(|token| !token.is_empty());
        NegTokenResp { state: Some(state), mechanism: mechanism.as_deref(), token, mic }.encode()
    }
}
