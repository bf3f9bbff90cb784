//! SECINFO (RFC 8881 section 18.29).

use super::lookup::find;
use crate::compound::{Compound, Place, name};
use crate::exports::Exported;
use bytes::Bytes;
use nfs_wire::{GssInfo, Secinfo, SecinfoArgs, SecinfoOk, Status};
use serve::Security;
use std::sync::Arc;
use xdr::{List, Opaque};

/// 1.2.840.113554.1.2.2, without tag and length.
const KERBEROS_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2];

/// The flavors of an export, or of the pseudo directories. Those admit all, and list the ones of the exports that the
/// client sees. AUTH_SYS comes first there, so that a client needs no ticket to reach an export that needs none.
pub(super) fn flavors(c: &Compound<'_>, export: Option<&Arc<Exported>>) -> SecinfoOk {
    let mut listed = export.map_or_else(|| vec![Security::Sys], |export| export.rules.security.clone());
    if export.is_none() {
        let exports = c.shared.exports();
        let seen = || exports.all().iter().filter(|export| export.rules.shows_to(c.caller.ip()));
        let kerberos = [Security::Krb5p, Security::Krb5i, Security::Krb5].into_iter();
        listed.extend(kerberos.filter(|security| seen().any(|it| it.rules.security.contains(security))));
    }
    let gss =
        |service| Secinfo::Gss(GssInfo { oid: Opaque(Bytes::from_static(KERBEROS_OID)), qop: 0, service });
    SecinfoOk { flavors: List(listed.iter().map(|it| it.service().map_or(Secinfo::Sys(()), gss)).collect()) }
}

pub(super) fn export_of(place: &Place) -> Option<Arc<Exported>> {
    match place {
        Place::Pseudo(_) => None,
        Place::File(file) => Some(file.export.clone()),
    }
}

pub(super) async fn secinfo(c: &mut Compound<'_>, args: SecinfoArgs) -> Result<SecinfoOk, Status> {
    // The name is not looked up for a caller with the wrong flavor: all files of an export have the same ones.
    if let Some(export) = c.wrong_flavor.take() {
        return Ok(flavors(c, Some(&export)));
    }
    let export = match (find(c, &args.name).await, c.place()?) {
        (Ok((place, _)), _) => export_of(&place),
        (Err(Status::WrongSec), Place::Pseudo(id)) => {
            c.shared.exports().behind(*id, &name(&args.name)?).cloned()
        }
        (Err(status), _) => return Err(status),
    };
    // The current handle is used up (RFC 8881 section 2.6.3.1.1.8).
    if c.minor > 0 {
        c.current = None;
    }
    Ok(flavors(c, export.as_ref()))
}
