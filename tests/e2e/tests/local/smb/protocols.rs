//! A client of each protocol behind one interface. All work in the directory of one bucket.

use crate::local::nfs::client::{self as nfs_client, Outcome};
use crate::local::smb::driver::{OPEN, OPEN_IF, READ, READ_WRITE, Smb};
use admin::S3KeyReport;
use harness::Daemon;
use harness::s3_request::{S3Answer, S3Request, exchange, now};
use nfs_wire::{Args, CloseArgs, FileHandle, RenameArgs, Reply, Stateid};
use smb_wire::flags::{access, sharing};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use tokio::runtime::Runtime;

const DIRECTORY: [&str; 2] = ["buckets", "matrix"];
const BYTES_MAX: u32 = 999;

/// The error is the protocol's, as text.
pub(crate) type Done<T = ()> = Result<T, String>;

fn text(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}

pub(crate) trait Protocol: Send {
    fn name(&self) -> &'static str;
    /// Creates the file if it is missing. S3 replaces it; the others write at its start.
    fn write(&mut self, name: &str, data: &str) -> Done;
    fn read(&mut self, name: &str) -> Done<String>;
    fn remove(&mut self, name: &str) -> Done;
    /// `None` for S3, which has no rename.
    fn rename(&mut self, _from: &str, _to: &str) -> Option<Done> {
        None
    }
    /// Opens a file, writes to it and keeps it open. False for S3, which has no opens.
    fn hold(&mut self, _name: &str, _data: &str) -> bool {
        false
    }
    /// Reads and closes the file that is held.
    fn release(&mut self) -> String {
        String::new()
    }
}

/// The path of a file as SMB spells it.
pub(crate) fn smb_path(name: &str) -> String {
    format!("{}\\{name}", DIRECTORY.join("\\"))
}

pub(crate) struct OverSmb(pub(crate) Smb, pub(crate) u64);

impl OverSmb {
    fn with<T>(
        &mut self,
        name: &str,
        (access, how): (u32, u32),
        work: impl FnOnce(&mut Smb, u64) -> smb_wire::SmbResult<T>,
    ) -> Done<T> {
        let handle = self.0.create(&smb_path(name), access, sharing::ALL, how, 0).map_err(text)?;
        let done = work(&mut self.0, handle);
        self.0.close(handle).and(done).map_err(text)
    }
}

impl Protocol for OverSmb {
    fn name(&self) -> &'static str {
        "smb"
    }

    fn write(&mut self, name: &str, data: &str) -> Done {
        self.with(name, (READ_WRITE, OPEN_IF), |smb, handle| smb.write(handle, 0, data))
    }

    fn read(&mut self, name: &str) -> Done<String> {
        self.with(name, (READ, OPEN), |smb, handle| smb.read(handle, 0, BYTES_MAX))
    }

    fn remove(&mut self, name: &str) -> Done {
        self.with(name, (access::DELETE, OPEN), |smb, handle| smb.set_delete(handle, true))
    }

    fn rename(&mut self, from: &str, to: &str) -> Option<Done> {
        Some(self.with(from, (access::DELETE, OPEN), |smb, handle| smb.rename(handle, &smb_path(to), false)))
    }

    fn hold(&mut self, name: &str, data: &str) -> bool {
        self.1 = self.0.open(&smb_path(name), READ_WRITE, sharing::ALL).unwrap();
        self.0.write(self.1, 0, data).unwrap();
        true
    }

    fn release(&mut self) -> String {
        let data = self.0.read(self.1, 0, BYTES_MAX).unwrap();
        self.0.close(self.1).unwrap();
        data
    }
}

pub(crate) struct OverFuse(PathBuf, Option<File>);

impl OverFuse {
    pub(crate) fn new(mount: &Path) -> OverFuse {
        OverFuse(mount.join(DIRECTORY.join("/")), None)
    }

    fn open(&self, name: &str) -> std::io::Result<File> {
        File::options().read(true).write(true).create(true).truncate(false).open(self.0.join(name))
    }
}

impl Protocol for OverFuse {
    fn name(&self) -> &'static str {
        "fuse"
    }

    fn write(&mut self, name: &str, data: &str) -> Done {
        self.open(name).and_then(|file| file.write_all_at(data.as_bytes(), 0)).map_err(text)
    }

    fn read(&mut self, name: &str) -> Done<String> {
        fs::read_to_string(self.0.join(name)).map_err(text)
    }

    fn remove(&mut self, name: &str) -> Done {
        fs::remove_file(self.0.join(name)).map_err(text)
    }

    fn rename(&mut self, from: &str, to: &str) -> Option<Done> {
        Some(fs::rename(self.0.join(from), self.0.join(to)).map_err(text))
    }

    /// Byte by byte, so that the mount begins to buffer.
    fn hold(&mut self, name: &str, data: &str) -> bool {
        let file = self.1.insert(self.open(name).unwrap());
        (0..).zip(data.bytes()).for_each(|(at, byte)| file.write_all_at(&[byte], at).unwrap());
        true
    }

    fn release(&mut self) -> String {
        std::io::read_to_string(self.1.take().unwrap()).unwrap()
    }
}

pub(crate) struct OverNfs {
    runtime: Runtime,
    client: nfs_client::Client,
    held: Option<(FileHandle, Stateid)>,
}

impl OverNfs {
    pub(crate) fn new(daemon: &Daemon) -> OverNfs {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut client = runtime.block_on(nfs_client::Client::new(daemon.nfs(), "matrix"));
        client.uid = rustix::process::getuid().as_raw();
        OverNfs { runtime, client, held: None }
    }

    /// Sends a compound until it is not deferred, as the kernel does.
    fn run(&mut self, ops: &[Args]) -> Done<Vec<Reply>> {
        for _ in 0..2400 {
            let outcomes: Vec<Outcome> = self.runtime.block_on(self.client.run(ops.to_vec()));
            if !matches!(outcomes.last(), Some(Err(nfs_wire::Status::Delay | nfs_wire::Status::Grace))) {
                return outcomes.into_iter().collect::<Result<_, _>>().map_err(text);
            }
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        panic!("deferred for two minutes: {ops:?}");
    }

    fn in_directory(&mut self, ops: Vec<Args>) -> Done<Vec<Reply>> {
        self.run(&[nfs_client::walk(&DIRECTORY), ops].concat())
    }

    fn open(&mut self, name: &str, access: u32) -> Done<(FileHandle, Stateid)> {
        let mut open = nfs_client::open_args(name, "owner", access, 0);
        if access == 1 {
            open.how = nfs_wire::OpenHow::NoCreate(());
        }
        match &self.in_directory(vec![Args::Open(open), Args::Getfh(())])?[..] {
            [.., Reply::Open(open), Reply::Getfh(file)] => Ok((file.object.clone(), open.stateid)),
            replies => panic!("{replies:?}"),
        }
    }

    fn read_and_close(&mut self, (file, stateid): (FileHandle, Stateid)) -> Done<String> {
        let close = Args::Close(CloseArgs { seqid: 0, stateid });
        match &self.run(&[nfs_client::putfh(&file), nfs_client::read(stateid, 0, BYTES_MAX), close])?[..] {
            [.., Reply::Read(read), _] => Ok(String::from_utf8(read.data.0.to_vec()).unwrap()),
            replies => panic!("{replies:?}"),
        }
    }
}

impl Protocol for OverNfs {
    fn name(&self) -> &'static str {
        "nfs"
    }

    fn write(&mut self, name: &str, data: &str) -> Done {
        let (file, stateid) = self.open(name, 3)?;
        let close = Args::Close(CloseArgs { seqid: 0, stateid });
        self.run(&[nfs_client::putfh(&file), nfs_client::write(stateid, 0, data.as_bytes()), close]).map(drop)
    }

    fn read(&mut self, name: &str) -> Done<String> {
        let open = self.open(name, 1)?;
        self.read_and_close(open)
    }

    fn remove(&mut self, name: &str) -> Done {
        self.in_directory(vec![nfs_client::remove(name)]).map(drop)
    }

    fn rename(&mut self, from: &str, to: &str) -> Option<Done> {
        let rename = RenameArgs { old: nfs_client::component(from), new: nfs_client::component(to) };
        Some(self.in_directory(vec![Args::Savefh(()), Args::Rename(rename)]).map(drop))
    }

    fn hold(&mut self, name: &str, data: &str) -> bool {
        let (file, stateid) = self.open(name, 3).unwrap();
        self.run(&[nfs_client::putfh(&file), nfs_client::write(stateid, 0, data.as_bytes())]).unwrap();
        self.held = Some((file, stateid));
        true
    }

    fn release(&mut self) -> String {
        let held = self.held.take().unwrap();
        self.read_and_close(held).unwrap()
    }
}

pub(crate) struct OverS3(SocketAddr, S3KeyReport);

impl OverS3 {
    /// Creates the bucket.
    pub(crate) fn new(daemon: &Daemon) -> OverS3 {
        let user = rustix::process::getuid().as_raw().to_string();
        let s3 = OverS3(daemon.s3(), daemon.s3_key("matrix", &["--user", &user]).unwrap());
        s3.send(S3Request::new("PUT", "/matrix")).unwrap();
        s3
    }

    fn send(&self, request: S3Request) -> Done<S3Answer> {
        let answer = exchange(self.0, &request.signed(self.0, &self.1, &now())).unwrap();
        if answer.status < 300 { Ok(answer) } else { Err(answer.code()) }
    }
}

impl Protocol for OverS3 {
    fn name(&self) -> &'static str {
        "s3"
    }

    fn write(&mut self, name: &str, data: &str) -> Done {
        self.send(S3Request::new("PUT", &format!("/matrix/{name}")).body(data)).map(drop)
    }

    fn read(&mut self, name: &str) -> Done<String> {
        Ok(String::from_utf8(self.send(S3Request::new("GET", &format!("/matrix/{name}")))?.body).unwrap())
    }

    fn remove(&mut self, name: &str) -> Done {
        self.send(S3Request::new("DELETE", &format!("/matrix/{name}"))).map(drop)
    }
}
