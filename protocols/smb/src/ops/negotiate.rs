//! NEGOTIATE (MS-SMB2 3.3.5.4).

use super::Scope;
use crate::call::Reply;
use crate::config::IO_BYTES_MAX;
use crate::connection::Negotiated;
use crate::crypto::Suite;
use crate::server::Server;
use smb_wire::flags::{capability, security_mode};
use smb_wire::negotiate::{
    Cipher, Dialect, Negotiate, ReplyContext, SigningAlgorithm, Terms, WILDCARD_DIALECT,
};
use smb_wire::{SmbResult, Status};

pub(super) fn negotiate<V>(scope: &Scope<'_, V>, request: &Negotiate) -> SmbResult<Reply> {
    let dialect = Dialect::best(&request.offer.dialects).ok_or(Status::NOT_SUPPORTED)?;
    let mut terms = terms(scope.server, dialect as u16);
    let mut suite = Suite { dialect, signing: SigningAlgorithm::AesCmac, cipher: None };
    let mut contexts = Vec::new();
    match dialect {
        Dialect::Smb210 => suite.signing = SigningAlgorithm::HmacSha256,
        Dialect::Smb300 | Dialect::Smb302 => {
            if request.offer.capabilities & capability::ENCRYPTION != 0 {
                terms.capabilities |= capability::ENCRYPTION;
                suite.cipher = Some(Cipher::Aes128Ccm);
            }
        }
        Dialect::Smb311 => {
            let mut salt = [0; 32];
            scope.server.random.fill(&mut salt);
            contexts.push(ReplyContext::Preauth { salt });
            if let Some(offered) = &request.ciphers {
                suite.cipher = Cipher::best(offered);
                contexts.push(ReplyContext::Encryption(suite.cipher));
            }
            if let Some(offered) = &request.signing_algorithms {
                suite.signing = SigningAlgorithm::best(offered).unwrap_or(suite.signing);
                contexts.push(ReplyContext::Signing(suite.signing));
            }
        }
    }
    let negotiated = Negotiated { suite, offer: request.offer.clone(), terms };
    scope.connection.negotiated.set(negotiated).map_err(|_| Status::INVALID_PARAMETER)?;
    scope.connection.preauth.lock().add(&scope.member.message);
    Ok(Reply::ok(encode(scope.server, terms, &contexts)))
}

/// The body of the reply to an SMB1 NEGOTIATE.
pub(crate) fn wildcard_reply<V>(server: &Server<V>) -> Vec<u8> {
    encode(server, terms(server, WILDCARD_DIALECT), &[])
}

fn terms<V>(server: &Server<V>, dialect: u16) -> Terms {
    let required = if server.config.require_signing { security_mode::SIGNING_REQUIRED } else { 0 };
    let security_mode = security_mode::SIGNING_ENABLED | required;
    Terms { security_mode, capabilities: capability::LARGE_MTU, guid: server.config.guid, dialect }
}

fn encode<V>(server: &Server<V>, terms: Terms, contexts: &[ReplyContext]) -> Vec<u8> {
    terms.encode(IO_BYTES_MAX as u32, server.clock.now().into(), &mechs::spnego::initial_token(), contexts)
}
