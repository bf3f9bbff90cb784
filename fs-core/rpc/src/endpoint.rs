//! The endpoint file in a daemon's data directory, from which mounts learn how to reach it over TCP.
//!
//! The file has three lines: `plexus-vfs 1`, address and port, the token in 64 hexadecimal digits. Only its
//! owner can read it, and it is valid for one run of the daemon.

use fabric::{Address, Token};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Name of the Unix socket in a daemon's data directory.
pub const SOCKET: &str = "vfs.sock";
const NAME: &str = "vfs.tcp";
const FIRST_LINE: &str = "plexus-vfs 1";
const BYTES_MAX: u64 = 1024;

/// Advertises the daemon's TCP port. Dropping it removes the endpoint file.
pub struct TcpEndpoint(PathBuf);

impl TcpEndpoint {
    /// Writes the endpoint file in `folder`, with the daemon's `address` and `token`.
    ///
    /// # Errors
    /// Any file system error.
    pub fn open(folder: &Path, address: SocketAddr, token: &Token) -> io::Result<TcpEndpoint> {
        let (path, staged) = (folder.join(NAME), folder.join(format!("{NAME}.new")));
        absent_is_fine(fs::remove_file(&staged))?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&staged)?;
        file.write_all(format!("{FIRST_LINE}\n{address}\n{}\n", token.text()).as_bytes())?;
        fs::rename(&staged, &path)?;
        Ok(TcpEndpoint(path))
    }

    /// Removes the endpoint file of an earlier run of the daemon, if there is one.
    ///
    /// # Errors
    /// Any file system error.
    pub fn none(folder: &Path) -> io::Result<()> {
        absent_is_fine(fs::remove_file(folder.join(NAME)))
    }
}

impl Drop for TcpEndpoint {
    fn drop(&mut self) {
        if let Err(error) = absent_is_fine(fs::remove_file(&self.0)) {
            tracing::warn!(path = %self.0.display(), %error, "cannot remove stale endpoint file");
        }
    }
}

fn absent_is_fine(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The address of the daemon that owns a data directory: TCP if advertised, otherwise its Unix socket.
pub fn of(folder: &Path) -> io::Result<Address> {
    let mut text = String::new();
    match File::open(folder.join(NAME)) {
        Ok(file) => file.take(BYTES_MAX).read_to_string(&mut text)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(Address::Unix(folder.join(SOCKET)));
        }
        Err(error) => return Err(error),
    };
    parse(&text)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{NAME} has an unknown format")))
}

fn parse(text: &str) -> Option<Address> {
    let rest = text.strip_prefix(FIRST_LINE)?.strip_prefix('\n')?;
    let (address, token) = rest.strip_suffix('\n')?.split_once('\n')?;
    Some(Address::Tcp(address.parse().ok()?, Token::from_text(token)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn mounts_find_the_advertised_endpoint() {
        let folder = tempfile::tempdir().unwrap();
        let found = || of(folder.path());
        assert!(matches!(found().unwrap(), Address::Unix(path) if path == folder.path().join(SOCKET)));
        let (address, token) = ("127.0.0.1:7".parse().unwrap(), Token::new([0xa5; 32]));
        let door = TcpEndpoint::open(folder.path(), address, &token).unwrap();
        let mode = fs::metadata(folder.path().join(NAME)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(
            matches!(found().unwrap(), Address::Tcp(at, known) if at == address && known.text() == token.text())
        );
        let text = fs::read_to_string(folder.path().join(NAME)).unwrap();
        for wrong in
            [text.replace(" 1\n", " 2\n"), text.replace("a5\n", "a\n"), text.replace(":7", ""), String::new()]
        {
            fs::write(folder.path().join(NAME), wrong).unwrap();
            assert!(found().is_err());
        }
        drop(door);
        assert!(matches!(found().unwrap(), Address::Unix(_)));
    }
}
