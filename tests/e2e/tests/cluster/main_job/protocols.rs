//! git, tar and fio through NFS, SMB, FUSE and S3, each on its own node. The others read the result at once.

use crate::cluster::main_job::s3_key;
use admin::S3KeyReport;
use harness::{Cluster, ClusterOptions, Guest, program};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

const NFS_NODE: usize = 1;
const SMB_NODE: usize = 2;
const FUSE_NODE: usize = 3;
const S3_NODE: usize = 4;
const PROTOCOLS: [&str; 4] = ["nfs", "cifs", "fuse", "s3"];
const PASSWORD: &str = "correct-horse";

#[track_caller]
fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{:?}:\n{printed}", command.get_args());
}

/// The clients on this machine.
struct Host<'a> {
    cluster: &'a Cluster,
    key: S3KeyReport,
    scratch: &'a Path,
    /// Holds `job.sh` and its input.
    source: PathBuf,
}

impl Host<'_> {
    fn job(&self, step: &str, root: &Path, writer: &str) {
        succeed(Command::new("bash").arg(self.source.join("job.sh")).arg(step).arg(root).arg(writer));
    }

    fn aws_s3(&self, directory: &Path, arguments: &[&str]) {
        let endpoint = format!("http://{}", self.cluster.node(S3_NODE).s3());
        let mut aws = Command::new("aws");
        harness::isolate(&mut aws, self.scratch)
            .current_dir(directory)
            .env("AWS_ACCESS_KEY_ID", &self.key.access_key)
            .env("AWS_SECRET_ACCESS_KEY", self.key.secret_key.as_deref().unwrap())
            .env("AWS_DEFAULT_REGION", "us-east-1")
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .args(["--endpoint-url", &endpoint, "s3"]);
        succeed(aws.args(arguments));
    }

    /// Runs the job in a local directory, which is uploaded afterwards or downloaded before.
    fn job_through_s3(&self, step: &str, writer: &str) {
        let copy = TempDir::new_in(self.scratch).unwrap();
        if step == "check" {
            let own = format!("{writer}/*");
            let filter = ["--exclude", "*", "--include", "latest", "--include", &own];
            self.aws_s3(copy.path(), &[&["cp", "--recursive", "s3://job", "."][..], &filter].concat());
        }
        self.job(step, copy.path(), writer);
        if step == "write" {
            self.aws_s3(copy.path(), &["cp", "--recursive", ".", "s3://job"]);
        }
    }
}

fn create_smb_user(cluster: &Cluster) {
    let mut create = Command::new(program("plexus").unwrap())
        .args(["user", "create", "ann", "--uid", "0", "--gid", "0", "--password-stdin"])
        .env("PLEXUS_DATA", cluster.node(1).data())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    writeln!(create.stdin.take().unwrap(), "{PASSWORD}").unwrap();
    assert!(create.wait().unwrap().success());
}

/// Has the guest run a step, and returns whether it passed.
fn job_in_guest(guest: &mut BufReader<TcpStream>, line: &str) -> bool {
    let mut reply = String::new();
    writeln!(guest.get_mut(), "{line}").is_ok() && guest.read_line(&mut reply).is_ok() && reply == "ok\n"
}

#[test]
fn what_one_protocol_writes_on_one_node_the_others_read_at_once() {
    let scratch = TempDir::new().unwrap();
    let options = ClusterOptions { nodes: 4, ..ClusterOptions::default() };
    let cluster = Cluster::start(scratch.path(), &options).unwrap();
    create_smb_user(&cluster);
    let source = scratch.path().join("source");
    std::fs::create_dir(&source).unwrap();
    std::fs::write(source.join("job.sh"), include_str!("job.sh")).unwrap();
    succeed(Command::new("bash").arg(source.join("job.sh")).arg("prepare"));
    let host = Host { cluster: &cluster, key: s3_key(&cluster), scratch: scratch.path(), source };
    host.aws_s3(host.scratch, &["mb", "s3://job"]);
    let mount = cluster.mount(FUSE_NODE, &scratch.path().join("fuse")).unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let ports =
        [listener.local_addr().unwrap(), cluster.node(NFS_NODE).nfs()].map(|it| it.port().to_string());
    let cifs = format!("port={},username=ann,password={PASSWORD}", cluster.smb(SMB_NODE).port());
    let guest = Guest::uml().host(&host.source).limit(Duration::from_secs(900));
    let mut guest = guest.start(include_str!("guest.sh"), &[&ports[0], &ports[1], &cifs]).unwrap();
    let (stream, _) = cluster.wait_for("the guest", || listener.accept().ok()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(200))).unwrap();
    let mut to_guest = BufReader::new(stream);

    for writer in PROTOCOLS {
        let checks = PROTOCOLS.into_iter().filter(|reader| *reader != writer).map(|reader| ("check", reader));
        for (step, protocol) in std::iter::once(("write", writer)).chain(checks) {
            let line = format!("{step} {protocol} {writer}");
            println!("{line}");
            match protocol {
                "fuse" => host.job(step, &mount.at.join("buckets/job"), writer),
                "s3" => host.job_through_s3(step, writer),
                _ => assert!(job_in_guest(&mut to_guest, &line), "{line}:\n{}", guest.cut()),
            }
        }
    }
    drop(to_guest);
    let done = guest.wait().unwrap();
    assert_eq!(done.status, 0, "{}", done.output);
    mount.unmount().unwrap();
    cluster.plexus(S3_NODE, &["fsck"]).unwrap();
}
