//! A call has the rights that the kernel gives its caller, and no more.

use crate::local::fuse_mount::mounted::Mounted;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use types::{Cred, Name, SetAttr};
use vfs::{Ctx, Lookup, SetAttrOf, Vfs};

/// `child(work, ...)` runs `work` as another user and returns its errno, or 0.
const CHILD: &str = r#"
import ctypes, errno, os, stat, struct, sys, traceback
libc = ctypes.CDLL(None, use_errno=True)
CHOWN, DAC_OVERRIDE, DAC_READ_SEARCH, FOWNER, FSETID, SYS_ADMIN, MKNOD = 0, 1, 2, 3, 4, 21, 27
os.chmod(".", 0o755); os.umask(0)
def become(uid, groups=(), caps=()):
    assert libc.prctl(8, 1, 0, 0, 0) == 0  # PR_SET_KEEPCAPS
    os.setgroups(list(groups)); os.setresgid(uid, uid, uid); os.setresuid(uid, uid, uid)
    mask = sum(1 << cap for cap in caps)
    assert libc.capset(struct.pack("Ii", 0x20080522, 0), struct.pack("6I", mask, mask, 0, 0, 0, 0)) == 0
def child(work, uid=2000, groups=(), caps=()):
    pid = os.fork()
    if pid == 0:
        try:
            if uid is not None: become(uid, groups, caps)
            work(); os._exit(0)
        except OSError as error:
            traceback.print_exc(); os._exit(error.errno)
        except BaseException:
            traceback.print_exc(); os._exit(255)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
def make(path, mode, uid=1000, gid=1000, directory=False):
    if directory: os.mkdir(path)
    else:
        with open(path, "w") as file: file.write("data")
    os.chown(path, uid, gid); os.chmod(path, mode)
def owner(path):
    found = os.lstat(path)
    return found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)
"#;

fn python(script: &str) {
    Mounted::new().python(&format!("{CHILD}{script}"));
}

#[test]
fn each_capability_grants_its_own_rights() {
    python(
        r#"
make("d", 0o700, directory=True); make("d/f", 0o600); make("f", 0o644); make("g", 0o644)
make("sticky", 0o1777, directory=True); make("sticky/a", 0o600); make("sticky/b", 0o600)
os.setxattr("d/f", "user.a", b"1")
def read():
    assert os.listdir("d") == ["f"] and open("d/f").read() == "data" and os.getxattr("d/f", "user.a") == b"1"
def change():
    os.close(os.open("d/new", os.O_CREAT | os.O_WRONLY, 0o4750)); os.mkdir("d/dir", 0o750)
    os.symlink("f", "d/link"); os.mkfifo("d/fifo", 0o640); os.link("d/new", "d/hard")
    os.truncate("d/f", 1); os.setxattr("d/f", "user.b", b"2"); os.removexattr("d/f", "user.a")
    os.utime("d/f"); os.rename("d/f", "d/dir/f"); os.unlink("d/hard"); os.mkdir("d/gone"); os.rmdir("d/gone")
def trusted():
    os.setxattr("f", "trusted.a", b"1"); assert os.getxattr("f", "trusted.a") == b"1"
def as_owner():
    os.chmod("f", 0o604); os.utime("f", (1, 2)); os.unlink("sticky/a"); os.rename("sticky/b", "sticky/c")
for cap, lesser, work in [
    (DAC_READ_SEARCH, FOWNER, read),
    (DAC_OVERRIDE, DAC_READ_SEARCH, change),
    (FOWNER, DAC_OVERRIDE, as_owner),
    (CHOWN, FOWNER, lambda: os.chown("g", 3000, 3001)),
    (SYS_ADMIN, DAC_OVERRIDE, trusted),
    (MKNOD, DAC_OVERRIDE, lambda: os.mknod("sticky/null", stat.S_IFCHR | 0o600, os.makedev(1, 3))),
]:
    assert child(work, caps=[lesser]) in (errno.EACCES, errno.EPERM), cap
    assert child(work, caps=[cap]) == 0, cap
made = [owner(path) for path in ["d/new", "d/dir", "d/link", "d/fifo", "sticky/null"]]
assert made == [(2000, 2000, mode) for mode in [0o4750, 0o750, 0o777, 0o640, 0o600]], made
assert (owner("f"), owner("g")) == ((1000, 1000, 0o604), (3000, 3001, 0o644))
make("shared", 0o2700, gid=77, directory=True)
assert child(lambda: os.mkdir("shared/d", 0o700), caps=[DAC_OVERRIDE]) == 0
assert owner("shared/d") == (2000, 77, 0o2700)
"#,
    );
}

#[test]
fn only_cap_fsetid_keeps_setuid_bits() {
    python(
        r#"
def write(): os.write(os.open("f", os.O_WRONLY), b"x")
for work in [write, lambda: os.truncate("f", 1), lambda: os.open("f", os.O_WRONLY | os.O_TRUNC)]:
    for uid in [0, 2000]:
        make("f", 0o6755)
        assert child(work, uid=uid, caps=[DAC_OVERRIDE]) == 0
        assert owner("f") == (1000, 1000, 0o755), (work, uid, owner("f"))
make("f", 0o6755)
assert child(write, caps=[DAC_OVERRIDE, FSETID]) == 0
assert owner("f") == (1000, 1000, 0o6755)
"#,
    );
}

#[test]
fn the_root_of_a_user_namespace_rules_its_own_files_only() {
    python(
        r#"
make("volume", 0o755, 100000, 100000, directory=True); make("volume/host", 0o600, 0, 0)
def container(work):
    (unshared, has_unshared), (mapped, has_mapped) = os.pipe(), os.pipe()
    pid = os.fork()
    if pid == 0:
        assert libc.unshare(0x10000000) == 0
        os.write(has_unshared, b"."); os.read(mapped, 1)
        os.setgroups([]); os.setresgid(0, 0, 0); os.setresuid(0, 0, 0)
        os._exit(child(work, uid=None))
    os.close(has_unshared); os.read(unshared, 1)
    for name in "uid_map", "gid_map":
        with open(f"/proc/{pid}/{name}", "w") as file: file.write("0 100000 65536")
    os.write(has_mapped, b".")
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
def unpack():
    make("volume/d", 0o555, directory=True); make("volume/d/f", 0o2010, 5, 6)
    assert open("volume/d/f").read() == "data"
assert container(unpack) == 0
assert owner("volume/d/f") == (100005, 100006, 0o2010)
assert container(lambda: open("volume/host")) == errno.EACCES
assert container(lambda: os.chown("volume/host", 0, 0)) == errno.EPERM
"#,
    );
}

#[test]
fn rights_are_those_at_the_call_or_at_the_open() {
    python(
        r#"
make("d", 0o770, gid=77, directory=True); make("d/f", 0o660, gid=77); make("mine", 0o755, 2000, 2000)
def join_a_group():
    os.stat("mine")
    os.setgroups([77]); become(2000, [77])
    open("d/f", "w").close(); os.chown("mine", -1, 77); os.chmod("mine", 0o2755)
assert child(join_a_group, caps=[6, 7]) == 0  # CAP_SETGID, CAP_SETUID
assert owner("mine") == (2000, 77, 0o2755)
directory, file = os.open("d", os.O_RDONLY), os.open("d/f", os.O_RDWR)
def use_the_opens():
    assert libc.syscall(217 if os.uname().machine == "x86_64" else 61, directory, bytes(4096), 4096) > 0  # getdents64
    os.write(file, b"xy"); os.ftruncate(file, 1); assert os.pread(file, 9, 0) == b"x"
assert child(use_the_opens) == 0
"#,
    );
}

/// Runs `script`, which prints a line, waits while another client gives `f` to root, and prints two results.
fn with_foreign_chown(script: &str) {
    let mounted = Mounted::new();
    let mut python = Command::new("python3");
    python.args(["-c", &format!("{CHILD}{script}")]).current_dir(mounted.path(""));
    let mut python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut output, mut text) = (BufReader::new(python.stdout.take().unwrap()), String::new());
    output.read_line(&mut text).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (vfs, ctx) = (&mounted.model, Ctx::new(Cred::root()));
        let name = Name::new(&b"f"[..]).unwrap();
        let file = vfs.lookup(&ctx, Lookup { dir: vfs.root(), name }).await.unwrap().attr.file;
        let set = SetAttr { uid: Some(0), gid: Some(0), ..SetAttr::default() };
        vfs.setattr(&ctx, SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap();
    });
    python.stdin.take().unwrap().write_all(b"\n").unwrap();
    output.read_to_string(&mut text).unwrap();
    assert!(python.wait().unwrap().success());
    assert_eq!(text.trim(), "True True");
}

#[test]
fn a_former_owner_gains_nothing_from_the_kernels_cache() {
    let script = r#"
make("f", 0o755, 2000, 2000); file = os.open("f", os.O_RDONLY)
print(flush=True); sys.stdin.readline()
print(child(lambda: os.fchmod(file, 0o4777)) == errno.EPERM, owner("f") == (0, 0, 0o755))
"#;
    with_foreign_chown(script);
}

/// The kernel drops attribute replies that overlap a write, so it may never learn of the new owner.
#[test]
fn a_former_owner_gains_nothing_by_writing_during_a_refresh() {
    let script = r#"
import signal, time
make("f", 0o755, 2000, 2000); file = os.open("f", os.O_RDWR | os.O_APPEND | os.O_SYNC)
writer = os.fork()
while writer == 0: os.write(file, b"x")
print(flush=True); sys.stdin.readline()
time.sleep(1.2); os.fstat(file); time.sleep(2.2)
refused = child(lambda: os.fchmod(file, 0o4777)) == errno.EPERM
os.kill(writer, signal.SIGKILL); os.waitpid(writer, 0)
print(refused, owner("f")[2] == 0o755)
"#;
    with_foreign_chown(script);
}
