//! Checks a body against the SHA-256 in its `x-amz-content-sha256` header.
//!
//! `s3s` would do that with the crate `sha2`, which is slow on processors without SHA extensions. So `s3s` verifies the
//! signature, which covers the header, without the body, and the body is hashed here with aws-lc-rs.

use aws_lc_rs::digest::{Context as Digest, SHA256};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::{Request, header};
use s3s::stream::{ByteStream, DynByteStream, RemainingLength};
use s3s::{Body, StdError};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// `body::of_body` finds the names in the text.
#[derive(Debug, thiserror::Error)]
enum PayloadError {
    #[error("Sha256Mismatch")]
    Mismatch,
    #[error("Incomplete")]
    Length,
}

/// Takes the body out of a request that declares its length and its hash. The result fails in place of its last
/// bytes if either is wrong.
pub(super) fn take_checked(request: &mut Request<Body>) -> Option<Body> {
    let headers = request.headers();
    let left = headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse::<usize>().ok()?;
    let mut hashes = headers.get_all("x-amz-content-sha256").iter();
    let mut expected = [0_u8; 32];
    hex::decode_to_slice(hashes.next()?.as_bytes(), &mut expected).ok()?;
    if left == 0 || hashes.next().is_some() {
        return None;
    }
    let body = std::mem::take(request.body_mut());
    let checked: DynByteStream = Box::pin(Checked { body, left, expected, digest: Digest::new(&SHA256) });
    Some(Body::from(checked))
}

struct Checked {
    body: Body,
    /// The declared bytes that have not been passed on.
    left: usize,
    expected: [u8; 32],
    digest: Digest,
}

impl Checked {
    fn check(&mut self, data: Bytes) -> Result<Bytes, StdError> {
        let left = self.left.checked_sub(data.len()).ok_or(PayloadError::Length)?;
        self.digest.update(&data);
        if left == 0 && self.digest.clone().finish().as_ref() != self.expected.as_slice() {
            return Err(PayloadError::Mismatch.into());
        }
        self.left = left;
        Ok(data)
    }
}

impl Stream for Checked {
    type Item = Result<Bytes, StdError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        Poll::Ready(match ready!(this.body.poll_next_unpin(context)) {
            Some(data) => Some(data.and_then(|data| this.check(data))),
            None if this.left > 0 => Some(Err(PayloadError::Length.into())),
            None => None,
        })
    }
}

impl ByteStream for Checked {
    fn remaining_length(&self) -> RemainingLength {
        RemainingLength::new_exact(self.left)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    const OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    /// What a reader gets of a body that is declared to be "abc", followed by the error if there is one.
    async fn read(pieces: [&'static str; 2]) -> String {
        let frames = pieces.map(|piece| Ok::<_, StdError>(Frame::data(Bytes::from(piece))));
        let mut request = Request::builder()
            .header("x-amz-content-sha256", OF_ABC)
            .header(header::CONTENT_LENGTH, "3")
            .body(Body::http_body_unsync(StreamBody::new(futures_util::stream::iter(frames))))
            .unwrap();
        let (mut body, mut text) = (take_checked(&mut request).unwrap(), String::new());
        assert!(request.body_mut().next().await.is_none(), "nothing is left to be hashed again");
        while let Some(data) = body.next().await {
            match data {
                Ok(data) => text.push_str(std::str::from_utf8(&data).unwrap()),
                Err(error) => return format!("{text} {error}"),
            }
        }
        text
    }

    #[tokio::test]
    async fn only_the_declared_body_is_read_to_its_end() {
        assert_eq!(read(["a", "bc"]).await, "abc");
        assert_eq!(read(["abc", ""]).await, "abc");
        assert_eq!(read(["a", "bd"]).await, "a Sha256Mismatch");
        assert_eq!(read(["a", "b"]).await, "ab Incomplete");
        assert_eq!(read(["abc", "d"]).await, "abc Incomplete");
    }
}
