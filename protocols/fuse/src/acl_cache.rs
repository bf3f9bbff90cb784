//! Limits the kernel's cached ACLs to the lease on their inode's attributes.
//!
//! The kernel caches an ACL, or its absence, without a TTL. A permission check refreshes it with the attributes, but
//! getxattr(2) does not.

use crate::trusted::{TAKEN, Trusted};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use types::FileId;

pub(crate) struct AclCache {
    trusted: Arc<Trusted>,
    /// The inodes for which a task waits for the end of the lease.
    timed: Mutex<HashSet<FileId>>,
    /// Makes the kernel drop an inode's attributes and ACLs, without waiting.
    invalidate: Box<dyn Fn(FileId) + Send + Sync>,
}

impl AclCache {
    pub(crate) fn new(trusted: Arc<Trusted>, invalidate: Box<dyn Fn(FileId) + Send + Sync>) -> AclCache {
        AclCache { trusted, timed: Mutex::default(), invalidate }
    }

    /// Call before a reply with an ACL.
    pub(crate) fn limit(self: Arc<Self>, file: FileId) {
        if self.trusted.lease_end(file).is_none() {
            // After an invalidation during its request, the kernel uses the ACL once and does not cache it.
            return (self.invalidate)(file);
        }
        if !self.timed.lock().insert(file) {
            return;
        }
        env::spawn(async move {
            while let Some(end) = self.trusted.lease_end(file) {
                tokio::time::sleep_until((end + TAKEN).into()).await;
            }
            self.timed.lock().remove(&file);
            (self.invalidate)(file);
        });
    }
}
