//! The Linux kernel's cifs client, in a guest.

use crate::fixture::{Fixture, PASSWORD, USER};
use e2e::Guest;

fn run(guest: &Guest, configuration: &str, options: &str) {
    let fixture = Fixture::start(configuration);
    let options = format!("port={},username={USER},{options}", fixture.port);
    let done = guest.run(include_str!("cifs.sh"), &[&options, PASSWORD]).unwrap();
    assert_eq!(done.status, 0, "{}\n{}", done.output, fixture.daemon.log());
}

#[test]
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
