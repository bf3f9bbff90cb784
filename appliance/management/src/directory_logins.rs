//! Console logins of directory users, who have a role through a group.
//!
//! Their sessions are kept only in memory. A task asks again for each user's role, so that a removal from the group,
//! a disabled account or a leave ends the session. `TENANT:NAME` is a user of a tenant's directory.

use super::logins::{Failures, SESSION_SECONDS, SESSIONS_MAX, wrong_login};
use super::passwords::{random_text, sha256};
use super::{Daemon, Front};
use admin::{
    Answer, Control, ControlCall, ControlError, ErrorKind, Login, Role, Session, TenantServers,
    UserExplanation, UserSource, unix_now,
};
use env::SpawnIn;
use parking_lot::Mutex;
use settings::tenants::Tenants;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// So that one tenant's directory does not hold up the review of the others.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// Of all users of one directory; a further login ends the oldest.
const ALL_SESSIONS_MAX: usize = 4096;

/// Apart from those of local administrators, whom a directory that hangs must not keep out.
static LOGINS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(64);

/// The name and the id of the tenant whose directory a user is of; `None` for the cluster's.
type Tenant = Option<(String, u64)>;

struct Row {
    sha256: String,
    tenant: Tenant,
    name: String,
    uid: u32,
    role: Role,
    expires: i64,
}

#[derive(Default)]
pub(super) struct DirectoryLogins {
    sessions: Mutex<Vec<Row>>,
    failures: Mutex<Failures>,
}

/// What answers for a tenant's directory.
fn directory_of(front: &Front, tenant: &Tenant) -> Daemon {
    let Some((name, _)) = tenant.clone() else { return front.daemon.clone() };
    let tenants = front.state.tenants.clone();
    Arc::new(TenantDaemon { tenants, name })
}

/// The protocol servers of one tenant.
struct TenantDaemon {
    tenants: Arc<Tenants>,
    name: String,
}

impl Control for TenantDaemon {
    fn call(&self, call: ControlCall) -> Answer<'_> {
        self.tenants.clone().run(self.name.clone(), call)
    }
}

fn full_name(tenant: &Tenant, user: &str) -> String {
    tenant.as_ref().map_or_else(|| user.to_owned(), |(tenant, _)| vfs::tenant::qualified(tenant, user))
}

/// The directory user of this name, if it has a role.
async fn administrator(daemon: &Daemon, name: &str) -> Result<Option<(UserExplanation, Role)>, ControlError> {
    match daemon.explain_user(name.to_owned(), true).await {
        Ok(user) => Ok(user.role.filter(|_| user.source == UserSource::Directory).map(|role| (user, role))),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The cause may name servers, and the caller is not logged in.
fn refusal(error: ControlError) -> ControlError {
    tracing::warn!("a directory user's login is refused: {error}");
    match error.kind {
        ErrorKind::Unavailable => ControlError::new(
            ErrorKind::Unavailable,
            "the directory is unavailable; log in as a local administrator",
        ),
        _ => wrong_login(),
    }
}

impl DirectoryLogins {
    /// Only the passwords of users with a role reach the directory, so the login page cannot lock others out there.
    pub(super) async fn login(&self, front: &Front, mut login: Login) -> Result<Session, ControlError> {
        let busy = |_| ControlError::new(ErrorKind::Unavailable, "too many logins at once; try again");
        let _place = LOGINS.try_acquire().map_err(busy)?;
        let mut tenant = None;
        if let Some((prefix, name)) = login.name.split_once(':') {
            let row = front.state.tenants.find(&prefix.to_ascii_lowercase()).ok_or_else(wrong_login)?.row;
            (tenant, login.name) = (Some((row.name, row.id)), name.to_owned());
        }
        let daemon = &directory_of(front, &tenant);
        let (user, _) = administrator(daemon, &login.name).await.map_err(refusal)?.ok_or_else(wrong_login)?;
        let user_name = full_name(&tenant, &user.name);
        {
            // The failure is counted in advance, so that concurrent guesses do not get past the lock-out.
            let failures = self.failures.lock();
            if failures.is_locked(&user_name, Instant::now()) {
                return Err(wrong_login());
            }
            failures.add(&user_name, Instant::now());
        }
        let checked = daemon.directory_check_login(login).await;
        if checked.as_ref().err().is_none_or(|error| error.kind == ErrorKind::Unavailable) {
            self.failures.lock().clear(&user_name);
        }
        let UserExplanation { name, uid, role, .. } = checked.map_err(refusal)?;
        let (secret, expires) = (random_text(52), crate::clock::latest() + SESSION_SECONDS);
        let row =
            Row { sha256: sha256(&secret), tenant, name, uid, role: role.ok_or_else(wrong_login)?, expires };
        let session = Session { cookie: Some(secret), ..row.session() };
        let mut sessions = self.sessions.lock();
        let all: Vec<usize> = (0..sessions.len()).filter(|at| sessions[*at].tenant == row.tenant).collect();
        let own: Vec<usize> = all.iter().copied().filter(|at| sessions[*at].name == row.name).collect();
        if own.len() >= SESSIONS_MAX || all.len() >= ALL_SESSIONS_MAX {
            sessions.remove(own.first().copied().unwrap_or(all[0]));
        }
        sessions.push(row);
        Ok(session)
    }

    pub(super) fn session_holder(&self, secret: &str, now: i64, tenants: &Tenants) -> Option<Session> {
        let (digest, sessions) = (sha256(secret), self.sessions.lock());
        let row = sessions.iter().find(|row| row.sha256 == digest && now < row.expires)?;
        let exists =
            |(name, id): &(String, u64)| tenants.find(name).is_some_and(|tenant| tenant.row.id == *id);
        row.tenant.as_ref().is_none_or(exists).then(|| row.session())
    }

    pub(super) fn logout(&self, secret: &str) {
        let digest = sha256(secret);
        self.sessions.lock().retain(|row| row.sha256 != digest);
    }

    /// Whether this is the name of a user who is logged in, however it is qualified.
    pub(super) fn knows(&self, typed: &str) -> bool {
        let short = |name: &str| {
            name.rsplit(['\\', ':']).next().and_then(|name| name.split('@').next()).map(str::to_lowercase)
        };
        self.sessions.lock().iter().any(|row| short(&row.name) == short(typed))
    }
}

impl Row {
    fn session(&self) -> Session {
        let (name, tenant) = (full_name(&self.tenant, &self.name), self.tenant.clone().map(|(name, _)| name));
        Session { name, tenant, role: self.role, expires: Some(self.expires), cookie: None }
    }
}

/// Applies changed roles to the sessions. While the directory cannot be asked, they stay as they are.
pub(super) async fn review(front: Front) {
    let sessions = &front.state.directory_logins.sessions;
    loop {
        env::ticks::tick(REVIEW_INTERVAL).await;
        sessions.lock().retain(|row| env::steady::earliest(unix_now()) < row.expires);
        let users: BTreeSet<_> =
            sessions.lock().iter().map(|row| (row.tenant.clone(), row.name.clone())).collect();
        let mut answers = JoinSet::new();
        for (tenant, name) in users {
            let daemon = directory_of(&front, &tenant);
            answers.spawn_boxed(async move {
                let current = tokio::time::timeout(REVIEW_TIMEOUT, administrator(&daemon, &name)).await;
                (tenant, name, current)
            });
        }
        while let Some(answer) = answers.join_next().await {
            let Ok((tenant, name, Ok(Ok(current)))) = answer else { continue };
            sessions.lock().retain_mut(|row| match &current {
                _ if row.name != name || row.tenant != tenant => true,
                Some((user, role)) if user.uid == row.uid => {
                    row.role = *role;
                    true
                }
                _ => false,
            });
        }
    }
}
