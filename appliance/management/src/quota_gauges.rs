//! The metrics of quotas. Reference: docs/reference/metrics.md.

use admin::{AllQuotas, QuotaKind, QuotaReport, QuotaState};
use telemetry::Scrape;

pub(super) fn add(scrape: &Scrape, all: &AllQuotas) {
    scrape.add("plexus_quota_refusals_total", "Requests that quotas have refused.", &[], all.refused as f64);
    all.tenants.quotas.iter().for_each(|quota| of_quota(scrape, "", quota));
    for filesystem in &all.filesystems {
        filesystem.quotas.iter().for_each(|quota| of_quota(scrape, &filesystem.name, quota));
    }
}

fn of_quota(scrape: &Scrape, filesystem: &str, quota: &QuotaReport) {
    let QuotaReport { kind, name, bytes, files, state, .. } = quota;
    let kind = match kind {
        QuotaKind::Tenant => "tenant",
        QuotaKind::Filesystem => "filesystem",
        QuotaKind::Directory => "directory",
        QuotaKind::User => "user",
        QuotaKind::Group => "group",
    };
    let labels = [("filesystem", filesystem), ("kind", kind), ("name", name.as_str())];
    for (name, help, value) in [
        ("plexus_quota_used_bytes", "Logical bytes that count for a quota.", Some(bytes.used)),
        ("plexus_quota_hard_limit_bytes", "The hard limit on bytes.", bytes.hard),
        ("plexus_quota_soft_limit_bytes", "The soft limit on bytes.", bytes.soft),
        ("plexus_quota_used_files", "Files and directories that count for a quota.", Some(files.used)),
        ("plexus_quota_hard_limit_files", "The hard limit on files.", files.hard),
        ("plexus_quota_soft_limit_files", "The soft limit on files.", files.soft),
        ("plexus_quota_full", "1 while a quota is used up.", Some((*state == QuotaState::Full).into())),
    ] {
        value.into_iter().for_each(|value| scrape.add(name, help, &labels, value as f64));
    }
}
