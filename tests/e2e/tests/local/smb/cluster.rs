//! Locks and deny modes across protocols and nodes, on a cluster of three daemons.

use crate::local::nfs::client::{self as nfs_client, Client, Outcome};
use crate::local::smb::driver::{CREATE, OPEN, READ, READ_WRITE, Smb};
use crate::local::smb::fixture::create_users;
use harness::{Cluster, ClusterOptions};
use nfs_wire::{Args, CloseArgs, FileHandle, LockOutcome, LockType, LockuArgs, Reply, Stateid};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use smb_wire::Status;
use smb_wire::flags::lock::{EXCLUSIVE, FAIL_IMMEDIATELY, UNLOCK};
use smb_wire::flags::{access, option, sharing};
use std::collections::HashMap;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// A client that has one file open, and locks single bytes of it exclusively.
trait Locker {
    /// False if another client's lock is in the way.
    fn lock_byte(&mut self, offset: u32) -> bool;
    fn unlock_byte(&mut self, offset: u32);
}

impl Locker for (Smb, u64) {
    fn lock_byte(&mut self, offset: u32) -> bool {
        let locked = self.0.lock(self.1, offset.into(), 1, EXCLUSIVE | FAIL_IMMEDIATELY);
        assert!(matches!(locked, Ok(()) | Err(Status::LOCK_NOT_GRANTED)), "{locked:?}");
        locked.is_ok()
    }

    fn unlock_byte(&mut self, offset: u32) {
        self.0.lock(self.1, offset.into(), 1, UNLOCK).unwrap();
    }
}

fn set_lock(file: &File, kind: i32, offset: u32) -> nix::Result<()> {
    let (l_type, l_whence) = (kind as i16, libc::SEEK_SET as i16);
    let range = libc::flock { l_type, l_whence, l_start: offset.into(), l_len: 1, l_pid: 0 };
    fcntl(file, FcntlArg::F_OFD_SETLK(&range)).map(drop)
}

impl Locker for File {
    fn lock_byte(&mut self, offset: u32) -> bool {
        let locked = set_lock(self, libc::F_WRLCK, offset);
        assert!(matches!(locked, Ok(()) | Err(Errno::EAGAIN)), "{locked:?}");
        locked.is_ok()
    }

    fn unlock_byte(&mut self, offset: u32) {
        set_lock(self, libc::F_UNLCK, offset).unwrap();
    }
}

struct Nfs {
    runtime: Runtime,
    client: Client,
    /// The file that it opened last.
    file: Option<(FileHandle, Stateid)>,
    locks: HashMap<u32, Stateid>,
}

impl Nfs {
    fn connect(cluster: &Cluster, node: usize) -> Nfs {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let name = ["first", "second", "third"][node - 1];
        let mut client = runtime.block_on(Client::new(cluster.node(node).nfs(), name));
        client.uid = rustix::process::getuid().as_raw();
        Nfs { runtime, client, file: None, locks: HashMap::new() }
    }

    /// Sends a compound until it is not deferred, as the kernel does, and returns its results.
    fn run(&mut self, ops: &[Args]) -> Vec<Outcome> {
        for _ in 0..1200 {
            let outcomes = self.runtime.block_on(self.client.run(ops.to_vec()));
            if !matches!(outcomes.last(), Some(Err(nfs_wire::Status::Delay | nfs_wire::Status::Grace))) {
                return outcomes;
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        panic!("deferred for two minutes: {ops:?}");
    }

    /// `access` and `deny` have 1 for reading and 2 for writing.
    fn open(&mut self, name: &str, access: u32, deny: u32) -> Result<(), nfs_wire::Status> {
        let open = Args::Open(nfs_client::open_args(name, "owner", access, deny));
        match &self.run(&[nfs_client::walk(&[]), vec![open, Args::Getfh(())]].concat())[..] {
            [.., Ok(Reply::Open(open)), Ok(Reply::Getfh(file))] => {
                self.file = Some((file.object.clone(), open.stateid))
            }
            [.., Err(status)] => return Err(*status),
            outcomes => panic!("{outcomes:?}"),
        }
        Ok(())
    }

    fn on_file(&mut self, op: impl FnOnce(Stateid) -> Args) -> Reply {
        let (file, open) = self.file.clone().unwrap();
        self.run(&[nfs_client::putfh(&file), op(open)]).pop().unwrap().unwrap()
    }

    fn close(&mut self) {
        self.on_file(|stateid| Args::Close(CloseArgs { seqid: 0, stateid }));
    }

    fn remove(&mut self, name: &str) -> Result<(), nfs_wire::Status> {
        self.run(&[nfs_client::walk(&[]), vec![nfs_client::remove(name)]].concat()).pop().unwrap().map(drop)
    }
}

impl Locker for Nfs {
    fn lock_byte(&mut self, offset: u32) -> bool {
        match self.on_file(|open| nfs_client::lock(open, "owner", LockType::Write, offset.into(), 1)) {
            Reply::Lock(LockOutcome::Granted(granted)) => {
                self.locks.insert(offset, granted.stateid).is_none()
            }
            Reply::Lock(LockOutcome::Denied(_)) => false,
            reply => panic!("{reply:?}"),
        }
    }

    fn unlock_byte(&mut self, offset: u32) {
        // Sequence number 0 stands for the current one.
        let stateid = Stateid { seqid: 0, ..self.locks.remove(&offset).unwrap() };
        let unlock = LockuArgs { kind: LockType::Write, seqid: 0, stateid, offset: offset.into(), length: 1 };
        self.on_file(|_| Args::Locku(unlock));
    }
}

pub(crate) fn start(scratch: &TempDir) -> Cluster {
    let cluster = Cluster::start(scratch.path(), &ClusterOptions::default()).unwrap();
    create_users(cluster.node(1));
    for node in [2, 3] {
        let has_users = || cluster.plexus(node, &["user", "list"]).ok().filter(|users| users.contains("bob"));
        cluster.wait_for("the users", has_users).unwrap();
    }
    cluster
}

fn open_smb(cluster: &Cluster, node: usize, name: &str) -> (Smb, u64) {
    let mut smb = Smb::connect(cluster.smb(node));
    let handle = smb.open(name, READ_WRITE, sharing::ALL).unwrap();
    (smb, handle)
}

fn open_posix(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

fn is_busy<T>(result: io::Result<T>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::ResourceBusy)
}

/// Creates a file that every user may write.
fn create(path: &Path) {
    fs::write(path, "").unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o666)).unwrap();
}

#[test]
fn locks_and_deny_modes_block_the_other_protocols_on_other_nodes() {
    let scratch = TempDir::new().unwrap();
    let cluster = start(&scratch);
    // Each protocol is on the owner's node once.
    for [smb_node, nfs_node, fuse_node] in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
        let mount = cluster.mount(fuse_node, &scratch.path().join(format!("mount-{fuse_node}"))).unwrap();
        fs::set_permissions(&mount.at, Permissions::from_mode(0o777)).unwrap();
        let (locked, denied) = (format!("locked-{smb_node}"), format!("denied-{smb_node}"));
        create(&mount.at.join(&locked));
        let (mut smb, mut nfs) = (open_smb(&cluster, smb_node, &locked), Nfs::connect(&cluster, nfs_node));
        nfs.open(&locked, 3, 0).unwrap();
        let mut fuse = open_posix(&mount.at.join(&locked)).unwrap();
        let lockers: [&mut dyn Locker; 3] = [&mut smb, &mut nfs, &mut fuse];
        for (holder, other) in (0..3).flat_map(|holder| [1, 2].map(|step| (holder, (holder + step) % 3))) {
            let case = format!("SMB on node {smb_node}: {holder} holds, {other} asks");
            assert!(lockers[holder].lock_byte(7), "{case}");
            assert!(!lockers[other].lock_byte(7) && lockers[other].lock_byte(8), "{case}");
            lockers[holder].unlock_byte(7);
            assert!(lockers[other].lock_byte(7), "{case}");
            [7, 8].into_iter().for_each(|offset| lockers[other].unlock_byte(offset));
        }

        let (smb, path) = (&mut smb.0, mount.at.join(&denied));
        create(&path);
        let writer = smb.open(&denied, READ_WRITE, sharing::READ).unwrap();
        smb.write(writer, 0, "mine").unwrap();
        assert_eq!(nfs.open(&denied, 2, 0), Err(nfs_wire::Status::ShareDenied));
        assert_eq!(nfs.remove(&denied), Err(nfs_wire::Status::FileOpen));
        assert!(is_busy(open_posix(&path)) && is_busy(fs::remove_file(&path)));
        let truncating = rustix::fs::open(&path, rustix::fs::OFlags::TRUNC, rustix::fs::Mode::empty());
        assert!(is_busy(truncating.map_err(io::Error::from)));
        assert_eq!(fs::read(&path).unwrap(), b"mine");
        smb.close(writer).unwrap();
        // The kernel releases the reader after close(2) has returned.
        let alone = cluster.wait_for("the reader's release", || smb.open(&denied, READ, 0).ok()).unwrap();
        assert_eq!(nfs.open(&denied, 1, 0), Err(nfs_wire::Status::ShareDenied));
        assert!(is_busy(File::open(&path)));
        smb.close(alone).unwrap();

        nfs.open(&denied, 3, 2).unwrap();
        assert_eq!(smb.open(&denied, READ, sharing::READ), Err(Status::SHARING_VIOLATION));
        assert_eq!(smb.open(&denied, READ_WRITE, sharing::ALL), Err(Status::SHARING_VIOLATION));
        nfs.close();
        let _writer = open_posix(&path).unwrap();
        assert_eq!(smb.open(&denied, READ, sharing::READ), Err(Status::SHARING_VIOLATION));
    }
}

#[test]
fn a_client_keeps_its_handles_locks_and_writes_when_the_owner_is_killed() {
    let scratch = TempDir::new().unwrap();
    let mut cluster = start(&scratch);
    let owner = cluster.owner().unwrap();
    let (near, far) = (owner % 3 + 1, (owner + 1) % 3 + 1);
    let mount = cluster.mount(far, &scratch.path().join("mount")).unwrap();
    create(&mount.at.join("shared"));
    let [mut dying, mut ours, mut theirs] = [owner, near, far].map(|node| open_smb(&cluster, node, "shared"));
    let (mut nfs, mut fuse) = (Nfs::connect(&cluster, far), open_posix(&mount.at.join("shared")).unwrap());
    nfs.open("shared", 3, 0).unwrap();
    assert!(dying.lock_byte(0) && ours.lock_byte(1) && nfs.lock_byte(2) && fuse.lock_byte(3));
    let private = ours.0.open("private", READ_WRITE, 0).unwrap();
    let temporary = ours.0.create("temporary", access::DELETE, 0, CREATE, option::DELETE_ON_CLOSE);
    ours.0.write(private, 0, "before ").unwrap();
    ours.0.write(ours.1, 1, "x").unwrap();

    cluster.kill(owner).unwrap();
    ours.0.write(private, 7, "and after").unwrap();
    assert_eq!(theirs.0.read(theirs.1, 1, 1), Err(Status::FILE_LOCK_CONFLICT));
    assert!(!theirs.lock_byte(1) && !nfs.lock_byte(1) && !fuse.lock_byte(1));
    assert!(!ours.lock_byte(2) && !ours.lock_byte(3));
    assert!(theirs.lock_byte(0), "the lock of the dead node's client has ended");
    assert_eq!(theirs.0.create("private", READ, sharing::ALL, OPEN, 0), Err(Status::SHARING_VIOLATION));
    assert!(is_busy(File::open(mount.at.join("private"))));

    ours.0.flush(private).unwrap();
    ours.0.close(private).unwrap();
    ours.0.close(temporary.unwrap()).unwrap();
    ours.unlock_byte(1);
    assert!(nfs.lock_byte(1));
    assert_eq!(fs::read(mount.at.join("private")).unwrap(), b"before and after");
    assert_eq!(fs::read(mount.at.join("shared")).unwrap(), b"\0x");
    assert_eq!(theirs.0.probe("temporary"), Err(Status::OBJECT_NAME_NOT_FOUND));
}

/// Adds 1 to the number in `counter` under a lock, and passes a file through every change of a name.
fn work((smb, counter): &mut (Smb, u64), name: &str) {
    smb.lock(*counter, 0, 8, EXCLUSIVE).unwrap();
    let count: u32 = smb.read(*counter, 0, 8).unwrap().parse().unwrap();
    smb.write(*counter, 0, &format!("{:08}", count + 1)).unwrap();
    smb.lock(*counter, 0, 8, UNLOCK).unwrap();

    let file = smb.create(name, READ_WRITE | access::DELETE, 0, CREATE, 0).unwrap();
    smb.write(file, 0, name).unwrap();
    smb.rename(file, &format!("{name}-renamed"), false).unwrap();
    assert_eq!(smb.read(file, 0, 99).unwrap(), name);
    smb.set_delete(file, true).unwrap();
    smb.close(file).unwrap();
}

#[test]
fn requests_in_flight_take_effect_once_when_the_owner_is_killed() {
    let scratch = TempDir::new().unwrap();
    let mut cluster = start(&scratch);
    let owner = cluster.owner().unwrap();
    let mut clients = [0, 1, 0, 1].map(|step| open_smb(&cluster, (owner + step) % 3 + 1, "counter"));
    clients[0].0.write(clients[0].1, 0, "00000000").unwrap();
    let (rounds, stop) = (&AtomicU32::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        for (number, client) in clients.iter_mut().enumerate() {
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    work(client, &format!("file-{number}"));
                    rounds.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let progress = |cluster: &Cluster| {
            let goal = rounds.load(Ordering::Relaxed) + 20;
            cluster.wait_for("progress", || (rounds.load(Ordering::Relaxed) >= goal).then_some(()))
        };
        let outcome = progress(&cluster).and_then(|()| cluster.kill(owner)).and_then(|()| progress(&cluster));
        stop.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
    let (smb, counter) = &mut clients[0];
    assert_eq!(smb.read(*counter, 0, 8).unwrap(), format!("{:08}", rounds.load(Ordering::Relaxed)));
    assert_eq!(smb.names(""), ["counter"]);
}
