//! The Linux kernel's cifs client, in a guest.

use crate::local::smb::fixture::{Fixture, PASSWORD, USER};
use harness::Guest;

fn run(guest: &Guest, configuration: &str, options: &str) {
    run_script(guest, include_str!("cifs.sh"), configuration, options);
}

fn run_script(guest: &Guest, script: &str, configuration: &str, options: &str) {
    let fixture = Fixture::start(configuration);
    let options = format!("port={},username={USER},{options}", fixture.port);
    let done = guest.run(script, &[&options, PASSWORD]).unwrap();
    assert_eq!(done.status, 0, "{}\n{}", done.output, fixture.daemon.log());
}

#[test]
#[ignore = "run by the long run slow"]
fn files_and_locks_work_over_signed_smb_2_1() {
    run(&Guest::uml(), "", "vers=2.1,sec=ntlmsspi");
}

#[test]
fn files_and_locks_work_over_signed_smb_3_1_1() {
    run(&Guest::uml(), "", "vers=3.1.1,sec=ntlmsspi");
}

#[test]
fn files_and_locks_work_over_sealed_smb_3_1_1() {
    run(&Guest::uml(), "smb.encryption = \"required\"", "vers=3.1.1,seal");
}

#[test]
#[ignore = "run by the long run slow"]
fn a_full_drive_is_reported_and_the_connection_stays() {
    run_script(&Guest::uml(), include_str!("cifs_full.sh"), "", "vers=3.1.1,sec=ntlmsspi");
}
