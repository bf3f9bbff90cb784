//! Keeps a request inside its tenant.
//!
//! A request's tenant is that of its caller. A cluster administrator has none, and chooses one with
//! `?tenant=`. The table of operations gives each operation one of the [`rules`].

mod grants;
pub(crate) mod rules;

pub(crate) use rules::{Open, Rule};

use crate::{Answer, Control, ControlCall, ControlError, ErrorKind, Session};
use axum::http::request::Parts;
use rules::Scope;
use serde_json::{Value, json};
use std::sync::Arc;

/// The tenant of a request that names none.
pub const DEFAULT_TENANT: &str = "default";
/// The query parameter.
pub(crate) const PARAMETER: &str = "tenant";

/// The tenants other than `default`.
pub trait TenantServers: Send + Sync + 'static {
    /// Whether there is such a tenant.
    fn exists(&self, tenant: &str) -> bool;
    /// Runs a call on the tenant's own protocol servers and settings, and on nothing else.
    fn run(self: Arc<Self>, tenant: String, call: ControlCall) -> Answer<'static>;
}

tokio::task_local! {
    static TENANT: String;
}

/// The tenant of the request that this task serves.
///
/// # Errors
/// In any other task, and on another node.
pub fn tenant() -> Result<String, ControlError> {
    TENANT
        .try_with(Clone::clone)
        .map_err(|_| ControlError::new(ErrorKind::Failed, "the request has no tenant"))
}

/// The tenant of one request.
#[derive(Clone)]
pub(crate) struct Tenant {
    name: String,
    /// `None` for the tenant `default`, whose servers are the daemon's.
    servers: Option<Arc<dyn TenantServers>>,
    /// A cluster administrator has chosen no tenant, and may name a filesystem as `TENANT:NAME`.
    takes_full_names: bool,
}

impl Tenant {
    /// Decides the tenant of a request for a route that is `open` to tenants, and removes the parameter from it.
    pub(crate) fn of(
        request: &mut Parts,
        caller: Option<&Session>,
        open: Open,
        servers: Option<&Arc<dyn TenantServers>>,
    ) -> Result<Tenant, ControlError> {
        let (asked, default) = (
            take_parameter(request)?,
            Tenant { name: DEFAULT_TENANT.into(), servers: None, takes_full_names: false },
        );
        let Some(caller) = caller else { return Ok(default) };
        let denied = |why| Err(ControlError::new(ErrorKind::Denied, why));
        let name = match (&caller.tenant, asked) {
            (Some(own), Some(asked)) if *own != asked => return denied("this login is for another tenant"),
            (Some(_), _) if open != Open::ToItsAdministrators => {
                return denied("this operation needs a cluster administrator");
            }
            (Some(own), _) => own.clone(),
            (None, Some(asked)) if asked != DEFAULT_TENANT => asked,
            (None, asked) => return Ok(Tenant { takes_full_names: asked.is_none(), ..default }),
        };
        if open == Open::No {
            let why = "this operation applies to the whole cluster; do not name a tenant";
            return Err(ControlError::new(ErrorKind::Invalid, why));
        }
        match servers.filter(|servers| servers.exists(&name)) {
            Some(servers) => Ok(Tenant { name, servers: Some(servers.clone()), takes_full_names: false }),
            None => Err(ControlError::new(ErrorKind::NotFound, format!("there is no tenant {name:?}"))),
        }
    }

    /// An event's details, with the tenant.
    pub(crate) fn in_details(&self, details: String) -> String {
        match self.servers {
            Some(_) => format!("tenant={:?} {details}", self.name).trim_end().to_owned(),
            None => details,
        }
    }

    /// Runs `work` with [`tenant`] set.
    pub(crate) fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        TENANT.scope(self.name.clone(), work)
    }

    /// Runs a call in this tenant; `daemon` serves the tenant `default` and the cluster.
    pub(crate) async fn run(&self, daemon: &dyn Control, call: ControlCall) -> Result<Value, ControlError> {
        if let Some(caller) = crate::caller() {
            grants::check(&caller, &call)?;
        }
        if let Some(tenant) = self.named_by(&call) {
            return TENANT.scope(tenant, async { daemon.call(call).await }).await;
        }
        match (call.operation().tenancy.scope, &self.servers) {
            (Scope::Own, Some(servers)) => servers.clone().run(self.name.clone(), call).await,
            (Scope::Shared { arguments, reply }, _) => {
                let call = self.qualify(&call, arguments)?;
                let mut value = self
                    .scope(async { daemon.call(call).await })
                    .await
                    .map_err(|error| self.localize_error(error))?;
                reply.iter().for_each(|pointer| _ = self.localize(&mut value, pointer));
                Ok(value)
            }
            (Scope::Own, None) | (Scope::Aware | Scope::Cluster, _) => {
                self.scope(async { daemon.call(call).await }).await
            }
        }
    }

    /// The tenant in the full name of the existing filesystem that `call` is about.
    fn named_by(&self, call: &ControlCall) -> Option<String> {
        if !self.takes_full_names || !matches!(call.operation().group, "Snapshots" | "RecycleBins" | "Quotas")
        {
            return None;
        }
        let arguments = call.arguments();
        arguments["name"].as_str()?.split_once(':').map(|(tenant, _)| tenant.to_owned())
    }

    fn prefix(&self) -> String {
        if self.servers.is_some() { format!("{}:", self.name) } else { String::new() }
    }

    /// The tenant's form of a stored name, or of a path that begins with one; `None` if it is another tenant's.
    fn local<'a>(&self, stored: &'a str) -> Option<&'a str> {
        stored.strip_prefix(&self.prefix()).filter(|rest| !names_a_tenant(rest))
    }

    /// Replaces the names at `pointers` by their stored forms.
    fn qualify(&self, call: &ControlCall, pointers: &[&str]) -> Result<ControlCall, ControlError> {
        let (operation, mut arguments) = (call.operation().name, call.arguments());
        for pointer in pointers {
            let Some(Value::String(name)) = arguments.pointer_mut(pointer) else {
                return Err(ControlError::new(ErrorKind::Invalid, format!("{pointer} is missing")));
            };
            if names_a_tenant(name) {
                let why =
                    format!("{name:?} is not a valid name: it has a colon; a tenant is chosen with --tenant");
                return Err(ControlError::new(ErrorKind::Invalid, why));
            }
            if self.servers.is_some() {
                *name = format!("{}{}", self.prefix(), name.trim_start_matches('/'));
            }
        }
        serde_json::from_value(json!({ operation: arguments }))
            .map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))
    }

    /// Replaces the stored names at `pointer`, where `*` stands for each item of a list, and drops the items of other
    /// tenants. Returns whether `value` is this tenant's.
    fn localize(&self, value: &mut Value, pointer: &str) -> bool {
        let (head, tail) =
            pointer.split_once("/*").map_or((pointer, None), |(head, tail)| (head, Some(tail)));
        match (value.pointer_mut(head), tail) {
            (Some(Value::Array(items)), Some(tail)) => {
                items.retain_mut(|item| self.localize(item, tail));
                true
            }
            (Some(Value::String(name)), None) => {
                let local = self.local(name).map(str::to_owned);
                local.map(|local| *name = local).is_some()
            }
            _ => false,
        }
    }

    fn localize_error(&self, error: ControlError) -> ControlError {
        match self.servers {
            Some(_) => ControlError { message: error.message.replace(&self.prefix(), ""), ..error },
            None => error,
        }
    }
}

/// Whether a name, or the first component of a path, has a colon.
fn names_a_tenant(name: &str) -> bool {
    name.split('/').find(|part| !part.is_empty()).is_some_and(|first| first.contains(':'))
}

fn take_parameter(request: &mut Parts) -> Result<Option<String>, ControlError> {
    let invalid = |why| ControlError::new(ErrorKind::Invalid, format!("invalid request: {why}"));
    let decoded = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
    let pairs = request.uri.query().unwrap_or_default().split('&');
    let (own, others): (Vec<&str>, Vec<&str>) =
        pairs.partition(|pair| pair.split('=').next().is_some_and(|name| decoded(name) == PARAMETER));
    let name = match own[..] {
        [] => return Ok(None),
        [pair] => decoded(pair.split_once('=').map_or("", |(_, value)| value)),
        _ => return Err(invalid("the parameter tenant is repeated")),
    };
    let target = format!("{}?{}", request.uri.path(), others.join("&"));
    request.uri = target.parse().map_err(|_| invalid("the query is malformed"))?;
    Ok(Some(name))
}

/// Adds the parameter and `x-tenant` to the description of a route.
pub(crate) fn describe(operation: &mut Value, open: Open) {
    operation["x-tenant"] = json!(match open {
        Open::No => return,
        Open::ToClusterAdministrators => "cluster_administrators",
        Open::ToItsAdministrators => "tenant_administrators",
    });
    let mut parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
    parameters
        .push(json!({ "name": PARAMETER, "in": "query", "required": false, "schema": { "type": "string" } }));
    operation["parameters"] = parameters.into();
}
