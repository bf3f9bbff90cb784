//! Local users: validation, storage in the data directory, and the table that the SMB server reads.

mod groups;

use crate::directories::DirectoryStore;
use crate::table::{Table, TableError};
use crate::table_file;
use admin::errors::invalid;
use admin::{ControlError, CreateUser, ErrorKind, Password, UserReport};
use control::documents::Documents;
use groups::GroupRow;
use identity::{LocalUser, LocalUsers};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

const NAME: &str = "users";
const USERS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 64;
const GROUPS_MAX: usize = 256;
const PASSWORD_CHARS_MAX: usize = 256;

/// A user as stored. Format: docs/formats/users-and-shares.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    name: String,
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    nt_hash: [u8; 16],
}

impl Row {
    fn user(&self) -> LocalUser {
        let Row { name, uid, gid, groups, nt_hash } = self.clone();
        LocalUser { name, uid, gid, groups, nt_hash }
    }
}

/// The stored users.
pub struct UserStore {
    rows: Arc<Table<Row>>,
    groups: Arc<Table<GroupRow>>,
    /// The current users, for protocol servers.
    pub table: Arc<LocalUsers>,
    /// The domain whose users `table` also finds.
    pub directory: DirectoryStore,
}

impl UserStore {
    /// The users of a single node.
    pub fn open(data: &Path) -> Result<UserStore, TableError> {
        UserStore::new(
            table_file::open(data, NAME, Vec::new())?,
            table_file::open(data, groups::NAME, Vec::new())?,
            |directory| DirectoryStore::open(data, directory),
        )
    }

    /// The users of a cluster.
    pub fn replicated(documents: Arc<dyn Documents>) -> Result<UserStore, TableError> {
        let groups = Table::replicated(documents.clone(), table_file::format(groups::NAME), Vec::new())?;
        let rows = Table::replicated(documents.clone(), table_file::format(NAME), Vec::new())?;
        UserStore::new(rows, groups, |directory| DirectoryStore::replicated(documents, directory))
    }

    fn new(
        rows: Arc<Table<Row>>,
        groups: Arc<Table<GroupRow>>,
        directory: impl FnOnce(Arc<identity::Directory>) -> Result<DirectoryStore, TableError>,
    ) -> Result<UserStore, TableError> {
        let table = Arc::new(LocalUsers::default());
        let published = table.clone();
        rows.publish_to(move |rows| published.replace(rows.iter().map(Row::user)));
        let published = table.clone();
        groups.publish_to(move |rows| published.replace_groups(rows.iter().map(GroupRow::group)));
        Ok(UserStore { rows, groups, directory: directory(table.directory().clone())?, table })
    }

    /// Calls `changed` after each change of the users, from now on.
    pub(crate) fn on_change(&self, changed: impl Fn() + Send + Sync + 'static) {
        let published = self.table.clone();
        self.rows.publish_to(move |rows| {
            published.replace(rows.iter().map(Row::user));
            changed();
        });
    }

    /// Puts the changes of other nodes in force.
    pub fn refresh(&self) {
        self.rows.refresh();
        self.groups.refresh();
        self.directory.refresh();
    }

    /// All local users.
    pub fn list(&self) -> Vec<UserReport> {
        self.rows.refresh();
        self.table.list().into_iter().map(report).collect()
    }

    /// Checks and stores a new user.
    pub async fn create(&self, request: CreateUser) -> Result<UserReport, ControlError> {
        let CreateUser { name, uid, gid, groups, password } = request;
        check_name("user", &name)?;
        if groups.len() > GROUPS_MAX {
            return Err(invalid(format!("a user has at most {GROUPS_MAX} supplementary groups")));
        }
        if [uid, gid].iter().chain(&groups).any(|id| *id == u32::MAX) {
            return Err(invalid(format!("{} is not a valid user or group id", u32::MAX)));
        }
        let row = Row { name, uid, gid, groups, nt_hash: hash(&password)? };
        let add = move |rows: &mut Vec<Row>| {
            let conflict = |message| Err(ControlError::new(ErrorKind::Conflict, message));
            if let Ok(at) = position(rows, &row.name) {
                return conflict(format!("user {} already exists", rows[at].name));
            }
            if rows.len() >= USERS_MAX {
                return conflict(format!("the limit of {USERS_MAX} users is reached"));
            }
            let created = report(row.user());
            rows.push(row.clone());
            Ok(created)
        };
        self.rows.update(add).await
    }

    /// Replaces a user's password hash.
    pub async fn set_password(&self, name: String, password: &Password) -> Result<(), ControlError> {
        let nt_hash = hash(password)?;
        self.rows.update(move |rows| position(rows, &name).map(|at| rows[at].nt_hash = nt_hash)).await
    }

    /// Deletes a user.
    pub async fn delete(&self, name: String) -> Result<(), ControlError> {
        self.rows.update(move |rows| position(rows, &name).map(|at| drop(rows.remove(at)))).await
    }
}

fn position(rows: &[Row], name: &str) -> Result<usize, ControlError> {
    let found = rows.iter().position(|row| row.name.eq_ignore_ascii_case(name));
    found.ok_or_else(|| ControlError::new(ErrorKind::NotFound, format!("there is no user {name:?}")))
}

fn report(LocalUser { name, uid, gid, groups, .. }: LocalUser) -> UserReport {
    UserReport { name, uid, gid, groups }
}

fn check_name(what: &str, name: &str) -> Result<(), ControlError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(allowed)
        && !name.starts_with(['.', '-'])
    {
        return Ok(());
    }
    Err(invalid(format!(
        "a {what} name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, \".\", \"_\" or \"-\", \
         and does not begin with \".\" or \"-\""
    )))
}

fn hash(Password(password): &Password) -> Result<[u8; 16], ControlError> {
    if !(1..=PASSWORD_CHARS_MAX).contains(&password.chars().count()) || password.contains(char::is_control) {
        return Err(invalid(format!(
            "a password has 1 to {PASSWORD_CHARS_MAX} characters and no control characters"
        )));
    }
    Ok(mechs::nt_hash(password))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &str, password: &str) -> CreateUser {
        CreateUser {
            name: name.into(),
            uid: 1000,
            gid: 100,
            groups: vec![7],
            password: Password(password.into()),
        }
    }

    #[tokio::test]
    async fn changes_are_published_and_survive_a_restart() {
        let data = tempfile::tempdir().unwrap();
        let store = UserStore::open(data.path()).unwrap();
        store.create(request("Ann", "first")).await.unwrap();
        store.create(request("bob", "first")).await.unwrap();
        assert_eq!(store.create(request("ANN", "x")).await.unwrap_err().kind, ErrorKind::Conflict);
        store.set_password("ann".into(), &Password("second".into())).await.unwrap();
        store.delete("BOB".into()).await.unwrap();
        assert_eq!(store.delete("bob".into()).await.unwrap_err().kind, ErrorKind::NotFound);
        let nt_hash = mechs::nt_hash("second");
        let ann = LocalUser { name: "Ann".into(), uid: 1000, gid: 100, groups: vec![7], nt_hash };
        assert_eq!(store.table.list(), [ann]);
        assert_eq!(UserStore::open(data.path()).unwrap().table.list(), store.table.list());
    }

    #[tokio::test]
    async fn an_imported_user_that_one_node_deletes_cannot_log_on_at_another() {
        let data = tempfile::tempdir().unwrap();
        UserStore::open(data.path()).unwrap().create(request("Ann", "first")).await.unwrap();
        let documents = crate::table::tests::MemoryDocuments::importing(data.path(), NAME).await;
        let [one, other] = [(); 2].map(|()| Arc::new(UserStore::replicated(documents.clone()).unwrap()));
        assert!(other.table.get("ann").is_some());
        one.delete("ann".into()).await.unwrap();
        other.refresh();
        assert_eq!(other.table.get("ann"), None);
    }

    #[tokio::test]
    async fn invalid_users_are_refused() {
        let data = tempfile::tempdir().unwrap();
        let store = UserStore::open(data.path()).unwrap();
        let long = "x".repeat(257);
        let names = ["", "a b", "a\\b", "a@b", "-a", "..", "ä", &long[..65]].map(|name| request(name, "x"));
        let passwords = ["", "a\0b", &long].map(|password| request("a", password));
        let ids = [CreateUser { uid: u32::MAX, ..request("a", "x") }];
        for bad in names.into_iter().chain(passwords).chain(ids) {
            assert_eq!(store.create(bad.clone()).await.unwrap_err().kind, ErrorKind::Invalid, "{bad:?}");
        }
        assert_eq!(store.list(), []);
    }

    #[test]
    fn groups_of_version_1_stay_readable() {
        let data = tempfile::tempdir().unwrap();
        let file = concat!("plexus-groups 1 4fd27cd0\n", r#"[{"name":"Staff","gid":50}]"#, "\n");
        std::fs::write(data.path().join("groups"), file).unwrap();
        assert_eq!(UserStore::open(data.path()).unwrap().table.group_name(50).as_deref(), Some("Staff"));
    }

    #[test]
    fn version_1_stays_readable() {
        let data = tempfile::tempdir().unwrap();
        let file = concat!(
            "plexus-users 1 47eaa9de\n",
            r#"[{"name":"Ann","uid":1,"gid":2,"groups":[3],"nt_hash":[9,9,9,9,9,9,9,9,9,9,9,9,9,9,9,9]}]"#,
            "\n"
        );
        std::fs::write(data.path().join("users"), file).unwrap();
        let ann = LocalUser { name: "Ann".into(), uid: 1, gid: 2, groups: vec![3], nt_hash: [9; 16] };
        assert_eq!(UserStore::open(data.path()).unwrap().table.list(), [ann]);
    }
}
