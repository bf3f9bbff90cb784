//! Bucket policies: parsing and evaluation.
//!
//! A new policy is refused unless all of it can be evaluated. Earlier releases stored policies with parts that cannot.
//! These still load, and fail closed: such a part matches every request in a Deny, and none in an Allow.

mod actions;
mod condition;
mod evaluation;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod json;
pub(crate) mod keys;
mod pattern;

pub(crate) use pattern::{matches, matches_within};

use condition::Condition;
use evaluation::Evaluation;
use pattern::Template;
use s3s::{S3Result, s3_error};
use serde_json::{Map, Value};

const BYTES_MAX: usize = 20 * 1024;
const STATEMENTS_MAX: usize = 1000;
const ARN_PREFIX: &str = "arn:aws:s3:::";

/// What a policy says of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Deny,
    Allow,
    Silent,
}

#[derive(Debug)]
pub(crate) struct Policy {
    statements: Vec<Statement>,
    /// Why parts of it cannot be evaluated.
    pub(crate) problems: Vec<String>,
}

/// Here and in [`Element`], `None` stands for a part that cannot be evaluated.
#[derive(Debug)]
struct Statement {
    allow: bool,
    principals: Element<String>,
    actions: Element<String>,
    resources: Element<Template>,
    conditions: Vec<Option<Condition>>,
}

/// Principal, Action or Resource, or its negation.
#[derive(Debug)]
struct Element<T> {
    patterns: Vec<Option<T>>,
    negated: bool,
}

impl<T> Element<T> {
    /// `in_doubt` is the result where it depends on a pattern that cannot be evaluated.
    fn holds(&self, in_doubt: bool, matches: impl Fn(&T) -> bool) -> bool {
        if self.patterns.iter().flatten().any(matches) {
            !self.negated
        } else if self.patterns.iter().any(Option::is_none) {
            in_doubt
        } else {
            self.negated
        }
    }
}

/// A request, as policies see it.
pub(crate) struct Asked<'a> {
    /// `s3:GetObject` and the like.
    pub(crate) action: &'a str,
    /// `arn:aws:s3:::bucket` or `arn:aws:s3:::bucket/key`.
    pub(crate) resource: &'a str,
    /// Whether a principal of a policy names the caller.
    pub(crate) named: &'a (dyn Fn(&str) -> bool + Sync),
    pub(crate) fact: keys::Lookup<'a>,
}

fn malformed(why: &str) -> s3s::S3Error {
    s3_error!(MalformedPolicy, "{}", why)
}

impl Policy {
    /// Reads a new policy of `bucket`.
    ///
    /// # Errors
    /// `MalformedPolicy` if any part of it would not be obeyed.
    pub(crate) fn parse(text: &str, bucket: &str) -> S3Result<Policy> {
        let policy = Policy::read(text, bucket, true)?;
        match policy.problems.first() {
            Some(problem) => Err(malformed(problem)),
            None if !json::has_unique_names(text) => {
                Err(malformed("The policy repeats a name within one JSON object."))
            }
            None => Ok(policy),
        }
    }

    /// Reads a stored policy, which may have [`Self::problems`].
    pub(crate) fn load(text: &str, bucket: &str) -> S3Result<Policy> {
        Policy::read(text, bucket, false)
    }

    fn read(text: &str, bucket: &str, is_new: bool) -> S3Result<Policy> {
        if text.len() > BYTES_MAX {
            return Err(malformed("The policy is over 20 KiB."));
        }
        let root: Value =
            serde_json::from_str(text).map_err(|_| malformed("Policies must be valid JSON."))?;
        let root = root.as_object().ok_or_else(|| malformed("A policy is an object."))?;
        if root.keys().any(|key| !matches!(key.as_str(), "Version" | "Id" | "Statement")) {
            return Err(malformed("Unknown field in the policy."));
        }
        let version = root.get("Version").and_then(Value::as_str);
        if root.contains_key("Version") && !matches!(version, Some("2012-10-17" | "2008-10-17")) {
            return Err(malformed("Unknown policy version."));
        }
        let statements =
            root.get("Statement").ok_or_else(|| malformed("Missing required field Statement"))?;
        let statements = statements.as_array().map_or(std::slice::from_ref(statements), Vec::as_slice);
        if statements.is_empty() || statements.len() > STATEMENTS_MAX {
            return Err(malformed("A policy has from 1 to 1000 statements."));
        }
        let mut parser =
            Parser { bucket, is_new, has_variables: version == Some("2012-10-17"), problems: Vec::new() };
        let statements = statements.iter().map(|value| parser.statement(value)).collect::<S3Result<_>>()?;
        Ok(Policy { statements, problems: parser.problems })
    }

    /// Any Deny that applies outweighs every Allow. A request that takes too many steps is denied.
    pub(crate) fn decide(&self, asked: &Asked<'_>) -> Decision {
        let (mut decision, evaluation) = (Decision::Silent, Evaluation::new(asked.fact));
        for statement in self.statements.iter().filter(|statement| statement.applies(asked, &evaluation)) {
            if !statement.allow {
                return Decision::Deny;
            }
            decision = Decision::Allow;
        }
        if evaluation.is_exhausted() { Decision::Deny } else { decision }
    }

    /// Whether it lets everybody do something.
    pub(crate) fn is_public(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.allow
                && statement.principals.holds(false, |pattern| pattern == "*")
                && !statement.conditions.iter().flatten().any(Condition::restricts)
        })
    }
}

impl Statement {
    fn applies(&self, asked: &Asked<'_>, evaluation: &Evaluation<'_>) -> bool {
        let in_doubt = !self.allow;
        let holds = |condition: &Option<Condition>| {
            condition.as_ref().map_or(in_doubt, |known| known.holds(evaluation))
        };
        self.actions.holds(in_doubt, |pattern| actions::names(pattern, asked.action))
            && self.resources.holds(in_doubt, |template| template.matches(asked.resource, evaluation))
            && self.principals.holds(in_doubt, |pattern| pattern == "*" || (asked.named)(pattern))
            && self.conditions.iter().all(holds)
    }
}

struct Parser<'a> {
    bucket: &'a str,
    is_new: bool,
    has_variables: bool,
    problems: Vec<String>,
}

impl Parser<'_> {
    fn note<T>(&mut self, parsed: Result<T, String>) -> Option<T> {
        parsed.map_err(|problem| self.problems.push(problem)).ok()
    }

    fn statement(&mut self, value: &Value) -> S3Result<Statement> {
        let fields = value.as_object().ok_or_else(|| malformed("A statement is an object."))?;
        let is_known = |name: &String| {
            matches!(name.as_str(), "Sid" | "Effect" | "Condition")
                || matches!(name.strip_prefix("Not").unwrap_or(name), "Principal" | "Action" | "Resource")
        };
        if !fields.keys().all(is_known) {
            return Err(malformed("Unknown field in a statement."));
        }
        let allow = match fields.get("Effect").and_then(Value::as_str) {
            Some("Allow") => true,
            Some("Deny") => false,
            _ => return Err(malformed("Missing required field Effect")),
        };
        let (principals, not_principal) = element(fields, "Principal", principals)?;
        let (actions, not_action) = element(fields, "Action", texts)?;
        let (resources, not_resource) = element(fields, "Resource", texts)?;
        if allow && not_principal {
            return Err(malformed("Allow with NotPrincipal is not allowed."));
        }
        // A stored statement with these mistakes can be evaluated: it matches no request.
        if self.is_new {
            check_actions(&actions)?;
            if !allow && !not_action && !not_resource {
                check_resource_kinds(&actions, &resources)?;
            }
        }
        let principals = principals.into_iter().map(|text| self.note(principal(text))).collect();
        let resources = resources.iter().map(|text| self.note(self.resource(text))).collect();
        Ok(Statement {
            allow,
            principals: Element { patterns: principals, negated: not_principal },
            actions: Element { patterns: actions.into_iter().map(Some).collect(), negated: not_action },
            resources: Element { patterns: resources, negated: not_resource },
            conditions: fields
                .get("Condition")
                .map_or(Ok(Vec::new()), |value| self.conditions(value, allow))?,
        })
    }

    fn resource(&self, text: &str) -> Result<Template, String> {
        let bucket = text.strip_prefix(ARN_PREFIX).and_then(|rest| rest.split('/').next());
        if text != "*" && !bucket.is_some_and(|pattern| matches(pattern, self.bucket)) {
            return Err(format!("Policy has invalid resource: {text}"));
        }
        Template::parse(text, self.has_variables)
    }

    fn conditions(&mut self, value: &Value, allow: bool) -> S3Result<Vec<Option<Condition>>> {
        let invalid = || malformed("Policy has an invalid condition");
        let mut conditions = Vec::new();
        for (operator, keys) in value.as_object().ok_or_else(invalid)? {
            for (key, values) in keys.as_object().ok_or_else(invalid)? {
                let parsed =
                    Condition::parse(operator, key, values, self.has_variables).and_then(|condition| {
                        if !allow && condition.never_holds() {
                            return Err(format!(
                                "Policy has a Deny that would never apply: no request here has {key}"
                            ));
                        }
                        Ok(condition)
                    });
                conditions.push(self.note(parsed));
            }
        }
        Ok(conditions)
    }
}

/// The patterns of the element `name` or of its negation, and whether it is the negation.
fn element(
    fields: &Map<String, Value>,
    name: &str,
    read: fn(&Value) -> Option<Vec<String>>,
) -> S3Result<(Vec<String>, bool)> {
    let found = match (fields.get(name), fields.get(&format!("Not{name}"))) {
        (Some(value), None) => read(value).map(|patterns| (patterns, false)),
        (None, Some(value)) => read(value).map(|patterns| (patterns, true)),
        _ => None,
    };
    let found = found.filter(|(patterns, _)| !patterns.is_empty());
    found.ok_or_else(|| malformed(&format!("Policy has a missing or invalid {name}")))
}

fn principal(text: String) -> Result<String, String> {
    // The account id in a user's ARN is not compared, so a wildcard there is obeyed.
    let name = text.split_once(":user/").map_or(text.as_str(), |(_, name)| name);
    if text != "*" && !text.starts_with("Service:") && (name.contains(['*', '?']) || name.contains("${")) {
        return Err(format!("Invalid principal in policy: {text} has a wildcard or variable"));
    }
    Ok(text)
}

fn check_actions(patterns: &[String]) -> S3Result<()> {
    let is_action = |pattern: &&String| {
        (*pattern == "*" || pattern.to_ascii_lowercase().starts_with("s3:"))
            && (actions::names_object_action(pattern) || actions::names_bucket_action(pattern))
    };
    match patterns.iter().find(|pattern| !is_action(pattern)) {
        Some(pattern) => Err(malformed(&format!("Policy has invalid action: {pattern}"))),
        None => Ok(()),
    }
}

/// Refuses, for example, a Deny of `s3:GetObject` on the bucket rather than on its objects.
fn check_resource_kinds(patterns: &[String], resources: &[String]) -> S3Result<()> {
    let has_objects = resources.iter().any(|resource| resource.contains(['/', '*']));
    let has_bucket = resources.iter().any(|resource| !resource.contains('/'));
    let applies = |pattern: &String| {
        has_objects && actions::names_object_action(pattern)
            || has_bucket && actions::names_bucket_action(pattern)
    };
    if patterns.iter().all(applies) {
        return Ok(());
    }
    Err(malformed("Action does not apply to any resource(s) in statement"))
}

/// One text or a list of them.
fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Array(all) => all.iter().map(|value| value.as_str().map(str::to_owned)).collect(),
        _ => None,
    }
}

fn principals(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) if text == "*" => Some(vec![text.clone()]),
        Value::Object(kinds) => {
            let mut found = Vec::new();
            for (kind, value) in kinds {
                match kind.as_str() {
                    "AWS" | "CanonicalUser" => found.extend(texts(value)?),
                    // Nobody here is a service of the cloud: such a principal names no one.
                    "Service" | "Federated" => {
                        found.extend(texts(value)?.into_iter().map(|text| format!("{kind}:{text}")));
                    }
                    _ => return None,
                }
            }
            Some(found)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decide(policy: &str, action: &str, key: &str, who: &'static str, facts: &[(&str, &str)]) -> Decision {
        let policy = Policy::load(policy, "b").unwrap();
        let resource =
            if key.is_empty() { "arn:aws:s3:::b".to_owned() } else { format!("arn:aws:s3:::b/{key}") };
        let fact = |name: &str| {
            facts.iter().filter(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()).collect()
        };
        let named = |principal: &str| principal == who;
        policy.decide(&Asked { action, resource: &resource, named: &named, fact: &fact })
    }

    #[test]
    fn patterns_stand_for_runs_and_single_characters() {
        for (pattern, text, fits) in [
            ("*", "", true),
            ("a*c", "abbc", true),
            ("a*c", "abcd", false),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("*a*b*", "xxaxxbxx", true),
            ("**", "x", true),
            ("", "x", false),
        ] {
            assert_eq!(matches(pattern, text), fits, "{pattern} {text}");
        }
    }

    #[test]
    fn a_refusal_counts_more_than_what_allows() {
        let policy = r#"{"Version":"2012-10-17","Statement":[
            {"Effect":"Allow","Principal":"*","Action":"s3:Get*","Resource":"arn:aws:s3:::b/*"},
            {"Effect":"Deny","Principal":{"AWS":["ann","eve"]},"Action":"s3:GetObject","Resource":["arn:aws:s3:::b/secret/*"]}]}"#;
        assert_eq!(decide(policy, "s3:GetObject", "x", "eve", &[]), Decision::Allow);
        assert_eq!(decide(policy, "s3:GetObject", "secret/x", "eve", &[]), Decision::Deny);
        assert_eq!(decide(policy, "s3:GetObject", "secret/x", "bob", &[]), Decision::Allow);
        assert_eq!(decide(policy, "s3:PutObject", "x", "bob", &[]), Decision::Silent);
        assert_eq!(decide(policy, "s3:GetObject", "", "bob", &[]), Decision::Silent);
    }

    #[test]
    fn conditions_and_negations_are_obeyed() {
        let policy = r#"{"Statement":{"Effect":"Deny","NotPrincipal":{"AWS":"eve"},"NotAction":"s3:Delete*",
            "Resource":"arn:aws:s3:::b*","Condition":{"StringLike":{"s3:prefix":["a/*","b"]},
            "IpAddress":{"aws:SourceIp":"10.0.0.0/8"}}}}"#;
        let facts = [("s3:prefix", "a/x"), ("aws:sourceip", "10.1.2.3")];
        assert_eq!(decide(policy, "s3:ListBucket", "", "ann", &facts), Decision::Deny);
        assert_eq!(decide(policy, "s3:ListBucket", "", "eve", &facts), Decision::Silent);
        assert_eq!(decide(policy, "s3:DeleteObject", "", "ann", &facts), Decision::Silent);
        assert_eq!(decide(policy, "s3:ListBucket", "", "ann", &facts[..1]), Decision::Silent);
        let other = [("s3:prefix", "c"), ("aws:sourceip", "10.1.2.3")];
        assert_eq!(decide(policy, "s3:ListBucket", "", "ann", &other), Decision::Silent);
    }

    #[test]
    fn what_would_not_be_obeyed_is_refused() {
        for text in [
            "",
            "[]",
            r#"{"Statement":[]}"#,
            r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"arn:aws:s3:::other/*"}}"#,
            r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"ec2:*","Resource":"*"}}"#,
            r#"{"Statement":{"Effect":"Maybe","Principal":"*","Action":"s3:*","Resource":"*"}}"#,
            r#"{"Statement":{"Effect":"Allow","Action":"s3:*","Resource":"*"}}"#,
            r#"{"Statement":{"Effect":"Allow","NotPrincipal":{"AWS":"a"},"Action":"s3:*","Resource":"*"}}"#,
            r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"*","Condition":{"Odd":{"a":"b"}}}}"#,
            r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"*","More":1}}"#,
        ] {
            assert!(Policy::parse(text, "b").is_err(), "{text}");
        }
    }

    #[test]
    fn a_stored_part_that_cannot_be_evaluated_denies_and_never_allows() {
        for part in [
            r#""Resource":"*","Condition":{"StringEquals":{"aws:Unheard":"x"}}"#,
            r#""Resource":"*","Condition":{"StringNotEquals":{"aws:Unheard":"x"}}"#,
            r#""Resource":"*","Condition":{"DateLessThan":{"aws:CurrentTime":"soon"}}"#,
            r#""Resource":"*","Condition":{"NotIpAddress":{"aws:SourceIp":"10.0.0.300"}}"#,
            r#""Resource":"arn:aws:s3:::b/${aws:unheard}/*""#,
            r#""NotResource":"arn:aws:s3:::b/${aws:unheard}/*""#,
        ] {
            for (effect, decision) in [("Deny", Decision::Deny), ("Allow", Decision::Silent)] {
                let text = format!(
                    r#"{{"Version":"2012-10-17","Statement":{{"Effect":"{effect}","Principal":"*","Action":"s3:GetObject",{part}}}}}"#
                );
                assert!(Policy::parse(&text, "b").is_err(), "{text}");
                assert_eq!(Policy::load(&text, "b").unwrap().problems.len(), 1, "{text}");
                assert_eq!(decide(&text, "s3:GetObject", "k", "ann", &[]), decision, "{text}");
                assert_eq!(decide(&text, "s3:PutObject", "k", "ann", &[]), Decision::Silent, "{text}");
            }
        }
    }

    #[test]
    fn the_value_of_a_variable_is_no_wildcard() {
        let policy = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*",
            "Resource":"arn:aws:s3:::b/${aws:UserAgent, 'guest'}/*"}}"#;
        let read = |key, facts| decide(policy, "s3:GetObject", key, "ann", facts);
        assert_eq!(read("ann/x", &[("aws:useragent", "ann")]), Decision::Allow);
        assert_eq!(read("ann/x", &[("aws:useragent", "*")]), Decision::Silent);
        assert_eq!(read("guest/x", &[]), Decision::Allow);
    }

    #[test]
    fn whether_everybody_may_something_is_seen() {
        let of = |condition: &str| {
            let text = format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"*"{condition}}}}}"#
            );
            Policy::parse(&text, "b").unwrap().is_public()
        };
        assert!(of("") && of(r#","Condition":{"StringEquals":{"s3:prefix":"a"}}"#));
        assert!(!of(r#","Condition":{"IpAddress":{"aws:SourceIp":"10.0.0.0/8"}}"#));
        assert!(!of(r#","Condition":{"StringLike":{"aws:PrincipalArn":"arn:aws:iam::ann:root"}}"#));
        for condition in [
            r#"{"IpAddress":{"aws:SourceIp":["0.0.0.0/1","128.0.0.0/1"]}}"#,
            r#"{"IpAddress":{"aws:SourceIp":"2000::/16"}}"#,
            r#"{"StringLike":{"aws:SourceIp":"*.*"}}"#,
            r#"{"ArnLike":{"aws:PrincipalArn":"arn:aws:iam::*"}}"#,
            r#"{"Null":{"aws:userid":"false"}}"#,
            r#"{"ForAnyValue:StringNotEquals":{"aws:userid":"eve"}}"#,
        ] {
            assert!(of(&format!(r#","Condition":{condition}"#)), "{condition}");
        }
    }

    #[test]
    fn a_request_that_takes_too_long_to_evaluate_is_denied() {
        // The last pattern matches, but only after the others have each taken the square of the header's length.
        let decide = |effect: &str, slow_patterns: usize, header_bytes: usize| {
            let patterns = r#""*${aws:referer}b*","#.repeat(slow_patterns);
            let policy = format!(
                r#"{{"Version":"2012-10-17","Statement":{{"Effect":"{effect}","Principal":"*","Action":"s3:*",
                "Resource":"*","Condition":{{"StringLike":{{"aws:useragent":[{patterns}"*"]}}}}}}}}"#
            );
            let header = "a".repeat(header_bytes);
            let facts = [("aws:referer", &header[header_bytes / 2..]), ("aws:useragent", &header)];
            decide(&policy, "s3:GetObject", "k", "ann", &facts)
        };
        assert_eq!(decide("Allow", 900, 100), Decision::Allow);
        assert_eq!(decide("Allow", 1, 16_000), Decision::Deny);
        assert_eq!(decide("Deny", 900, 40_000), Decision::Deny);
    }

    #[test]
    fn the_expansion_of_variables_is_bounded() {
        let template = Template::parse(&"${aws:referer}".repeat(1000), true).unwrap();
        assert_eq!(
            template.text(&Evaluation::new(&|_| vec!["x".repeat(10)])).map(|text| text.len()),
            Some(10_000)
        );
        assert!(template.text(&Evaluation::new(&|_| vec!["x".repeat(10_000)])).is_none());
    }
}
