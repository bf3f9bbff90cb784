//! The parser and the evaluation of bucket policies, for a fuzzer.

use super::{Asked, Decision, Policy};

const BUCKET: &str = "b";

/// Reads `bytes` as a policy, a NUL, and lines. The first line is an object's key. The others are the values of
/// every condition key in a request for that object.
pub fn decode(bytes: &[u8]) {
    decide(&String::from_utf8_lossy(bytes));
}

fn decide(input: &str) -> Option<Decision> {
    let (text, request) = input.split_once('\0').unwrap_or((input, ""));
    let is_accepted = Policy::parse(text, BUCKET).is_ok();
    let stored = Policy::load(text, BUCKET).ok();
    assert!(
        !is_accepted || stored.as_ref().is_some_and(|it| it.problems.is_empty()),
        "accepted, but does not load"
    );
    let policy = stored?;
    policy.is_public();
    let mut lines = request.lines();
    let resource = format!("arn:aws:s3:::{BUCKET}/{}", lines.next().unwrap_or_default());
    let fact = |_: &str| lines.clone().map(str::to_owned).collect();
    Some(policy.decide(&Asked {
        action: "s3:GetObject",
        resource: &resource,
        named: &|name| name == "ann",
        fact: &fact,
    }))
}

/// Valid inputs.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let allow = |condition: &str, value: &str| {
        let statement = r#""Effect":"Allow","Principal":{"AWS":["ann"]},"Action":["s3:Get*"],"Resource":"arn:aws:s3:::b/?/*""#;
        let policy =
            format!(r#"{{"Version":"2012-10-17","Statement":[{{{statement},"Condition":{condition}}}]}}"#);
        (format!("{policy}\0a/key\n{value}"), Decision::Allow)
    };
    let deny = r#"{"Id":"i","Statement":{"Sid":"s","Effect":"Deny","NotPrincipal":{"Service":"x"},"NotAction":"s3:PutObject","NotResource":"arn:aws:s3:::b"}}"#;
    let seeds = [
        allow(r#"{"StringLike":{"s3:prefix":["${aws:username, 'guest'}*","${*}"]}}"#, "ann"),
        allow(r#"{"ForAllValues:StringEqualsIgnoreCase":{"s3:RequestObjectTagKeys":["A","B"]}}"#, "a\nb"),
        allow(r#"{"IpAddress":{"aws:SourceIp":["10.0.0.0/8","2001:db8::/32"]}}"#, "10.1.2.3"),
        allow(
            r#"{"DateLessThan":{"aws:CurrentTime":"2030-01-01T00:00:00Z"}}"#,
            "Sun, 6 Nov 1994 08:49:37 +0100",
        ),
        allow(r#"{"NumericLessThanEqualsIfExists":{"s3:max-keys":10}}"#, "7"),
        allow(r#"{"Bool":{"aws:SecureTransport":true},"Null":{"aws:referer":"false"}}"#, "true"),
        (deny.to_owned(), Decision::Deny),
    ];
    assert!(seeds.iter().all(|(input, decision)| decide(input) == Some(*decision)));
    seeds.into_iter().map(|(input, _)| input.into_bytes()).collect()
}
