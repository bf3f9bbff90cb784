//! A small HTTP and HTTPS client: one request per connection, no redirects, no proxy.

use crate::server::Stream;
use aws_lc_rs::digest::{SHA256, digest};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::handshake;
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// How a server's certificate is checked.
#[derive(Clone, Debug)]
pub enum Trust {
    /// Against the system's certificate authorities.
    System,
    /// Against the certificates in this PEM text.
    Authorities(Vec<u8>),
    /// It must have this [`fingerprint`]; case and colons do not matter. Its names and dates are not checked.
    Fingerprint(String),
}

/// The SHA-256 of a certificate in DER, as browsers and `openssl x509 -fingerprint -sha256` show it.
#[must_use]
pub fn fingerprint(certificate: &[u8]) -> String {
    digest(&SHA256, certificate)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02X}"))
        .collect::<Vec<_>>()
        .join(":")
}

/// The server of an `http` or `https` URL.
#[derive(Clone, Debug)]
pub struct Endpoint {
    url: Uri,
    tls: Option<Arc<ClientConfig>>,
}

impl Endpoint {
    /// Checks the URL and loads the certificates.
    ///
    /// # Errors
    /// A sentence, which does not repeat the URL, since that may hold a secret.
    pub fn new(url: &str, trust: Trust) -> Result<Endpoint, String> {
        let is_valid = |url: &Uri| {
            let (host, authority) =
                (url.host().unwrap_or_default(), url.authority().map_or("", |it| it.as_str()));
            !host.is_empty() && !authority.contains('@') && (authority == host || url.port_u16().is_some())
        };
        let url = url.parse().ok().filter(is_valid);
        match (url.as_ref().and_then(Uri::scheme_str), trust, url.clone()) {
            (Some("https"), trust, Some(url)) => {
                Ok(Endpoint { url, tls: Some(Arc::new(tls_config(trust)?)) })
            }
            (Some("http"), Trust::System, Some(url)) => Ok(Endpoint { url, tls: None }),
            (Some("http"), ..) => Err("a certificate can be checked only with an https URL".to_owned()),
            _ => Err("the URL must begin with https://HOST[:PORT] or http://HOST[:PORT]".to_owned()),
        }
    }

    /// Scheme, host and port.
    #[must_use]
    pub fn origin(&self) -> String {
        format!("{}://{}", self.url.scheme_str().unwrap_or_default(), self.authority())
    }

    /// The URL's path and query.
    pub(crate) fn target(&self) -> String {
        format!(
            "{}{}",
            self.url.path(),
            self.url.query().map(|query| format!("?{query}")).unwrap_or_default()
        )
    }

    pub(crate) fn authority(&self) -> &str {
        self.url.authority().map_or("", |authority| authority.as_str())
    }

    /// Posts JSON to the URL, and returns the reply's status and body. A body that is broken or longer than
    /// `reply_bytes_max` is returned empty, since the status alone says whether the server took the request.
    ///
    /// # Errors
    /// If there is no reply.
    pub async fn post(
        &self,
        token: Option<&str>,
        body: Vec<u8>,
        reply_bytes_max: usize,
    ) -> Result<(StatusCode, Bytes), String> {
        let request = request("POST", self.authority(), &self.target(), token, body)?;
        let stream = self.connect().await.map_err(|error| error.to_string())?;
        let (status, body) = exchange(stream, request, reply_bytes_max).await?;
        Ok((status, body.unwrap_or_default()))
    }

    pub(crate) async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let host = self.url.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = self.url.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let connect = async {
            let stream = TcpStream::connect((host, port)).await?;
            let Some(tls) = &self.tls else { return Ok::<Box<dyn Stream>, io::Error>(Box::new(stream)) };
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            Ok(Box::new(TlsConnector::from(tls.clone()).connect(name, stream).await?))
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connect)
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }
}

pub(crate) fn request(
    verb: &str,
    host: &str,
    target: &str,
    token: Option<&str>,
    body: Vec<u8>,
) -> Result<Request<Full<Bytes>>, String> {
    let mut request = Request::builder().method(verb).uri(target).header("host", host);
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    request
        .header("content-type", "application/json")
        .body(Full::new(body.into()))
        .map_err(|it| it.to_string())
}

/// Returns the reply's status, and its body unless that is broken or too long.
pub(crate) async fn exchange(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
    reply_bytes_max: usize,
) -> Result<(StatusCode, Result<Bytes, String>), String> {
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.map_err(|it| it.to_string())?;
    let reply = async {
        let reply = sender.send_request(request).await.map_err(|it| it.to_string())?;
        let status = reply.status();
        let body = Limited::new(reply.into_body(), reply_bytes_max).collect().await;
        Ok((status, body.map(|body| body.to_bytes()).map_err(|it| it.to_string())))
    };
    // The connection's failure reaches the request or the body.
    let driven = async {
        drop(connection.await);
        std::future::pending::<std::convert::Infallible>().await
    };
    tokio::select! {
        reply = reply => reply,
        never = driven => match never {},
    }
}

fn tls_config(trust: Trust) -> Result<ClientConfig, String> {
    let provider = Arc::new(default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let mut roots = RootCertStore::empty();
    match trust {
        Trust::Fingerprint(text) => {
            let digits = text.trim().replace(':', "").to_ascii_uppercase();
            if digits.len() != 64 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                return Err("a fingerprint is a SHA-256 of 64 hexadecimal digits".to_owned());
            }
            let verifier = Arc::new(tls::Verifier::new(move |certificate, _, _, _| {
                let found = fingerprint(certificate);
                if found.replace(':', "") == digits {
                    return Ok(());
                }
                Err(rustls::Error::General(format!(
                    "the server's certificate has another fingerprint, {found}"
                )))
            }));
            return Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth());
        }
        Trust::System => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        Trust::Authorities(pem) => {
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
            if roots.is_empty() {
                return Err("the CA file holds no certificate in PEM".to_owned());
            }
        }
    }
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
