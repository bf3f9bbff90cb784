//! The URL of a source. Errors never repeat it, since it may hold a password.

use import::{Error, Result};
use percent_encoding::percent_decode_str;
use std::net::Ipv6Addr;

pub(crate) struct Url {
    pub(crate) scheme: &'static str,
    /// An IPv6 address has no brackets.
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    /// The decoded parts of the path.
    pub(crate) names: Vec<String>,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Url> {
        let (given, rest) = text.split_once("://").unwrap_or_default();
        let Some(scheme) = ["nfs", "smb", "s3"].into_iter().find(|it| it.eq_ignore_ascii_case(given)) else {
            return Err(Error::refused("the URL must begin with nfs://, smb:// or s3://"));
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        if authority.contains('@') {
            return Err(Error::refused("the URL must not hold a user or password"));
        }
        let (host, port) =
            authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, ""));
        let port = match port.parse::<u16>() {
            _ if port.is_empty() => None,
            Ok(port) if port != 0 && scheme != "s3" => Some(port),
            _ => {
                return Err(Error::refused(
                    "the URL has an invalid port; an S3 server is given as the endpoint",
                ));
            }
        };
        let is_name = !host.is_empty()
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(address) if address.parse::<Ipv6Addr>().is_ok() => address,
            None if is_name => host,
            _ => return Err(Error::refused("the URL has an invalid host or bucket")),
        };
        let mut names = Vec::new();
        for part in path.split('/').filter(|part| !part.is_empty()) {
            match percent_decode_str(part).decode_utf8() {
                Ok(name) if name != "." && name != ".." && !name.contains(['/', '\\', '\0']) => {
                    names.push(name.into_owned())
                }
                _ => {
                    return Err(Error::refused(
                        "the URL's path must be UTF-8, without \".\", \"..\" or backslashes",
                    ));
                }
            }
        }
        Ok(Url { scheme, host: host.to_owned(), port, names })
    }
}
