//! The decoded query string of a request.

use crate::text::{escape, unescape};
use http::Uri;
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;

/// Parameters by name. A parameter without `=` has an empty value.
#[derive(Clone, Default, Debug)]
pub(crate) struct Query(pub(super) BTreeMap<String, String>);

impl Query {
    /// Refuses a repeated name: `s3s` routes by it, but leaves it out of a version 2 signature.
    pub(super) fn parse(text: &str) -> S3Result<Query> {
        let mut parameters = BTreeMap::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if parameters.insert(unescape(name), unescape(value)).is_some() {
                return Err(s3_error!(InvalidArgument, "The query parameter {} is repeated.", name));
            }
        }
        Ok(Query(parameters))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The URI of `path` with these parameters.
    pub(super) fn with_path(&self, path: &str) -> S3Result<Uri> {
        let mut uri = path.to_owned();
        for (index, (name, value)) in self.0.iter().enumerate() {
            uri.push(if index == 0 { '?' } else { '&' });
            uri.push_str(&format!("{}={}", escape(name), escape(value)));
        }
        uri.parse().map_err(|_| s3_error!(InvalidURI, "Couldn't parse the specified URI."))
    }
}
