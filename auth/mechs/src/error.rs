//! Why a logon failed.

/// The reason is for the server's log. Clients get one status for all of them, so that they cannot probe for users.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthError {
    /// The named part of a token cannot be decoded.
    #[error("malformed {0}")]
    Malformed(&'static str),
    /// The client does not offer NTLM.
    #[error("the client does not offer NTLM, and Kerberos is not set up or not offered either")]
    NoCommonMechanism,
    /// The client gave up.
    #[error("the client rejected the negotiation")]
    Rejected,
    /// The client lacks the named NTLM feature.
    #[error("the client does not support NTLM {0}")]
    Unsupported(&'static str),
    /// The client sent no credentials.
    #[error(
        "a logon without a name needs a share that admits guests, and a server that does not require encryption"
    )]
    Anonymous,
    /// The response is LM or NTLMv1.
    #[error("user {0:?} sent an LM or NTLMv1 response; only NTLMv2 is accepted")]
    NtlmV1(String),
    /// No such user exists.
    #[error("unknown user {0:?}")]
    UnknownUser(String),
    /// The NTLMv2 response does not match.
    #[error("wrong password for user {0:?}")]
    WrongPassword(String),
    /// The password is right, but the NTLM messages were changed in transit.
    #[error("the NTLM MIC of user {0:?} does not match (the password is right)")]
    WrongMic(String),
    /// The password is right, but the SPNEGO mechanism list was changed in transit.
    #[error("the SPNEGO mechListMIC of user {0:?} does not match (the password is right)")]
    WrongMechListMic(String),
    /// A token arrived after success or failure.
    #[error("the logon exchange has already ended")]
    Ended,
}
