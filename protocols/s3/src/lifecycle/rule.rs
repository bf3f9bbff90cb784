//! A lifecycle rule: validated, and reduced to what a pass needs.

use crate::object::{Object, seconds};
use crate::tags::Tags;
use s3s::dto::{ExpirationStatus, LifecycleRule};
use s3s::{S3Result, s3_error};

/// The most noncurrent versions that a rule can retain, as on AWS.
const RETAINED_MAX: i32 = 100;

pub(crate) struct Rule {
    pub(super) is_enabled: bool,
    pub(super) prefix: Vec<u8>,
    tags: Tags,
    larger_than: Option<u64>,
    smaller_than: Option<u64>,
    pub(super) days: Option<i64>,
    /// Seconds since 1970.
    pub(super) date: Option<i64>,
    /// Removes a delete marker that has no version behind it.
    pub(super) expired_markers: bool,
    pub(super) noncurrent_days: Option<i64>,
    /// This many of the newest noncurrent versions stay, however old they are.
    pub(super) retained_versions: usize,
    pub(super) upload_days: Option<i64>,
}

fn positive(days: Option<i32>, name: &str) -> S3Result<i64> {
    let days = days.filter(|days| *days > 0).map(i64::from);
    days.ok_or_else(|| s3_error!(InvalidArgument, "'{}' must be a positive integer", name))
}

impl Rule {
    /// Fails for a rule that AWS refuses or that cannot be obeyed.
    pub(crate) fn parse(rule: &LifecycleRule) -> S3Result<Rule> {
        let mut parsed = Rule::with_filter(rule)?;
        let transitions = rule.transitions.as_deref().unwrap_or_default();
        let expiry = rule.expiration.iter().filter_map(|expiration| expiration.date.as_ref());
        let mut dates = transitions.iter().filter_map(|transition| transition.date.as_ref()).chain(expiry);
        if dates.any(|date| seconds(date) % 86_400 != 0) {
            return Err(s3_error!(InvalidArgument, "'Date' must be at midnight GMT"));
        }
        if !transitions.is_empty()
            || rule.noncurrent_version_transitions.as_ref().is_some_and(|all| !all.is_empty())
        {
            return Err(s3_error!(NotImplemented, "There are no other storage classes to move objects to."));
        }
        if let Some(expiration) = &rule.expiration {
            match (expiration.days, &expiration.date, expiration.expired_object_delete_marker) {
                (days @ Some(_), None, None) => parsed.days = Some(positive(days, "Days")?),
                (None, Some(date), None) => parsed.date = Some(seconds(date)),
                (None, None, Some(markers)) => parsed.expired_markers = markers,
                _ => {
                    return Err(s3_error!(
                        MalformedXML,
                        "Expiration takes one of Days, Date and ExpiredObjectDeleteMarker."
                    ));
                }
            }
        }
        if let Some(noncurrent) = &rule.noncurrent_version_expiration {
            parsed.noncurrent_days = Some(positive(noncurrent.noncurrent_days, "NoncurrentDays")?);
            parsed.retained_versions = match noncurrent.newer_noncurrent_versions {
                None => 0,
                Some(count @ 1..=RETAINED_MAX) => count.unsigned_abs() as usize,
                Some(_) => {
                    return Err(s3_error!(
                        InvalidArgument,
                        "'NewerNoncurrentVersions' must be from 1 to 100"
                    ));
                }
            };
        }
        if let Some(abort) = &rule.abort_incomplete_multipart_upload {
            parsed.upload_days = Some(positive(abort.days_after_initiation, "DaysAfterInitiation")?);
        }
        if rule.expiration.is_none() && parsed.noncurrent_days.is_none() && parsed.upload_days.is_none() {
            return Err(s3_error!(InvalidRequest, "At least one action needs to be specified in a rule"));
        }
        let has_size = parsed.larger_than.is_some() || parsed.smaller_than.is_some();
        if parsed.upload_days.is_some() && (has_size || !parsed.tags.is_empty()) {
            return Err(s3_error!(
                InvalidRequest,
                "AbortIncompleteMultipartUpload cannot be specified with tags or sizes."
            ));
        }
        if parsed.expired_markers && !parsed.tags.is_empty() {
            return Err(s3_error!(
                InvalidRequest,
                "ExpiredObjectDeleteMarker cannot be specified with tags."
            ));
        }
        Ok(parsed)
    }

    /// The rule's status and filter, without any action.
    fn with_filter(rule: &LifecycleRule) -> S3Result<Rule> {
        let is_enabled = match rule.status.as_str() {
            ExpirationStatus::ENABLED => true,
            ExpirationStatus::DISABLED => false,
            _ => return Err(s3_error!(MalformedXML, "The Status of a rule is Enabled or Disabled.")),
        };
        let filter = rule.filter.clone().unwrap_or_default();
        // Some clients send an empty prefix next to the filter that they mean.
        let named = |prefix: Option<String>| prefix.filter(|prefix| !prefix.is_empty());
        let prefixes = [named(rule.prefix.clone()), named(filter.prefix)];
        let sizes = [filter.object_size_greater_than, filter.object_size_less_than];
        let others = usize::from(filter.and.is_some()) + usize::from(filter.tag.is_some());
        if prefixes.iter().flatten().count() + sizes.iter().flatten().count() + others > 1 {
            return Err(s3_error!(
                MalformedXML,
                "A rule has one prefix, tag or size; combine several with And."
            ));
        }
        let and = filter.and.unwrap_or_default();
        let prefix = prefixes.into_iter().flatten().next().or(and.prefix).unwrap_or_default();
        let prefix = crate::key::bytes_of(&prefix)
            .ok_or_else(|| s3_error!(InvalidArgument, "No key has this prefix."))?;
        let size = |size: Option<i64>| {
            let size = size.map(u64::try_from).transpose();
            size.map_err(|_| s3_error!(InvalidArgument, "An object size in a filter cannot be negative."))
        };
        let larger_than = size(and.object_size_greater_than.or(sizes[0]))?;
        let smaller_than = size(and.object_size_less_than.or(sizes[1]))?;
        if smaller_than.is_some_and(|limit| limit <= larger_than.unwrap_or(0)) {
            return Err(s3_error!(
                InvalidArgument,
                "ObjectSizeLessThan must exceed 0 and ObjectSizeGreaterThan."
            ));
        }
        let tag_set = and.tags.unwrap_or_default().into_iter().chain(filter.tag).collect();
        Ok(Rule {
            is_enabled,
            prefix,
            tags: crate::tags::from_dto(&s3s::dto::Tagging { tag_set }, crate::tags::OBJECT_TAGS_MAX)?,
            larger_than,
            smaller_than,
            days: None,
            date: None,
            expired_markers: false,
            noncurrent_days: None,
            retained_versions: 0,
            upload_days: None,
        })
    }

    /// Whether the rule's filter names this object.
    pub(super) fn selects(&self, key: &[u8], object: &Object) -> bool {
        key.starts_with(&self.prefix)
            && self.larger_than.is_none_or(|limit| object.size() > limit)
            && self.smaller_than.is_none_or(|limit| object.size() < limit)
            && (self.tags.is_empty() || {
                let tags = object.tags();
                self.tags.iter().all(|tag| tags.contains(tag))
            })
    }
}
