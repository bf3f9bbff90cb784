//! The parameters of a storage class, which also reach the nodes as a volume's context.

use crate::wire::Map;
use tonic::{Result, Status};

#[derive(Default, PartialEq)]
pub(crate) struct Class {
    pub(crate) fuse: bool,
    pub(crate) address: String,
    /// The networks that an export admits in place of the attached nodes.
    pub(crate) clients: Vec<String>,
    pub(crate) compression: Option<String>,
    pub(crate) encrypted: bool,
}

impl Class {
    pub(crate) fn parse(parameters: &Map) -> Result<Class> {
        let mut class = Class::default();
        for (key, value) in parameters {
            match (key.as_str(), value.as_str()) {
                ("protocol", "nfs" | "fuse") => class.fuse = value == "fuse",
                ("address", _) if value.split(',').all(is_host) => class.address.clone_from(value),
                ("clients", _) if value.split(',').all(is_network) => {
                    class.clients = value.split(',').map(str::to_owned).collect();
                }
                ("compression", "none" | "lz4" | "zstd") => class.compression = Some(value.clone()),
                ("encrypted", "true" | "false") => class.encrypted = value == "true",
                _ if key.starts_with("csi.storage.k8s.io/") || key.starts_with("storage.kubernetes.io/") => {}
                _ => {
                    return Err(Status::invalid_argument(format!(
                        "the parameter {key}={value:?} is not valid"
                    )));
                }
            }
        }
        crate::checks::required("the parameter address", &class.address)?;
        if class.fuse && !class.clients.is_empty() {
            return Err(Status::invalid_argument("the parameter clients applies only to NFS"));
        }
        let has_port = class.address.contains(':') && !class.address.ends_with(']');
        if !class.fuse && (has_port || class.address.contains(',')) {
            return Err(Status::invalid_argument(
                "NFS takes one address, and its port as the mount option port=N",
            ));
        }
        Ok(class)
    }
}

fn is_host(text: &str) -> bool {
    text.starts_with(|c| c != '-') && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c))
}

fn is_network(text: &str) -> bool {
    text.parse::<ipnet::IpNet>().is_ok_and(|it| it == it.trunc())
}
