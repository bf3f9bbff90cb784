//! Wildcard patterns, and the policy variables in them.

use super::evaluation::Evaluation;
use super::keys;

/// Characters of an expanded template. A longer one could match no key and nothing in a request's head.
const EXPANDED_MAX: usize = 128 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Token {
    Literal(char),
    /// `?`
    AnyChar,
    /// `*`
    AnyRun,
}

fn tokens(pattern: &str) -> impl Iterator<Item = Token> {
    pattern.chars().map(|c| match c {
        '*' => Token::AnyRun,
        '?' => Token::AnyChar,
        c => Token::Literal(c),
    })
}

/// Whether `text` matches a pattern in which `*` stands for any run of characters and `?` for one.
pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    matches_within(pattern, text, |_| true)
}

/// Like [`matches`], but there is no match once `spend` refuses the steps that it is given.
pub(crate) fn matches_within(pattern: &str, text: &str, spend: impl Fn(usize) -> bool) -> bool {
    matches_tokens(&tokens(pattern).collect::<Vec<_>>(), text, spend)
}

/// The steps can reach the product of both lengths. It gives up once `spend` refuses some.
fn matches_tokens(pattern: &[Token], text: &str, spend: impl Fn(usize) -> bool) -> bool {
    let text: Vec<char> = text.chars().collect();
    let (mut p, mut t) = (0, 0);
    // The last `*`, and where the run that it matches ends so far.
    let mut backtrack: Option<(usize, usize)> = None;
    while t < text.len() {
        match (pattern.get(p), backtrack) {
            (Some(Token::AnyRun), _) => (backtrack, p) = (Some((p, t)), p + 1),
            (Some(Token::AnyChar), _) => (p, t) = (p + 1, t + 1),
            (Some(Token::Literal(c)), _) if *c == text[t] => (p, t) = (p + 1, t + 1),
            (_, Some((star, end))) if spend(t - end) => {
                (backtrack, p, t) = (Some((star, end + 1)), star + 1, end + 1)
            }
            _ => return false,
        }
    }
    pattern[p..].iter().all(|token| *token == Token::AnyRun)
}

/// A resource or condition value, which may contain `${key}` and `${key, 'default'}`.
#[derive(Debug)]
pub(super) struct Template(Vec<Piece>);

#[derive(Debug)]
enum Piece {
    Pattern(String),
    /// `${*}`, `${?}` or `${$}`.
    Literal(String),
    Variable {
        key: String,
        default: Option<String>,
    },
}

impl Template {
    /// `has_variables`: the policy's version is one that has them.
    pub(super) fn parse(text: &str, has_variables: bool) -> Result<Template, String> {
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("${") {
            if !has_variables {
                return Err("Policy variables need \"Version\": \"2012-10-17\"".to_owned());
            }
            let invalid = || format!("Policy has an invalid or unsupported variable in {text}");
            let (variable, after) = after.split_once('}').ok_or_else(invalid)?;
            let (key, default) = match variable.split_once(',') {
                Some((key, quoted)) => {
                    let default = quoted.trim().strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
                    (key, Some(default.ok_or_else(invalid)?.to_owned()))
                }
                None => (variable, None),
            };
            let key = keys::normalize(key.trim());
            pieces.push(Piece::Pattern(before.to_owned()));
            pieces.push(match key.as_str() {
                "*" | "?" | "$" => Piece::Literal(key),
                _ if keys::is_supplied(&key) => Piece::Variable { key, default },
                _ => return Err(invalid()),
            });
            rest = after;
        }
        pieces.push(Piece::Pattern(rest.to_owned()));
        Ok(Template(pieces))
    }

    /// `None` if a variable has no value in this request, or the result is too long. A variable's value never acts as
    /// a wildcard.
    fn expand(&self, evaluation: &Evaluation<'_>) -> Option<Vec<Token>> {
        let mut expanded = Vec::new();
        for piece in &self.0 {
            let before = expanded.len();
            match piece {
                Piece::Pattern(text) => expanded.extend(tokens(text)),
                Piece::Literal(text) => expanded.extend(text.chars().map(Token::Literal)),
                Piece::Variable { key, default } => {
                    let value = evaluation.values(key).into_iter().next().or_else(|| default.clone())?;
                    expanded.extend(value.chars().map(Token::Literal));
                }
            }
            if !evaluation.spend(1 + expanded.len() - before) || expanded.len() > EXPANDED_MAX {
                return None;
            }
        }
        Some(expanded)
    }

    pub(super) fn matches(&self, text: &str, evaluation: &Evaluation<'_>) -> bool {
        evaluation.spend(text.len())
            && self
                .expand(evaluation)
                .is_some_and(|pattern| matches_tokens(&pattern, text, |steps| evaluation.spend(steps)))
    }

    /// The text with its variables replaced.
    pub(super) fn text(&self, evaluation: &Evaluation<'_>) -> Option<String> {
        let char_of = |token| match token {
            Token::Literal(c) => c,
            Token::AnyChar => '?',
            Token::AnyRun => '*',
        };
        Some(self.expand(evaluation)?.into_iter().map(char_of).collect())
    }
}
