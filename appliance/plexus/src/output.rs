//! Prints the result of a command, as text or as JSON.

use crate::printable::printable;
use serde::Serialize;
use std::io::{self, Write};

/// Standard output, in the format that `--json` selects.
pub(crate) struct Output {
    pub(crate) json: bool,
}

impl Output {
    /// Prints a report as JSON, or as `text` formats it.
    pub(crate) fn report<T: Serialize>(&self, report: &T, text: impl Fn(&T) -> String) -> io::Result<()> {
        let text = if self.json { serde_json::to_string_pretty(report)? + "\n" } else { text(report) };
        io::stdout().write_all(text.as_bytes())
    }

    /// Confirms a command that has no report; as JSON, with an empty object.
    pub(crate) fn done(&self, sentence: &str) -> io::Result<()> {
        let text = if self.json { "{}\n".to_owned() } else { printable(sentence) + "\n" };
        io::stdout().write_all(text.as_bytes())
    }
}
