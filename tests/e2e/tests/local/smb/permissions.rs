//! One ACL through FUSE, NFS, SMB and S3: each sets it, and all four obey it at the next operation.

use crate::local::nfs::client::{self as nfs_client, Client, Outcome};
use crate::local::smb::fixture::{Fixture, PASSWORD, text};
use harness::Mount;
use harness::s3_request::{S3Request, exchange, now};
use nfs_wire::{Ace, Args, Attributes, SetattrArgs, Stateid, Status, attr};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use xdr::Opaque;

/// The ids of the local user `bob`.
const BOB: u32 = 54_321;
/// A user that every machine has, for the S3 key; the local user `dan` has its ids.
const DAEMON: u32 = 1;

/// A daemon with a client of each protocol. Paths are relative to the bucket's directory.
struct Site {
    mount: Mount,
    runtime: tokio::runtime::Runtime,
    nfs: Client,
    key: admin::S3KeyReport,
    fixture: Fixture,
}

impl Site {
    fn start() -> Site {
        assert!(rustix::process::getuid().is_root(), "this test acts as other users, which needs root");
        let fixture = Fixture::start("");
        std::fs::set_permissions(fixture.scratch.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let mount = Mount::new(&fixture.daemon, &fixture.scratch.path().join("mount")).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let nfs = runtime.block_on(Client::new(fixture.daemon.nfs(), "permissions"));
        let key = fixture.daemon.s3_key("dan", &["--user", "1"]).unwrap();
        let site = Site { mount, runtime, nfs, key, fixture };
        assert_eq!(site.s3(S3Request::new("PUT", "/bucket")), 200);
        site.sh(&format!("echo {PASSWORD} | $PLEXUS user create dan --uid 1 --gid 1 --password-stdin"));
        site.sh("chmod 755 .");
        site
    }

    fn try_sh(&self, uid: u32, script: &str) -> Output {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={uid}"), format!("--regid={uid}")]).args([
            "--clear-groups",
            "sh",
            "-ec",
            script,
        ]);
        command
            .env("PLEXUS", harness::program("plexus").unwrap())
            .env("PLEXUS_DATA", self.fixture.daemon.data());
        command.env("LOCAL", self.fixture.scratch.path());
        command.current_dir(self.mount.at.join("buckets/bucket")).output().unwrap()
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let output = self.try_sh(0, script);
        assert!(output.status.success(), "{script}: {}", text(&output));
        text(&output)
    }

    fn s3(&self, request: S3Request) -> u16 {
        let host = self.fixture.daemon.s3();
        exchange(host, &request.signed(host, &self.key, &now())).unwrap().status
    }

    fn nfs(&mut self, uid: u32, path: &str, op: Args) -> Outcome {
        let path: Vec<&str> = ["buckets", "bucket"].into_iter().chain(path.split('/')).collect();
        self.nfs.uid = uid;
        self.runtime.block_on(self.nfs.at(&path, vec![op]))
    }

    fn nfs_acl(&mut self, path: &str) -> Vec<Ace> {
        nfs_client::attributes(self.nfs(BOB, path, nfs_client::getattr(&[attr::ACL]))).acl.unwrap().0
    }

    /// As the owner, `bob`.
    fn set_nfs_acl(&mut self, path: &str, aces: Vec<Ace>) -> Result<(), Status> {
        let attrs =
            Attributes { acl: Some(aces.into()), ..Attributes::default() }.to_fattr(&Attributes::KNOWN);
        self.nfs(BOB, path, Args::Setattr(SetattrArgs { stateid: Stateid::ANONYMOUS, attrs })).map(drop)
    }

    fn smbclient(&self, user: &str, commands: &str) -> String {
        let mut command = self.fixture.samba("smbclient");
        command.args(["//127.0.0.1/default", "-D", "buckets/bucket", "-U", &format!("{user}%{PASSWORD}")]);
        text(&command.args(["-c", commands]).output().unwrap())
    }

    fn smbcacls(&self, path: &str, more: &[&str]) -> String {
        let mut command = Command::new("python3");
        command.args([
            "-c",
            include_str!("../../../../system/smb/on_port_445.py"),
            &self.fixture.port,
            "smbcacls",
        ]);
        command.current_dir(self.fixture.scratch.path()).arg("--configfile=smb.conf");
        // Writes the configuration.
        self.fixture.samba("smbcacls");
        command.args(["-U", &format!("bob%{PASSWORD}"), "--use-kerberos=off", "//127.0.0.1/default"]);
        self.fixture.succeed(command.arg(format!("buckets/bucket/{path}")).args(more))
    }

    /// Whether `dan` can read the file through FUSE, NFS, SMB and S3.
    fn dan_reads(&mut self, path: &str) -> [bool; 4] {
        [
            self.try_sh(DAEMON, &format!("cat {path}")).status.success(),
            self.nfs(DAEMON, path, nfs_client::read(Stateid::ANONYMOUS, 0, 9)).is_ok(),
            !self.smbclient("dan", &format!("get {path} /dev/null")).contains("NT_STATUS"),
            self.s3(S3Request::new("GET", &format!("/bucket/{path}"))) == 200,
        ]
    }

    fn dan_writes(&mut self, path: &str) -> [bool; 4] {
        [
            self.try_sh(DAEMON, &format!("echo x >{path}")).status.success(),
            self.nfs(DAEMON, path, nfs_client::write(Stateid::ANONYMOUS, 0, b"x")).is_ok(),
            !self.smbclient("dan", &format!("put smb.conf {path}")).contains("NT_STATUS"),
            self.s3(S3Request::new("PUT", &format!("/bucket/{path}")).body("x")) == 200,
        ]
    }
}

fn ace(kind: u32, flag: u32, mask: u32, who: &'static str) -> Ace {
    Ace { kind, flag, mask, who: Opaque(who.into()) }
}

#[test]
fn an_acl_set_through_one_protocol_is_enforced_by_all() {
    let mut site = Site::start();
    site.sh("echo secret >f; chown 54321:54321 f; chmod 600 f");
    assert_eq!(site.dan_reads("f"), [false; 4]);
    site.sh("setfacl -m u:1:r f");
    assert_eq!(site.dan_reads("f"), [true; 4]);
    site.sh("chmod g-r f");
    assert_eq!(site.dan_reads("f"), [false; 4]);
    site.sh("chmod g+r f");
    assert_eq!(site.dan_reads("f"), [true; 4], "chmod keeps named entries");

    // The mount's kernel cannot express this denial, and is shown that the user may read.
    let denial = vec![ace(1, 0x40, 1, "1"), ace(0, 0, 0x1f_01ff, "1"), ace(0, 0, 0x1f_01ff, "OWNER@")];
    site.set_nfs_acl("f", denial.clone()).unwrap();
    assert_eq!(site.nfs_acl("f"), denial);
    assert_eq!(site.dan_reads("f"), [false; 4]);
    assert_eq!(site.set_nfs_acl("f", vec![ace(2, 0, 1, "1")]), Err(Status::AttrNotSupp));
    assert_eq!(site.set_nfs_acl("f", vec![ace(0, 0, 1, "dan@example")]), Err(Status::BadOwner));
    assert_eq!(site.set_nfs_acl("f", vec![ace(0, 0, 1, "1"); 700]), Err(Status::NoSpc));

    site.smbcacls("f", &["--set", "ACL:bob:ALLOWED/0/FULL,ACL:dan:ALLOWED/0/READ"]);
    assert_eq!((site.dan_reads("f"), site.dan_writes("f")), ([true; 4], [false; 4]));
    site.smbcacls("f", &["--modify", "ACL:dan:ALLOWED/0/CHANGE"]);
    assert_eq!(site.dan_writes("f"), [true; 4]);
    assert!(site.smbcacls("f", &[]).contains("ACL:PLEXUS\\dan:ALLOWED/0x0/CHANGE"), "S3 keeps the ACL");
    site.smbcacls("f", &["--delete", "ACL:dan:ALLOWED/0/CHANGE"]);
    assert_eq!(site.dan_reads("f"), [false; 4]);
}

#[test]
fn a_directory_that_denies_a_group_hides_its_files_from_the_mounts_cache() {
    let mut site = Site::start();
    site.sh("mkdir d; echo x >d/f; chown 54321 d");
    site.set_nfs_acl(
        "d",
        vec![ace(1, 0x40, 0x21, "1"), ace(0, 0, 0x21, "1"), ace(0, 0, 0x1f_01ff, "OWNER@")],
    )
    .unwrap();
    // Names that were cached before the change expire within a second.
    site.sh("sleep 1.2; ls -l d; cat d/f");
    assert_eq!(site.dan_reads("d/f"), [false; 4]);
    assert!(!site.try_sh(DAEMON, "ls d").status.success());
}

#[test]
fn reading_a_view_and_writing_it_back_changes_no_view() {
    let mut site = Site::start();
    site.sh("touch plain; mkdir posix windows; chown 54321:54321 plain posix windows");
    site.sh("setfacl -m u:1:rwx,g:7:r,m::rx,d:u:1:rw posix");
    let entries = "ACL:dan:DENIED/0/W,ACL:bob:ALLOWED/OI|CI/FULL,ACL:S-1-5-21-9-9-9-1234:ALLOWED/CI/READ";
    site.smbcacls("windows", &["--set", entries]);
    assert!(site.smbcacls("windows", &[]).contains("S-1-5-21-9-9-9-1234"));
    for (kind, path) in [("file", "plain"), ("dir", "posix"), ("dir", "windows")] {
        let views = |site: &mut Site| {
            (site.sh(&format!("getfacl -n {path}")), site.nfs_acl(path), site.smbcacls(path, &["--numeric"]))
        };
        let before = views(&mut site);
        site.sh(&format!(
            "getfacl -n {path} | setfacl --set-file=- {path}; chmod $(stat -c %a {path}) {path}"
        ));
        site.set_nfs_acl(path, before.1.clone()).unwrap();
        let mut write_back = Command::new("python3");
        write_back.args([
            "-c",
            include_str!("../../../../system/smb/write_back.py"),
            &site.fixture.port,
            "bob",
            PASSWORD,
            kind,
        ]);
        write_back.env("PYTHONPATH", harness::repository().join("target/python"));
        site.fixture.succeed(write_back.arg(format!(r"buckets\bucket\{path}")));
        assert_eq!(views(&mut site), before, "{path}");
    }
}

#[test]
fn new_files_of_every_protocol_inherit_and_copies_keep_their_acl() {
    let mut site = Site::start();
    site.sh("mkdir -m 777 d; setfacl -d -m u:54321:rwx,o::- d");
    assert!(site.try_sh(DAEMON, "umask 077; mkdir d/sub; echo x >d/sub/fuse").status.success());
    site.smbclient("dan", "put smb.conf d/smb");
    assert_eq!(site.s3(S3Request::new("PUT", "/bucket/d/new/small").body("x")), 200);
    assert_eq!(site.s3(S3Request::new("PUT", "/bucket/d/new/large").body(vec![7; 3 << 20])), 200);
    site.nfs(DAEMON, "d", nfs_client::mkdir("nfs")).unwrap();
    assert!(site.sh("getfacl -n d/nfs").contains("\nuser:54321:rwx"));
    for path in ["d/sub/fuse", "d/smb", "d/new/small", "d/new/large"] {
        assert!(
            site.try_sh(BOB, &format!("echo x >>{path}")).status.success(),
            "{}",
            site.sh("getfacl -R d")
        );
        assert!(!site.try_sh(7, &format!("cat {path}")).status.success(), "{path}");
    }
    let list = |dir: &str| site.sh(&format!("cd {dir}; getfacl -n . sub sub/fuse smb"));
    site.sh("cp -a d $LOCAL/copy; cp -a $LOCAL/copy copy");
    assert_eq!(list("copy"), list("d"));
    site.sh("umask 027; touch outside; test $(stat -c %a outside) = 640");
}

#[test]
fn flags_protect_a_file_from_every_protocol() {
    let mut site = Site::start();
    site.sh("echo x >f; chmod 666 f");
    for flag in ["i", "a"] {
        assert!(site.sh(&format!("chattr +{flag} f; lsattr f")).contains(&format!("-{flag}-")));
        assert_eq!((site.dan_reads("f"), site.dan_writes("f")), ([true; 4], [false; 4]), "{flag}");
        assert_eq!(site.try_sh(DAEMON, "echo y >>f").status.success(), flag == "a");
        assert!(!site.try_sh(0, "rm -f f").status.success());
        assert!(site.smbclient("ann", "rm f").contains("NT_STATUS"));
        assert_eq!(site.s3(S3Request::new("DELETE", "/bucket/f")), 403);
        site.sh(&format!("chattr -{flag} f"));
    }
    assert_eq!(site.sh("cat f"), "x\ny\n");
    assert!(site.smbclient("dan", "setmode f +rhs; setmode f -a; allinfo f").contains("attributes: RHS (7)"));
    assert_eq!(site.dan_writes("f"), [false; 4]);
    site.sh("chmod u+w f; echo z >>f");
    assert!(site.smbclient("dan", "allinfo f").contains("attributes: HSA (26)"));
}

#[test]
fn a_whiteout_takes_the_place_of_a_renamed_file() {
    let site = Site::start();
    let rename = "import ctypes; assert ctypes.CDLL(None).renameat2(-100, b\"a\", -100, b\"b\", 4) == 0";
    let listed = site.sh(&format!("echo x >a; python3 -c '{rename}'; cat b; stat -c '%F %t:%T' a"));
    assert_eq!(listed, "x\ncharacter special file 0:0\n");
    site.sh("$PLEXUS fsck");
}

#[test]
fn a_group_is_named_in_an_acl_and_its_membership_counts_at_once() {
    let site = Site::start();
    site.sh("echo x >f; chown 54321 f; $PLEXUS group create Staff --gid 50");
    site.smbcacls("f", &["--set", "ACL:bob:ALLOWED/0/FULL,ACL:staff:ALLOWED/0/READ"]);
    let reads = || !site.smbclient("dan", "get f /dev/null").contains("NT_STATUS");
    let explained = || {
        let report = site.sh("$PLEXUS --json explain access default/buckets/bucket/f dan");
        serde_json::from_str::<admin::AccessReport>(&report).unwrap().rights.remove(0).reason
    };
    assert_eq!((reads(), explained().as_str()), (false, "no entry allows it"));
    site.sh("$PLEXUS group add-member staff dan");
    assert!(reads() && explained().ends_with(": allow group Staff"), "{}", explained());
    assert!(site.sh("$PLEXUS group list").contains("dan"));
    for refused in
        ["create STAFF --gid 51", "create other --gid 50", "create a/b --gid 52", "add-member staff x"]
    {
        assert!(!site.try_sh(0, &format!("$PLEXUS group {refused}")).status.success(), "{refused}");
    }

    let rpc = |commands: &str| {
        text(&site.fixture.samba("rpcclient").args(["127.0.0.1", "-c", commands]).output().unwrap())
    };
    let found = rpc("lookupnames staff");
    let sid = found.split(' ').find(|word| word.starts_with("S-1-5-21-")).expect(&found);
    let names = rpc(&format!("lookupsids {sid} S-1-1-0 S-1-5-32-544 S-1-5-21-9-9-9-9"));
    for name in ["PLEXUS\\Staff (2)", "\\Everyone (5)", "BUILTIN\\Administrators (4)", "(8)"] {
        assert!(names.contains(name), "{names}");
    }

    site.sh("$PLEXUS group remove-member staff dan");
    assert!(!reads());
    site.sh("$PLEXUS group add-member staff dan; $PLEXUS group delete staff");
    assert!(!reads());
}

/// As `bob`, since root passes every check.
#[test]
fn smbtorture_checks_descriptors_and_attributes() {
    let site = Site::start();
    site.sh("chmod 777 ../..; $PLEXUS share set hideunread --filesystem default --access-based-enumeration");
    for (suite, tests) in [
        ("acls", &[][..]),
        ("delete-on-close-perms", &[]),
        ("sdread", &[]),
        ("openattr", &[]),
        ("create", &["aclfile", "acldir", "nulldacl", "dosattr_tmp_dir"]),
    ] {
        let mut command = site.fixture.samba("smbtorture");
        command.args(["-U", &format!("bob%{PASSWORD}")]);
        crate::local::smb::torture::check(command, suite, tests, || site.fixture.daemon.log());
    }
}
