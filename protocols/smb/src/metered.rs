//! Feeds the metrics with the commands.

use smb_wire::flags::command;
use telemetry::{SMB, Timer};

/// By command number (MS-SMB2 2.2.1.2).
const NAMES: [&str; 19] = [
    "negotiate",
    "session_setup",
    "logoff",
    "tree_connect",
    "tree_disconnect",
    "create",
    "close",
    "flush",
    "read",
    "write",
    "lock",
    "ioctl",
    "cancel",
    "echo",
    "query_directory",
    "change_notify",
    "query_info",
    "set_info",
    "oplock_break",
];

/// CHANGE_NOTIFY waits for as long as nothing changes, so its time is no latency.
pub(crate) fn timer(number: u16) -> Option<Timer> {
    let name = NAMES.get(usize::from(number)).filter(|_| number != command::CHANGE_NOTIFY)?;
    Some(SMB.time(number.into(), name))
}
