//! Runs the cases of `cases.py`, which use the Python client smbprotocol beside a FUSE mount.

use crate::local::smb::fixture::{Fixture, PASSWORD};
use harness::{Mount, program, repository};
use std::process::Command;

fn run(case: &str, configuration: &str) {
    let fixture = Fixture::start(configuration);
    let mount = Mount::new(&fixture.daemon, &fixture.scratch.path().join("mount")).unwrap();
    let mut python = Command::new("python3");
    python.args(["-B", "-u", "-X", "faulthandler"]);
    python.arg(repository().join("tests/system/smb/cases.py")).args([case, &fixture.port, PASSWORD]);
    python.arg(&mount.at).arg(program("plexus").unwrap());
    python.env("PLEXUS_DATA", fixture.daemon.data()).env("PYTHONPATH", repository().join("target/python"));
    fixture.succeed(&mut python);
}

macro_rules! cases {
    ($($case:ident $(: $configuration:literal)?,)*) => {$(
        #[test]
        fn $case() {
            run(stringify!($case), concat!($($configuration)?));
        }
    )*};
}

cases! {
    every_dialect_signature_and_cipher_carries_data,
    tampered_unsigned_and_replayed_requests_are_refused,
    downgrades_are_refused,
    unsigned_requests_pass_when_signing_is_optional: "smb.signing = \"optional\"",
    plain_requests_fail_when_encryption_is_required: "smb.encryption = \"required\"",
    malformed_frames_end_only_their_connection,
    related_requests_share_a_handle_and_a_failure,
    data_and_names_are_shared_with_fuse,
    locks_conflict_with_fuse,
    deny_modes_conflict_with_fuse,
    a_lost_connection_releases_its_opens,
    a_path_stays_inside_its_share,
    permissions_and_read_only_shares_are_enforced,
    removed_users_and_shares_lose_access,
    an_idle_client_of_a_deleted_user_loses_its_locks,
    a_time_set_by_a_writer_survives_later_writes,
    a_delete_waits_for_the_last_close,
    a_lease_key_still_opens_its_name_after_a_replacement,
    a_split_compound_has_one_reply_in_each_frame,
    linux_with_two_channels_loses_read_caching_with_write_caching,
}
