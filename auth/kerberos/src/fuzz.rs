//! The decoder of a ticket's PAC, for a fuzzer.

use crate::pac::{LogonInfo, SAMPLE};
use types::Sid;

/// Reads `bytes` as the logon information of a PAC.
pub fn decode(bytes: &[u8]) {
    if let Some(LogonInfo { user, primary_group, groups, .. }) = LogonInfo::decode(bytes) {
        assert!(user.is_valid() && groups.iter().all(Sid::is_valid));
        assert!(groups.binary_search(&primary_group).is_ok());
    }
}

/// Valid inputs.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let sample = hex::decode(SAMPLE).unwrap_or_default();
    assert!(LogonInfo::decode(&sample).is_some());
    vec![sample]
}
