//! The table of key servers. It is kept with the metadata, under the cluster key, so that it is wherever the wrapped
//! keys are and no restored backup can replace it.

use super::{Encodings, conflict, failed, invalid, tokens};
use admin::errors::failed as failed_on;
use admin::{ControlError, ErrorKind, KEY_FILE, KeyServerKind, KeyServerReport, SetKeyServer};
use crypto::Key;
use keys::{KeyServer, Service};
use namespace::encoding::WrappedKey;
use std::collections::BTreeSet;
use types::FsId;

const TABLE: &str = "key-servers";
/// The table is one command.
const TABLE_BYTES_MAX: usize = 240 << 10;

fn not_found(name: &str) -> ControlError {
    ControlError::new(ErrorKind::NotFound, format!("there is no key server {name:?}"))
}

/// Fills the omitted fields of a request from the server that it changes.
fn over(mut request: SetKeyServer, old: Option<&KeyServer>) -> SetKeyServer {
    if let Some(old) = old {
        request.default_for = request.default_for.or_else(|| old.default_for.clone());
        request.ca_certificate = request.ca_certificate.or_else(|| old.authorities.clone());
        if let (KeyServerKind::Vault, Service::Vault { mount, .. }) = (request.kind, &old.service) {
            request.mount.get_or_insert_with(|| mount.clone());
        }
    }
    request.default_for.take_if(|text| text.is_empty());
    request.ca_certificate.take_if(|text| text.is_empty());
    request
}

fn encode(servers: &[KeyServer]) -> Result<String, ControlError> {
    let text = settings::table_file::encode_as(TABLE, 1, servers)?;
    if text.len() > TABLE_BYTES_MAX {
        return Err(conflict("the key servers and their certificates would exceed 240 KiB"));
    }
    Ok(text)
}

fn row(request: SetKeyServer) -> Result<KeyServer, ControlError> {
    let SetKeyServer { name, kind, address, key_name, ca_certificate, default_for, .. } = request;
    if !config::is_filesystem_name(&name) || name == KEY_FILE {
        return Err(invalid(
            "a key server's name has 1 to 64 letters, digits, \"-\", \"_\" or \".\", and is not key-file",
        ));
    }
    let texts = [Some(&address), key_name.as_ref(), default_for.as_ref(), request.mount.as_ref()];
    if texts
        .into_iter()
        .flatten()
        .any(|text| text.is_empty() || text.len() > 255 || text.contains(char::is_control))
    {
        return Err(invalid("the address, key, mount and tenant must each be 1 to 255 printable characters"));
    }
    let service = match (kind, request.mount, request.token, request.client_certificate, request.private_key)
    {
        (KeyServerKind::Vault, mount, Some(token), None, None)
            if key_name.is_some() && !token.0.is_empty() =>
        {
            Service::Vault { mount: mount.unwrap_or_else(|| "transit".to_owned()), token: token.0 }
        }
        (KeyServerKind::Vault, ..) => {
            return Err(invalid("Vault needs a key's name and a token, and no client certificate"));
        }
        (KeyServerKind::Kmip, None, None, Some(certificate), Some(key)) => {
            Service::Kmip { certificate, private_key: key.0 }
        }
        (KeyServerKind::Kmip, ..) => {
            return Err(invalid(
                "KMIP needs a client certificate and its private key, and neither token nor mount",
            ));
        }
    };
    Ok(KeyServer {
        name,
        address,
        key_name: key_name.unwrap_or_default(),
        authorities: ca_certificate,
        default_for,
        service,
    })
}

impl Encodings {
    pub(super) async fn key_servers(&self) -> Result<Vec<KeyServer>, ControlError> {
        let text = self.files.encodings().key_servers().await.map_err(|e| failed_on("key servers", e))?;
        if text.is_empty() {
            Ok(Vec::new())
        } else {
            settings::table_file::decode_up_to(TABLE, 1, &text).map_err(failed)
        }
    }

    async fn save_key_servers(&self, servers: &[KeyServer]) -> Result<(), ControlError> {
        let text = encode(servers)?;
        // Without the cluster key, the credentials would be on the drives in clear.
        self.require_enabled().await?;
        self.files.encodings().set_key_servers(text).await.map_err(|e| failed_on("key servers", e))?;
        self.changed.notify_one();
        Ok(())
    }

    async fn wrapped_by(&self, name: &str) -> Result<Vec<(FsId, WrappedKey)>, ControlError> {
        Ok(self.wrapped_keys().await?.into_iter().filter(|(_, key)| key.server == name).collect())
    }

    pub(super) async fn key_server_reports(&self) -> Result<Vec<KeyServerReport>, ControlError> {
        let wrapped = self.wrapped_keys().await?;
        let report = |server: KeyServer| KeyServerReport {
            kind: if matches!(server.service, Service::Vault { .. }) {
                KeyServerKind::Vault
            } else {
                KeyServerKind::Kmip
            },
            filesystems: wrapped.iter().filter(|(_, key)| key.server == server.name).count() as u64,
            problem: self.problems.lock().servers.get(&server.name).cloned(),
            name: server.name,
            address: server.address,
            key_name: server.key_name,
            default_for: server.default_for,
        };
        Ok(self.key_servers().await?.into_iter().map(report).collect())
    }

    async fn key_server_report(&self, name: &str) -> Result<KeyServerReport, ControlError> {
        let found = self.key_server_reports().await?.into_iter().find(|report| report.name == name);
        // It has just answered.
        found.map(|report| KeyServerReport { problem: None, ..report }).ok_or_else(|| not_found(name))
    }

    pub(super) async fn set_key_server(
        &self,
        request: SetKeyServer,
    ) -> Result<KeyServerReport, ControlError> {
        let _one = self.changing.lock().await;
        let mut servers = self.key_servers().await?;
        let old = servers.iter().position(|server| server.name == request.name).map(|at| servers.remove(at));
        let mut new = row(over(request, old.as_ref()))?;
        if let Some(other) =
            servers.iter().find(|it| it.default_for.is_some() && it.default_for == new.default_for)
        {
            return Err(conflict(format!("key server {} is that tenant's default already", other.name)));
        }
        for (_, key) in self.wrapped_by(&new.name).await? {
            let lost = |why| conflict(format!("a filesystem's key would be out of reach: {why}"));
            new.unwrap(&key.wrapped, key.id).await.map_err(lost)?;
        }
        if new.key_name.is_empty() {
            new.key_name = match old.filter(|old| matches!(old.service, Service::Kmip { .. })) {
                Some(old) => old.key_name,
                None => new.rotate().await.map_err(conflict)?,
            };
        }
        new.wrap(&Key::generate()).await.map_err(conflict)?;
        let (name, (problem, _)) = (new.name.clone(), tokens::renew(&new).await);
        servers.push(new);
        servers.sort_by(|a, b| a.name.cmp(&b.name));
        self.save_key_servers(&servers).await?;
        Ok(KeyServerReport { problem, ..self.key_server_report(&name).await? })
    }

    pub(super) async fn rotate_key_server(&self, name: &str) -> Result<KeyServerReport, ControlError> {
        let _one = self.changing.lock().await;
        let mut servers = self.key_servers().await?;
        let server = servers.iter_mut().find(|server| server.name == name).ok_or_else(|| not_found(name))?;
        server.key_name = server.rotate().await.map_err(failed)?;
        let server = server.clone();
        self.save_key_servers(&servers).await?;
        // Until a listing finds no other: a clone made meanwhile may have copied the old wrapping.
        let mut done = BTreeSet::new();
        loop {
            let mut old = self.wrapped_by(name).await?;
            old.retain(|(fs, _)| done.insert(*fs));
            if old.is_empty() {
                return self.key_server_report(name).await;
            }
            for (fs, key) in old {
                let plain = server.unwrap(&key.wrapped, key.id).await.map_err(failed)?;
                self.rewrap(
                    fs,
                    WrappedKey { wrapped: server.wrap(&plain).await.map_err(failed)?.into(), ..key },
                )
                .await?;
            }
        }
    }

    pub(super) async fn remove_key_server(&self, name: &str) -> Result<(), ControlError> {
        let _one = self.changing.lock().await;
        let mut servers = self.key_servers().await?;
        servers.remove(servers.iter().position(|server| server.name == name).ok_or_else(|| not_found(name))?);
        if !self.wrapped_by(name).await?.is_empty() {
            return Err(conflict(format!(
                "{name} wraps the keys of filesystems: move them with `plexus filesystem set --key-server`, or delete them"
            )));
        }
        self.save_key_servers(&servers).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_are_frozen() {
        let rows = r#"[{"name":"a","address":"u","key_name":"k","authorities":null,"default_for":"t","service":{"vault":{"mount":"m","token":"s"}}},{"name":"b","address":"h:1","key_name":"1","authorities":"c","default_for":null,"service":{"kmip":{"certificate":"c","private_key":"p"}}}]"#;
        let read: Vec<KeyServer> = serde_json::from_str(rows).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), rows);
    }
}
