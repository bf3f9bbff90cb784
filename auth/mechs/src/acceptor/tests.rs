//! Whole logons: the specification's example, SPNEGO variants, refusals and damaged tokens.

use super::*;
use crate::der::{self, APPLICATION_0, OCTET_STRING, OID, SEQUENCE};
use crate::nt_hash;
use crate::ntlm_keys::{hmac_md5, rc4, response_key, utf16};
use crate::spnego::{SPNEGO_OID, initial_token};
use proptest::prelude::*;

// The values of MS-NLMP 4.2.1 and 4.2.4.
const NONCE: [u8; 8] = 0x0123_4567_89ab_cdef_u64.to_be_bytes();
const FLAGS: u32 = 0xe28a_8233;
const SESSION_KEY: [u8; 16] = [0x55; 16];
const PROOF: [u8; 16] = 0x68cd0ab851e51c96aabc927bebef6a1c_u128.to_be_bytes();
const ENCRYPTED_KEY: [u8; 16] = 0xc5dad2544fc9799094ce1ce90bc9d03e_u128.to_be_bytes();

const KERBEROS_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x82, 0xf7, 0x12, 1, 2, 2];
const NEGOEX_OID: &[u8] = &[0x2b, 6, 1, 4, 1, 0x82, 0x37, 2, 2, 30];

fn users(name: &str) -> Option<[u8; 16]> {
    name.eq_ignore_ascii_case("user").then(|| nt_hash("Password"))
}

fn acceptor() -> Acceptor {
    Acceptor::new("server.example", NONCE, 1)
}

fn negotiate() -> Vec<u8> {
    [ntlm::SIGNATURE, &1u32.to_le_bytes(), &FLAGS.to_le_bytes(), &[0; 24]].concat()
}

fn blob(extra_pair: &[u8]) -> Vec<u8> {
    let names = [&[2, 0, 12, 0], &utf16("Domain")[..], &[1, 0, 12, 0], &utf16("Server")].concat();
    [&[1, 1][..], &[0; 14], &[0xaa; 8], &[0; 4], &names, extra_pair, &[0; 8]].concat()
}

fn authenticate(user: &str, nt_response: &[u8], encrypted_key: &[u8]) -> Vec<u8> {
    let mut message = [ntlm::SIGNATURE, &3u32.to_le_bytes()].concat();
    let mut payload = Vec::new();
    for field in [&[], nt_response, &utf16("Domain"), &utf16(user), &utf16("COMPUTER"), encrypted_key] {
        message.extend(ntlm::descriptor(field.len(), 88 + payload.len()));
        payload.extend_from_slice(field);
    }
    [&message[..], &FLAGS.to_le_bytes(), &[0; 24], &payload].concat()
}

/// An AUTHENTICATE_MESSAGE with a MIC.
fn answer(challenge: &[u8], user: &str, nt_hash: [u8; 16]) -> Vec<u8> {
    let (key, blob) = (response_key(&nt_hash, user, "Domain"), blob(&[6, 0, 4, 0, 2, 0, 0, 0]));
    let proof = hmac_md5(&key, &[&challenge[24..32], &blob]);
    let encrypted_key = rc4(&hmac_md5(&key, &[&proof]), SESSION_KEY);
    let mut message = authenticate(user, &[&proof[..], &blob].concat(), &encrypted_key);
    let mic = hmac_md5(&SESSION_KEY, &[&negotiate(), challenge, &message]);
    message[72..88].copy_from_slice(&mic);
    message
}

fn proceed(acceptor: &mut Acceptor, token: &[u8]) -> Vec<u8> {
    match acceptor.step(token, users) {
        Ok(Step::Continue(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

fn raw_logon(answer: impl Fn(&[u8]) -> Vec<u8>) -> Result<Step, AuthError> {
    let mut acceptor = acceptor();
    let challenge = proceed(&mut acceptor, &negotiate());
    let result = acceptor.step(&answer(&challenge), users);
    assert_eq!(acceptor.step(&answer(&challenge), users), Err(AuthError::Ended));
    result
}

fn mech_list(oids: &[&[u8]]) -> Vec<u8> {
    der::element(SEQUENCE, &oids.iter().flat_map(|oid| der::element(OID, oid)).collect::<Vec<u8>>())
}

fn init(oids: &[&[u8]], token: &[u8]) -> Vec<u8> {
    let fields = [der::element(der::field(0), &mech_list(oids)), der::explicit(2, OCTET_STRING, token)];
    let body = [der::element(OID, SPNEGO_OID), der::explicit(0, SEQUENCE, &fields.concat())];
    der::element(APPLICATION_0, &body.concat())
}

fn wrap(token: &[u8], mic: Option<&[u8]>) -> Vec<u8> {
    NegTokenResp { token: Some(token), mic, ..NegTokenResp::default() }.encode()
}

fn wrapped_answer(reply: &[u8], mic: Option<&[u8]>) -> Vec<u8> {
    let challenge = NegTokenResp::decode(reply).unwrap().token.unwrap();
    wrap(&answer(challenge, "User", nt_hash("Password")), mic)
}

#[test]
fn the_example_of_the_specification_logs_on() {
    let done = raw_logon(|_| authenticate("User", &[&PROOF[..], &blob(&[])].concat(), &ENCRYPTED_KEY));
    assert_eq!(done, Ok(Step::Done { token: vec![], user: "User".into(), session_key: SESSION_KEY }));
}

#[test]
fn a_client_without_unicode_logs_on_to_a_member() {
    let flags = 0x8_8206_u32.to_le_bytes();
    for (sent, hashed) in [("Jörg Weiß".as_bytes(), "JÖRG WEISS"), (&b"J\x94rg Wei\xe1"[..], "JÖRG WEIß")]
    {
        let mut acceptor = acceptor().in_domain("CORP", "corp.test");
        let challenge = proceed(&mut acceptor, &[ntlm::SIGNATURE, &1u32.to_le_bytes(), &flags].concat());
        assert_eq!((challenge[20] & 3, challenge[22] & 3), (2, 1), "OEM, and the target is a domain");
        assert_eq!((challenge[12], &challenge[56..60]), (4, &b"CORP"[..]));

        let proof = hmac_md5(&response_key(&[7; 16], hashed, "CORP"), &[&NONCE, &blob(&[])]);
        let response = [&proof[..], &blob(&[])].concat();
        let fields: [&[u8]; 6] = [&[], &response, b"CORP", sent, b"WS1", &[]];
        let (mut message, mut payload) = ([ntlm::SIGNATURE, &3u32.to_le_bytes()].concat(), Vec::new());
        for field in fields {
            message.extend(ntlm::descriptor(field.len(), 64 + payload.len()));
            payload.extend_from_slice(field);
        }
        let message = [&message[..], &flags, &payload].concat();
        assert_eq!(acceptor.response(&message).unwrap().workstation, "WS1");
        let done = acceptor.step(&message, |name| (name == "Jörg Weiß").then_some([7; 16]));
        assert!(matches!(done, Ok(Step::Done { .. })), "{done:?}");
    }
}

#[test]
fn each_refusal_names_its_reason() {
    let user = || "User".to_owned();
    assert_eq!(raw_logon(|c| answer(c, "User", nt_hash("password"))), Err(AuthError::WrongPassword(user())));
    assert_eq!(raw_logon(|c| answer(c, "Eve", [0; 16])), Err(AuthError::UnknownUser("Eve".into())));
    assert_eq!(raw_logon(|_| authenticate("", &[], &[])), Err(AuthError::Anonymous));
    assert_eq!(raw_logon(|_| authenticate("User", &[1; 24], &[])), Err(AuthError::NtlmV1(user())));
    assert_eq!(
        raw_logon(|c| answer(&[c, &[0]].concat(), "User", nt_hash("Password"))),
        Err(AuthError::WrongMic(user()))
    );
    assert_eq!(acceptor().step(&init(&[KERBEROS_OID], b"ticket"), users), Err(AuthError::NoCommonMechanism));
}

#[test]
fn a_change_to_any_byte_of_a_message_with_a_mic_is_refused() {
    let good = answer(&proceed(&mut acceptor(), &negotiate()), "User", nt_hash("Password"));
    assert!(raw_logon(|_| good.clone()).is_ok());
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 0x42;
        assert!(raw_logon(|_| bad.clone()).is_err(), "byte {at}");
        assert!(raw_logon(|_| good[..at].to_vec()).is_err(), "length {at}");
    }
}

#[test]
fn a_mech_list_mic_is_sent_only_in_reply_to_one() {
    let list = mech_list(&[NTLM_OID]);
    let (client, server) = (Signer::client(&SESSION_KEY, FLAGS), Signer::server(&SESSION_KEY, FLAGS));
    for (sent, expected) in [(None, None), (Some(client.sign(&list)), Some(server.sign(&list)))] {
        let mut acceptor = acceptor();
        let reply = proceed(&mut acceptor, &init(&[NTLM_OID], &negotiate()));
        assert_eq!(NegTokenResp::decode(&reply).unwrap().mechanism, Some(NTLM_OID));
        let Ok(Step::Done { token, .. }) = acceptor.step(&wrapped_answer(&reply, sent.as_deref()), users)
        else {
            panic!("the logon failed");
        };
        let last = NegTokenResp::decode(&token).unwrap();
        assert_eq!(
            (last.state, last.mechanism, last.mic),
            (Some(NegState::AcceptCompleted), None, expected.as_deref())
        );
    }
}

#[test]
fn ntlm_is_selected_when_the_client_prefers_another_mechanism() {
    let offered = [NEGOEX_OID, KERBEROS_OID, NTLM_OID];
    for (signed, is_intact) in [(&offered[..], true), (&offered[1..], false)] {
        let mut acceptor = acceptor();
        let reply = proceed(&mut acceptor, &init(&offered, b"NEGOEXTS"));
        let first = NegTokenResp::decode(&reply).unwrap();
        assert_eq!(
            (first.state, first.mechanism, first.token),
            (Some(NegState::RequestMic), Some(NTLM_OID), None)
        );
        let reply = proceed(&mut acceptor, &wrap(&negotiate(), None));
        let mic = Signer::client(&SESSION_KEY, FLAGS).sign(&mech_list(signed));
        let error = acceptor.step(&wrapped_answer(&reply, Some(&mic)), users).err();
        assert_eq!(error, (!is_intact).then(|| AuthError::WrongMechListMic("User".into())));
    }
}

#[test]
fn the_initial_token_offers_ntlm() {
    assert_eq!(NegTokenInit::decode(&initial_token()).unwrap().mech_list, mech_list(&[NTLM_OID]));
}

proptest! {
    #[test]
    fn arbitrary_and_damaged_tokens_do_not_log_on(
        noise in prop::collection::vec(any::<u8>(), 0..200),
        damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
    ) {
        let first = init(&[NTLM_OID], &negotiate());
        let second = wrap(&authenticate("User", &noise, &[0; 16]), Some(&noise));
        for mut token in [noise.clone(), first.clone(), second, negotiate()] {
            for (at, byte) in damage.iter().filter(|_| !noise.is_empty()) {
                let at = at.index(token.len());
                token[at] = *byte;
            }
            for opening in [None, Some(negotiate()), Some(first.clone())] {
                let mut acceptor = acceptor();
                if let Some(opening) = opening {
                    proceed(&mut acceptor, &opening);
                }
                let logged_on = matches!(acceptor.step(&token, users), Ok(Step::Done { .. }));
                prop_assert!(!logged_on);
            }
        }
    }
}
