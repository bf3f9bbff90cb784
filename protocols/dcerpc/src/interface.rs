//! The RPC interfaces, and the pipes on which they are offered.

use crate::bind::SYNTAX_BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Interface {
    Srvsvc,
    Wkssvc,
    Lsarpc,
    Dssetup,
    Samr,
}

impl Interface {
    /// The UUID and version, as in a bind.
    pub(crate) fn syntax(self) -> [u8; SYNTAX_BYTES] {
        let (uuid, version): (u128, u8) = match self {
            Interface::Srvsvc => (0x4b324fc8_1670_01d3_1278_5a47bf6ee188, 3),
            Interface::Wkssvc => (0x6bffd098_a112_3610_9833_46c3f87e345a, 1),
            Interface::Lsarpc => (0x12345778_1234_abcd_ef00_0123456789ab, 0),
            Interface::Dssetup => (0x3919286a_b10c_11d0_9ba8_00c04fd92ef5, 0),
            Interface::Samr => (0x12345778_1234_abcd_ef00_0123456789ac, 1),
        };
        let mut bytes = [0; SYNTAX_BYTES];
        bytes[..16].copy_from_slice(&uuid.to_be_bytes());
        for field in [0..4, 4..6, 6..8] {
            bytes[field].reverse();
        }
        bytes[16] = version;
        bytes
    }
}

/// A named pipe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoint {
    /// The secondary address in a bind_ack.
    pub(crate) address: &'static [u8],
    pub(crate) interfaces: &'static [Interface],
}

impl Endpoint {
    /// Case and a leading `\` or `\PIPE\` are ignored.
    pub(crate) fn named(name: &str) -> Option<Endpoint> {
        let name = name.trim_start_matches('\\').to_ascii_lowercase();
        Some(match name.strip_prefix("pipe\\").unwrap_or(&name) {
            "srvsvc" => Endpoint { address: b"\\PIPE\\srvsvc\0", interfaces: &[Interface::Srvsvc] },
            "wkssvc" => Endpoint { address: b"\\PIPE\\wkssvc\0", interfaces: &[Interface::Wkssvc] },
            "lsarpc" | "lsass" | "samr" => Endpoint {
                address: b"\\PIPE\\lsass\0",
                interfaces: &[Interface::Lsarpc, Interface::Dssetup, Interface::Samr],
            },
            _ => return None,
        })
    }
}
