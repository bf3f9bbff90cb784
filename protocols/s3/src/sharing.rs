//! Files that share the bytes of objects, and stay what they are whatever becomes of these.

use crate::error::{from_fs, from_staged};
use crate::files::{FILE_MODE, Files, Held};
use crate::object::Object;
use s3s::{S3Result, s3_error};
use types::limits::IO_BYTES_MAX;
use types::{FileId, FsError};
use vfs::GetAttr;

/// A file without a name, near a directory, with a range of an object.
///
/// # Errors
/// `ServiceUnavailable` when the object is not any more what is known of it; and those of the file system.
pub(crate) async fn share(
    from: &Files,
    to: &Files,
    near: FileId,
    object: &Object,
    (offset, length): (u64, u64),
) -> S3Result<Held> {
    // Both are held open: nobody's rights are asked again.
    let source = from.open(object.attr.file).await.map_err(from_fs)?;
    let target = to.stage(near, FILE_MODE).await.map_err(from_fs)?;
    if source.file.fs != target.file.fs {
        // Filesystems share no data.
        let mut done = 0;
        while done < length {
            let step = (length - done).min(IO_BYTES_MAX as u64);
            let data = from.read(&source, offset + done, step as u32).await.map_err(from_fs)?.data;
            if (data.len() as u64) < step {
                return Err(s3_error!(
                    ServiceUnavailable,
                    "The source was changed meanwhile. Please try again."
                ));
            }
            crate::body::write(to, &target, done, data).await?;
            done += step;
        }
        to.commit(&target).await?;
    } else if length > 0 {
        to.clone_range((source.as_opened(), offset), (&target, 0), length).await.map_err(from_staged)?;
    }
    let now = from.vfs.getattr(&from.ctx, GetAttr { file: source.file }).await.map_err(from_fs)?.attr;
    if object.fresh && now.content != object.attr.content {
        return Err(s3_error!(ServiceUnavailable, "The source was changed meanwhile. Please try again."));
    }
    Ok(target)
}

/// Has somebody see all bytes of a held file, in order.
pub(crate) async fn read(files: &Files, held: &Held, mut see: impl FnMut(&[u8])) -> S3Result<()> {
    let mut offset = 0;
    loop {
        let read = files.read(held, offset, IO_BYTES_MAX as u32).await.map_err(from_staged)?;
        see(&read.data);
        offset += read.data.len() as u64;
        match read.end {
            true => return Ok(()),
            false if read.data.is_empty() => return Err(from_fs(FsError::Io)),
            false => {}
        }
    }
}
