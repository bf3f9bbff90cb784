//! The search among the entries of a recycle bin, by text or by a pattern like those of its exclusions.

use admin::ControlError;
use admin::errors::invalid;
use frontend::BinEntry;
use namespace::recycle::exclusions::Exclusions;
use types::{FileId, Name};

pub(super) enum Search {
    /// Any part of a path, in lower case.
    Text(String),
    /// One pattern for each of a path's last names.
    Patterns(Vec<Exclusions>),
}

impl Search {
    pub(super) fn parse(text: &str) -> Result<Search, ControlError> {
        if !text.contains(['*', '?']) {
            return Ok(Search::Text(text.to_lowercase()));
        }
        let parts = text.split('/').filter(|part| !part.is_empty());
        let patterns: Result<_, _> = parts.map(|part| Exclusions::new(vec![part.to_owned()])).collect();
        patterns.map(Search::Patterns).map_err(invalid)
    }

    /// Whether the entry that is listed as `path` matches, by that path or by its original path.
    pub(super) fn finds(&self, path: &str, entry: &BinEntry) -> bool {
        let without_mark = |path: String, file: &FileId| path.replace(&format!("~{:x}", file.ino.0), "");
        self.matches(path) || self.matches(&entry.files.iter().fold(path.to_owned(), without_mark))
    }

    fn matches(&self, path: &str) -> bool {
        match self {
            Search::Text(text) => path.to_lowercase().contains(text),
            Search::Patterns(patterns) => {
                let mut names = path.rsplit('/').map(|name| Name::new(name.as_bytes().to_vec()));
                let mut patterns = patterns.iter().rev();
                patterns.all(|pattern| matches!(names.next(), Some(Ok(name)) if pattern.matches(&name)))
            }
        }
    }
}
