//! Requests that may last longer than clients wait for an answer. Once such a one was found good and lasts, its answer begins, as
//! AWS's does: with 200, then spaces, and at last the document, which may be that of an error.

use crate::answers;
use bytes::Bytes;
use futures_util::stream::{once, unfold};
use futures_util::{FutureExt, StreamExt};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Response};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Frame;
use s3s::{Body, HttpError, StdError, s3_error};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{sleep, timeout};

/// Until an answer begins without its end. Clients wait for a minute, most of them.
const EARLY: Duration = Duration::from_secs(10);
/// Between two spaces.
const PAUSE: Duration = Duration::from_secs(5);
/// How a document begins.
const DECLARATION: &[u8] = b"<?xml version=\"1.0\" encoding=\"UTF-8\"?>";
/// Bytes of a document.
const DOCUMENT_BYTES_MAX: usize = 64 * 1024;

type Answer = Result<Response<Body>, HttpError>;

/// In the extensions of such a request: whoever serves it says that it was found good.
#[derive(Clone, Default, Debug)]
pub(crate) struct Good(Arc<Notify>);

impl Good {
    pub(crate) fn tell(&self) {
        self.0.notify_one();
    }
}

/// Whether a request may last: those that complete uploads, and copies.
pub(crate) fn may_last(method: &Method, query: Option<&str>, headers: &HeaderMap) -> bool {
    let mut keys = query.unwrap_or_default().split('&').filter_map(|pair| pair.split('=').next());
    match *method {
        Method::POST => keys.any(|key| key == "uploadId"),
        Method::PUT => headers.contains_key("x-amz-copy-source"),
        _ => false,
    }
}

/// What `work` answers, or the beginning of that. It goes on when the client has gone: who asks again finds it done.
pub(crate) async fn answer(
    work: impl Future<Output = Answer> + Send + 'static,
    good: Good,
    id: String,
) -> Answer {
    let mut work = env::spawn(work);
    let early = good.0.notified().then(|()| sleep(EARLY));
    tokio::select! {
        done = &mut work => return done.unwrap_or_else(|error| Ok(failed(&error))),
        () = early => {}
    }
    let rest = unfold(Some(work), move |work| step(work, id.clone()));
    let bytes = once(async { Bytes::from_static(DECLARATION) }).chain(rest);
    let frames = bytes.map(|bytes| Ok::<_, StdError>(Frame::data(bytes)));
    let mut response = Response::new(Body::http_body_unsync(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    Ok(response)
}

/// The next bytes, until there is a document.
async fn step(work: Option<JoinHandle<Answer>>, id: String) -> Option<(Bytes, Option<JoinHandle<Answer>>)> {
    let mut work = work?;
    let Ok(done) = timeout(PAUSE, &mut work).await else {
        return Some((Bytes::from_static(b" "), Some(work)));
    };
    let mut response = match done {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => answers::said(s3_error!(InternalError)),
        Err(error) => failed(&error),
    };
    answers::complete_error(&mut response, &id).await;
    let whole = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
    let whole = whole.map(|whole| whole.to_bytes()).unwrap_or_default();
    let document =
        whole.strip_prefix(DECLARATION).map_or_else(|| whole.clone(), |rest| whole.slice_ref(rest));
    Some((document, None))
}

fn failed(error: &JoinError) -> Response<Body> {
    tracing::error!(%error, "a request ended early");
    answers::said(s3_error!(InternalError))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn after(seconds: u64, good: Good, response: Response<Body>) -> Answer {
        good.tell();
        sleep(Duration::from_secs(seconds)).await;
        Ok(response)
    }

    async fn text(response: Response<Body>) -> String {
        let whole = BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
        String::from_utf8(whole.to_vec()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_lasts_is_answered_early() {
        let error = || answers::said(s3_error!(PreconditionFailed, "no"));
        let good = Good::default();
        let soon = answer(after(9, good.clone(), error()), good, "ID".into()).await.unwrap();
        assert_eq!(soon.status(), 412);

        let good = Good::default();
        let late = answer(after(31, good.clone(), error()), good, "ID".into()).await.unwrap();
        assert_eq!(late.status(), 200);
        let text = text(late).await;
        let spaces = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>{}<Error>", " ".repeat(4));
        assert!(text.starts_with(&spaces), "{text}");
        assert!(text.contains("<Code>PreconditionFailed</Code>") && text.contains("<RequestId>ID"), "{text}");
    }

    #[tokio::test(start_paused = true)]
    async fn what_nobody_has_found_good_is_never_answered_early() {
        let work = async {
            sleep(Duration::from_secs(3600)).await;
            Ok(answers::said(s3_error!(AccessDenied)))
        };
        assert_eq!(answer(work, Good::default(), String::new()).await.unwrap().status(), 403);
    }

    #[tokio::test(start_paused = true)]
    async fn it_goes_on_without_its_client() {
        let (good, done) = (Good::default(), Arc::new(Notify::new()));
        let tell = done.clone();
        let work = async move {
            sleep(Duration::from_secs(60)).await;
            tell.notify_one();
            Ok(Response::new(Body::empty()))
        };
        timeout(Duration::from_secs(1), answer(work, good, String::new())).await.unwrap_err();
        done.notified().await;
    }
}
