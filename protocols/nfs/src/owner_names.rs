//! `user@domain` in owners and ACL entries (RFC 8881 section 5.9).
//!
//! The operations work with decimal ids. Names are replaced before an operation runs, and Kerberos callers get names
//! in its results. An id without a name stays a number.

use crate::compound::Compound;
use kerberos::Kerberos;
use nfs_wire::{Args, Attributes, Bitmap, CreateHow, Fattr, OpenArgs, OpenHow, Status, attr};
use xdr::Opaque;

const WITH_OWNERS: Bitmap = Bitmap::of(&[attr::OWNER, attr::OWNER_GROUP, attr::ACL, attr::DACL]);
const IDENTIFIER_GROUP: u32 = 0x40;
/// The name of id 0, which Linux clients need for the root of most exports.
const ROOT: &str = "root";

/// The wanted fields that hold a user or a group, and whether it is a group.
fn fields<'a>(attributes: &'a mut Attributes, wanted: &Bitmap) -> Vec<(&'a mut Opaque<1024>, bool)> {
    let Attributes { owner, owner_group, acl, dacl, .. } = attributes;
    let owner = owner.as_mut().filter(|_| wanted.contains(attr::OWNER)).map(|text| (text, false));
    let group = owner_group.as_mut().filter(|_| wanted.contains(attr::OWNER_GROUP)).map(|text| (text, true));
    let lists = acl.iter_mut().chain(dacl.iter_mut().map(|dacl| &mut dacl.aces));
    let entries =
        lists.flat_map(|list| &mut list.0).map(|ace| (&mut ace.who, ace.flag & IDENTIFIER_GROUP != 0));
    owner.into_iter().chain(group).chain(entries).collect()
}

/// If the domain is the directory's, a name in both places means the directory's user or group.
async fn id_of(kerberos: &Kerberos, name: &str, is_group: bool) -> Result<u32, Status> {
    let (users, directory) = (kerberos.users(), kerberos.users().directory());
    let local = if is_group { users.group(name).map(|it| it.gid) } else { users.get(name).map(|it| it.uid) };
    let local = local.or((name == ROOT).then_some(0));
    let is_directory_first = || directory.domain().map(|it| it.name.clone()) == kerberos.nfs_domain();
    let id = match local {
        Some(id) if name == ROOT || !is_directory_first() => return Ok(id),
        _ if is_group => directory.group(name).await.map(|found| found.map(|group| group.gid)),
        _ => directory.user(name).await.map(|found| found.map(|user| user.uid)),
    };
    id.map_err(|_| Status::Delay)?.or(local).ok_or(Status::BadOwner)
}

/// A name that [`id_of`] would give to another id is not used.
async fn name_of(kerberos: &Kerberos, id: u32, is_group: bool) -> Option<String> {
    let (users, directory) = (kerberos.users(), kerberos.users().directory());
    let local = if is_group { users.group_name(id) } else { users.user_name(id) };
    let name = match local.or_else(|| (id == 0).then(|| ROOT.to_owned())) {
        Some(name) => name,
        None if is_group => directory.group_by_gid(id).await.ok()??.name.clone(),
        None => directory.user_by_uid(id).await.ok()??.name.clone(),
    };
    (id_of(kerberos, &name, is_group).await == Ok(id)).then_some(name)
}

fn is_trusted(kerberos: &Kerberos, domain: &str) -> bool {
    let joined = kerberos.users().directory().domain();
    joined.is_some_and(|joined| joined.trusted.iter().any(|it| it.name.eq_ignore_ascii_case(domain)))
}

fn attributes_to_set(args: &mut Args) -> Option<&mut Fattr> {
    match args {
        Args::Setattr(args) => Some(&mut args.attrs),
        Args::Create(args) => Some(&mut args.attrs),
        Args::Open(OpenArgs { how: OpenHow::Create(how), .. }) => match how {
            CreateHow::Unchecked(attrs) | CreateHow::Guarded(attrs) => Some(attrs),
            CreateHow::Exclusive41(how) => Some(&mut how.attrs),
            CreateHow::Exclusive(_) => None,
        },
        _ => None,
    }
}

impl Compound<'_> {
    /// Replaces the names of this server's domain with ids. The operation refuses whatever else is wrong.
    pub(crate) async fn resolve_owners(&self, args: &mut Args) -> Result<(), Status> {
        let kerberos = &self.shared.config.kerberos;
        let Some(fattr) = attributes_to_set(args).filter(|it| it.mask.intersects(&WITH_OWNERS)) else {
            return Ok(());
        };
        let (Some(own), Ok(mut attributes)) = (kerberos.nfs_domain(), Attributes::from_fattr(fattr)) else {
            return Ok(());
        };
        for (text, is_group) in fields(&mut attributes, &fattr.mask) {
            if let Some((name, domain)) = str::from_utf8(text).ok().and_then(|text| text.rsplit_once('@'))
                && (domain.eq_ignore_ascii_case(&own) || is_trusted(kerberos, domain))
            {
                let is_own = domain.eq_ignore_ascii_case(&own);
                let name = if is_own { name.to_owned() } else { format!("{domain}\\{name}") };
                *text = Opaque(Box::pin(id_of(kerberos, &name, is_group)).await?.to_string().into());
            }
        }
        *fattr = attributes.to_fattr(&fattr.mask);
        Ok(())
    }

    /// Replaces ids with names, if the caller uses Kerberos.
    pub(crate) async fn name_owners(&self, attributes: &mut Attributes, wanted: &Bitmap) {
        let kerberos = &self.shared.config.kerberos;
        let is_due = self.caller.uses_kerberos() && wanted.intersects(&WITH_OWNERS);
        let Some(domain) = is_due.then(|| kerberos.nfs_domain()).flatten() else { return };
        for (text, is_group) in fields(attributes, wanted) {
            if let Ok(id) = crate::attrs::id(text)
                && let Some(name) = Box::pin(name_of(kerberos, id, is_group)).await
            {
                // A trusted domain that is also the NFS domain stays in the name, which otherwise is another user's.
                let is_other = |it: &str| is_trusted(kerberos, it) && !it.eq_ignore_ascii_case(&domain);
                let trusted = name.split_once('\\').filter(|(it, _)| is_other(it));
                let (domain, name) = trusted.unwrap_or((domain.as_str(), name.as_str()));
                *text = Opaque(format!("{name}@{domain}").into());
            }
        }
    }
}
