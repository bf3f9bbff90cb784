//! Runs the commands of the guides in `docs/guide` against a real daemon on loopback.
//!
//! A guide is tested by marking its code blocks; nothing has to be registered here. A mark is a line of its own:
//!
//! - `<!-- test: server -->`: the next block runs on this machine and must succeed.
//! - `<!-- test: daemon -->`: the next block is the command that starts the daemon.
//! - `<!-- test: client -->`: the next block runs in a guest and must succeed.
//! - `<!-- test: given COMMAND -->`: a command for what the text assumes, such as a file with a password.
//! - `<!-- test: after PAGE -->`: the blocks of `PAGE.md` run first.
//!
//! [`Machine::localize`] replaces the guides' example paths, disks and addresses. Needs root for loop devices.

use harness::{Guest, free_port, program, repository};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The guides append a number below [`DISKS`]. No real device has such a name.
const DISK_PREFIX: &str = "/dev/disk/by-id/DISK";
const DISKS: u32 = 7;
const TIMEOUT: Duration = Duration::from_secs(120);

/// One marked code block.
struct Step {
    page: String,
    role: String,
    script: String,
}

fn guides() -> PathBuf {
    repository().join("docs/guide")
}

/// The steps of a page, those of its prerequisites included.
fn steps(page: &str) -> Vec<Step> {
    let text = fs::read_to_string(guides().join(format!("{page}.md"))).unwrap();
    let mut lines = text.lines();
    let mut found = Vec::new();
    while let Some(line) = lines.next() {
        let Some(mark) = line.strip_prefix("<!-- test: ") else { continue };
        let role = mark.trim_end_matches(" -->");
        if let Some(prerequisite) = role.strip_prefix("after ") {
            found.extend(steps(prerequisite));
            continue;
        }
        if let Some(command) = role.strip_prefix("given ") {
            found.push(Step { page: page.to_owned(), role: "server".to_owned(), script: command.to_owned() });
            continue;
        }
        assert_eq!(lines.next(), Some("```sh"), "{page}.md: no sh block follows {line}");
        let block: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
        found.push(Step { page: page.to_owned(), role: role.to_owned(), script: block.join("\n") });
    }
    found
}

/// The server of one guide. Dropping it stops the daemon and releases mounts and loop devices.
struct Machine {
    root: TempDir,
    nfs_port: u16,
    s3_port: u16,
    smb_port: u16,
    admin_port: u16,
    loop_devices: Vec<String>,
    daemon: Option<Child>,
}

impl Machine {
    fn new() -> Machine {
        let [nfs_port, s3_port, smb_port, admin_port] = [(); 4].map(|()| free_port("127.0.0.1").unwrap());
        let root = tempfile::tempdir().unwrap();
        Machine { root, nfs_port, s3_port, smb_port, admin_port, loop_devices: Vec::new(), daemon: None }
    }

    fn attach_disks(&mut self) {
        for number in 0..DISKS {
            let image = self.root.path().join(format!("image{number}"));
            File::create(&image).unwrap().set_len(1 << 30).unwrap();
            let done = Command::new("losetup").args(["--find", "--show"]).arg(&image).output().unwrap();
            assert!(done.status.success(), "losetup needs root: {}", String::from_utf8_lossy(&done.stderr));
            let device = String::from_utf8(done.stdout).unwrap().trim().to_owned();
            self.loop_devices.push(device.clone());
            std::os::unix::fs::symlink(device, self.root.path().join(format!("disk{number}"))).unwrap();
        }
    }

    /// Replaces the examples of the guides with what this test owns.
    fn localize(&self, script: &str) -> String {
        let root = self.root.path().display();
        [
            ("0.0.0.0:2049", format!("127.0.0.1:{}", self.nfs_port)),
            ("127.0.0.1:9000", format!("127.0.0.1:{}", self.s3_port)),
            ("127.0.0.1:8420", format!("127.0.0.1:{}", self.admin_port)),
            ("\nadmin.listen", format!("\nsmb.listen = \"127.0.0.1:{}\"\nadmin.listen", self.smb_port)),
            ("-p 1445", format!("-p {}", self.smb_port)),
            ("port=2049", format!("port={}", self.nfs_port)),
            // The guest reaches this machine's loopback as 10.0.2.2, and arrives from 127.0.0.1.
            ("192.0.2.10", "10.0.2.2".to_owned()),
            ("192.0.2.0/24", "127.0.0.0/8".to_owned()),
            ("\"900G\"", "\"128M\"".to_owned()),
            ("\"8G\"", "\"128M\"".to_owned()),
            (DISK_PREFIX, format!("{root}/disk")),
            ("/var/lib/plexus", format!("{root}/data")),
            ("/etc/plexus", format!("{root}/etc")),
            ("/mnt/projects", "/tmp/projects".to_owned()),
            ("/mnt/plexus", format!("{root}/mnt")),
        ]
        .iter()
        .fold(script.to_owned(), |script, (example, own)| script.replace(example, own))
    }

    fn shell(&self, script: &str, log: &Path) -> Child {
        let daemon = program("plexusd").unwrap();
        let path = format!("{}:{}", daemon.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let log = File::create(log).unwrap();
        Command::new("bash")
            .args(["-euxo", "pipefail", "-c", script])
            .current_dir(self.root.path())
            .env("PATH", path)
            .env("PLEXUS_DATA", self.root.path().join("data"))
            // smbclient reads it instead of asking.
            .env("PASSWD", "a-test-password")
            .env("no_proxy", "127.0.0.1")
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    fn run(&mut self, Step { page, role, script }: &Step) {
        if script.contains(DISK_PREFIX) && self.loop_devices.is_empty() {
            self.attach_disks();
        }
        let script = self.localize(script);
        let log = self.root.path().join(format!("{role}.log"));
        let output = || fs::read_to_string(&log).unwrap();
        match role.as_str() {
            "server" => {
                let mut shell = self.shell(&script, &log);
                if !wait_for(|| shell.try_wait().unwrap().is_some()) {
                    shell.kill().unwrap();
                }
                assert!(shell.wait().unwrap().success(), "{page}.md:\n{}", output());
            }
            "daemon" => {
                assert!(self.daemon.is_none(), "{page}.md starts a second daemon");
                let started = self.shell(&format!("exec {script}"), &log);
                let daemon = self.daemon.insert(started);
                let ready = || output().contains("plexus is ready");
                wait_for(|| ready() || daemon.try_wait().unwrap().is_some());
                assert!(ready(), "{page}.md:\n{}", output());
            }
            "client" => {
                let done = Guest::uml().run(&format!("#!/bin/sh\nset -eux\n{script}\n"), &[]).unwrap();
                assert_eq!(done.status, 0, "{page}.md:\n{}", done.output);
            }
            _ => panic!("{page}.md: unknown mark {role}"),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
        for point in points.filter(|point| Path::new(point).starts_with(self.root.path())) {
            let _ = Command::new("umount").args(["--lazy", point]).status();
        }
        if let Some(mut daemon) = self.daemon.take() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        for device in &self.loop_devices {
            let _ = Command::new("losetup").args(["--detach", device]).status();
        }
    }
}

/// Polls `condition`; false when [`TIMEOUT`] passes first.
fn wait_for(mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}

#[test]
fn the_commands_of_the_guides_work() {
    let pages: Vec<(String, Vec<Step>)> = fs::read_dir(guides())
        .unwrap()
        .filter_map(|entry| Some(entry.unwrap().file_name().to_str()?.strip_suffix(".md")?.to_owned()))
        .map(|page| (page.clone(), steps(&page)))
        .filter(|(_, steps)| !steps.is_empty())
        .collect();
    assert!(pages.iter().any(|(page, _)| page == "nfs"), "the marks of nfs.md were not found");
    for (page, steps) in &pages {
        let mut others = pages.iter().filter(|(other, _)| other != page).flat_map(|(_, steps)| steps);
        if others.any(|step| step.page == *page) {
            continue; // It runs as a prerequisite of another page.
        }
        let mut machine = Machine::new();
        for step in steps {
            machine.run(step);
        }
    }
}
