//! Raises an alert for each share, export, bucket or mount token whose directory is gone.
//!
//! It checks the result instead of the ways to it: protocols, restores, replication and imports. It reads the first
//! owner's frontend, so it recalls nothing from clients.

use crate::MountTokenStore;
use frontend::Frontend;
use heads::TenantHeads;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use telemetry::alerts::{Held, Severity};
use tokio::sync::watch;
use tokio::time::sleep;

const PERIOD: Duration = Duration::from_secs(4);
/// The pause after each directory, since there may be thousands.
const PAUSE: Duration = Duration::from_millis(10);

/// Runs until the frontend is dropped.
#[env::boxed]
pub async fn watch_paths(
    files: Weak<Frontend>,
    tenants: watch::Receiver<Option<Arc<TenantHeads>>>,
    tokens: Arc<MountTokenStore>,
) {
    let (mut raised, mut missing) = (Held::default(), BTreeSet::<String>::new());
    let mut seen = BTreeMap::<String, types::FileId>::new();
    while files.strong_count() > 0 {
        sleep(PERIOD).await;
        let (mut roots, mut alerts, before) = (tokens.roots(), Held::default(), std::mem::take(&mut missing));
        let servers = tenants.borrow().as_ref().map(|it| it.all()).unwrap_or_default();
        for heads in servers {
            roots.extend(heads.roots().await);
        }
        let seen_before = std::mem::take(&mut seen);
        for root in roots {
            sleep(PAUSE).await;
            let Some(files) = files.upgrade() else { return };
            let was_missing = before.contains(&root.setting);
            let mut directory = seen_before.get(&root.setting).copied();
            let exists = root.exists(&*files, &mut directory).await.unwrap_or(!was_missing);
            seen.extend(directory.map(|it| (root.setting.clone(), it)));
            if exists {
                continue;
            }
            // A directory that is being replaced or restored is missing only once.
            if was_missing {
                let message = format!(
                    "{} does not work: its directory {:?} has been moved, deleted or replaced; \
                     bring the directory back, or change or remove the setting",
                    root.setting, root.path
                );
                alerts.raise("path_missing", root.setting.clone(), Severity::Warning, message);
            }
            missing.insert(root.setting);
        }
        raised.replace(alerts);
    }
}
