//! Text files as Windows saves them: Notepad may add a byte order mark, and PowerShell redirects in UTF-16.

use std::io;
use std::path::Path;

/// Removes a byte order mark, and converts the UTF-16 that it announces to UTF-8. Other bytes stay as they are.
#[must_use]
pub fn to_utf8(bytes: Vec<u8>) -> Vec<u8> {
    let unit: fn([u8; 2]) -> u16 = match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, rest @ ..] => return rest.to_vec(),
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return bytes,
    };
    let units: Vec<u16> =
        bytes[2..].chunks(2).map(|pair| unit([pair[0], *pair.get(1).unwrap_or(&0)])).collect();
    String::from_utf16(&units).map_or(bytes, String::into_bytes)
}

/// Reads a file through [`to_utf8`].
///
/// # Errors
/// Those of the file system.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path).map(to_utf8)
}

/// Reads a text of at most `bytes_max` bytes through [`to_utf8`].
///
/// # Errors
/// Also if it is longer, or in another encoding.
pub fn read_text(input: impl io::Read, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if io::Read::read_to_end(&mut input.take(bytes_max + 1), &mut bytes)? as u64 > bytes_max {
        return Err(io::Error::other(format!(
            "it is longer than {} KiB, which is too large",
            bytes_max >> 10
        )));
    }
    String::from_utf8(to_utf8(bytes)).map_err(|_| io::Error::other("it is not text in UTF-8"))
}
