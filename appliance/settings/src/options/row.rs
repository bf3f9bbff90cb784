//! The one row of the table of settings. Format: docs/formats/settings.md.

use admin::{Password, TlsService};
use config::setting::CONSOLE_LISTEN;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The longest time to confirm a change.
pub const TRIAL_SECONDS_MAX: u32 = 3600;

/// An uploaded certificate.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Certificate {
    /// The certificate and its intermediates, in PEM. It may hold the key too, and so is in no report.
    pub chain: Password,
    /// Its key, in PEM.
    pub private_key: Password,
}

/// What administrators have set.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Values {
    /// The text of each option, by its name.
    pub options: BTreeMap<String, String>,
    /// The uploaded certificates.
    pub certificates: BTreeMap<TlsService, Certificate>,
}

/// Values that apply until a deadline, unless they are confirmed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trial {
    /// Seconds since 1970, by the cluster's clock.
    pub until: i64,
    /// All values, not only the changed ones.
    pub values: Values,
}

impl Trial {
    /// Whether it applies at `now`. A deadline that only a clock that was ahead can have set counts as passed.
    pub fn is_running(&self, now: i64) -> bool {
        now < self.until && !env::steady::is_future(self.until.saturating_sub(TRIAL_SECONDS_MAX.into()), now)
    }
}

/// The settings. Each node ends a trial by its clock alone, so that works after a restart and without a majority.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Row {
    /// What applies outside a trial.
    pub kept: Values,
    /// A change of the console's address or certificate.
    pub trial: Option<Trial>,
}

impl Row {
    /// The trial, unless it has ended by `now`.
    pub fn trial_at(&self, now: i64) -> Option<&Trial> {
        self.trial.as_ref().filter(|trial| trial.is_running(now))
    }

    /// The values that apply at `now`.
    pub fn values_at(&self, now: i64) -> &Values {
        self.trial_at(now).map_or(&self.kept, |trial| &trial.values)
    }

    /// The row after a change to `values`. What concerns the console is on trial `until` then.
    #[must_use]
    pub fn changed_to(&self, values: Values, until: i64) -> Row {
        let mut kept = values.clone();
        copy_entry(&self.kept.options, &mut kept.options, CONSOLE_LISTEN.to_owned());
        copy_entry(&self.kept.certificates, &mut kept.certificates, TlsService::Admin);
        Row { trial: (kept != values).then_some(Trial { until, values }), kept }
    }
}

fn copy_entry<K: Ord, V: Clone>(from: &BTreeMap<K, V>, to: &mut BTreeMap<K, V>, key: K) {
    match from.get(&key) {
        Some(value) => to.insert(key, value.clone()),
        None => to.remove(&key),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_frozen() {
        let options = [("s3.region".to_owned(), "eu".to_owned())].into();
        let certificate = Certificate { chain: Password("C".into()), private_key: Password("K".into()) };
        let values = Values { options, certificates: [(TlsService::Admin, certificate)].into() };
        let rows = vec![Row::default().changed_to(values, 7)];
        let frozen = concat!(
            r#"[{"kept":{"options":{"s3.region":"eu"},"certificates":{}},"trial":{"until":7,"values":"#,
            r#"{"options":{"s3.region":"eu"},"certificates":{"admin":{"chain":"C","private_key":"K"}}}}}]"#
        );
        assert_eq!(serde_json::to_string(&rows).unwrap(), frozen);
        assert_eq!(serde_json::from_str::<Vec<Row>>(frozen).unwrap(), rows);
    }
}
