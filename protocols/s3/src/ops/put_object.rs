//! PutObject.

use crate::body::{Expected, receive};
use crate::events::{Kind, Told};
use crate::head::Head;
use crate::incoming::{headers, wishes_of};
use crate::key::ObjectPath;
use crate::object::etag_of;
use crate::ops::{Request, parts, reply_with};
use crate::place::{Conditions, New};
use crate::records::ObjectRecord;
use crate::sums::{Algorithm, claimed, dto, summed};
use s3s::dto::{ETag, PutObjectInput, PutObjectOutput};
use s3s::{S3Response, S3Result, s3_error};

/// See the S3 reference.
pub(crate) async fn put_object(
    head: &Head,
    request: Request<PutObjectInput>,
) -> S3Result<S3Response<PutObjectOutput>> {
    let (parts, mut input) = parts!(request);
    let at = (input.bucket.as_str(), input.key.as_str());
    let (caller, bucket, tags) = head.may_put(&parts, at, input.tagging.as_deref()).await?;
    if parts.headers.get("content-md5").is_some_and(http::HeaderValue::is_empty) {
        return Err(s3_error!(InvalidDigest, "The Content-MD5 you specified is not valid."));
    }
    let path = ObjectPath::of(&input.key)?;
    let given = head.given(&parts, (&caller, &bucket, &input.key), &tags, &wishes_of!(input, parts))?;
    let headers = headers(&parts, input.metadata.take())?;
    let encryption = head.encryption_of_new(&bucket, &parts).await?;
    let values = given.values(&tags).into_iter().chain(encryption.value()).collect();
    let conditions =
        Conditions { if_match: input.if_match.take(), if_none_match: input.if_none_match.take() };
    let files = head.acting(&bucket)?;
    if conditions.if_match.is_some() || conditions.if_none_match.is_some() {
        // Before the body comes, and again when it is there.
        conditions.check(files.object(bucket.dir, &input.key).await?.as_ref())?;
    }

    let expected = Expected {
        length: input.content_length,
        md5: input.content_md5.take(),
        claimed: claimed!(input, take),
        algorithm: algorithm_of(input.checksum_algorithm.as_ref().map(|name| name.as_str()), &parts.headers)?,
        trailers: parts.context.trailers.clone(),
        encryptor: encryption.key.as_ref().map(|key| key.encryptor(None)),
    };
    let received = receive(head, &files, bucket.dir, input.body.take(), expected).await?;
    let content = if path.file.is_none() { received.of_directory()? } else { Vec::new() };
    encryption.check_directory(&content)?;
    let record = ObjectRecord {
        md5: received.md5,
        content,
        sums: received.sums.clone(),
        headers,
        owner: given.owner,
        ..ObjectRecord::default()
    };
    let new = New { record: record.clone(), values };
    let done = head.put_at(&files, &bucket, &path, received.source(), new, &conditions).await?;
    let etag = etag_of(&done.attr, Some(&record));
    let (key, version, at) = (input.key.as_str(), done.version.as_deref(), done.attr.ctime);
    let kind = if parts.context.is_form { Kind::Post } else { Kind::Put };
    let told = Told { kind, key, size: received.size, etag: &etag, version, at };
    head.tell(&bucket, &parts, told).await;
    let output = summed!(
        dto(&received.sums),
        PutObjectOutput { e_tag: Some(ETag::Strong(etag)), version_id: done.version }
    );
    reply_with(output, &encryption)
}

/// The algorithm that a client asks for, also by announcing its trailer.
pub(crate) fn algorithm_of(asked: Option<&str>, headers: &http::HeaderMap) -> S3Result<Option<Algorithm>> {
    if let Some(name) = asked {
        return Algorithm::of(name).map(Some);
    }
    if let Some(name) = headers.get("x-amz-sdk-checksum-algorithm").and_then(|value| value.to_str().ok()) {
        return Algorithm::of(name).map(Some);
    }
    let trailers = headers.get("x-amz-trailer").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let announced = |algorithm: &Algorithm| {
        trailers.split(',').any(|name| name.trim().eq_ignore_ascii_case(algorithm.header()))
    };
    Ok(Algorithm::ALL.into_iter().find(announced))
}
