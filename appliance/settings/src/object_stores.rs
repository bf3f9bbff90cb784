//! The table of named object stores, which the whole cluster shares. Format: docs/formats/tier.md.

use crate::store_marks::MarkTable;
use crate::table::{Table, TableError};
use crate::table_file;
use admin::errors::conflict;
use admin::{AddObjectStore, ControlError, ErrorKind, ObjectStoreReport, SetStoreCredentials, StoreProvider};
use control::documents::Documents;
use objects::{Provider, Store, StoreError, StoreSettings, Stores};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The table's name.
pub const TABLE: &str = "object-stores";
const STORES_MAX: usize = 32;
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// An object store as stored, with its credentials.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    name: String,
    provider: StoreProvider,
    endpoint: Option<String>,
    region: Option<String>,
    bucket: String,
    prefix: String,
    access_key: String,
    secret: String,
    ca_certificate: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session_token: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    virtual_hosted: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    read_only: bool,
}

impl Row {
    fn open(&self) -> Result<Store, StoreError> {
        let Row { provider, endpoint, region, bucket, prefix, access_key, secret, ca_certificate, .. } =
            self.clone();
        let provider = match provider {
            StoreProvider::S3 => Provider::S3,
            StoreProvider::Azure => Provider::Azure,
            StoreProvider::Gcs => Provider::Gcs,
        };
        StoreSettings {
            provider,
            endpoint,
            region,
            bucket,
            prefix,
            access_key,
            secret,
            ca_certificate,
            session_token: self.session_token.clone(),
            is_virtual_hosted: self.virtual_hosted,
            is_read_only: self.read_only,
        }
        .open()
    }

    /// Checks that the store works with this row.
    async fn check(&self, nonce: u64) -> Result<(), ControlError> {
        let store = self.open().map_err(|error| ControlError::new(ErrorKind::Invalid, error.to_string()))?;
        let why = match tokio::time::timeout(PROBE_TIMEOUT, store.probe(nonce)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it does not answer".to_owned(),
        };
        Err(conflict(format!("cannot use the bucket {}: {why}", self.bucket)))
    }
}

/// The error for an unknown name.
pub fn no_such_store(name: &str) -> ControlError {
    ControlError::new(ErrorKind::NotFound, format!("there is no object store {name:?}"))
}

/// The table after a restore of `backup`. The stores that are `present` stay as they are, since they may hold the only
/// copy of data.
pub fn merged(present: &str, backup: &str) -> Result<String, &'static str> {
    let (format, damaged) = (table_file::format::<Row>(TABLE), "the table of object stores is damaged");
    let mut rows = (format.decode)(TABLE, present).map_err(|_| damaged)?;
    rows.extend((format.decode)(TABLE, backup).map_err(|_| damaged)?);
    // The sort is stable, and the first of a name stays.
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows.dedup_by(|a, b| a.name == b.name);
    if rows.len() > STORES_MAX {
        return Err("there would be too many object stores");
    }
    (format.encode)(TABLE, &rows).map_err(|_| damaged)
}

/// The stored table.
#[derive(Clone)]
pub struct ObjectStoreTable(Arc<Table<Row>>, MarkTable);

impl ObjectStoreTable {
    /// Loads the table.
    pub fn replicated(
        documents: Arc<dyn Documents>,
        cluster: [u8; 16],
    ) -> Result<ObjectStoreTable, TableError> {
        let stores = Table::replicated(documents.clone(), table_file::format(TABLE), Vec::new())?;
        Ok(ObjectStoreTable(stores, MarkTable::replicated(documents, cluster)?))
    }

    /// The marks in the stores.
    pub fn marks(&self) -> &MarkTable {
        &self.1
    }

    /// Whether a copy of this server has left marks in any of the stores since the last adoption.
    pub fn has_rival(&self) -> bool {
        self.0.rows().iter().any(|row| self.1.get(&row.name).has_rival)
    }

    /// Whether there is no store.
    pub fn is_empty(&self) -> bool {
        self.0.rows().is_empty()
    }

    /// Makes every use of `stores` see the current table, whichever command or node has changed it.
    pub fn serve(&self, stores: &Stores) {
        let (table, mut applied, mut opened) =
            (self.0.clone(), Vec::<Row>::new(), BTreeMap::<String, Store>::new());
        stores.follow(move |stores| {
            let rows = table.rows();
            if rows == applied && stores.is_loaded() {
                return;
            }
            let mut old = std::mem::take(&mut opened);
            for row in &rows {
                match old.remove(&row.name).filter(|_| applied.contains(row)).map_or_else(|| row.open(), Ok) {
                    Ok(store) => drop(opened.insert(row.name.clone(), store)),
                    Err(error) => tracing::error!(store = row.name, %error, "cannot open an object store"),
                }
            }
            stores.replace(opened.clone());
            applied = rows;
        });
    }

    /// All stores without their credentials, each with the failure that is reported for it in `stores`.
    pub fn list(&self, stores: &Stores) -> Vec<ObjectStoreReport> {
        let report = |row: Row| {
            let failure = stores.get(&row.name).map_or_else(|_| row.open().err(), |store| store.failure());
            let Row { name, provider, endpoint, bucket, prefix, read_only, .. } = row;
            let problem = failure.map(|error| error.to_string());
            ObjectStoreReport { name, provider, endpoint, bucket, prefix, read_only, problem }
        };
        self.0.rows().into_iter().map(report).collect()
    }

    /// Adds a store after probing it with an object that is named after `nonce`.
    pub async fn add(&self, request: AddObjectStore, nonce: u64) -> Result<(), ControlError> {
        crate::names::check_name(&request.name)?;
        let row = Row {
            name: request.name,
            provider: request.provider,
            endpoint: request.endpoint,
            region: request.region,
            bucket: request.bucket,
            prefix: request.prefix,
            access_key: request.access_key,
            secret: request.secret.0,
            ca_certificate: request.ca_certificate,
            session_token: request.session_token.map(|token| token.0),
            virtual_hosted: request.virtual_hosted,
            read_only: request.read_only,
        };
        row.check(nonce).await?;
        let add = move |rows: &mut Vec<Row>| {
            if rows.iter().any(|other| other.name == row.name) {
                return Err(conflict(format!("the object store {} already exists", row.name)));
            }
            if rows.len() >= STORES_MAX {
                return Err(conflict(format!("the limit of {STORES_MAX} object stores is reached")));
            }
            rows.insert(rows.partition_point(|other| other.name < row.name), row.clone());
            Ok(())
        };
        self.0.update(add).await
    }

    /// Replaces a store's credentials after probing them. Its location stays, since objects are there.
    pub async fn set_credentials(
        &self,
        name: &str,
        request: SetStoreCredentials,
        nonce: u64,
    ) -> Result<(), ControlError> {
        let old =
            self.0.rows().into_iter().find(|row| row.name == name).ok_or_else(|| no_such_store(name))?;
        let access_key = request.access_key.unwrap_or_else(|| old.access_key.clone());
        if old.provider == StoreProvider::Azure && access_key != old.access_key {
            return Err(conflict("the storage account of a store cannot change".to_owned()));
        }
        let ca_certificate = request.ca_certificate.or_else(|| old.ca_certificate.clone());
        let new = Row {
            access_key,
            secret: request.secret.0,
            ca_certificate,
            session_token: request.session_token.map(|token| token.0),
            read_only: request.read_only.unwrap_or(old.read_only),
            ..old.clone()
        };
        new.check(nonce).await?;
        let set = move |rows: &mut Vec<Row>| {
            *rows.iter_mut().find(|row| **row == old).ok_or_else(|| no_such_store(&old.name))? = new.clone();
            Ok(())
        };
        self.0.update(set).await
    }

    /// Removes a store. The caller checks that nothing uses it.
    pub async fn remove(&self, name: String) -> Result<(), ControlError> {
        let remove = move |rows: &mut Vec<Row>| {
            rows.remove(rows.iter().position(|row| row.name == name).ok_or_else(|| no_such_store(&name))?);
            Ok(())
        };
        self.0.update(remove).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_frozen() {
        let frozen = concat!(
            "plexus-object-stores 1 017207f1\n",
            r#"[{"name":"n","provider":"s3","endpoint":"http://h","region":"r","bucket":"b","prefix":"p","access_key":"a","secret":"s","ca_certificate":null}]"#,
            "\n"
        );
        let format = table_file::format::<Row>(TABLE);
        assert_eq!((format.encode)(TABLE, &(format.decode)(TABLE, frozen).unwrap()).unwrap(), frozen);
    }

    #[test]
    fn the_fields_of_cluster_version_6_are_frozen() {
        let frozen = concat!(
            r#"{"name":"n","provider":"s3","endpoint":null,"region":null,"bucket":"b","prefix":"","access_key":"a","#,
            r#""secret":"s","ca_certificate":null,"session_token":"t","virtual_hosted":true,"read_only":true}"#,
        );
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Row>(frozen).unwrap()).unwrap(), frozen);
    }
}
