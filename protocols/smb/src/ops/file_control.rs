//! The file system controls on an open file or directory (MS-FSA 2.1.5.10).

use super::{copy, sparse, symlink};
use crate::call::Call;
use crate::open::Open;
use smb_wire::flags::access;
use smb_wire::request::Ioctl;
use smb_wire::{SmbResult, Status, fsctl};
use std::sync::Arc;
use types::limits::BLOCK_BYTES;
use types::{FileKind, FsId};

/// COMPRESSION_FORMAT_NONE.
const NOT_COMPRESSED: [u8; 2] = [0; 2];
/// CHECKSUM_TYPE_NONE without flags.
const NO_INTEGRITY: [u8; 8] = [0; 8];

pub(super) async fn run(call: &Call<'_>, open: &Arc<Open>, request: &Ioctl) -> SmbResult<(Status, Vec<u8>)> {
    let (input, done) = (&request.input[..], |()| (Status::SUCCESS, Vec::new()));
    match request.code {
        fsctl::REQUEST_RESUME_KEY => Ok((Status::SUCCESS, copy::resume_key(call, open))),
        fsctl::COPYCHUNK | fsctl::COPYCHUNK_WRITE => copy::copy_chunks(call, open, request).await,
        fsctl::DUPLICATE_EXTENTS => copy::duplicate_extents(call, open, input).await.map(done),
        fsctl::DUPLICATE_EXTENTS_EX => {
            copy::duplicate_extents(call, open, fsctl::unwrap_duplicate(input)?).await.map(done)
        }
        // A program that clones gets the cluster size from the source, and gives the target the same setting.
        fsctl::GET_INTEGRITY if open.kind == FileKind::File => {
            Ok((Status::SUCCESS, fsctl::integrity(BLOCK_BYTES)))
        }
        fsctl::SET_INTEGRITY if open.kind == FileKind::File && input.starts_with(&NO_INTEGRITY) => {
            Ok(done(()))
        }
        fsctl::SET_SPARSE => sparse::set_sparse(call, open, input).await.map(done),
        fsctl::SET_ZERO_DATA => sparse::zero_data(call, open, input).await.map(done),
        fsctl::QUERY_ALLOCATED_RANGES => sparse::allocated_ranges(call, open, request).await,
        fsctl::GET_REPARSE_POINT => symlink::get_reparse_point(call, open, request).await,
        fsctl::SET_REPARSE_POINT => symlink::set_reparse_point(call, open, input).await.map(done),
        fsctl::GET_OBJECT_ID | fsctl::CREATE_OR_GET_OBJECT_ID => {
            // Inode numbers are never reused, so the id need not be stored.
            let file = open.of_file().file;
            let object = (u128::from(file.fs.0) << 64) | u128::from(file.ino.0);
            Ok((Status::SUCCESS, fsctl::object_id(&object.to_le_bytes(), &volume_id(call, file.fs))))
        }
        fsctl::GET_COMPRESSION => Ok((Status::SUCCESS, NOT_COMPRESSED.into())),
        fsctl::SET_COMPRESSION => {
            open.require(access::WRITE_DATA)?;
            let format = input.first_chunk().ok_or(Status::INVALID_PARAMETER)?;
            match *format {
                NOT_COMPRESSED => Ok(done(())),
                [1 | 2, 0] => Err(Status::NOT_SUPPORTED),
                _ => Err(Status::INVALID_PARAMETER),
            }
        }
        // As on Windows Server 2019, which does not allow this control (MS-SMB2 3.3.5.15).
        fsctl::STREAM_SNAPSHOTS => Err(Status::NOT_SUPPORTED),
        _ => Err(Status::INVALID_DEVICE_REQUEST),
    }
}

/// The object id of a filesystem, which is the same on all nodes.
pub(super) fn volume_id(call: &Call<'_>, fs: FsId) -> [u8; 16] {
    let cluster = u128::from_be_bytes(call.server.config.guid) >> 64;
    ((cluster << 64) | u128::from(fs.0)).to_be_bytes()
}
