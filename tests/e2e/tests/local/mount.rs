//! `plexus mount` as people and mount(8) use it, over the real daemon.

use harness::{Daemon, DaemonOptions, program};
use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A daemon and a folder to mount at; nothing stays mounted.
struct Scene {
    // Before the daemon, so that nothing waits for it.
    at: PathBuf,
    daemon: Daemon,
    scratch: TempDir,
}

impl Scene {
    fn new() -> Scene {
        let scratch = TempDir::new().unwrap();
        let options =
            DaemonOptions { flags: vec!["--drive-size".into(), "64M".into()], ..DaemonOptions::default() };
        let daemon = Daemon::start(&scratch.path().join("daemon"), &options).unwrap();
        let at = scratch.path().join("mnt");
        fs::create_dir(&at).unwrap();
        Scene { at, daemon, scratch }
    }

    /// The line of `/proc/self/mounts`: type and options.
    fn mounted(&self) -> Option<(String, String)> {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        let line = mounts.lines().rfind(|line| line.split(' ').nth(1) == self.at.to_str())?;
        let mut fields = line.split(' ').skip(2).map(str::to_owned);
        Some((fields.next()?, fields.next()?))
    }

    /// The program under the name by which mount(8) calls it.
    fn helper(&self, arguments: &[&str]) -> Output {
        let helper = self.scratch.path().join("mount.plexus");
        if !helper.exists() {
            symlink(program("plexus").unwrap(), &helper).unwrap();
        }
        Command::new(helper).args(arguments).env_remove("PLEXUS_DATA").output().unwrap()
    }

    fn unmount(&self) {
        let status = Command::new("umount").arg(&self.at).status().unwrap();
        assert!(status.success());
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["-q", "-l"]).arg(&self.at).status();
    }
}

fn said(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}{}", text(&output.stdout), text(&output.stderr))
}

#[test]
fn a_mount_in_the_background_holds_nobody_up_and_is_of_its_own_type() {
    let scene = Scene::new();
    let at = scene.at.to_str().unwrap();
    // Both streams are pipes that are read to their end: the mount must not hold them.
    let output = scene.daemon.plexus(&["mount", "default", at, "--background"]).unwrap();
    assert!(output.status.success(), "{}", said(&output));
    let (kind, options) = scene.mounted().unwrap();
    assert_eq!(kind, "fuse.plexus");
    assert!(!options.contains("nosuid") && !options.contains("nodev"), "{options}");
    let null = scene.at.join("null");
    let made = Command::new("mknod").arg(&null).args(["c", "1", "3"]).status().unwrap();
    assert!(made.success());
    assert!(fs::metadata(&null).unwrap().file_type().is_char_device());
    assert_eq!(fs::read(&null).unwrap(), b"", "device nodes work where the superuser mounts");
    scene.unmount();
    assert!(scene.mounted().is_none());
}

#[test]
fn options_of_a_mount_are_the_kernels() {
    let scene = Scene::new();
    let at = scene.at.to_str().unwrap();
    let log = scene.scratch.path().join("log");
    let mount = ["mount", "default", at, "--background", "--log", log.to_str().unwrap()];
    let output = scene.daemon.plexus(&[&mount[..], &["-o", "noexec,nosuid,nodev"]].concat()).unwrap();
    assert!(output.status.success(), "{}", said(&output));
    let (_, options) = scene.mounted().unwrap();
    for wanted in ["rw", "noexec", "nosuid", "nodev"] {
        assert!(options.split(',').any(|option| option == wanted), "{options}");
    }
    let script = scene.at.join("script");
    fs::write(&script, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    assert!(Command::new(&script).status().is_err());
    assert!(log.exists());
    scene.unmount();
    let output = scene.daemon.plexus(&["mount", "default", at, "-o", "sync"]).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(said(&output).contains("'sync'"), "{}", said(&output));
}

/// A mount without its daemon, detached, with a file's data on its hands.
fn orphaned(scene: &mut Scene, synced: bool) -> Child {
    let mut command = Command::new(program("plexus").unwrap());
    command.arg("--data").arg(scene.daemon.data()).args(["mount", "default"]).arg(&scene.at);
    let mount = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    within(Duration::from_secs(30), || scene.mounted());
    fs::write(scene.at.join("file"), "durable").unwrap();
    if synced {
        fs::File::open(scene.at.join("file")).unwrap().sync_all().unwrap();
    }
    scene.daemon.kill().unwrap();
    // umount(8) would look at the mount first, and wait for the daemon.
    rustix::mount::unmount(&scene.at, rustix::mount::UnmountFlags::DETACH).unwrap();
    mount
}

fn within<T>(time: Duration, told: impl FnMut() -> Option<T>) -> Option<T> {
    harness::poll(time, Duration::from_millis(10), told)
}

/// How the mount ended, and what it said; it does not outlive the test.
fn end(mut mount: Child) -> (Option<ExitStatus>, String) {
    let ended = within(Duration::from_secs(30), || mount.try_wait().unwrap());
    if ended.is_none() {
        mount.kill().unwrap();
    }
    (ended, said(&mount.wait_with_output().unwrap()))
}

#[test]
fn a_mount_whose_daemon_is_gone_ends_when_it_is_unmounted() {
    let mut scene = Scene::new();
    let (ended, said) = end(orphaned(&mut scene, true));
    assert!(ended.is_some_and(|status| status.success()), "{ended:?} {said}");
}

#[test]
fn a_mount_with_data_on_its_hands_waits_for_the_daemon_until_it_is_told_not_to() {
    let mut scene = Scene::new();
    let mut mount = orphaned(&mut scene, false);
    assert_eq!(within(Duration::from_millis(1500), || mount.try_wait().unwrap()), None);
    rustix::process::kill_process(rustix::process::Pid::from_child(&mount), rustix::process::Signal::TERM)
        .unwrap();
    let (ended, said) = end(mount);
    assert_eq!(ended.and_then(|status| status.code()), Some(1), "{said}");
    assert!(said.contains("data were not written"), "{said}");
}

#[test]
fn a_mount_with_data_on_its_hands_does_not_wait_for_a_daemon_that_cannot_come_back() {
    let mut scene = Scene::new();
    let mount = orphaned(&mut scene, false);
    fs::remove_dir_all(scene.daemon.data()).unwrap();
    let (ended, said) = end(mount);
    assert_eq!(ended.and_then(|status| status.code()), Some(1), "{said}");
    assert!(said.contains("data were not written"), "{said}");
}

#[test]
fn mount_8_can_call_it() {
    let scene = Scene::new();
    let at = scene.at.to_str().unwrap();
    let data = format!("rw,_netdev,data={}", scene.daemon.data().display());
    let fake = scene.helper(&["plexus:default", at, "-f", "-o", &data]);
    assert!(fake.status.success() && scene.mounted().is_none(), "{}", said(&fake));
    let output = scene.helper(&["plexus:default", at, "-n", "-o", &format!("{data},ro")]);
    assert!(output.status.success() && said(&output).is_empty(), "{}", said(&output));
    assert!(scene.mounted().unwrap().1.starts_with("ro"));
    assert!(fs::write(scene.at.join("f"), "x").is_err());
    // As mount(8) has it of the kernel.
    let shown = scene.mounted().unwrap().1.replacen("ro", "rw,remount,noexec", 1);
    let again = scene.helper(&["plexus:default", at, "-o", &shown]);
    assert!(again.status.success() && said(&again).is_empty(), "{}", said(&again));
    assert!(scene.mounted().unwrap().1.starts_with("rw,noexec"));
    fs::write(scene.at.join("f"), "x").unwrap();
    fs::remove_file(scene.at.join("f")).unwrap();
    scene.unmount();
    let none = scene.helper(&["nothing", at, "-o", &data]);
    assert_eq!(none.status.code(), Some(32), "{}", said(&none));
    assert!(said(&none).contains("nothing"), "{}", said(&none));
    let nobody = scene.helper(&["default", at, "-o", "data=/nowhere"]);
    assert_eq!(nobody.status.code(), Some(32), "{}", said(&nobody));
    assert!(Path::new(at).read_dir().unwrap().next().is_none());
}

#[test]
fn customary_options_are_taken_and_access_times_get_a_warning() {
    let scene = Scene::new();
    let mount = ["mount", "default", scene.at.to_str().unwrap(), "--background"];
    let options = ["-o", "allow_other,default_permissions,nodiratime,lazytime", "-o", "strictatime,ro"];
    let output = scene.daemon.plexus(&[&mount[..], &options].concat()).unwrap();
    assert!(output.status.success() && said(&output).contains("'strictatime'"), "{}", said(&output));
    let (_, options) = scene.mounted().unwrap();
    assert!(options.starts_with("ro,") && options.contains("allow_other"), "{options}");
    scene.unmount();
}

#[test]
fn a_mount_point_that_cannot_work_is_refused() {
    let scene = Scene::new();
    let file = scene.scratch.path().join("file");
    fs::write(&file, "").unwrap();
    for (at, cause) in [
        (file, "Not a directory"),
        (scene.daemon.data(), "data directory"),
        (scene.daemon.data().join("drive-0"), "data directory"),
        (scene.scratch.path().join("daemon"), "data directory"),
    ] {
        let output =
            scene.daemon.plexus(&["mount", "default", at.to_str().unwrap(), "--background"]).unwrap();
        if output.status.success() {
            Command::new("umount").arg("-l").arg(&at).status().unwrap();
        }
        assert!(!output.status.success() && said(&output).contains(cause), "{}", said(&output));
    }
}

/// In a mount namespace of its own, with `$1` as fuse.conf and the programs of `$2`: prints the options of a
/// mount that a user makes of that user's daemon.
const USER_MOUNT: &str = r#"
mount -t tmpfs -o mode=777 none "$PWD"
cd "$PWD"
mkdir bin
mount --bind "$2" bin
mknod -m 666 fuse c 10 229
mount --bind fuse /dev/fuse
echo "$1" >fuse.conf
mount --bind fuse.conf /etc/fuse.conf
printf '%s.listen = "localhost:0"\n' nfs s3 admin >plexus.toml
exec setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups bash -euc '
  bin/plexusd --config plexus.toml --drive-size 64M >log 2>&1 &
  trap "fusermount3 -quz mnt || true; kill $!; wait" EXIT
  until grep -qs "is ready" log; do kill -0 $!; sleep 0.1; done
  mkdir mnt
  bin/plexus mount default mnt --background
  touch mnt/file
  grep " $PWD/mnt " /proc/self/mounts
'
"#;

#[test]
fn a_user_mounts_for_others_only_where_fuse_conf_allows_it() {
    let programs = program("plexus").unwrap();
    for (conf, for_others) in [("#user_allow_other", false), ("user_allow_other # yes", true)] {
        let scratch = TempDir::new().unwrap();
        let mut user = Command::new("unshare");
        user.args(["--mount", "bash", "-euc", USER_MOUNT, "bash", conf]).arg(programs.parent().unwrap());
        let output = user.current_dir(scratch.path()).env_remove("PLEXUS_DATA").output().unwrap();
        assert!(output.status.success(), "{}", said(&output));
        assert_eq!(said(&output).contains("allow_other"), for_others, "{}", said(&output));
    }
}

#[test]
fn a_subdirectory_is_mounted_and_exported() {
    let scene = Scene::new();
    let at = scene.at.to_str().unwrap();
    let mount = |source| scene.daemon.plexus(&["mount", source, at, "--background"]).unwrap();
    let export = |source| scene.daemon.plexus(&["export", "set", "/t", "--filesystem", source]).unwrap();
    assert!(scene.daemon.plexus(&["filesystem", "create", "p"]).unwrap().status.success());
    assert!(mount("p").status.success());
    fs::create_dir_all(scene.at.join("a/team")).unwrap();
    fs::write(scene.at.join("a/team/mark"), "x").unwrap();
    symlink("a", scene.at.join("link")).unwrap();
    scene.unmount();
    for bad in ["p/missing", "p/a/team/mark", "p/link", "p/a/..", "other/a"] {
        for output in [mount(bad), export(bad)] {
            assert_eq!(output.status.code(), Some(1), "{bad}");
            assert!(said(&output).contains(bad), "{}", said(&output));
        }
    }
    assert!(mount("p/a/team/").status.success());
    assert_eq!(fs::read(scene.at.join("mark")).unwrap(), b"x");
    scene.unmount();
    assert!(export("p/a//team/").status.success());
    assert!(said(&scene.daemon.plexus(&["export", "list"]).unwrap()).contains("p/a/team "));
    let refused = scene.daemon.plexus(&["filesystem", "delete", "p", "--yes"]).unwrap();
    assert!(!refused.status.success() && said(&refused).contains("/t"), "{}", said(&refused));
}

#[test]
fn callers_outside_the_mounts_pid_namespace_keep_groups_locks_and_signals() {
    let scene = Scene::new();
    let mut command = Command::new("unshare");
    command.args(["--pid", "--kill-child"]).arg(program("plexus").unwrap()).args(["mount", "default"]);
    let mut mount = command.arg(&scene.at).env("PLEXUS_DATA", scene.daemon.data()).spawn().unwrap();
    let started = Instant::now();
    while scene.mounted().is_none() {
        assert!(started.elapsed() < Duration::from_secs(60) && mount.try_wait().unwrap().is_none());
        std::thread::sleep(Duration::from_millis(20));
    }
    let script = r#"
import fcntl, os, signal
os.mkdir("d"); os.chown("d", 0, 77); os.chmod("d", 0o770)
os.setgroups([77]); os.setgid(2000); os.setuid(2000)
first, second = open("d/f", "w"), open("d/f", "w")
os.chown("d/f", -1, 77); os.chmod("d/f", 0o2755)
found = os.stat("d/f"); assert (found.st_uid, found.st_gid, found.st_mode) == (2000, 77, 0o102755)
fcntl.flock(first, fcntl.LOCK_EX)
fcntl.lockf(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
signal.signal(signal.SIGALRM, lambda *_: os._exit(0)); signal.setitimer(signal.ITIMER_REAL, 0.2)
fcntl.flock(second, fcntl.LOCK_EX)
raise SystemExit("two holders of a flock")
"#;
    let output = Command::new("python3").args(["-c", script]).current_dir(&scene.at).output().unwrap();
    scene.unmount();
    mount.wait().unwrap();
    assert!(output.status.success(), "{}", said(&output));
}
