//! The HTTP client of one webhook. It follows no redirect, uses no proxy, and trusts only the webhook's authorities.

use super::Webhook;
use http::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use std::error::Error;
use std::time::Duration;

/// For one event, from connecting to the end of the reply.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A reply is read only so that its connection can be used again. A longer one closes the connection.
const REPLY_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Client {
    http: reqwest::Client,
    url: String,
    token: String,
}

/// The error and its causes, without the URL, which may hold a secret.
fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

impl Client {
    pub(super) fn new(webhook: &Webhook) -> Result<Client, String> {
        let builder =
            reqwest::Client::builder().no_proxy().redirect(Policy::none()).http1_only().timeout(TIMEOUT);
        let builder = match &webhook.authorities {
            Some(authorities) => builder.tls_backend_preconfigured(authorities.client_config()),
            None => builder.tls_certs_only([]),
        };
        Ok(Client {
            http: builder.build().map_err(describe)?,
            url: webhook.url.to_string(),
            token: webhook.token.clone(),
        })
    }

    /// Succeeds if the status is 2xx. A user in the URL is sent as Basic authentication.
    pub(super) async fn post(&self, json: String) -> Result<(), String> {
        let mut request = self.http.post(&self.url).header(CONTENT_TYPE, "application/json").body(json);
        if !self.token.is_empty() {
            request = request.bearer_auth(&self.token);
        }
        let (mut reply, mut bytes) = (request.send().await.map_err(describe)?, 0);
        while bytes <= REPLY_BYTES_MAX
            && let Ok(Some(chunk)) = reply.chunk().await
        {
            bytes += chunk.len();
        }
        if reply.status().is_success() { Ok(()) } else { Err(format!("it answered {}", reply.status())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// Posts to a server that takes one request and runs `reply`. Returns the result and the request.
    async fn post(user: &str, token: &str, reply: fn(&mut dyn Write)) -> (Result<(), String>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{user}{}/secret?a=b", listener.local_addr().unwrap()).parse().unwrap();
        let server = tokio::task::spawn_blocking(move || {
            let (mut stream, mut request, mut byte) = (listener.accept().unwrap().0, String::new(), [0]);
            while !request.ends_with("{}") {
                stream.read_exact(&mut byte).unwrap();
                request.push(byte[0].into());
            }
            reply(&mut stream);
            request
        });
        let webhook = Webhook { name: "hook".into(), url, authorities: None, token: token.into() };
        let result = Client::new(&webhook).unwrap().post("{}".into()).await;
        (result, server.await.unwrap())
    }

    #[tokio::test]
    async fn a_redirect_is_a_failure() {
        let (result, request) = post("", "t", |out| {
            out.write_all(b"HTTP/1.1 307 Moved\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n").unwrap();
        })
        .await;
        assert_eq!(result.unwrap_err(), "it answered 307 Temporary Redirect");
        assert!(request.starts_with("POST /secret?a=b HTTP/1.1\r\n"), "{request}");
        assert!(request.contains("authorization: Bearer t\r\n"), "{request}");
    }

    #[tokio::test]
    async fn an_endless_reply_is_not_read_to_the_timeout() {
        let began = std::time::Instant::now();
        let (result, _) = post("", "", |out| {
            out.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            while out.write_all(&[0; 4096]).is_ok() {}
        })
        .await;
        assert_eq!(result, Ok(()));
        assert!(began.elapsed() < TIMEOUT);
    }

    #[tokio::test]
    async fn the_url_has_credentials_and_stays_out_of_errors() {
        let (result, request) = post("ann:a%40b+c@", "", |_| ()).await;
        // "ann:a@b+c"
        assert!(request.contains("authorization: Basic YW5uOmFAYitj\r\n"), "{request}");
        let error = result.unwrap_err();
        assert!(!error.contains("secret") && error.contains("connection closed"), "{error}");
    }
}
