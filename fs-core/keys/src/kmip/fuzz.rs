//! The decoder of a KMIP server's replies, for a fuzzer.

use super::{ENUMERATION, GET, TEXT, identifier_in, item, key_in, number, payload_of, structure, tag};

const BYTE_STRING: u8 = 8;

/// Reads `bytes` as the items of a response message.
pub fn decode(bytes: &[u8]) {
    match payload_of(bytes) {
        Ok(payload) => _ = (identifier_in(&payload), key_in(&payload)),
        Err(message) => {
            assert!(message.len() < 1024 && !message.contains('\n'), "unfit for a log: {message}")
        }
    }
}

/// Valid inputs: a key, and a refusal.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let reply = |status, last| {
        let items =
            [number(tag::OPERATION, ENUMERATION, GET), number(tag::RESULT_STATUS, ENUMERATION, status), last];
        structure(tag::BATCH_ITEM, &items)
    };
    let material = item(tag::KEY_MATERIAL, BYTE_STRING, &[7; 32]);
    let key = [tag::KEY_VALUE, tag::KEY_BLOCK, tag::SYMMETRIC_KEY]
        .into_iter()
        .fold(material, |inner, tag| structure(tag, &[inner]));
    let found = reply(0, structure(tag::RESPONSE_PAYLOAD, &[item(tag::UNIQUE_IDENTIFIER, TEXT, b"1"), key]));
    let refused = reply(1, item(tag::RESULT_MESSAGE, TEXT, b"no such key"));

    assert!(payload_of(&found).is_ok_and(|it| identifier_in(&it) == Some("1") && key_in(&it).is_some()));
    assert_eq!(payload_of(&refused), Err("refused: no such key".to_owned()));
    vec![found, refused]
}
