//! A client's view of the srvsvc pipe, with PDUs built independently of the crate's encoder.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use dcerpc::{Account, AccountKind, Accounts, Host, Pipe, PipeError, Share};
use proptest::prelude::*;
use types::Sid;

const SRVSVC: (u128, u32) = (0x4b324fc8_1670_01d3_1278_5a47bf6ee188, 3);
const LSARPC: (u128, u32) = (0x12345778_1234_abcd_ef00_0123456789ab, 0);
const NDR: (u128, u32) = (0x8a885d04_1ceb_11c9_9fe8_08002b104860, 2);
const NDR64: (u128, u32) = (0x71710533_beba_4937_8319_b5dbef9ccc36, 1);
const FEATURES: (u128, u32) = (0x6cb71c2c_9812_4540_0300_000000000000, 1);

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().unwrap())
}

fn string(text: &str) -> Vec<u8> {
    let units: Vec<u8> = text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect();
    let count = units.len() as u32 / 2;
    [words(&[count, 0, count]), units.clone(), vec![0; units.len() % 4]].concat()
}

fn syntax((uuid, version): (u128, u32)) -> Vec<u8> {
    let mut bytes = uuid.to_be_bytes();
    for field in [0..4, 4..6, 6..8] {
        bytes[field].reverse();
    }
    [&bytes[..], &version.to_le_bytes()].concat()
}

fn pdu(kind: u8, flags: u8, body: &[u8]) -> Vec<u8> {
    [&[5, 0, kind, flags], &words(&[0x10, 16 + body.len() as u32, 7])[..], body].concat()
}

/// A bind (11) or alter_context (14) with context ids from `first_id` on.
fn bind(kind: u8, first_id: u32, offers: &[[(u128, u32); 2]]) -> Vec<u8> {
    let mut body = words(&[4280 << 16 | 4280, 0, offers.len() as u32]);
    for (id, [interface, transfer]) in (first_id..).zip(offers) {
        body.extend([words(&[1 << 16 | id]), syntax(*interface), syntax(*transfer)].concat());
    }
    pdu(kind, 3, &body)
}

fn request(flags: u8, context: u32, operation: u32, stub: &[u8]) -> Vec<u8> {
    pdu(0, flags, &[&words(&[0, operation << 16 | context]), stub].concat())
}

fn enumerate(level: u32) -> Vec<u8> {
    [words(&[1]), string(r"\\host"), words(&[level, level, 1, 0, 0, u32::MAX, 0])].concat()
}

fn host() -> Host {
    Host { name: "NAS".into(), sid: Sid::new(5, &[21]), domain: None }
}

fn disk(name: &str) -> Share {
    Share { name: name.into(), ..Share::default() }
}

fn bound() -> Pipe {
    let mut pipe = Pipe::open("srvsvc", host(), None).unwrap();
    exchange(&mut pipe, &bind(11, 0, &[[SRVSVC, NDR]]));
    pipe
}

fn exchange(pipe: &mut Pipe, pdu: &[u8]) -> Vec<u8> {
    pipe.write(pdu, &[disk("Docs")]).unwrap();
    let (reply, has_more) = pipe.read(4280).unwrap();
    assert_eq!((has_more, word(&reply, 8) as usize, word(&reply, 12)), (false, reply.len(), 7));
    reply
}

fn call(operation: u32, stub: &[u8]) -> Vec<u8> {
    exchange(&mut bound(), &request(3, 0, operation, stub)).split_off(24)
}

#[test]
fn a_guest_opens_no_pipe_that_names_accounts() {
    assert!(
        ["SrvSvc", r"\srvsvc", r"\PIPE\srvsvc"].iter().all(|name| Pipe::open(name, host(), None).is_some())
    );
    assert!(["", "lsarpc", "samr", "srvsvc2"].iter().all(|name| Pipe::open(name, host(), None).is_none()));
}

#[test]
fn each_offered_context_gets_its_own_result() {
    let mut pipe = Pipe::open("srvsvc", host(), None).unwrap();
    let ack = exchange(
        &mut pipe,
        &bind(11, 0, &[[SRVSVC, NDR], [SRVSVC, NDR64], [SRVSVC, FEATURES], [LSARPC, NDR]]),
    );
    assert_eq!((ack[2], word(&ack, 40)), (12, 4));
    assert_eq!([44, 68, 92, 116].map(|at| word(&ack, at)), [0, 2 << 16 | 2, 3, 1 << 16 | 2]);
    assert_eq!(ack[48..68], syntax(NDR));

    let fault = exchange(&mut pipe, &request(3, 9, 15, &enumerate(1)));
    assert_eq!((fault[2], word(&fault, 24)), (3, 0x1c01_0003));
    let altered = exchange(&mut pipe, &bind(14, 9, &[[SRVSVC, NDR]]));
    assert_eq!((altered[2], word(&altered, 28), word(&altered, 32)), (15, 1, 0));
    assert_eq!(exchange(&mut pipe, &request(3, 9, 15, &enumerate(1)))[2], 2);
}

/// Knows every SID as `ann`.
#[derive(Debug)]
struct Ann;

impl Accounts for Ann {
    fn caller(&self) -> (&str, &str) {
        ("NAS", "ann")
    }

    fn local(&self, _: AccountKind) -> Vec<(Sid, String)> {
        vec![(Sid::new(5, &[21, 1]), "ann".into())]
    }

    fn members(&self, group: &Sid) -> Vec<Sid> {
        vec![group.clone()]
    }

    fn groups(&self, user: &Sid) -> Vec<Sid> {
        vec![user.clone()]
    }

    fn by_sid(&self, sid: &Sid) -> Option<Account> {
        Some(Account { sid: sid.clone(), kind: AccountKind::User, domain: "NAS".into(), name: "ann".into() })
    }

    fn by_name(&self, _: &str) -> Option<Account> {
        None
    }
}

/// Explorer's Security tab calls OpenPolicy3, OpenPolicy2 and LookupSids2; Samba's tools never call the first.
#[test]
fn the_calls_of_the_security_tab_name_a_sid() {
    let mut pipe = Pipe::open("lsarpc", host(), Some(Box::new(Ann))).unwrap();
    exchange(&mut pipe, &bind(11, 0, &[[LSARPC, NDR]]));
    for (operation, handle_at) in [(130, 16), (44, 0)] {
        let opened = exchange(&mut pipe, &request(3, 0, operation, &[0; 48])).split_off(24);
        assert_eq!((opened.len(), word(&opened, handle_at + 20)), (handle_at + 24, 0));
        // One SID, S-1-5-21-7; then no names, level 1, no count, no options, revision 2.
        let sids = words(&[1, 1, 1, 1, 2, 0x201, 5 << 24, 21, 7, 0, 0, 1, 0, 0, 2]);
        let named = exchange(&mut pipe, &request(3, 0, 57, &[&opened[handle_at..][..20], &sids].concat()));
        assert!(named.windows(6).any(|text| text == b"a\0n\0n\0"), "{named:?}");
        assert_eq!(word(&named, named.len() - 4), 0);
    }
}

#[test]
fn the_share_list_ends_with_ipc() {
    let fixed = words(&[1, 1, 0x20004, 2, 0x20008, 2, 0x2000c, 0, 0x20010, 0x20014, 0x8000_0003, 0x20018]);
    let strings = ["Docs", "", "IPC$", "Remote IPC"].map(string).concat();
    assert_eq!(call(15, &enumerate(1)), [fixed, strings, words(&[2, 0, 0])].concat());
    assert!(call(15, &enumerate(502)).ends_with(&words(&[5])));
}

#[test]
fn a_share_and_the_server_are_described() {
    let share = |name, level| call(16, &[words(&[0]), string(name), words(&[level])].concat());
    assert_eq!(share("dOCS", 0), [words(&[0, 0x20004, 0x20008]), string("Docs"), words(&[0])].concat());
    assert_eq!(share("none", 1), words(&[1, 0, 2310]));
    let server = [words(&[100, 0x20004, 500, 0x20008]), string("NAS"), words(&[0])].concat();
    assert_eq!(call(21, &words(&[0, 100])), server);
}

#[test]
fn bad_calls_get_faults() {
    assert_eq!(word(&call(99, &[]), 0), 0x1c01_0002);
    assert_eq!(word(&call(16, &words(&[0, u32::MAX, 0, u32::MAX])), 0), 0x6f7);
}

#[test]
fn fragments_work_in_both_directions_with_any_write_and_read_size() {
    let shares: Vec<Share> = (0..1000).map(|n| disk(&format!("share{n}"))).collect();
    let (mut pipe, stub) = (bound(), enumerate(1));
    for byte in [request(1, 0, 15, &stub[..8]), request(2, 0, 15, &stub[8..])].concat() {
        pipe.write(&[byte], &shares).unwrap();
    }
    let (mut flags, mut reply, mut message) = (Vec::new(), Vec::new(), Vec::new());
    while let Some((part, has_more)) = pipe.read(1000) {
        message.extend(part);
        if !has_more {
            assert!(message.len() <= 4280 && message.len() == word(&message, 8) as usize);
            flags.push(message[3]);
            reply.extend(message.drain(..).skip(24));
        }
    }
    assert_eq!(flags, [&[1], &vec![0; flags.len() - 2][..], &[2]].concat());
    let tail = ["share999", "", "IPC$", "Remote IPC"].map(string).concat();
    assert!(reply.ends_with(&[tail, words(&[1001, 0, 0])].concat()));
}

#[test]
fn memory_is_bounded() {
    let endless = [request(1, 0, 15, &[]), request(0, 0, 15, &[0; 4000]).repeat(5)].concat();
    assert_eq!(bound().write(&endless, &[]), Err(PipeError::RequestTooLarge));
    let mut pipe = bound();
    assert_eq!(pipe.write(&request(3, 0, 15, &enumerate(1)).repeat(1000), &[]), Err(PipeError::Backlog));
    assert_eq!(pipe.write(&[], &[]), Err(PipeError::Broken));
}

proptest! {
    #[test]
    fn damaged_input_yields_an_error_or_whole_pdus(damage: Vec<(prop::sample::Index, u8)>) {
        let mut input = [bind(11, 0, &[[SRVSVC, NDR]]), request(3, 0, 15, &enumerate(1))].concat();
        for (at, byte) in damage.into_iter().take(3) {
            let at = at.index(input.len());
            input[at] = byte;
        }
        let mut pipe = Pipe::open("srvsvc", host(), None).unwrap();
        let _ = pipe.write(&input, &[]);
        while let Some((reply, _)) = pipe.read(usize::MAX) {
            prop_assert_eq!(word(&reply, 8) as usize, reply.len());
        }
    }
}
