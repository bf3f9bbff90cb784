//! The cluster's mount tokens: validation, storage in a replicated document, and the grants that the owner
//! enforces.

use admin::{ControlError, CreateMountToken, ErrorKind, MountTokenReport};
use control::documents::{DOCUMENT_BYTES_MAX, Documents};
use control::tokens::{self, MountToken};
use env::{Clock, Random};
use heads::roots::{Root, RootKind};
use node::cluster_node::{ClusterNode, Standalone};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use server::{MountGrant, MountTokens, MountUser};
use settings::shares::resolve;
use settings::table::{Table, TableError};
use settings::table_file;
use settings::tenants::Tenants;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;
use types::{FileId, FsId, InodeId};
use vfs::Vfs;

const DOCUMENT: &str = "mount-tokens";
const TOKENS_MAX: usize = 256;
/// All tenants share one document. Once it is half full, those other than `default` are limited to this number.
const CROWDED_TOKENS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// A token as stored. Format: docs/formats/mount-tokens.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    name: String,
    hash: [u8; 32],
    key: [u8; 16],
    filesystem: String,
    path: String,
    filesystem_id: u32,
    directory: u64,
    read_only: bool,
    users: Users,
    created: i64,
    /// Needs `Feature::DirectIo`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    direct_writes: bool,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Users {
    SquashRoot,
    Any,
    Fixed { uid: u32, gid: u32 },
}

impl Row {
    fn grant(&self) -> MountGrant {
        MountGrant {
            filesystem: self.filesystem.clone(),
            root: FileId { fs: FsId(self.filesystem_id), ino: InodeId(self.directory) },
            read_only: self.read_only,
            direct_writes: self.direct_writes,
            user: match self.users {
                Users::SquashRoot => MountUser::SquashRoot,
                Users::Any => MountUser::Any,
                Users::Fixed { uid, gid } => MountUser::Fixed { uid, gid },
            },
            key: self.key,
        }
    }

    fn report(self) -> MountTokenReport {
        let Row { name, filesystem, path, read_only, users, created, direct_writes, .. } = self;
        let (uid, gid) =
            if let Users::Fixed { uid, gid } = users { (Some(uid), Some(gid)) } else { (None, None) };
        let root_squash = users == Users::SquashRoot;
        MountTokenReport {
            name,
            filesystem,
            path,
            read_only,
            uid,
            gid,
            root_squash,
            direct_writes,
            created,
            token: None,
        }
    }
}

/// This node's view of the mount tokens.
pub struct MountTokenStore {
    node: Arc<ClusterNode>,
    tenants: Arc<Tenants>,
    rows: Arc<Table<Row>>,
    /// By the hash of the secret.
    grants: Arc<Mutex<HashMap<[u8; 32], Arc<MountGrant>>>>,
}

impl MountTokenStore {
    /// Loads the table from the documents of `node`.
    pub fn open(node: Arc<ClusterNode>, tenants: Arc<Tenants>) -> Result<MountTokenStore, TableError> {
        let rows = Table::replicated(node.clone(), table_file::format(DOCUMENT), Vec::new())?;
        let store = MountTokenStore { node, tenants, rows, grants: Arc::default() };
        let grants = store.grants.clone();
        store.rows.publish_to(move |rows| {
            *grants.lock() = rows.iter().map(|row| (row.hash, Arc::new(row.grant()))).collect();
        });
        let rows = Arc::downgrade(&store.rows);
        store.tenants.revoke_mounts_with(Box::new(move |tenant, uids| {
            Box::pin(revoke_users(rows.upgrade(), tenant, uids))
        }));
        Ok(store)
    }

    /// Whether there is no token.
    pub fn is_empty(&self) -> bool {
        self.rows.rows().is_empty()
    }

    pub(super) fn roots(&self) -> Vec<Root> {
        let root = |row: Row| Root {
            setting: format!("mount token {}", row.name),
            kind: RootKind::Inode(row.grant().root),
            path: row.filesystem + &row.path,
        };
        self.rows.rows().into_iter().map(root).collect()
    }

    pub(super) fn list(&self) -> admin::MountTokens {
        let mut tokens: Vec<_> = self.rows.rows().into_iter().map(Row::report).collect();
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        admin::MountTokens { tokens }
    }

    /// Creates a token. Its directory must exist in `files`.
    pub(super) async fn create(
        &self,
        files: &dyn Vfs,
        random: &dyn Random,
        request: CreateMountToken,
        standalone: Option<&Standalone>,
    ) -> Result<MountTokenReport, ControlError> {
        let users = users(&request)?;
        let CreateMountToken { name, filesystem, path, read_only, direct_writes, .. } = request;
        if direct_writes && read_only {
            return Err(ControlError::new(ErrorKind::Invalid, "a read-only token cannot have direct writes"));
        }
        check_name(vfs::tenant::local(&name))?;
        let (path, root) = resolve(files, &filesystem, path.as_deref().unwrap_or("/")).await?;
        if let Some(standalone) = standalone.filter(|_| self.node.is_standalone()) {
            standalone.serve_tokens().await.map_err(crate::control_error)?;
        }
        let (mut secret, mut key) = ([0; 32], [0; 16]);
        random.fill(&mut secret);
        random.fill(&mut key);
        let row = Row {
            name,
            hash: tokens::hash(&secret),
            key,
            filesystem,
            path,
            filesystem_id: root.fs.0,
            directory: root.ino.0,
            read_only,
            users,
            created: self.node.clock().now().seconds,
            direct_writes,
        };
        let report = row.clone().report();
        let add = move |rows: &mut Vec<Row>| {
            let conflict = |message| Err(ControlError::new(ErrorKind::Conflict, message));
            let tenant = vfs::tenant::of(&row.name);
            let has_space =
                serde_json::to_vec(rows.as_slice()).is_ok_and(|json| json.len() < DOCUMENT_BYTES_MAX / 2);
            let most =
                if has_space || tenant == vfs::tenant::DEFAULT { TOKENS_MAX } else { CROWDED_TOKENS_MAX };
            match rows.iter().find(|other| other.name == row.name) {
                // An earlier attempt took effect, though it was not confirmed.
                Some(other) if *other == row => {}
                Some(_) => return conflict(format!("mount token {} exists; revoke it first", row.name)),
                None if rows.iter().filter(|other| vfs::tenant::of(&other.name) == tenant).count()
                    >= most =>
                {
                    return conflict(format!("the limit of {most} mount tokens is reached"));
                }
                None => rows.push(row.clone()),
            }
            Ok(())
        };
        self.rows.update(add).await?;
        let fingerprint = fabric::fingerprint(&self.node.credentials().authority);
        let token = MountToken { fingerprint, secret, anchor: self.node.port().identity().newest_anchor() };
        Ok(MountTokenReport { token: Some(token.to_string()), ..report })
    }

    pub(super) async fn revoke(&self, name: String) -> Result<(), ControlError> {
        let missing = ControlError::new(ErrorKind::NotFound, format!("there is no mount token {name:?}"));
        // Only a completed update shows that this node's copy did not lack the token.
        let remove = move |rows: &mut Vec<Row>| Ok(rows.extract_if(.., |row| row.name == name).count());
        if self.rows.update(remove).await? == 0 { Err(missing) } else { Ok(()) }
    }

    /// Revokes the tokens of a deleted filesystem.
    pub(super) async fn revoke_all_of(&self, filesystem: String) -> Result<(), ControlError> {
        let remove = move |rows: &mut Vec<Row>| {
            rows.retain(|row| row.filesystem != filesystem);
            Ok(())
        };
        self.rows.update(remove).await
    }
}

impl MountTokens for MountTokenStore {
    fn grant(&self, hash: &[u8; 32]) -> Option<Arc<MountGrant>> {
        self.rows.refresh();
        self.grants.lock().get(hash).cloned()
    }

    fn is_current(&self) -> bool {
        self.node.owner().is_some()
    }

    fn nodes(&self) -> Vec<SocketAddr> {
        self.node.topology().members().map(|member| member.address).collect()
    }

    fn throttle(&self, grant: &MountGrant) -> Option<Arc<dyn vfs::Throttle>> {
        Some(self.tenants.find(vfs::tenant::of(&grant.filesystem))?.limiter)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        Documents::changes(&*self.node)
    }
}

async fn revoke_users(
    table: Option<Arc<Table<Row>>>,
    tenant: String,
    uids: Vec<u32>,
) -> Result<(), ControlError> {
    let table = table.ok_or_else(|| ControlError::new(ErrorKind::Unavailable, "the node is stopping"))?;
    let remove = move |rows: &mut Vec<Row>| {
        rows.retain(|row| {
            vfs::tenant::of(&row.filesystem) != tenant
                || !matches!(row.users, Users::Fixed { uid, .. } if uids.contains(&uid))
        });
        Ok(())
    };
    table.update(remove).await
}

fn users(request: &CreateMountToken) -> Result<Users, ControlError> {
    let invalid = |message| Err(ControlError::new(ErrorKind::Invalid, message));
    match (request.uid, request.gid, request.no_root_squash) {
        (None, None, false) => Ok(Users::SquashRoot),
        (None, None, true) => Ok(Users::Any),
        (Some(u32::MAX), ..) | (_, Some(u32::MAX), _) => invalid("4294967295 is not a user or group id"),
        (Some(uid), Some(gid), false) => Ok(Users::Fixed { uid, gid }),
        _ => invalid("give either both uid and gid, or no_root_squash, or none of them"),
    }
}

fn check_name(name: &str) -> Result<(), ControlError> {
    if name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    {
        return Ok(());
    }
    let rule = "letters, digits, '.', '_' and '-', and starts with a letter or digit";
    Err(ControlError::new(
        ErrorKind::Invalid,
        format!("a mount token's name has 1 to {NAME_BYTES_MAX} {rule}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_frozen() {
        let (hash, key) = (["1"; 32].join(","), ["2"; 16].join(","));
        for (users, user) in [
            (r#""squash_root""#, MountUser::SquashRoot),
            (r#""any""#, MountUser::Any),
            (r#"{"fixed":{"uid":5,"gid":6}}"#, MountUser::Fixed { uid: 5, gid: 6 }),
        ] {
            let text = format!(
                r#"{{"name":"a","hash":[{hash}],"key":[{key}],"filesystem":"f","path":"/p","filesystem_id":3,"directory":4,"read_only":true,"users":{users},"created":7}}"#
            );
            let row: Row = serde_json::from_str(&text).unwrap();
            assert_eq!(serde_json::to_string(&row).unwrap(), text);
            let text = text.replace(r#""created":7"#, r#""created":7,"direct_writes":true"#);
            let direct: Row = serde_json::from_str(&text).unwrap();
            assert!(direct.grant().direct_writes && serde_json::to_string(&direct).unwrap() == text);
            let root = FileId { fs: FsId(3), ino: InodeId(4) };
            assert!(
                row.grant()
                    == MountGrant {
                        filesystem: "f".into(),
                        root,
                        read_only: true,
                        direct_writes: false,
                        user,
                        key: [2; 16]
                    }
            );
        }
    }
}
