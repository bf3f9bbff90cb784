//! Alerts that any part of the daemon can raise. The daemon's monitor lists, logs and sends them.
//!
//! ```
//! use telemetry::alerts::{self, Severity};
//! alerts::raise("snapshot_failed", "filesystem home", Severity::Warning, "no space for the daily snapshot");
//! alerts::clear("snapshot_failed", "filesystem home");
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

/// Further alerts are dropped.
const ALERTS_MAX: usize = 1000;

static RAISED: Mutex<BTreeMap<(&'static str, String), Raised>> = Mutex::new(BTreeMap::new());

/// How urgent an alert is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    /// It needs attention soon.
    Warning,
    /// Data or service is lost, or the next failure will lose it.
    Critical,
}

/// An alert of this process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Raised {
    /// For programs, in snake case.
    pub kind: &'static str,
    /// What it is about.
    pub subject: String,
    /// How urgent it is.
    pub severity: Severity,
    /// What is wrong, and what to do. It must hold no secret.
    pub message: String,
}

/// Raises an alert, or updates the one of this kind and subject. It lasts until [`clear`] or the end of the process.
pub fn raise(kind: &'static str, subject: &str, severity: Severity, message: impl Into<String>) {
    let mut raised = RAISED.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (kind, subject.to_owned());
    if raised.len() < ALERTS_MAX || raised.contains_key(&key) {
        raised.insert(key, Raised { kind, subject: subject.to_owned(), severity, message: message.into() });
    }
}

/// Clears an alert, if it is raised.
pub fn clear(kind: &'static str, subject: &str) {
    RAISED.lock().unwrap_or_else(PoisonError::into_inner).remove(&(kind, subject.to_owned()));
}

/// All alerts that are raised.
#[must_use]
pub fn raised() -> Vec<Raised> {
    RAISED.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
}

/// The alerts that one check has raised. They end when this is dropped, so also with the task that checks.
#[derive(Default)]
pub struct Held(BTreeSet<(&'static str, String)>);

impl Held {
    /// Raises an alert, and holds it.
    pub fn raise(&mut self, kind: &'static str, subject: String, severity: Severity, message: String) {
        raise(kind, &subject, severity, message);
        self.0.insert((kind, subject));
    }

    /// Takes over the alerts of the next check, and ends those that it lacks.
    pub fn replace(&mut self, next: Held) {
        self.0.retain(|alert| !next.0.contains(alert));
        *self = next;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.iter().for_each(|(kind, subject)| clear(kind, subject));
    }
}
