//! Rewrites the spellings that AWS accepts into the one that `s3s` parses. Runs after the signature was verified.

use super::Query;
use crate::dates;
use crate::records::Headers;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use s3s::{S3Result, s3_error};

/// The headers that `response-` parameters replace in the response to a GET or HEAD.
const OVERRIDABLE: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// The CRC32 of no bytes.
const EMPTY_CRC32: &str = "AAAAAA==";

pub(super) fn header_value(name: &str, value: &str) -> S3Result<HeaderValue> {
    crate::text::header_text(value)
        .ok_or_else(|| s3_error!(InvalidArgument, "The value of {} contains a control character.", name))
}

/// Adds a header that came as a query parameter or form field.
pub(super) fn add_header(headers: &mut HeaderMap, name: &str, value: &str) -> S3Result<()> {
    let header = HeaderName::try_from(name)
        .map_err(|_| s3_error!(InvalidArgument, "{:?} is not a valid header name.", name))?;
    let value = header_value(name, value)?;
    if headers.get_all(&header).iter().any(|present| *present != value) {
        return Err(s3_error!(InvalidArgument, "{} is given twice, with different values.", name));
    }
    headers
        .try_insert(header, value)
        .map_err(|_| s3_error!(InvalidArgument, "There are too many headers."))?;
    Ok(())
}

/// An `x-amz-` query parameter means the same as the header of that name.
pub(super) fn move_parameters_to_headers(query: &mut Query, headers: &mut HeaderMap) -> S3Result<()> {
    for (name, value) in std::mem::take(&mut query.0) {
        let lower = name.to_ascii_lowercase();
        if !lower.starts_with("x-amz-") {
            query.0.insert(name, value);
        } else if lower != "x-amz-checksum-crc32" || value != EMPTY_CRC32 {
            // The JavaScript SDK presigns every PUT with the checksum of the body that it does not have.
            add_header(headers, &lower, &value)?;
        }
    }
    Ok(())
}

/// Removes the `response-` parameters and returns the headers that they ask for.
pub(super) fn take_response_overrides(query: &mut Query) -> S3Result<HeaderMap> {
    let mut overrides = HeaderMap::new();
    for name in OVERRIDABLE {
        if let Some(value) = query.0.remove(&format!("response-{name}")) {
            overrides.insert(name, header_value(name, &value)?);
        }
    }
    Ok(overrides)
}

/// A page size beyond 32 bits asks for a full page, like any other large one.
pub(super) fn clamp_page_sizes(query: &mut Query) {
    for name in ["max-keys", "max-parts", "max-uploads"] {
        if let Some(value) =
            query.0.get_mut(name).filter(|value| is_number(value) && value.parse::<i32>().is_err())
        {
            *value = i32::MAX.to_string();
        }
    }
}

/// Removes the headers that are stored verbatim. `s3s` would refuse text that is not ASCII and `Expires: 0`.
pub(super) fn take_content_headers(headers: &mut HeaderMap) -> Headers {
    let mut take = |name: &str| {
        let value = joined(headers, name);
        headers.remove(name);
        value.filter(|value| !value.is_empty())
    };
    Headers {
        content_type: take("content-type"),
        content_encoding: take("content-encoding").and_then(without_chunking),
        content_language: take("content-language"),
        content_disposition: take("content-disposition"),
        cache_control: take("cache-control"),
        expires: take("expires"),
        redirect: take("x-amz-website-redirect-location"),
        ..Headers::default()
    }
}

/// `aws-chunked` describes the transfer, not the object.
fn without_chunking(encoding: String) -> Option<String> {
    let is_chunking = |coding: &str| coding.trim().eq_ignore_ascii_case("aws-chunked");
    if !encoding.split(',').any(is_chunking) {
        return Some(encoding);
    }
    let rest: Vec<&str> = encoding.split(',').filter(|coding| !is_chunking(coding)).map(str::trim).collect();
    (!rest.is_empty()).then(|| rest.join(", "))
}

/// All values of a header as one list. Bytes that are not UTF-8 are read as Latin-1.
fn joined(headers: &HeaderMap, name: &str) -> Option<String> {
    let decode = |value: &HeaderValue| match std::str::from_utf8(value.as_bytes()) {
        Ok(text) => text.to_owned(),
        Err(_) => value.as_bytes().iter().copied().map(char::from).collect(),
    };
    headers.get_all(name).iter().map(decode).reduce(|all, next| format!("{all},{next}"))
}

/// Rewrites lists, dates, ranges and the copy source.
pub(super) fn rewrite_headers(method: &Method, headers: &mut HeaderMap) -> S3Result<()> {
    let reads = matches!(*method, Method::GET | Method::HEAD);
    let names: Vec<HeaderName> = headers.keys().cloned().collect();
    for header in names {
        let name = header.as_str();
        if !name.starts_with("x-amz-") && !name.starts_with("if-") && name != "range" {
            continue;
        }
        let value = joined(headers, name).unwrap_or_default();
        let invalid = || s3_error!(InvalidArgument, "The value of the header {} is not valid.", name);
        let http_date = || dates::parse(&value).and_then(dates::format_http);
        let rewritten = match name {
            // RFC 9110 13.1.3 and 14.2: a read ignores a date or range that it cannot parse.
            "if-modified-since" | "if-unmodified-since" if reads => http_date(),
            "range" if reads => single_range(&value),
            _ if value.is_empty() => continue,
            "x-amz-copy-source-if-modified-since"
            | "x-amz-copy-source-if-unmodified-since"
            | "x-amz-if-match-last-modified-time"
            | "x-amz-if-match-initiated-time" => Some(http_date().ok_or_else(invalid)?),
            "x-amz-object-lock-retain-until-date" => {
                Some(dates::parse(&value).and_then(dates::format_iso).ok_or_else(invalid)?)
            }
            "if-match"
            | "if-none-match"
            | "x-amz-copy-source-if-match"
            | "x-amz-copy-source-if-none-match" => Some(etag_list(&value)),
            "x-amz-bypass-governance-retention"
            | "x-amz-bucket-object-lock-enabled"
            | "x-amz-skip-destination-validation" => Some(value.to_ascii_lowercase()),
            // `s3s` would read `12kB` as 12.
            "x-amz-if-match-size" | "x-amz-mp-object-size" if !is_number(&value) => return Err(invalid()),
            "x-amz-copy-source" => Some(escape_non_ascii(&value).replace('+', "%20")),
            "x-amz-tagging" => Some(escape_non_ascii(&value)),
            _ if name.starts_with("x-amz-meta-") => Some(protect_from_decoding(value)),
            _ if name.starts_with("x-amz-grant-") => Some(value),
            _ => continue,
        };
        match rewritten {
            Some(value) => headers.insert(&header, header_value(name, &value)?),
            None => headers.remove(&header),
        };
    }
    Ok(())
}

/// `s3s` decodes user metadata that look like the encoded words of RFC 2047. It knows only UTF-8, drops plain
/// text between the words, and trims every value. A value that it would refuse or damage is encoded once more, and
/// so stored as it came.
fn protect_from_decoding(value: String) -> String {
    let is_utf8_word = |word: &str| word.to_ascii_uppercase().starts_with("=?UTF-8?") && word.ends_with("?=");
    let survives_reply = |text: &str| {
        s3s_rfc2047::encode(text).is_ok_and(|reply| s3s_rfc2047::decode(&reply).is_ok_and(|it| it == text))
    };
    let is_safe = match s3s_rfc2047::decode(&value) {
        Ok(text) if text == value => true,
        Ok(text) => value.split_ascii_whitespace().all(is_utf8_word) && survives_reply(&text),
        Err(_) => false,
    };
    if is_safe { value } else { format!("=?UTF-8?B?{}?=", base64_simd::STANDARD.encode_to_string(&value)) }
}

pub(super) fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn escape_non_ascii(text: &str) -> String {
    let escape =
        |byte: u8| if byte.is_ascii() { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    text.bytes().map(escape).collect()
}

/// A list of entity tags as one tag with commas, which [`crate::object::Object::matches`] splits again.
fn etag_list(value: &str) -> String {
    let tags: Vec<&str> =
        value.split(',').map(|tag| tag.trim().trim_start_matches("W/").trim_matches('"')).collect();
    if tags.contains(&"*") { "*".to_owned() } else { format!("\"{}\"", escape_non_ascii(&tags.join(","))) }
}

/// One byte range in its plain form. `None` for anything else, several ranges included: AWS then sends the whole object.
fn single_range(value: &str) -> Option<String> {
    let (unit, range) = value.split_once('=')?;
    let (first, last) = range.split_once('-').filter(|_| unit.trim().eq_ignore_ascii_case("bytes"))?;
    let number = |text: &str| is_number(text).then(|| text.parse().unwrap_or(i64::MAX));
    match (first.trim(), last.trim()) {
        ("", length) => Some(format!("bytes=-{}", number(length)?)),
        (first, "") => Some(format!("bytes={}-", number(first)?)),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| format!("bytes={first}-{last}"))
        }
    }
}
