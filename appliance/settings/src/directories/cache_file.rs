//! Keeps a node's cache of the directory in a file, for a restart during an outage.
//! Format: docs/formats/directory-cache.md.

use super::DirectoryStore;
use crate::table_file;
use crypto::cluster_key;
use directory::{SavedCache, Service};
use std::error::Error;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const NAME: &str = "directory-cache";
const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 65 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Unchanged answers are written this often, for their ages.
const REWRITE_INTERVAL: Duration = Duration::from_secs(600);
/// After a write the task rests ten times as long as it took, but at most this long.
const REST_MAX: Duration = Duration::from_secs(10);

fn read(path: &Path) -> Result<SavedCache, Box<dyn Error>> {
    let mut stored = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut stored)?;
    let text = String::from_utf8(cluster_key::open_file(stored).ok_or("it cannot be decrypted")?)?;
    let rows = table_file::decode_up_to::<SavedCache>(NAME, VERSION, &text);
    Ok(rows.ok().and_then(|mut rows| rows.pop()).ok_or("it is damaged, or of a newer release")?)
}

fn write(path: &Path, service: &Service) -> Result<(), Box<dyn Error>> {
    let text = table_file::encode_as(NAME, VERSION, &[service.save_cache()])?;
    Ok(env::durable::replace_secret(path, &cluster_key::seal_file(text.into_bytes()))?)
}

/// An outdated file could bring back a user who has been disabled, so none is better.
fn write_or_remove(path: &Path, service: Option<Service>) {
    match service.map(|service| write(path, &service)) {
        Some(Ok(())) => return,
        Some(Err(error)) => tracing::warn!("cannot write {}: {error}", path.display()),
        None => {}
    }
    if path.exists() {
        drop(std::fs::remove_file(path));
    }
}

impl DirectoryStore {
    /// Loads the cache from the tenant's directory on this node, and keeps it there until the store is dropped.
    pub fn keep_cache_in(&self, data: &Path) {
        let (path, running) = (data.join(NAME), Arc::downgrade(&self.running));
        if let Some(service) = self.service().ok().filter(|_| path.exists()) {
            match read(&path) {
                Ok(saved) => service.restore_cache(saved),
                Err(error) => tracing::warn!("{} is ignored: {error}", path.display()),
            }
        }
        env::spawn(async move {
            let (mut written, mut may_exist) = (Instant::now(), true);
            loop {
                env::ticks::tick(CHECK_INTERVAL).await;
                let current =
                    running.upgrade().map(|it| it.lock().as_ref().map(|keeper| keeper.service.clone()));
                let Some(service) = current else { return };
                let is_old = written.elapsed() >= REWRITE_INTERVAL;
                if service.as_ref().map_or(may_exist, |service| service.take_cache_changed() || is_old) {
                    (written, may_exist) = (Instant::now(), service.is_some());
                    let path = path.clone();
                    drop(tokio::task::spawn_blocking(move || write_or_remove(&path, service)).await);
                    tokio::time::sleep(REST_MAX.min(written.elapsed() * 10)).await;
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_and_the_policy_are_frozen() {
        let row = concat!(
            r#"{"scope":{"domain":"corp.test","sid":{"authority":5,"parts":[21,1,2,3]},"base":"dc=corp","servers":[],"#,
            r#""referrals":false,"mapping":"sssd","policy":{"trusts":[{"name":"other.test","short_name":"OTHER","domain_sid":[4,5,6],"#,
            r#""mapping":"sssd","same_forest":false,"enabled":true}],"sid_history":true,"lowest_gid":500}},"#,
            r#""users":[{"key":{"Name":"ann"},"asked":9,"record":{"name":"Ann","uid":5001,"gid":513,"groups":[513],"#,
            r#""sid":null,"enabled":true,"dn":"uid=ann","unique_id":"7f"}},"#,
            r#"{"key":{"Sid":{"authority":5,"parts":[7]}},"asked":9,"record":null}],"#,
            r#""groups":[{"key":{"Id":513},"asked":9,"record":{"name":"all","gid":513,"sid":null}}],"#,
            r#""tokens":[{"key":[{"authority":5,"parts":[7]},[]],"asked":9,"record":{"stated":0,"gids":[513]}}]}"#,
        );
        assert_eq!(serde_json::to_string(&serde_json::from_str::<SavedCache>(row).unwrap()).unwrap(), row);
    }
}
