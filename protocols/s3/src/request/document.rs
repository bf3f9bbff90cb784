//! Request bodies that are XML or JSON documents: bounded, verified against their checksums, and cleared of what the
//! XML parser of `s3s` would misread.

use super::normalize::{add_header, is_number};
use super::{Query, Target, Verified};
use crate::body::next_chunk;
use crate::error::slow_down;
use crate::sums::{Algorithm, Summing, decode};
use bytes::Bytes;
use crypto::md5::Md5;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderValue, Method, Request};
use hyper::body::Body as _;
use s3s::{Body, S3Error, S3Result, s3_error};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The largest document: enough for a thousand keys or ten thousand parts.
const BYTES_MAX: usize = 4 << 20;
/// A document up to this size needs no reservation.
const SMALL_BYTES: usize = 64 << 10;
/// The subresources of an object that take a document.
const OF_OBJECTS: [&str; 4] = ["acl", "legal-hold", "retention", "tagging"];
/// The children of each root element. `s3s` refuses unknown elements below these, but skips them at this level.
const CHILDREN: [(&str, &[&str]); 14] = [
    ("AccessControlPolicy", &["AccessControlList", "Owner"]),
    ("CORSConfiguration", &["CORSRule"]),
    ("CompleteMultipartUpload", &["Part"]),
    ("CreateBucketConfiguration", &["Bucket", "Location", "LocationConstraint", "Tags"]),
    ("Delete", &["Object", "Quiet"]),
    ("LegalHold", &["Status"]),
    // MinIO's client adds the time of the change.
    ("LifecycleConfiguration", &["ExpiryUpdatedAt", "Rule"]),
    (
        "NotificationConfiguration",
        &[
            "CloudFunctionConfiguration",
            "EventBridgeConfiguration",
            "QueueConfiguration",
            "TopicConfiguration",
        ],
    ),
    ("ObjectLockConfiguration", &["ObjectLockEnabled", "Rule"]),
    ("OwnershipControls", &["Rule"]),
    (
        "PublicAccessBlockConfiguration",
        &["BlockPublicAcls", "BlockPublicPolicy", "IgnorePublicAcls", "RestrictPublicBuckets"],
    ),
    ("Retention", &["Mode", "RetainUntilDate"]),
    ("Tagging", &["TagSet"]),
    ("VersioningConfiguration", &["MfaDelete", "Status"]),
];
/// Elements that hold no text, and that select everything when they are empty.
const FILTERS: [&str; 2] = ["And", "Filter"];
/// Elements that hold an integer. `s3s` would read `1e3` and `1.5` as 1.
const INTEGERS: [&str; 10] = [
    "Days",
    "DaysAfterInitiation",
    "MaxAgeSeconds",
    "NewerNoncurrentVersions",
    "NoncurrentDays",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
    "PartNumber",
    "Size",
    "Years",
];

/// Whether the body is a document rather than object data.
pub(super) fn is_document(method: &Method, query: &Query, target: &Target) -> bool {
    match *method {
        Method::PUT => !target.is_object || OF_OBJECTS.iter().any(|name| query.has(name)),
        Method::POST => !target.is_object || query.has("uploadId"),
        _ => false,
    }
}

fn too_long() -> S3Error {
    s3_error!(MaxMessageLengthExceeded, "Your request was too big.")
}

fn length_of(request: &Request<Body>) -> Option<u64> {
    request.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// The memory for large documents, in bytes. Anonymous clients have their own, so that they cannot hold up others.
pub(super) struct Memory {
    signed: Semaphore,
    anonymous: Semaphore,
}

impl Memory {
    pub(super) fn new() -> Memory {
        Memory { signed: Semaphore::new(32 * BYTES_MAX), anonymous: Semaphore::new(4 * BYTES_MAX) }
    }

    fn reserve(&self, verified: &Verified) -> S3Result<Option<SemaphorePermit<'_>>> {
        let bytes = length_of(&verified.request).unwrap_or(0).min(BYTES_MAX as u64) as u32;
        let pool = if verified.credentials.is_some() { &self.signed } else { &self.anonymous };
        (bytes as usize > SMALL_BYTES)
            .then(|| pool.try_acquire_many(bytes).map_err(|_| slow_down()))
            .transpose()
    }
}

/// Refuses a document that is too long before any of it is read.
pub(super) fn check_length(request: &Request<Body>) -> S3Result<()> {
    match length_of(request) {
        None if request.body().is_end_stream() => Ok(()),
        None => Err(s3_error!(MissingContentLength, "You must provide the Content-Length HTTP header.")),
        Some(length) if length > BYTES_MAX as u64 => Err(too_long()),
        Some(_) => Ok(()),
    }
}

/// Replaces the request's body with the whole, verified document. Returns the reservation of its memory.
pub(super) async fn read<'a>(
    verified: &mut Verified,
    memory: &'a Memory,
    timeout: Duration,
) -> S3Result<Option<SemaphorePermit<'a>>> {
    let reserved = memory.reserve(verified)?;
    let Verified { request, query, trailers, .. } = verified;
    let mut document = Vec::new();
    while let Some(chunk) = next_chunk(request.body_mut(), timeout).await? {
        if document.len() + chunk.len() > BYTES_MAX {
            return Err(too_long());
        }
        document.extend_from_slice(&chunk);
    }
    verify_md5(request.headers(), &document)?;
    // The checksum headers of CompleteMultipartUpload are those of the object.
    if !query.has("uploadId") {
        verify_checksums(request.headers(), &document)?;
        if let Some(trailers) = trailers.as_ref().and_then(s3s::TrailingHeaders::take) {
            verify_checksums(&trailers, &document)?;
        }
    }
    if !query.has("policy") {
        let text =
            String::from_utf8(document).map_err(|_| s3_error!(MalformedXML, "The XML is not UTF-8."))?;
        let text = simplify(&text)?;
        move_bucket_tags(&text, request.headers_mut())?;
        document = text.into_bytes();
    }
    request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(document.len()));
    *request.body_mut() = Body::from(Bytes::from(document));
    Ok(reserved)
}

/// `s3s` does not know the tags in the body of CreateBucket, so they reach the operation as a header.
fn move_bucket_tags(xml: &str, headers: &mut HeaderMap) -> S3Result<()> {
    let configuration = xml.split_once("<CreateBucketConfiguration").map(|(_, rest)| rest);
    let Some((tags, _)) = configuration.and_then(|rest| rest.split_once("<Tags>")?.1.split_once("</Tags>"))
    else {
        return Ok(());
    };
    let tagging = crate::tags::header_of_form(&format!("<Tagging><TagSet>{tags}</TagSet></Tagging>"))?;
    add_header(headers, "x-amz-tagging", &tagging)
}

fn verify_md5(headers: &HeaderMap, document: &[u8]) -> S3Result<()> {
    let Some(claimed) = headers.get("content-md5") else { return Ok(()) };
    let claimed = claimed.to_str().ok().and_then(decode).filter(|digest| digest.len() == 16);
    let claimed =
        claimed.ok_or_else(|| s3_error!(InvalidDigest, "The Content-MD5 you specified is not valid."))?;
    let mut md5 = Md5::default();
    md5.update(document);
    if claimed != md5.finish() {
        return Err(s3_error!(BadDigest, "The Content-MD5 you specified did not match what we received."));
    }
    Ok(())
}

fn verify_checksums(headers: &HeaderMap, document: &[u8]) -> S3Result<()> {
    for algorithm in Algorithm::ALL {
        let Some(claimed) = headers.get(algorithm.header()) else { continue };
        let mut summing = Summing::new([algorithm]);
        summing.update(document);
        if !summing.finish().iter().any(|sum| sum.value.as_bytes() == claimed.as_bytes()) {
            return Err(s3_error!(
                BadDigest,
                "The checksum you specified did not match the calculated checksum."
            ));
        }
    }
    Ok(())
}

/// Turns CDATA sections into text, checks integers, and refuses text where elements belong. `s3s` drops both CDATA
/// and stray text, which would turn the prefix of a lifecycle rule into the whole bucket.
pub(super) fn simplify(xml: &str) -> S3Result<String> {
    let malformed = || s3_error!(MalformedXML);
    let mut plain = String::with_capacity(xml.len());
    let mut rest = xml.trim_start_matches('\u{feff}');
    // The element that the last tag has opened, and where the text after that tag starts in `plain`.
    let (mut open, mut text_at) = (None, 0);
    let (mut depth, mut children) = (0_usize, None::<&[&str]>);
    while let Some(at) = rest.find('<') {
        plain.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(section) = rest.strip_prefix("<![CDATA[") {
            let (text, after) = section.split_once("]]>").ok_or_else(malformed)?;
            plain.push_str(&crate::text::escape_xml(text));
            rest = after;
        } else if let Some(comment) = rest.strip_prefix("<!--") {
            rest = comment.split_once("-->").ok_or_else(malformed)?.1;
        } else {
            let (tag, after) = rest.split_at(rest.find('>').ok_or_else(malformed)? + 1);
            let leaf = open.filter(|name| tag.starts_with("</") && !FILTERS.contains(name));
            if leaf.is_none() && !plain[text_at..].trim().is_empty() {
                return Err(s3_error!(MalformedXML, "The XML has text where elements belong."));
            }
            if let Some(name) = leaf.filter(|name| INTEGERS.contains(name)) {
                let text = plain.split_off(text_at);
                let number = text.trim();
                if !is_number(number.strip_prefix('-').unwrap_or(number)) {
                    return Err(s3_error!(MalformedXML, "{} must be an integer.", name));
                }
                plain.push_str(number);
            }
            plain.push_str(tag);
            (open, text_at) = (None, plain.len());
            if tag.starts_with("</") {
                depth = depth.saturating_sub(1);
            } else if !tag.starts_with("<?") && !tag.starts_with("<!") {
                let name = tag[1..].split(['>', '/', ' ', '\t', '\r', '\n']).next().unwrap_or_default();
                if depth == 0 {
                    children = CHILDREN.iter().find(|(root, _)| *root == name).map(|(_, children)| *children);
                } else if depth == 1 && children.is_some_and(|children| !children.contains(&name)) {
                    return Err(s3_error!(MalformedXML, "The element {:.64} is not supported here.", name));
                }
                if !tag.ends_with("/>") {
                    (open, depth) = (Some(name), depth + 1);
                }
            }
            rest = after;
        }
    }
    plain.push_str(rest);
    Ok(plain)
}
