//! A value as somebody wrote it, in a file or on the command line.

use crate::{expand_home, fits, quantity};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

/// What an option's reader gets.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// Quoted text of a file.
    Text(String),
    /// A whole number of a file.
    Integer(i64),
    /// `true` or `false` of a file.
    Boolean(bool),
    /// Text of the command line, which stands for any kind.
    Flag(String),
    /// A list of texts.
    List(Vec<String>),
    /// Anything else, by the name of its type.
    Other(&'static str),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Text(text) => write!(f, "{:?}", shortened(text)),
            Value::Flag(text) => write!(f, "{:?}", shortened(text)),
            Value::Integer(number) => write!(f, "{number}"),
            Value::Boolean(_) => write!(f, "a boolean"),
            Value::List(texts) => write!(f, "a list of {}", texts.len()),
            Value::Other(kind) => write!(f, "a {kind}"),
        }
    }
}

/// Text as a TOML string. Rust's `{:?}` has escapes that TOML does not know.
pub(crate) fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            c if c.is_control() => quoted.push_str(&format!("\\u{:04X}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

fn shortened(text: &str) -> String {
    if text.chars().count() <= 60 {
        text.to_owned()
    } else {
        text.chars().take(57).chain("...".chars()).collect()
    }
}

impl Value {
    /// Any text.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Value::Text(text) | Value::Flag(text) => Some(text),
            _ => None,
        }
    }

    /// `true` or `false`, with or without quotes.
    pub(crate) fn boolean(&self) -> Option<bool> {
        match self {
            Value::Boolean(value) => Some(*value),
            other => other.one_of(&[("true", true), ("false", false)]),
        }
    }

    /// Text that a type can read.
    pub(crate) fn parse<T: FromStr>(&self) -> Option<T> {
        self.text()?.trim().parse().ok()
    }

    /// A number in a range.
    pub(crate) fn number<T: TryFrom<i64> + PartialOrd>(&self, range: RangeInclusive<T>) -> Option<T> {
        let number = match self {
            Value::Integer(number) => *number,
            other => other.parse()?,
        };
        T::try_from(number).ok().filter(|number| range.contains(number))
    }

    /// Whole seconds in a range: a number of them, or a duration with units.
    pub(crate) fn duration(&self, range: RangeInclusive<u64>) -> Option<Duration> {
        let seconds = self.number(0..=u64::MAX).or_else(|| quantity::seconds(self.text()?))?;
        range.contains(&seconds).then(|| Duration::from_secs(seconds))
    }

    /// An address to listen on. `localhost` is 127.0.0.1; no host, or `*`, is every IPv4 address.
    pub(crate) fn listen_address(&self) -> Option<SocketAddr> {
        let (host, port) = self.text()?.trim().rsplit_once(':')?;
        let ip = match host.to_ascii_lowercase().as_str() {
            "localhost" => Ipv4Addr::LOCALHOST,
            "" | "*" => Ipv4Addr::UNSPECIFIED,
            _ => return self.parse(),
        };
        format!("{ip}:{port}").parse().ok()
    }

    /// A path on this machine.
    pub(crate) fn local_path(&self) -> Option<PathBuf> {
        expand_home(Path::new(self.text().filter(|text| !text.is_empty() && !text.contains('\0'))?))
    }

    /// An absolute path inside Plexus, without doubled and trailing slashes.
    pub(crate) fn mount_path(&self) -> Option<String> {
        Some(serve::Export::normal_path(self.text()?)).filter(|path| fits::is_mount_path(path))
    }

    /// Whether it is this keyword, in any letter case.
    pub(crate) fn is(&self, keyword: &str) -> bool {
        self.text().is_some_and(|text| text.trim().eq_ignore_ascii_case(keyword))
    }

    /// One of some keywords.
    pub(crate) fn one_of<T: Copy>(&self, names: &[(&str, T)]) -> Option<T> {
        names.iter().find(|(name, _)| self.is(name)).map(|(_, value)| *value)
    }
}
