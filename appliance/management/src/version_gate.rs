//! Refuses settings that an older release could not read, until the cluster's version rules that release out.

use admin::{Control, ControlCall, ControlError, ErrorKind};

/// The feature, if `call` stores something of cluster version 3.
fn new_feature(call: &ControlCall) -> Option<&'static str> {
    match call {
        ControlCall::kerberos_import { .. }
        | ControlCall::kerberos_map { .. }
        | ControlCall::kerberos_set { .. } => Some("Kerberos"),
        ControlCall::directory_join { .. } => Some("a directory"),
        ControlCall::bucket_set { request } if request.snapshot.as_ref().is_some_and(|it| !it.is_empty()) => {
            Some("a bucket of a snapshot")
        }
        ControlCall::export_set { export } => export
            .security
            .iter()
            .flatten()
            .any(|flavor| !flavor.eq_ignore_ascii_case("sys"))
            .then_some("Kerberos"),
        _ => None,
    }
}

/// `daemon` is asked for the cluster's version only if it matters.
pub(super) async fn check(daemon: &dyn Control, call: &ControlCall) -> Result<(), ControlError> {
    if matches!(call, ControlCall::directory_policy_set { .. } | ControlCall::directory_trust_add { .. })
        && daemon.upgrade_status().await?.version < namespace::VERSION_7
    {
        let why = "a directory's policy needs cluster version 7: run `plexus upgrade finish` first";
        return Err(ControlError::new(ErrorKind::Conflict, why));
    }
    if matches!(call, ControlCall::directory_sizes { .. })
        && daemon.upgrade_status().await?.version < namespace::VERSION_12
    {
        let why = "the sizes of directories need cluster version 12: run `plexus upgrade finish` first";
        return Err(ControlError::new(ErrorKind::Conflict, why));
    }
    match new_feature(call) {
        Some(feature) if daemon.upgrade_status().await?.version < namespace::VERSION_3 => {
            Err(ControlError::new(
                ErrorKind::Conflict,
                format!("{feature} needs cluster version 3: run `plexus upgrade finish` first"),
            ))
        }
        _ => Ok(()),
    }
}
