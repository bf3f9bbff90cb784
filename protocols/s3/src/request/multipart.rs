//! A streaming reader of `multipart/form-data` (RFC 7578): the fields before the file, then the file.
//!
//! The reader of `s3s` holds the whole file in memory and hides the fields and the file name.

use crate::body::next_chunk;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::StreamBody;
use hyper::body::Frame;
use memchr::memmem;
use s3s::{Body, S3Error, S3Result, s3_error};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Bytes of a form apart from its file.
const FIELDS_BYTES_MAX: usize = 128 * 1024;
const FIELDS_MAX: usize = 1000;
/// RFC 2046 allows 70 bytes.
const BOUNDARY_BYTES_MAX: usize = 256;

/// The fields of a form, by their names in lower case.
pub(super) type Fields = BTreeMap<String, String>;

pub(super) struct Reader {
    body: Body,
    buffer: BytesMut,
    /// A line break, two hyphens and the boundary.
    delimiter: Vec<u8>,
    /// What is left of [`FIELDS_BYTES_MAX`].
    allowance: usize,
    timeout: Duration,
}

fn malformed() -> S3Error {
    s3_error!(
        MalformedPOSTRequest,
        "The body is not well-formed multipart/form-data with a field named file."
    )
}

fn fields_too_long() -> S3Error {
    s3_error!(MaxPostPreDataLengthExceededError, "The fields before the file exceed 128 KiB or 1000 fields.")
}

impl Reader {
    pub(super) fn new(content_type: &str, body: Body, timeout: Duration) -> S3Result<Reader> {
        let boundary =
            parameter(content_type, "boundary").filter(|text| (1..=BOUNDARY_BYTES_MAX).contains(&text.len()));
        let delimiter = format!("\r\n--{}", boundary.ok_or_else(malformed)?).into_bytes();
        // The first boundary has no line break before it.
        Ok(Reader { body, buffer: BytesMut::from("\r\n"), delimiter, allowance: FIELDS_BYTES_MAX, timeout })
    }

    /// Reads up to the first byte of the file. Returns the fields and the file's name.
    pub(super) async fn fields(&mut self) -> S3Result<(Fields, String)> {
        let delimiter = self.delimiter.clone();
        self.take_until(&delimiter).await?;
        let mut fields = Fields::new();
        while fields.len() <= FIELDS_MAX {
            let head = self.take_until(b"\r\n\r\n").await?;
            let head = String::from_utf8_lossy(&head);
            let mut lines = head.lines().filter_map(|line| line.split_once(':'));
            let (_, disposition) = lines
                .find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"))
                .ok_or_else(malformed)?;
            let name = parameter(disposition, "name").ok_or_else(malformed)?.to_ascii_lowercase();
            if name == "file" {
                return Ok((fields, parameter(disposition, "filename").unwrap_or_default()));
            }
            let value =
                String::from_utf8(self.take_until(&delimiter).await?.into()).map_err(|_| malformed())?;
            if fields.insert(name.clone(), value).is_some() && !name.starts_with("x-ignore-") {
                return Err(s3_error!(InvalidArgument, "The form field {:?} is repeated.", name));
            }
        }
        Err(fields_too_long())
    }

    /// The file as a body that fails unless its size is within `sizes`.
    pub(super) fn into_file(self, sizes: RangeInclusive<u64>) -> Body {
        let (least, most) = sizes.into_inner();
        let chunks = futures_util::stream::try_unfold(Some((self, 0)), move |state| async move {
            let Some((mut reader, size)) = state else { return Ok(None) };
            let (chunk, is_last) = reader.file_chunk().await?;
            let size: u64 = size + chunk.len() as u64;
            if size > most {
                return Err(s3_error!(EntityTooLarge));
            }
            if is_last && size < least {
                return Err(s3_error!(EntityTooSmall));
            }
            Ok(Some((Frame::data(chunk), (!is_last).then_some((reader, size)))))
        });
        Body::http_body_unsync(StreamBody::new(chunks))
    }

    /// The next bytes of the file, and whether they are its last.
    async fn file_chunk(&mut self) -> S3Result<(Bytes, bool)> {
        loop {
            if let Some(end) = memmem::find(&self.buffer, &self.delimiter) {
                let last = self.buffer.split_to(end).freeze();
                self.discard_rest().await?;
                return Ok((last, true));
            }
            // The end of the buffer may be the start of the delimiter.
            let safe = self.buffer.len().saturating_sub(self.delimiter.len());
            if safe > 0 {
                return Ok((self.buffer.split_to(safe).freeze(), false));
            }
            self.fill().await?;
        }
    }

    /// Fields after the file are ignored, as on AWS.
    async fn discard_rest(&mut self) -> S3Result<()> {
        while let Some(chunk) = next_chunk(&mut self.body, self.timeout).await? {
            let Some(left) = self.allowance.checked_sub(chunk.len()) else { break };
            self.allowance = left;
        }
        Ok(())
    }

    /// Consumes the bytes up to and including `pattern`, and returns those before it.
    async fn take_until(&mut self, pattern: &[u8]) -> S3Result<BytesMut> {
        let mut searched = 0;
        loop {
            if let Some(at) = memmem::find(&self.buffer[searched..], pattern) {
                let taken = self.buffer.split_to(searched + at);
                self.buffer.advance(pattern.len());
                self.allowance = self.allowance.checked_sub(taken.len()).ok_or_else(fields_too_long)?;
                return Ok(taken);
            }
            searched = self.buffer.len().saturating_sub(pattern.len());
            if searched > self.allowance {
                return Err(fields_too_long());
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> S3Result<()> {
        let chunk = next_chunk(&mut self.body, self.timeout).await?.ok_or_else(malformed)?;
        self.buffer.extend_from_slice(&chunk);
        Ok(())
    }
}

/// A parameter of a header such as `form-data; name="a;b"`. A backslash escapes only a quote: browsers send Windows
/// paths as they are.
fn parameter(header: &str, wanted: &str) -> Option<String> {
    let mut rest = header.split_once(';')?.1;
    loop {
        let (name, after) = rest.split_once('=')?;
        let after = after.trim_start();
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => {
                let (end, _) = quoted.match_indices('"').find(|(at, _)| !quoted[..*at].ends_with('\\'))?;
                (quoted[..end].replace("\\\"", "\""), &quoted[end + 1..])
            }
            None => {
                let (token, after) = after.split_once(';').unwrap_or((after, ""));
                (token.trim().to_owned(), after)
            }
        };
        if name.trim_matches([';', ' ', '\t']).eq_ignore_ascii_case(wanted) {
            return Some(value);
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn a_form_is_read_the_same_in_chunks_of_any_size() {
        let form = "--b\r\nContent-Disposition: form-data; name=Key\r\n\r\nline\r\nline\r\n--b\r\n\
                    Content-Type: text/plain\r\ncontent-disposition: form-data; filename=\"a;\\\"b\"; name=\"file\"\r\n\
                    Content-Length: 9\r\n\r\nda\r\n--ta\r\r\n--b--\r\n";
        for step in [1, 2, 7, 1000] {
            let chunks =
                form.as_bytes().chunks(step).map(|chunk| Ok::<_, S3Error>(Frame::data(Bytes::from(chunk))));
            let body = Body::http_body_unsync(StreamBody::new(futures_util::stream::iter(chunks)));
            let mut reader =
                Reader::new("multipart/form-data; boundary=b", body, Duration::from_secs(60)).unwrap();
            let (fields, filename) = reader.fields().await.unwrap();
            assert_eq!((fields["key"].as_str(), filename.as_str()), ("line\r\nline", "a;\"b"));
            let file = BodyExt::collect(reader.into_file(9..=9)).await.unwrap().to_bytes();
            assert_eq!(file, "da\r\n--ta\r");
        }
    }
}
