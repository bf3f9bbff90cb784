//! The conditions of policy statements.

use super::evaluation::Evaluation;
use super::keys;
use super::pattern::Template;
use crate::dates;
use serde_json::Value;
use serve::ClientRule;
use std::cmp::Ordering;
use std::net::IpAddr;

/// One operator on one key.
#[derive(Debug)]
pub(super) struct Condition {
    operator: Operator,
    negated: bool,
    /// Holds if the request lacks the key.
    if_exists: bool,
    quantifier: Option<Quantifier>,
    key: String,
    values: Vec<Template>,
    /// The values as they were written.
    texts: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Quantifier {
    ForAllValues,
    ForAnyValue,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operator {
    Equals,
    EqualsIgnoreCase,
    Like,

    Number(Compare),
    Date(Compare),
    Bool,
    IpAddress,
    Null,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Compare {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Compare {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Compare::Equal => order == Ordering::Equal,
            Compare::Less => order == Ordering::Less,
            Compare::LessOrEqual => order != Ordering::Greater,
            Compare::Greater => order == Ordering::Greater,
            Compare::GreaterOrEqual => order != Ordering::Less,
        }
    }
}

impl Condition {
    /// Fails for a condition that cannot be evaluated.
    pub(super) fn parse(
        name: &str,
        key: &str,
        values: &Value,
        has_variables: bool,
    ) -> Result<Condition, String> {
        let (operator, quantifier) = match name.split_once(':') {
            Some(("ForAllValues", rest)) => (rest, Some(Quantifier::ForAllValues)),
            Some(("ForAnyValue", rest)) => (rest, Some(Quantifier::ForAnyValue)),
            _ => (name, None),
        };
        let (operator, if_exists) =
            operator.strip_suffix("IfExists").map_or((operator, false), |rest| (rest, true));
        let (operator, negated) = operator_of(operator)
            .ok_or_else(|| format!("Policy has an invalid condition operator: {name}"))?;
        let invalid = || format!("Policy has an invalid value for {name} on {key}");
        let text_of = |value: &Value| match value {
            Value::String(text) => Some(text.clone()),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            _ => None,
        };
        let list = values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice);
        let texts: Vec<String> = list.iter().map(text_of).collect::<Option<_>>().ok_or_else(invalid)?;
        let normalized = keys::normalize(key);
        if !keys::is_supplied(&normalized) && !keys::is_always_absent(&normalized) {
            return Err(format!("Policy has an invalid or unsupported condition key: {key}"));
        }
        if texts.is_empty() || !texts.iter().all(|text| operator.takes(text)) {
            return Err(invalid());
        }
        if !operator.suits(&normalized) {
            return Err(format!(
                "Policy has a condition operator that does not suit its key: {name} on {key}"
            ));
        }
        let values =
            texts.iter().map(|text| Template::parse(text, has_variables)).collect::<Result<_, _>>()?;
        Ok(Condition { operator, negated, if_exists, quantifier, key: normalized, values, texts })
    }

    pub(super) fn holds(&self, evaluation: &Evaluation<'_>) -> bool {
        let actual = evaluation.values(&self.key);
        if self.operator == Operator::Null {
            return self.texts.iter().any(|text| text.eq_ignore_ascii_case("true") == actual.is_empty());
        }
        if actual.is_empty() && self.if_exists {
            return true;
        }
        let matches = |actual: &String| {
            self.values.iter().any(|value| self.operator.matches(value, actual, evaluation))
        };
        match self.quantifier.filter(|_| actual.is_empty() || !keys::has_aliases(&self.key)) {
            Some(Quantifier::ForAllValues) => actual.iter().all(|actual| matches(actual) != self.negated),
            Some(Quantifier::ForAnyValue) => actual.iter().any(|actual| matches(actual) != self.negated),
            None => actual.iter().any(matches) != self.negated,
        }
    }

    /// Whether it needs something that only AWS knows of a caller.
    pub(super) fn never_holds(&self) -> bool {
        keys::is_always_absent(&self.key) && !self.holds(&Evaluation::new(&|_| Vec::new()))
    }

    /// Whether it limits a statement to fixed callers or a narrow network, which makes it not public on AWS.
    pub(super) fn restricts(&self) -> bool {
        let of_callers = [
            "aws:sourceip",
            "aws:sourcevpc",
            "aws:sourcevpce",
            "aws:principalorgid",
            "aws:principalarn",
            "aws:principalaccount",
            "aws:userid",
            "aws:sourcearn",
            "aws:sourceaccount",
        ];
        let is_fixed = |text: &String| match self.operator {
            Operator::Equals | Operator::EqualsIgnoreCase | Operator::Like => {
                !text.contains(['*', '?']) && !text.contains("${")
            }
            Operator::IpAddress => text.split_once('/').is_none_or(|(address, bits)| {
                bits.parse::<u8>().is_ok_and(|bits| bits >= if address.contains(':') { 32 } else { 8 })
            }),
            _ => false,
        };
        of_callers.contains(&self.key.as_str())
            && !self.negated
            && self.texts.iter().all(is_fixed)
            && !self.holds(&Evaluation::new(&|_| Vec::new()))
    }
}

impl Operator {
    /// Whether a policy may give the operator this value.
    fn takes(self, text: &str) -> bool {
        match self {
            Operator::Equals | Operator::EqualsIgnoreCase | Operator::Like => true,
            Operator::Number(_) => text.parse::<f64>().is_ok_and(f64::is_finite),
            Operator::Date(_) => moment(text).is_some(),
            Operator::Bool | Operator::Null => {
                text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false")
            }
            Operator::IpAddress => {
                let address = text.split('/').next().unwrap_or_default();
                address.parse::<IpAddr>().is_ok() && text.parse::<ClientRule>().is_ok()
            }
        }
    }

    /// Whether the key's values can be of the operator's type. Tags can be of any.
    fn suits(self, key: &str) -> bool {
        let typed_keys: &[&str] = match self {
            Operator::Equals | Operator::EqualsIgnoreCase | Operator::Like | Operator::Null => return true,
            Operator::Number(_) => &[
                "aws:epochtime",
                "s3:max-keys",
                "s3:object-lock-remaining-retention-days",
                "s3:signatureage",
                "s3:tlsversion",
            ],
            Operator::Date(_) => &["aws:currenttime", "aws:epochtime", "s3:object-lock-retain-until-date"],
            Operator::Bool => &["aws:principalisawsservice", "aws:securetransport", "aws:viaawsservice"],
            Operator::IpAddress => &["aws:sourceip"],
        };
        typed_keys.contains(&key) || key.contains('/') || keys::is_always_absent(key)
    }

    fn matches(self, value: &Template, actual: &str, evaluation: &Evaluation<'_>) -> bool {
        let Some(text) = value.text(evaluation).filter(|_| evaluation.spend(actual.len())) else {
            return false;
        };
        match self {
            Operator::Equals => text == actual,
            Operator::EqualsIgnoreCase | Operator::Bool => text.to_lowercase() == actual.to_lowercase(),
            Operator::Like => value.matches(actual, evaluation),
            Operator::Number(compare) => {
                let (Ok(value), Ok(actual)) = (text.parse::<f64>(), actual.parse::<f64>()) else {
                    return false;
                };
                actual.partial_cmp(&value).is_some_and(|order| compare.holds(order))
            }
            Operator::Date(compare) => moment(actual)
                .zip(moment(&text))
                .is_some_and(|(actual, value)| compare.holds(actual.cmp(&value))),
            Operator::IpAddress => {
                let (Ok(rule), Ok(address)) = (text.parse::<ClientRule>(), actual.parse::<IpAddr>()) else {
                    return false;
                };
                rule.admits(address)
            }
            Operator::Null => false,
        }
    }
}

fn operator_of(name: &str) -> Option<(Operator, bool)> {
    use Compare::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
    let compare = |rest: &str| {
        Some(match rest {
            "Equals" => (Equal, false),
            "NotEquals" => (Equal, true),
            "LessThan" => (Less, false),
            "LessThanEquals" => (LessOrEqual, false),
            "GreaterThan" => (Greater, false),
            "GreaterThanEquals" => (GreaterOrEqual, false),
            _ => return None,
        })
    };
    if let Some(rest) = name.strip_prefix("Numeric") {
        return compare(rest).map(|(compare, negated)| (Operator::Number(compare), negated));
    }
    if let Some(rest) = name.strip_prefix("Date") {
        return compare(rest).map(|(compare, negated)| (Operator::Date(compare), negated));
    }
    Some(match name {
        "StringEquals" => (Operator::Equals, false),
        "StringNotEquals" => (Operator::Equals, true),
        "StringEqualsIgnoreCase" => (Operator::EqualsIgnoreCase, false),
        "StringNotEqualsIgnoreCase" => (Operator::EqualsIgnoreCase, true),
        "StringLike" | "ArnLike" | "ArnEquals" => (Operator::Like, false),
        "StringNotLike" | "ArnNotLike" | "ArnNotEquals" => (Operator::Like, true),
        "Bool" => (Operator::Bool, false),
        "IpAddress" => (Operator::IpAddress, false),
        "NotIpAddress" => (Operator::IpAddress, true),
        "Null" => (Operator::Null, false),
        _ => return None,
    })
}

/// Seconds since 1970, of a number or a time as ISO 8601 has it.
fn moment(text: &str) -> Option<i64> {
    text.parse().ok().or_else(|| dates::parse(text))
}
