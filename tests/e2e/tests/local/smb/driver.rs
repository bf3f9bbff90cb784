//! An SMB connection whose requests a test chooses one by one; `driver.py` sends them with smbprotocol.

use crate::local::smb::fixture::{PASSWORD, USER};
use harness::repository;
use serde_json::{Value, json};
use smb_wire::flags::{access, sharing};
use smb_wire::{SmbResult, Status};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio};

pub(crate) const READ: u32 = access::GENERIC_READ;
pub(crate) const READ_WRITE: u32 = READ | access::GENERIC_WRITE;
/// Create dispositions.
pub(crate) const OPEN: u32 = 1;
pub(crate) const CREATE: u32 = 2;
pub(crate) const OPEN_IF: u32 = 3;
pub(crate) const OVERWRITE: u32 = 4;
/// File information classes.
const RENAME: u8 = 10;
const DISPOSITION: u8 = 13;
const ALL: u8 = 18;

/// The number that the driver gave an open.
pub(crate) type Handle = u64;

/// Dropping it drops the connection.
pub(crate) struct Smb {
    process: Child,
    answers: BufReader<ChildStdout>,
}

impl Smb {
    /// Connects to the share `default`.
    pub(crate) fn connect(address: SocketAddr) -> Smb {
        let mut process = Command::new("python3")
            .arg(repository().join("tests/system/smb/driver.py"))
            .args([&*address.ip().to_string(), &*address.port().to_string(), USER, PASSWORD])
            .env("PYTHONPATH", repository().join("target/python"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let answers = BufReader::new(process.stdout.take().unwrap());
        Smb { process, answers }
    }

    /// Starts a call; [`Smb::receive`] waits for its result.
    pub(crate) fn send(&mut self, call: &Value) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{call}").unwrap();
    }

    pub(crate) fn receive(&mut self) -> SmbResult<Value> {
        let mut line = String::new();
        assert_ne!(self.answers.read_line(&mut line).unwrap(), 0, "the SMB client has failed");
        match serde_json::from_str(&line).unwrap() {
            (0, result) => Ok(result),
            (status, _) => Err(Status(status)),
        }
    }

    fn call(&mut self, call: &Value) -> SmbResult<Value> {
        self.send(call);
        self.receive()
    }

    pub(crate) fn create(
        &mut self,
        path: &str,
        access: u32,
        sharing: u32,
        how: u32,
        options: u32,
    ) -> SmbResult<Handle> {
        Ok(self.call(&json!(["create", path, access, sharing, how, options]))?.as_u64().unwrap())
    }

    /// Opens or creates a file.
    pub(crate) fn open(&mut self, path: &str, access: u32, sharing: u32) -> SmbResult<Handle> {
        self.create(path, access, sharing, OPEN_IF, 0)
    }

    /// Opens or creates a file with a new lease, and returns what that may cache too.
    pub(crate) fn lease(&mut self, path: &str, access: u32, sharing: u32) -> (Handle, u8) {
        serde_json::from_value(self.call(&json!(["lease", path, access, sharing, OPEN_IF])).unwrap()).unwrap()
    }

    /// Waits for a break, and returns the lease's key and what it may keep.
    pub(crate) fn next_break(&mut self) -> (String, u8) {
        serde_json::from_value(self.call(&json!(["next_break"])).unwrap()).unwrap()
    }

    pub(crate) fn acknowledge(&mut self, key: &str, kept: u8) -> SmbResult<()> {
        self.call(&json!(["acknowledge", key, kept])).map(drop)
    }

    /// Acknowledges a break before the writes of `text` have been answered.
    pub(crate) fn write_and_acknowledge(&mut self, handle: Handle, text: &str, key: &str, kept: u8) {
        self.call(&json!(["write_and_acknowledge", handle, text, key, kept])).unwrap();
    }

    /// Opens a name for its attributes and closes it.
    pub(crate) fn probe(&mut self, path: &str) -> SmbResult<()> {
        let handle = self.create(path, access::READ_ATTRIBUTES, sharing::ALL, OPEN, 0)?;
        self.close(handle)
    }

    pub(crate) fn close(&mut self, handle: Handle) -> SmbResult<()> {
        self.call(&json!(["close", handle])).map(drop)
    }

    pub(crate) fn read(&mut self, handle: Handle, offset: u64, length: u32) -> SmbResult<String> {
        Ok(self.call(&json!(["read", handle, offset, length]))?.as_str().unwrap().to_owned())
    }

    pub(crate) fn write(&mut self, handle: Handle, offset: u64, text: &str) -> SmbResult<()> {
        self.call(&json!(["write", handle, offset, text])).map(drop)
    }

    pub(crate) fn flush(&mut self, handle: Handle) -> SmbResult<()> {
        self.call(&json!(["flush", handle])).map(drop)
    }

    pub(crate) fn lock(&mut self, handle: Handle, offset: u64, length: u64, flags: u32) -> SmbResult<()> {
        self.call(&json!(["lock", handle, offset, length, flags])).map(drop)
    }

    /// The entries of a directory, without `.` and `..`.
    pub(crate) fn names(&mut self, path: &str) -> Vec<String> {
        let dir = self.create(path, READ, sharing::ALL, OPEN, 0).unwrap();
        let names: Vec<String> = serde_json::from_value(self.call(&json!(["names", dir])).unwrap()).unwrap();
        self.close(dir).unwrap();
        names[2..].to_vec()
    }

    pub(crate) fn rename(&mut self, handle: Handle, to: &str, replace: bool) -> SmbResult<()> {
        let name: Vec<u8> = to.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let length = (name.len() as u32).to_le_bytes();
        let data = [&u128::from(replace).to_le_bytes()[..], &length, &name].concat();
        self.call(&json!(["set_info", handle, RENAME, data])).map(drop)
    }

    pub(crate) fn set_delete(&mut self, handle: Handle, delete: bool) -> SmbResult<()> {
        self.call(&json!(["set_info", handle, DISPOSITION, [u8::from(delete)]])).map(drop)
    }

    /// The path of an open, and whether it is delete-pending.
    pub(crate) fn state(&mut self, handle: Handle) -> (String, bool) {
        let all: Vec<u8> =
            serde_json::from_value(self.call(&json!(["query_info", handle, ALL])).unwrap()).unwrap();
        let path: Vec<u16> =
            all[100..].chunks(2).map(|unit| u16::from_le_bytes([unit[0], unit[1]])).collect();
        (String::from_utf16(&path).unwrap().trim_matches(['\\', '\0']).to_owned(), all[60] != 0)
    }
}

impl Drop for Smb {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
