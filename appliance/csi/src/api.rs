//! A client of the HTTP API, with the credentials of one call. Its token decides the tenant.

use crate::checks::required;
use crate::wire::Map;
use reqwest::{Certificate, Client, Method, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::error::Error;
use std::time::Duration;
use tonic::{Code, Result, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(120);
const REPLY_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Api {
    client: Client,
    server: Url,
    token: String,
    pub(crate) tenant: String,
}

impl Api {
    pub(crate) async fn connect(secrets: &Map) -> Result<Api> {
        let secret = |key| secrets.get(key).map_or("", |it| it.trim());
        let server = Url::parse(secret("server")).ok().filter(|it| matches!(it.scheme(), "http" | "https"));
        let server = server.ok_or_else(|| {
            Status::invalid_argument("the secret's server must be a URL such as https://nas1")
        })?;
        let token = required("the secret's token", secret("token"))?.to_owned();
        let mut builder = Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(TIMEOUT);
        let authorities = Certificate::from_pem_bundle(secret("ca.crt").as_bytes()).unwrap_or_default();
        if authorities.is_empty() && !secret("ca.crt").is_empty() {
            return Err(Status::invalid_argument("the secret's ca.crt holds no certificate in PEM form"));
        }
        if !authorities.is_empty() || server.scheme() == "http" {
            builder = builder.tls_certs_only(authorities);
        }
        let api = Api { client: builder.build().map_err(unreachable)?, server, token, tenant: String::new() };
        // A node without the management role answers 404 to everything, which must not pass for "already deleted".
        let tenant = found(api.get("tenant").await)?
            .ok_or_else(|| Status::unavailable("the secret's server does not serve the API"))?;
        Ok(Api { tenant: tenant["name"].as_str().ok_or_else(|| lacks("name"))?.into(), ..api })
    }

    /// Returns the body of the reply. `route` is the part after `/v1/`.
    pub(crate) async fn send(&self, method: Method, route: &str, body: String) -> Result<Vec<u8>> {
        let url =
            self.server.join(&format!("/v1/{route}")).map_err(|error| Status::internal(error.to_string()))?;
        let request = self.client.request(method, url).bearer_auth(&self.token).body(body);
        let mut reply = request.send().await.map_err(unreachable)?;
        let mut body = Vec::new();
        while let Some(chunk) = reply.chunk().await.map_err(unreachable)? {
            body.extend_from_slice(&chunk);
            if body.len() > REPLY_BYTES_MAX {
                return Err(Status::unavailable(format!("the reply to {route} is too long")));
            }
        }
        if reply.status().is_success() {
            return Ok(body);
        }
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let code = match error["kind"].as_str() {
            Some("invalid") => Code::InvalidArgument,
            Some("denied") => Code::PermissionDenied,
            Some("not_found") => Code::NotFound,
            Some("conflict") => Code::FailedPrecondition,
            // The request may have taken effect. With this code, the caller repeats its call until it knows.
            _ => Code::Unavailable,
        };
        Err(Status::new(
            code,
            format!("{route}: {}", error["message"].as_str().unwrap_or(reply.status().as_str())),
        ))
    }

    pub(crate) async fn get(&self, route: &str) -> Result<Value> {
        parse(route, &self.send(Method::GET, route, String::new()).await?)
    }

    /// The list in one field of a reply.
    pub(crate) async fn list(&self, route: &str, field: &str) -> Result<Vec<Value>> {
        self.get(route).await?[field].as_array().cloned().ok_or_else(|| lacks(field))
    }

    pub(crate) async fn post(&self, route: &str, body: Value) -> Result<Value> {
        parse(route, &self.send(Method::POST, route, body.to_string()).await?)
    }

    pub(crate) async fn put(&self, route: &str, body: Value) -> Result<()> {
        self.send(Method::PUT, route, body.to_string()).await.map(drop)
    }

    /// Succeeds also if there is nothing to delete.
    pub(crate) async fn delete(&self, route: &str) -> Result<()> {
        found(self.send(Method::DELETE, route, String::new()).await).map(drop)
    }
}

pub(crate) fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code() == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

pub(crate) fn parse<T: DeserializeOwned>(what: &str, json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| Status::internal(format!("cannot decode {what}: {error}")))
}

pub(crate) fn lacks(field: &str) -> Status {
    Status::internal(format!("the server's reply lacks the field {field}"))
}

fn unreachable(error: reqwest::Error) -> Status {
    let causes = std::iter::successors(Some(&error as &dyn Error), |&it| it.source());
    Status::unavailable(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}
