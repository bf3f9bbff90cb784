//! Console logins of directory users, who have a role through a group.
//!
//! Their sessions are kept only in memory. A task asks again for each user's role, so that a removal from the group,
//! a disabled account or a leave ends the session.

use super::logins::{Failures, SESSION_SECONDS, SESSIONS_MAX, wrong_login};
use super::passwords::{admit_login, random_text, sha256};
use super::{Daemon, Front};
use admin::{Control, ControlError, ErrorKind, Login, Role, Session, UserExplanation, UserSource, unix_now};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// Of all users together; a further login ends the oldest.
const ALL_SESSIONS_MAX: usize = 4096;

struct Row {
    sha256: String,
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
    pub(super) async fn login(&self, daemon: &Daemon, login: Login) -> Result<Session, ControlError> {
        let _place = admit_login()?;
        let (user, _) = administrator(daemon, &login.name).await.map_err(refusal)?.ok_or_else(wrong_login)?;
        {
            // The failure is counted in advance, so that concurrent guesses do not get past the lock-out.
            let failures = self.failures.lock();
            if failures.is_locked(&user.name, Instant::now()) {
                return Err(wrong_login());
            }
            failures.add(&user.name, Instant::now());
        }
        let checked = daemon.directory_check_login(login).await;
        if checked.as_ref().err().is_none_or(|error| error.kind == ErrorKind::Unavailable) {
            self.failures.lock().forget(&user.name);
        }
        let UserExplanation { name, uid, role, .. } = checked.map_err(refusal)?;
        let (secret, expires) = (random_text(52), unix_now() + SESSION_SECONDS);
        let row = Row { sha256: sha256(&secret), name, uid, role: role.ok_or_else(wrong_login)?, expires };
        let session = Session { cookie: Some(secret), ..row.session() };
        let mut sessions = self.sessions.lock();
        let own: Vec<usize> = (0..sessions.len()).filter(|at| sessions[*at].name == row.name).collect();
        if own.len() >= SESSIONS_MAX || sessions.len() >= ALL_SESSIONS_MAX {
            sessions.remove(own.first().copied().unwrap_or(0));
        }
        sessions.push(row);
        Ok(session)
    }

    pub(super) fn session_holder(&self, secret: &str, now: i64) -> Option<Session> {
        let digest = sha256(secret);
        self.sessions.lock().iter().find(|row| row.sha256 == digest && now < row.expires).map(Row::session)
    }

    pub(super) fn logout(&self, secret: &str) {
        let digest = sha256(secret);
        self.sessions.lock().retain(|row| row.sha256 != digest);
    }

    /// Whether this is the name of a user who is logged in, however it is qualified.
    pub(super) fn knows(&self, typed: &str) -> bool {
        let short = |name: &str| {
            name.rsplit('\\').next().and_then(|name| name.split('@').next()).map(str::to_lowercase)
        };
        self.sessions.lock().iter().any(|row| short(&row.name) == short(typed))
    }
}

impl Row {
    fn session(&self) -> Session {
        Session { name: self.name.clone(), role: self.role, expires: Some(self.expires), cookie: None }
    }
}

/// Applies changed roles to the sessions. While the directory cannot be asked, they stay as they are.
pub(super) async fn review(front: Front) {
    let sessions = &front.state.directory_logins.sessions;
    loop {
        tokio::time::sleep(REVIEW_INTERVAL).await;
        sessions.lock().retain(|row| unix_now() < row.expires);
        let names: BTreeSet<String> = sessions.lock().iter().map(|row| row.name.clone()).collect();
        for name in names {
            let Ok(current) = administrator(&front.daemon, &name).await else { continue };
            sessions.lock().retain_mut(|row| match &current {
                _ if row.name != name => true,
                Some((user, role)) if user.uid == row.uid => {
                    row.role = *role;
                    true
                }
                _ => false,
            });
        }
    }
}
