//! The tables of settings that one tenant's protocol servers obey.

use crate::audit::AuditStore;
use config::Config;
use control::documents::Documents;
use env::Random;
use settings::buckets::BucketStore;
use settings::exports::Loaded;
use settings::kerberos_store::KerberosStore;
use settings::s3_keys::S3Keys;
use settings::shares::ShareStore;
use settings::users::UserStore;
use std::error::Error;
use std::sync::Arc;

/// The tables, before the servers start.
pub struct Settings {
    pub(super) audits: AuditStore,
    pub(super) exports: Loaded,
    pub(super) kerberos: KerberosStore,
    pub(super) keys: Arc<S3Keys>,
    pub(super) users: Arc<UserStore>,
    pub(super) shares: Arc<ShareStore>,
    pub(super) buckets: BucketStore,
}

impl Settings {
    /// From the node's documents.
    pub fn replicated(
        config: &Config,
        documents: Arc<dyn Documents>,
        cluster: [u8; 16],
        random: Arc<dyn Random>,
    ) -> Result<Self, Box<dyn Error>> {
        let keys = Arc::new(S3Keys::replicated(documents.clone(), cluster, random)?);
        let users = Arc::new(UserStore::replicated(documents.clone())?);
        let shares = Arc::new(ShareStore::replicated(documents.clone())?);
        let buckets = BucketStore::replicated(documents.clone())?;
        Ok(Settings {
            audits: AuditStore::replicated(documents.clone())?,
            kerberos: KerberosStore::replicated(documents.clone(), users.table.clone())?,
            exports: Loaded::replicated(documents, config.exports.clone())?,
            keys,
            users,
            shares,
            buckets,
        })
    }
}
