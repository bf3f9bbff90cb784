//! The MOUNT protocol: the first file handle of an NFSv3 client, and the lists of `showmount` (RFC 1813 appendix I).

use crate::auth::{Caller, Permissions};
use crate::compound::{FileRef, OrStatus};
use crate::dispatch::Request;
use crate::server::Shared;
use crate::status::{UNCERTAIN, name_status};
use crate::v3::{context, retry_deferred};
use nfs_wire::Status;
use nfs_wire::mount::{Args, VERSION};
use serve::Security;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use types::{FileKind, Name};
use vfs::Lookup;
use xdr::Encoder;
use xdr::rpc::{AUTH_SYS, AuthStat, ReplyStatus};

/// Mounts that are listed. The list is advisory, so further ones just work.
const MOUNTS_MAX: usize = 1024;

/// The export's id for each client and path that was mounted since the start and not unmounted.
#[derive(Default)]
pub(crate) struct MountList(Mutex<BTreeMap<(IpAddr, Vec<u8>), u32>>);

impl MountList {
    fn table(&self) -> MutexGuard<'_, BTreeMap<(IpAddr, Vec<u8>), u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The results of a call; `None` if the client must send the call again.
pub(crate) async fn run(shared: &Shared, request: Request) -> Result<Option<Encoder>, ReplyStatus> {
    request.require_version(1, VERSION)?;
    let (caller, exports, mut e) = (&request.caller, shared.exports(), Encoder::new());
    match request.decode(Args::decode)? {
        Args::Null(()) => {}
        // Its handle would be for NFSv2.
        Args::Mnt(_) if request.version != VERSION => return Err(ReplyStatus::ProcedureUnavailable),
        Args::Mnt(path) => match retry_deferred(|| find(shared, caller, &path)).await {
            Ok(dir) => {
                e.u32(0);
                e.opaque(&dir.handle().encode());
                e.count(dir.export.rules.security.len());
                dir.export.rules.security.iter().for_each(|security| e.u32(flavor(*security)));
                let mut mounts = shared.mounts.table();
                if mounts.len() < MOUNTS_MAX {
                    mounts.insert((caller.ip(), path.to_vec()), dir.export.id);
                }
            }
            // MOUNT has no status that delays a client: mount.nfs gives up after each of them. A client sends
            // the call again when its connection closes, and mount.nfs retries after a timeout.
            Err(Status::Delay | Status::Grace | UNCERTAIN) => {
                caller.line.broken.notify_one();
                return Ok(None);
            }
            Err(Status::WrongSec) => return Err(ReplyStatus::Denied(AuthStat::TooWeak)),
            Err(status @ (Status::NoEnt | Status::Access | Status::NotDir | Status::NameTooLong)) => {
                e.u32(status.number());
            }
            Err(Status::BadName) => e.u32(Status::Inval.number()),
            Err(_) => e.u32(Status::Io.number()),
        },
        Args::Umnt(path) => drop(shared.mounts.table().remove(&(caller.ip(), path.to_vec()))),
        Args::Umntall(()) => shared.mounts.table().retain(|(ip, _), _| *ip != caller.ip()),
        // As in NFSv4, a client learns only of the exports that name it.
        Args::Dump(()) => {
            for ((ip, path), export) in shared.mounts.table().iter() {
                if exports.by_id(*export).is_some_and(|export| export.rules.shows_to(caller.ip())) {
                    e.bool(true);
                    e.opaque(ip.to_string().as_bytes());
                    e.opaque(path);
                }
            }
            e.bool(false);
        }
        Args::Export(()) => {
            for export in exports.all().iter().filter(|export| export.rules.shows_to(caller.ip())) {
                e.bool(true);
                e.opaque(export.rules.path.as_bytes());
                for rule in &export.rules.clients {
                    e.bool(true);
                    e.opaque(rule.to_string().as_bytes());
                }
                e.bool(false);
            }
            e.bool(false);
        }
    }
    Ok(Some(e))
}

/// The flavor or pseudo flavor (RFC 2623 section 4.2).
fn flavor(security: Security) -> u32 {
    security.service().map_or(AUTH_SYS, |service| 390_002 + service)
}

/// The directory at `path`: an export, or one below it that the caller may reach. Symbolic links are not followed.
async fn find(shared: &Shared, caller: &Caller, path: &[u8]) -> Result<FileRef, Status> {
    let parts = path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."));
    let parts: Vec<Name> =
        parts.map(|part| Name::new(part.to_vec())).collect::<Result<_, _>>().map_err(name_status)?;
    // The same answer as for an export that refuses the caller.
    let (export, below) = shared.exports().containing(&parts).ok_or(Status::Access)?;
    let is_listed = caller.security().is_some_and(|security| export.rules.security.contains(&security));
    let permissions = if below.is_empty() { Permissions::Unneeded } else { Permissions::Needed };
    let mut dir = match is_listed || !export.rules.uses_kerberos() {
        true => shared.enter_export(caller, &export, permissions).await?,
        false => shared.enter_export_anonymously(caller, &export).await?,
    };
    for name in below {
        let request = Lookup { dir: dir.file, name: name.clone() };
        let attr = shared.vfs.lookup(&context(&dir), request).await.or_status()?.attr;
        if attr.kind != FileKind::Directory {
            return Err(Status::NotDir);
        }
        shared.check_inside(dir.root, attr.file).await?;
        dir = dir.entry(attr.file, attr.kind);
    }
    Ok(dir)
}
