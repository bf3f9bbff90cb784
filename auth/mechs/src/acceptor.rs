//! The state machine of one logon: unwraps SPNEGO, if the client uses it, and drives NTLM.

use crate::AuthError;
use crate::ntlm::{self, Challenged, Logon, Server, flag};
use crate::ntlm_keys::Signer;
use crate::spnego::{NTLM_OID, NegState, NegTokenInit, NegTokenResp};
use std::fmt;

/// The result of a token that was accepted.
#[derive(Clone, PartialEq, Eq)]
pub enum Step {
    /// Send this token; the client will send another.
    Continue(Vec<u8>),
    /// The client is authenticated.
    Done {
        /// The last token to send; empty for raw NTLM.
        token: Vec<u8>,
        /// The user name as the client sent it.
        user: String,
        /// The key that both sides now share.
        session_key: [u8; 16],
    },
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Continue(token) => write!(f, "Continue({} bytes)", token.len()),
            Step::Done { user, .. } => f.debug_struct("Done").field("user", user).finish_non_exhaustive(),
        }
    }
}

/// The token that is expected next. `mech_list` is the client's SPNEGO mechanism list; raw NTLM has none.
enum State {
    First,
    Negotiate { mech_list: Vec<u8> },
    Authenticate { mech_list: Option<Vec<u8>>, ntlm: Challenged },
    Ended,
}

/// The server side of one logon attempt. After success or an error it accepts no more tokens.
pub struct Acceptor {
    server: Server,
    state: State,
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}

impl Acceptor {
    /// `challenge` must be unpredictable and new for every attempt: it is the only defence against replay.
    /// `now_filetime` counts 100 ns since 1601.
    #[must_use]
    pub fn new(server_name: &str, challenge: [u8; 8], now_filetime: u64) -> Acceptor {
        let server = Server { name: server_name.to_owned(), domain: None, nonce: challenge, now_filetime };
        Acceptor { server, state: State::First }
    }

    /// Makes the challenge that of a domain member.
    #[must_use]
    pub fn in_domain(mut self, netbios_name: &str, dns_name: &str) -> Acceptor {
        self.server.domain = Some((netbios_name.to_owned(), dns_name.to_owned()));
        self
    }

    /// The NTLMv2 response in the client's next token, for a domain controller to verify.
    #[must_use]
    pub fn response(&self, token: &[u8]) -> Option<ntlm::Response> {
        let State::Authenticate { mech_list, ntlm } = &self.state else { return None };
        ntlm.response(if mech_list.is_some() { unwrap_token(token).ok()?.0 } else { token })
    }

    /// Records that a domain controller has verified [`Self::response`]. The next [`Self::step`] must get the same token.
    pub fn vouch(&mut self, session_base_key: [u8; 16]) {
        if let State::Authenticate { ntlm, .. } = &mut self.state {
            ntlm.vouched = Some(session_base_key);
        }
    }

    /// Processes the client's next token. `nt_hash_of` looks up a user name as the client sent it.
    ///
    /// # Errors
    /// [`AuthError`]: the logon has failed.
    pub fn step(
        &mut self,
        token: &[u8],
        nt_hash_of: impl Fn(&str) -> Option<[u8; 16]>,
    ) -> Result<Step, AuthError> {
        match std::mem::replace(&mut self.state, State::Ended) {
            State::First if token.starts_with(ntlm::SIGNATURE) => {
                let ntlm = self.server.challenge(token)?;
                let reply = ntlm.challenge.clone();
                self.state = State::Authenticate { mech_list: None, ntlm };
                Ok(Step::Continue(reply))
            }
            State::First => self.select_mechanism(NegTokenInit::decode(token)?),
            State::Negotiate { mech_list } => self.challenge(mech_list, unwrap_token(token)?.0, None),
            State::Authenticate { mech_list: None, ntlm } => {
                let Logon { user, session_key, .. } = ntlm.authenticate(token, nt_hash_of)?;
                Ok(Step::Done { token: Vec::new(), user, session_key })
            }
            State::Authenticate { mech_list: Some(mech_list), ntlm } => {
                let (message, mic) = unwrap_token(token)?;
                complete(ntlm.authenticate(message, nt_hash_of)?, &mech_list, mic)
            }
            State::Ended => Err(AuthError::Ended),
        }
    }

    fn select_mechanism(&mut self, init: NegTokenInit<'_>) -> Result<Step, AuthError> {
        let mech_list = init.mech_list.to_vec();
        let state = match (init.prefers_ntlm, init.token) {
            (true, Some(negotiate)) => return self.challenge(mech_list, negotiate, Some(NTLM_OID)),
            (true, None) => NegState::AcceptIncomplete,
            (false, _) => NegState::RequestMic,
        };
        self.state = State::Negotiate { mech_list };
        let reply = NegTokenResp { state: Some(state), mechanism: Some(NTLM_OID), ..NegTokenResp::default() };
        Ok(Step::Continue(reply.encode()))
    }

    fn challenge(
        &mut self,
        mech_list: Vec<u8>,
        negotiate: &[u8],
        mechanism: Option<&[u8]>,
    ) -> Result<Step, AuthError> {
        let ntlm = self.server.challenge(negotiate)?;
        let state = Some(NegState::AcceptIncomplete);
        let reply = NegTokenResp { state, mechanism, token: Some(&ntlm.challenge), mic: None }.encode();
        self.state = State::Authenticate { mech_list: Some(mech_list), ntlm };
        Ok(Step::Continue(reply))
    }
}

/// The NTLM message and the mechListMIC in a client's NegTokenResp.
fn unwrap_token(token: &[u8]) -> Result<(&[u8], Option<&[u8]>), AuthError> {
    match NegTokenResp::decode(token)? {
        NegTokenResp { state: Some(NegState::Reject), .. } => Err(AuthError::Rejected),
        NegTokenResp { token: Some(message), mic, .. } => Ok((message, mic)),
        NegTokenResp { token: None, .. } => Err(AuthError::Malformed("SPNEGO token: no NTLM message")),
    }
}

/// Builds the last SPNEGO token. It has a mechListMIC only if the client sent one: Windows fails the logon otherwise.
/// A missing one is tolerated because NTLM is the only mechanism, so there is nothing to downgrade from.
fn complete(logon: Logon, mech_list: &[u8], client_mic: Option<&[u8]>) -> Result<Step, AuthError> {
    let Logon { user, session_key, flags } = logon;
    let mic = match client_mic {
        None => None,
        Some(_) if flags & flag::EXTENDED_SESSION_SECURITY == 0 => {
            return Err(AuthError::Unsupported("extended session security"));
        }
        Some(mic) if Signer::client(&session_key, flags).verify(mech_list, mic) => {
            Some(Signer::server(&session_key, flags).sign(mech_list))
        }
        Some(_) => return Err(AuthError::WrongMechListMic(user)),
    };
    let reply = NegTokenResp {
        state: Some(NegState::AcceptCompleted),
        mic: mic.as_deref(),
        ..NegTokenResp::default()
    };
    Ok(Step::Done { token: reply.encode(), user, session_key })
}

#[cfg(test)]
mod tests;
