//! Samba's smbclient.

use crate::local::smb::fixture::{Fixture, USER, text};
use std::fs;
use std::process::Command;

fn smbclient(fixture: &Fixture, dialect: &str, commands: &str) -> Command {
    let mut command = fixture.samba("smbclient");
    command.args(["//127.0.0.1/default", "-m", dialect, "-c", commands]);
    command
}

#[test]
fn files_make_a_round_trip_signed_and_encrypted_in_each_dialect() {
    let fixture = Fixture::start("");
    let data: Vec<u8> = (0..2_500_003_u32).map(|n| (n % 251) as u8).collect();
    fs::write(fixture.scratch.path().join("sent"), &data).unwrap();
    let encrypted = ["SMB3_00", "SMB3_02", "SMB3_11"].map(|dialect| (dialect, "encrypt"));
    let signed = ["SMB2_10", "SMB3_00", "SMB3_02", "SMB3_11"].map(|dialect| (dialect, "sign"));
    for (dialect, protection) in signed.into_iter().chain(encrypted) {
        let back = format!("{dialect}-{protection}");
        let commands = format!(
            "mkdir Dir; put sent dir/a; rename DIR/A dir/Report; get dir/REPORT {back}; ls dir/*; del dir/report; rmdir dir"
        );
        let mut command = smbclient(&fixture, dialect, &commands);
        let output = fixture.succeed(command.arg(format!("--client-protection={protection}")));
        assert!(output.contains("Report") && !output.contains("NT_STATUS"), "{back}: {output}");
        assert!(fs::read(fixture.scratch.path().join(&back)).unwrap() == data, "{back}");
    }
}

#[test]
fn the_smb1_opening_leads_to_smb3_and_smb1_alone_is_refused() {
    let fixture = Fixture::start("");
    let from_smb1 = "--option=client min protocol=NT1";
    assert!(
        fixture.succeed(smbclient(&fixture, "SMB3_11", "ls").arg(from_smb1)).contains("blocks available")
    );
    assert!(!smbclient(&fixture, "NT1", "ls").arg(from_smb1).output().unwrap().status.success());
}

#[test]
fn wrong_passwords_unknown_users_and_anonymous_logons_are_refused() {
    let fixture = Fixture::start("");
    for user in [&format!("{USER}%wrong"), "nobody%wrong", "%"] {
        let output = smbclient(&fixture, "SMB3_11", "ls").args(["-U", user]).output().unwrap();
        assert!(text(&output).contains("NT_STATUS_LOGON_FAILURE"), "{user}: {}", text(&output));
    }
}

#[test]
fn required_encryption_is_turned_on_by_the_server_and_shuts_out_smb_2() {
    let fixture = Fixture::start("smb.encryption = \"required\"");
    assert!(fixture.succeed(&mut smbclient(&fixture, "SMB3_11", "ls")).contains("blocks available"));
    let output = text(&smbclient(&fixture, "SMB2_10", "ls").output().unwrap());
    assert!(output.contains("NT_STATUS_ACCESS_DENIED"), "{output}");
}

#[test]
fn a_closed_file_survives_a_crash() {
    let mut fixture = Fixture::start("");
    let data = vec![7; 100_000];
    fs::write(fixture.scratch.path().join("sent"), &data).unwrap();
    fixture.succeed(&mut smbclient(&fixture, "SMB3_11", "put sent file"));
    fixture.daemon.revive().unwrap();
    let address = fixture.daemon.status().unwrap().smb.unwrap();
    fixture.port = address.rsplit(':').next().unwrap().to_owned();
    fixture.succeed(&mut smbclient(&fixture, "SMB3_11", "get file back"));
    assert!(fs::read(fixture.scratch.path().join("back")).unwrap() == data);
}

#[test]
fn a_full_drive_is_reported_and_the_connection_stays() {
    let fixture = Fixture::start("");
    fs::File::create(fixture.scratch.path().join("sent")).unwrap().set_len(300 << 20).unwrap();
    let output = text(&smbclient(&fixture, "SMB3_11", "put sent file; del file; ls").output().unwrap());
    let mut statuses = output.split_whitespace().filter(|word| word.starts_with("NT_STATUS_")).peekable();
    assert!(statuses.peek().is_some(), "{output}");
    assert!(statuses.all(|status| status == "NT_STATUS_DISK_FULL"), "{output}\n{}", fixture.daemon.log());
    assert!(output.contains("blocks available"), "{output}");
}

#[test]
fn shares_are_listed() {
    let fixture = Fixture::start("");
    let set = fixture.daemon.plexus(&["share", "set", "Projects", "--filesystem", "default"]).unwrap();
    assert!(set.status.success(), "{}", text(&set));
    let output = fixture.succeed(fixture.samba("smbclient").args(["-g", "-L", "127.0.0.1"]));
    assert!(output.contains("Disk|default|") && output.contains("Disk|Projects|"), "{output}");
}
