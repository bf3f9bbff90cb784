//! CopyObject: by sharing the bytes of the source.

use crate::acl::Permission;
use crate::body::Received;
use crate::bucket::Bucket;
use crate::error::precondition_failed;
use crate::events::{Kind, Told};
use crate::files::Files;
use crate::head::{Caller, Head};
use crate::incoming::{headers, wishes_of};
use crate::key::ObjectPath;
use crate::object::{Object, etag_of, timestamp};
use crate::ops::get_object::{Conditions as Reading, find, version_shown};
use crate::ops::{Parts, Request, parts, reply_with};
use crate::permit::Act;
use crate::place::New;
use crate::records::ObjectRecord;
use crate::sharing::{read, share};
use crate::sse::customer::Source;
use crate::sums::{Algorithm, Hashing, Sum, dto, summed};

use s3s::dto::*;
use s3s::{S3Response, S3Result, s3_error};
use types::FileId;

/// Bucket, key and version that a header names.
pub(crate) fn source_of(source: &CopySource) -> S3Result<(&str, &str, Option<&str>)> {
    match source {
        CopySource::Bucket { bucket, key, version_id } => Ok((bucket, key, version_id.as_deref())),
        _ => Err(s3_error!(NotImplemented, "Only buckets can be copied from.")),
    }
}

/// The source of a copy, for whoever may read it.
pub(crate) async fn open_source(
    head: &Head,
    parts: &Parts,
    caller: &Caller,
    source: &CopySource,
    reading: &Reading<'_>,
) -> S3Result<(Bucket, Files, Object)> {
    let (name, key, version) = source_of(source)?;
    let bucket = head.bucket(name).await?;
    let actions = ("s3:GetObject", "s3:GetObjectVersion");
    let mut of_source = parts.clone();
    of_source.set_header("x-amz-expected-bucket-owner", parts.header("x-amz-source-expected-bucket-owner"));
    let (files, object) =
        find(head, &of_source, caller, (&bucket, key, version), actions, Permission::Read).await?;
    reading.check(&object, |_| precondition_failed())?;
    Ok((bucket, files, object))
}

/// See the S3 reference.
pub(crate) async fn copy_object(
    head: &Head,
    request: Request<CopyObjectInput>,
) -> S3Result<S3Response<CopyObjectOutput>> {
    let (parts, mut input) = parts!(request);
    let at = (input.bucket.as_str(), input.key.as_str());
    let (caller, bucket, tags) = head.may_put(&parts, at, input.tagging.as_deref()).await?;
    let source = input.copy_source.clone();
    let reading = Reading {
        if_match: input.copy_source_if_match.as_ref(),
        if_none_match: input.copy_source_if_none_match.as_ref(),
        if_modified_since: input.copy_source_if_modified_since.as_ref(),
        if_unmodified_since: input.copy_source_if_unmodified_since.as_ref(),
    };
    let (from_bucket, from, object) = open_source(head, &parts, &caller, &source, &reading).await?;
    let replaces = match input.metadata_directive.as_ref().map(MetadataDirective::as_str) {
        None | Some(MetadataDirective::COPY) => false,
        Some(MetadataDirective::REPLACE) => true,
        Some(_) => return Err(s3_error!(InvalidArgument, "Unknown metadata directive.")),
    };
    let (from_name, from_key, from_version) = source_of(&source)?;
    let onto_itself = from_name == input.bucket && from_key == input.key && from_version.is_none();
    let changes = replaces || input.storage_class.is_some() || parts.context.content.redirect.is_some();
    if onto_itself && !changes && input.checksum_algorithm.is_none() && !crate::sse::is_asked(&parts) {
        return Err(s3_error!(
            InvalidRequest,
            "This copy request is illegal because it is trying to copy an object to itself without changing the object's metadata, storage class, website redirect location or encryption attributes."
        ));
    }
    if object.size() > crate::body::PUT_BYTES_MAX {
        return Err(s3_error!(
            InvalidRequest,
            "The specified copy source is larger than the maximum allowable size for a copy source: 5368709120"
        ));
    }
    let path = ObjectPath::of(&input.key)?;

    let tags_replace = match input.tagging_directive.as_ref().map(TaggingDirective::as_str) {
        None | Some(TaggingDirective::COPY) => false,
        Some(TaggingDirective::REPLACE) => true,
        Some(_) => return Err(s3_error!(InvalidArgument, "Unknown tagging directive.")),
    };
    let tags = if tags_replace { tags } else { object.tags() };
    // The policy is asked again, about the tags that the copy really gets.
    let act = Act { key: Some(&input.key), ..Act::bucket("s3:PutObject", None) };
    bucket.permit_unless_denied(&caller, &parts.facts(&tags), &act)?;
    let given = head.given(&parts, (&caller, &bucket, &input.key), &tags, &wishes_of!(input, parts))?;
    let unlocked = head.encryption_of_source(&from_bucket, &parts, &object).await?.key;
    let encryption = head.encryption_of_new(&bucket, &parts).await?;
    let values = given.values(&tags).into_iter().chain(encryption.value()).collect();
    let own = headers(&parts, input.metadata.take())?;
    let files = head.acting(&bucket)?;
    let conditions = parts.conditions()?;
    if !conditions.is_any() {
        conditions.check(files.object(bucket.dir, &input.key).await?.as_ref())?;
    }

    let asked = input.checksum_algorithm.as_ref().map(|name| Algorithm::of(name.as_str())).transpose()?;
    let old = object.record.as_ref().filter(|_| object.fresh);
    // The copy is whole, however its source came: where nobody knows the sums of its bytes, they are computed.
    let known = old.filter(|record| record.parts == 0);
    let has_asked = |record: &&ObjectRecord| {
        asked.is_none_or(|asked| record.sums.iter().any(|sum| sum.algorithm == asked))
    };
    let known = known.filter(has_asked).map(|record| (record.md5, record.sums.clone()));
    let of_source = object.record.as_ref().and_then(|record| record.sums.first()).map(|sum| sum.algorithm);
    parts.found_good();
    let received = match (unlocked.as_ref(), encryption.key.as_ref().map(|key| key.encryptor(None))) {
        (None, None) => take(&from, &files, bucket.dir, &object, known, asked.or(of_source)).await?,
        (key, encryptor) => {
            let source = Source { files: from, object: &object, key, range: (0, object.size()) };
            Box::pin(head.copy_bytes(source, (&files, bucket.dir), encryptor, asked.or(of_source))).await?
        }
    };

    let mut headers = match (&object.record, replaces) {
        (Some(record), false) => {
            crate::records::Headers { redirect: None, storage_class: None, ..record.headers.clone() }
        }
        _ => own.clone(),
    };
    headers.storage_class.clone_from(&own.storage_class);
    headers.redirect.clone_from(&own.redirect);
    let content = match path.file {
        Some(_) => Vec::new(),
        None if object.is_directory() => object.content().to_vec(),
        None if object.size() == 0 => Vec::new(),
        None => {
            return Err(s3_error!(
                InvalidRequest,
                "A file cannot be copied to a key that ends with a slash."
            ));
        }
    };
    encryption.check_directory(&content)?;
    let record = ObjectRecord {
        md5: received.md5,
        sums: received.sums.clone(),
        headers,
        owner: given.owner,
        content,
        ..ObjectRecord::default()
    };
    let new = New { record: record.clone(), values };
    let done = head.put_at(&files, &bucket, &path, received.source(), new, &conditions).await?;
    let etag = etag_of(&done.attr, Some(&record));
    let told = Told {
        kind: Kind::Copy,
        key: &input.key,
        size: object.size(),
        etag: &etag,
        version: done.version.as_deref(),
        at: done.attr.ctime,
    };
    head.tell(&bucket, &parts, told).await;
    let result = summed!(
        dto(&received.sums),
        CopyObjectResult { e_tag: Some(ETag::Strong(etag)), last_modified: Some(timestamp(done.attr.mtime)) }
    );
    let output = CopyObjectOutput {
        copy_object_result: Some(result),
        copy_source_version_id: version_shown(&from_bucket, &object),
        version_id: done.version,
        ..CopyObjectOutput::default()
    };
    reply_with(output, &encryption)
}

/// The content of a copy. Where nobody knows its MD5 and checksum, they are computed: unlike that of a part, the ETag of a
/// copy is an MD5.
async fn take(
    from: &Files,
    to: &Files,
    near: FileId,
    object: &Object,
    known: Option<([u8; 16], Vec<Sum>)>,
    algorithm: Option<Algorithm>,
) -> S3Result<Received> {
    let mut hashing = Hashing::new(algorithm);
    if object.is_directory() {
        hashing.update(object.content());
        let (md5, sums) = known.unwrap_or_else(|| hashing.finish());
        return Ok(Received::small(object.content(), md5, sums));
    }
    let size = object.size();
    let shared = share(from, to, near, object, (0, size)).await?;
    if known.is_none() {
        read(to, &shared, |data| hashing.update(data)).await?;
    }
    let (md5, sums) = known.unwrap_or_else(|| hashing.finish());
    Ok(Received::staged(shared, size, md5, sums))
}
