//! The functions of include/plexus.h, which documents them. Their safety rests on its rule for pointers: each is
//! null, or valid for the call and for the given length, and nothing that a call writes overlaps anything else.

use crate::{Client, FileId, Range, Stat, errors};
use rustix::io::Errno;
use std::cell::RefCell;
use std::ffi::{CStr, CString, OsStr, c_char, c_int};
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;
use std::{io, ptr, slice};

#[repr(C)]
struct CLookup {
    path: *const c_char,
    stat: Stat,
    result: i64,
}

#[repr(C)]
struct CRange {
    file: FileId,
    offset: u64,
    buffer: *mut u8,
    length: usize,
    result: i64,
}

#[repr(C)]
struct CEntry {
    stat: Stat,
    name: [u8; 256],
}

const EXCLUSIVE: u32 = 1;

thread_local! {
    static LAST_ERROR: RefCell<CString> = RefCell::default();
}

/// Turns an error or a panic into a negative `errno`, and keeps its message.
fn call(work: impl FnOnce() -> io::Result<c_int>) -> c_int {
    let outcome =
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(io::Error::other("internal error")));
    outcome.unwrap_or_else(|error| {
        let _ = LAST_ERROR.try_with(|last| last.replace(CString::new(error.to_string()).unwrap_or_default()));
        errors::code(&error)
    })
}

fn given<T>(pointer: Option<T>) -> Result<T, Errno> {
    pointer.ok_or(Errno::INVAL)
}

unsafe fn text<'a>(text: *const c_char) -> Result<&'a Path, Errno> {
    // SAFETY: the caller passes a terminated string.
    given((!text.is_null()).then(|| Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(text) }.to_bytes()))))
}

/// The start of an array, in the form that a slice needs.
fn start<T>(first: *mut T, count: usize) -> Result<*mut T, Errno> {
    match count {
        0 => Ok(ptr::dangling_mut()),
        _ if first.is_null() || count > isize::MAX as usize / size_of::<T>() => Err(Errno::INVAL),
        _ => Ok(first),
    }
}

unsafe fn array<'a, T>(first: *mut T, count: usize) -> Result<&'a mut [T], Errno> {
    // SAFETY: the caller passes so many items, which nothing else uses.
    Ok(unsafe { slice::from_raw_parts_mut(start(first, count)?, count) })
}

#[unsafe(no_mangle)]
extern "C" fn plexus_last_error() -> *const c_char {
    LAST_ERROR.try_with(|last| last.borrow().as_ptr()).unwrap_or(c"".as_ptr())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_connect(
    cluster: *const c_char,
    token: *const c_char,
    timeout_ms: u32,
    client: Option<&mut *mut Client>,
) -> c_int {
    call(|| {
        let client = given(client)?;
        *client = ptr::null_mut();
        // SAFETY: the rule for pointers.
        let (cluster, token) = unsafe { (text(cluster)?.to_string_lossy(), text(token)?.to_string_lossy()) };
        let timeout = Duration::from_millis(given(Some(u64::from(timeout_ms)).filter(|ms| *ms > 0))?);
        *client = Box::into_raw(Box::new(Client::connect(&cluster, &token, timeout)?));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn plexus_close(client: Option<Box<Client>>) {
    call(|| {
        drop(client);
        Ok(0)
    });
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_stat(client: Option<&Client>, lookups: *mut CLookup, count: usize) -> c_int {
    call(|| {
        // SAFETY: the rule for pointers.
        let lookups = unsafe { array(lookups, count) }?;
        let paths: Result<Vec<&Path>, Errno> = lookups.iter().map(|it| unsafe { text(it.path) }).collect();
        for (lookup, found) in lookups.iter_mut().zip(given(client)?.stat(&paths?)?) {
            match found {
                Ok(stat) => (lookup.stat, lookup.result) = (stat, 0),
                Err(error) => lookup.result = errors::code(&error).into(),
            }
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_list(
    client: Option<&Client>,
    directory: Option<&FileId>,
    cursor: Option<&mut u64>,
    entries: *mut CEntry,
    capacity: usize,
) -> c_int {
    call(|| {
        // SAFETY: the rule for pointers.
        let entries = unsafe { array(entries, capacity) }?;
        let found = given(client)?.list(*given(directory)?, given(cursor)?, capacity)?;
        for (entry, (name, stat)) in entries[..found.len()].iter_mut().zip(&found) {
            *entry = CEntry { stat: *stat, name: [0; 256] };
            entry.name[..name.len()].copy_from_slice(name.as_bytes());
        }
        Ok(found.len() as c_int)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_read(client: Option<&Client>, ranges: *mut CRange, count: usize) -> c_int {
    call(|| {
        // SAFETY: the rule for pointers.
        let (ranges, mut wanted) = (unsafe { array(ranges, count) }?, Vec::new());
        for range in &*ranges {
            let buffer = unsafe { array(range.buffer, range.length) }?;
            wanted.push(Range { file: range.file, offset: range.offset, buffer });
        }
        for (range, read) in ranges.iter_mut().zip(given(client)?.read(&mut wanted)?) {
            range.result = read.map_or_else(|error| i64::from(errors::code(&error)), |bytes| bytes as i64);
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_create(
    client: Option<&Client>,
    path: *const c_char,
    flags: u32,
    file: Option<&mut FileId>,
) -> c_int {
    call(|| {
        let file = given(file.filter(|_| flags & !EXCLUSIVE == 0))?;
        // SAFETY: the rule for pointers.
        *file = given(client)?.create(unsafe { text(path) }?, flags == EXCLUSIVE)?;
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_create_replacement(
    client: Option<&Client>,
    path: *const c_char,
    original: Option<&FileId>,
    file: Option<&mut FileId>,
) -> c_int {
    call(|| {
        let file = given(file)?;
        // SAFETY: the rule for pointers.
        *file = given(client)?.create_replacement(unsafe { text(path) }?, *given(original)?)?;
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_write(
    client: Option<&Client>,
    file: Option<&FileId>,
    offset: u64,
    data: *const u8,
    length: usize,
) -> c_int {
    call(|| {
        // SAFETY: the rule for pointers.
        let data = unsafe { slice::from_raw_parts(start(data.cast_mut(), length)?.cast_const(), length) };
        given(client)?.write(*given(file)?, offset, data).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_append(
    client: Option<&Client>,
    file: Option<&FileId>,
    data: *const u8,
    length: usize,
    end: Option<&mut u64>,
) -> c_int {
    call(|| {
        // SAFETY: the rule for pointers.
        let data = unsafe { slice::from_raw_parts(start(data.cast_mut(), length)?.cast_const(), length) };
        let offset = given(client)?.append(*given(file)?, data)?;
        if let Some(end) = end {
            *end = offset;
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_mkdir(client: Option<&Client>, path: *const c_char) -> c_int {
    // SAFETY: the rule for pointers.
    call(|| given(client)?.mkdir(unsafe { text(path) }?).map(|()| 0))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_rmdir(client: Option<&Client>, path: *const c_char) -> c_int {
    // SAFETY: the rule for pointers.
    call(|| given(client)?.rmdir(unsafe { text(path) }?).map(|()| 0))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_unlink(client: Option<&Client>, path: *const c_char) -> c_int {
    // SAFETY: the rule for pointers.
    call(|| given(client)?.unlink(unsafe { text(path) }?).map(|()| 0))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_rename(client: Option<&Client>, from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the rule for pointers.
    call(|| given(client)?.rename(unsafe { text(from) }?, unsafe { text(to) }?).map(|()| 0))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn plexus_rename_exclusive(
    client: Option<&Client>,
    from: *const c_char,
    to: *const c_char,
) -> c_int {
    // SAFETY: the rule for pointers.
    call(|| given(client)?.rename_exclusive(unsafe { text(from) }?, unsafe { text(to) }?).map(|()| 0))
}
