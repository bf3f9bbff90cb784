//! Whether a request is allowed: by the bucket's policy, by who owns what, by ACLs, and by what is kept from the
//! public. What is allowed then still meets the access decision of the file system, as whoever acts in the bucket.

use crate::account::{Account, Accounts};
use crate::acl::{self, Of, Permission};
use crate::bucket::Bucket;
use crate::error::access_denied;
use crate::head::Caller;
use crate::object::Object;
use crate::policy::{Asked, Decision, Policy, keys};
use crate::public_access::PublicAccess;
use crate::records::of_bucket;
use crate::request::Context;
use http::HeaderMap;
use s3s::S3Result;

/// What a request says beside its action.
pub(crate) struct Facts<'a> {
    pub(crate) headers: &'a HeaderMap,
    pub(crate) context: &'a Context,
    /// Tags that the object is to have.
    pub(crate) tags: &'a [(String, String)],
    /// What is listed, where the request does not say so itself.
    pub(crate) prefix: Option<&'a str>,
    /// The version that the action is on.
    pub(crate) version: Option<&'a str>,
}

/// An action and what it is done to.
pub(crate) struct Act<'a> {
    /// As policies name it.
    pub(crate) action: &'static str,
    /// The key; `None` for what is done to the bucket.
    pub(crate) key: Option<&'a str>,
    /// The object that stands there.
    pub(crate) object: Option<&'a Object>,
    /// The permission of an ACL that allows it: of the object's where `of_object`, else of the bucket's.
    pub(crate) permission: Option<Permission>,
    pub(crate) of_object: bool,
}

impl Act<'_> {
    /// Something that is done to the bucket.
    pub(crate) fn bucket(action: &'static str, permission: Option<Permission>) -> Act<'static> {
        Act { action, key: None, object: None, permission, of_object: false }
    }
}

impl Bucket {
    /// Lets the request pass, or not.
    ///
    /// # Errors
    /// `AccessDenied`.
    pub(crate) fn permit(&self, caller: &Caller, facts: &Facts<'_>, act: &Act<'_>) -> S3Result<()> {
        let caller = caller.as_deref();
        let expected = facts.headers.get("x-amz-expected-bucket-owner");
        if expected.is_some_and(|expected| expected.as_bytes() != self.record.owner.as_bytes()) {
            return Err(access_denied());
        }
        let owner = self.is_owned_by(caller);
        let public = PublicAccess::of(self);
        match self.policy_says(caller, facts, act) {
            // Else nobody could ever put it right.
            Decision::Deny if owner && is_of_policy(act.action) => {}
            Decision::Deny => return Err(access_denied()),
            Decision::Allow => return Ok(()),
            Decision::Silent => {}
        }
        if let Some(permission) = act.permission
            && acl::counts(&self.record)
        {
            let allowed = if act.of_object {
                self.object_grants(caller, act, permission, !public.ignore_acls)
            } else {
                self.acl().grants(caller, permission, !public.ignore_acls)
            };
            if allowed {
                return Ok(());
            }
            // The owner of the bucket does not own what others put into it.
            let strangers =
                act.of_object && act.object.is_some_and(|object| object.owner_id(self) != self.record.owner);
            return if owner && !strangers { Ok(()) } else { Err(access_denied()) };
        }
        if owner { Ok(()) } else { Err(access_denied()) }
    }

    /// Fails only if the policy denies the action explicitly.
    pub(crate) fn permit_unless_denied(
        &self,
        caller: &Caller,
        facts: &Facts<'_>,
        act: &Act<'_>,
    ) -> S3Result<()> {
        match self.policy_says(caller.as_deref(), facts, act) {
            Decision::Deny => Err(access_denied()),
            Decision::Allow | Decision::Silent => Ok(()),
        }
    }

    /// Whether a condition of the policy may look at the tags of the object that a write replaces or deletes.
    pub(crate) fn policy_reads_object_tags(&self) -> bool {
        self.text(of_bucket::POLICY).is_some_and(|text| {
            text.to_ascii_lowercase().contains("existingobjecttag") || text.contains("\\u")
        })
    }

    fn object_grants(
        &self,
        caller: Option<&Account>,
        act: &Act<'_>,
        permission: Permission,
        public: bool,
    ) -> bool {
        let Some(object) = act.object else {
            // Who may list hears that it is not there.
            return true;
        };
        let owner = object.owner_id(self);
        if caller.is_some_and(|caller| caller.canonical_id == owner) {
            return true;
        }
        // No grant allows changing another account's object lock.
        !matches!(act.action, "s3:PutObjectRetention" | "s3:PutObjectLegalHold")
            && object.acl(self, Of { id: owner, name: "" }).grants(caller, permission, public)
    }

    fn policy_says(&self, caller: Option<&Account>, facts: &Facts<'_>, act: &Act<'_>) -> Decision {
        let Some(text) = self.text(of_bucket::POLICY) else { return Decision::Silent };
        let Ok(policy) = Policy::load(text, &self.name) else {
            self.warn("unreadable policy", "bucket policy denies every request; put a corrected one");
            return Decision::Deny;
        };
        for problem in &policy.problems {
            self.warn(
                problem,
                "part of a bucket policy cannot be evaluated: it matches in a Deny, never in an Allow",
            );
        }
        let resource = match act.key {
            Some(key) => format!("arn:aws:s3:::{}/{key}", self.name),
            None => format!("arn:aws:s3:::{}", self.name),
        };
        let named = |principal: &str| caller.is_some_and(|caller| Accounts::is_named(caller, principal));
        let fact = |key: &str| keys::values(key, self, caller, facts, act.object);
        let decision =
            policy.decide(&Asked { action: act.action, resource: &resource, named: &named, fact: &fact });
        let shut = PublicAccess::of(self).restrict && policy.is_public() && !self.is_owned_by(caller);
        if shut && decision == Decision::Allow { Decision::Silent } else { decision }
    }
}

fn is_of_policy(action: &str) -> bool {
    matches!(action, "s3:GetBucketPolicy" | "s3:PutBucketPolicy" | "s3:DeleteBucketPolicy")
}
