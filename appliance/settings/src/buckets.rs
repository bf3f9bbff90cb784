//! Directories that are published as S3 buckets: their table, and the one that the S3 server reads.

use crate::shares::resolve;
use crate::table::{Format, Table, TableError};
use crate::table_file;
use admin::{BucketReport, ControlError, ErrorKind, SetBucket};
use control::documents::Documents;
use s3::{BucketSummary, InSnapshot, Location, PublishError, Published};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use vfs::Vfs;

const NAME: &str = "buckets";
const BUCKETS_MAX: usize = 1024;

/// A published directory as stored. Format: docs/formats/users-and-shares.md.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    name: String,
    filesystem: String,
    path: String,
    /// The snapshot and the account that owns the bucket. Only in version 2 of the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshot: Option<(String, String)>,
}

/// The table stays at version 1, which earlier releases read, until a bucket shows a snapshot.
fn format() -> Format<Row> {
    Format {
        encode: |name, rows: &[Row]| {
            table_file::encode_as(
                name,
                if rows.iter().all(|row| row.snapshot.is_none()) { 1 } else { 2 },
                rows,
            )
        },
        decode: |name, text| table_file::decode_up_to(name, 2, text),
        ..table_file::format(NAME)
    }
}

impl Row {
    fn location(&self) -> Location {
        let snapshot = self.snapshot.clone().map(|(name, owner)| InSnapshot { name, owner });
        Location { filesystem: self.filesystem.clone(), path: self.path.clone(), snapshot }
    }
}

/// The stored table.
pub struct BucketStore {
    rows: Arc<Table<Row>>,
    /// The current table, for the S3 server.
    pub table: Published,
}

impl BucketStore {
    /// The table of a single node.
    pub fn open(data: &Path) -> Result<BucketStore, TableError> {
        table_file::open_as(data, format(), Vec::new()).map(BucketStore::new)
    }

    /// The table of a cluster.
    pub fn replicated(documents: Arc<dyn Documents>) -> Result<BucketStore, TableError> {
        Table::replicated(documents, format(), Vec::new()).map(BucketStore::new)
    }

    fn new(rows: Arc<Table<Row>>) -> BucketStore {
        let table = Published::default();
        let published = table.clone();
        rows.publish_to(move |rows| {
            published.replace(rows.iter().map(|row| (row.name.clone(), row.location())))
        });
        BucketStore { rows, table }
    }

    /// Puts the changes of other nodes in force.
    pub fn refresh(&self) {
        self.rows.refresh();
    }

    /// The name of a bucket that is published from a filesystem.
    pub fn any_of(&self, filesystem: &str) -> Option<String> {
        self.rows.rows().into_iter().find(|row| row.filesystem == filesystem).map(|row| row.name)
    }

    /// The published buckets, and those that S3 clients have created.
    pub async fn list(&self, server: &s3::Server) -> Result<Vec<BucketReport>, ControlError> {
        self.refresh();
        let report = |BucketSummary { name, location, owner, is_published }| BucketReport {
            name,
            filesystem: location.filesystem,
            path: location.path,
            snapshot: location.snapshot.map(|snapshot| snapshot.name),
            owner,
            published: is_published,
        };
        Ok(server.buckets().await.map_err(failure)?.into_iter().map(report).collect())
    }

    /// Publishes a directory, or changes the bucket of the same name.
    pub async fn set(
        &self,
        files: &dyn Vfs,
        server: &s3::Server,
        request: SetBucket,
    ) -> Result<BucketReport, ControlError> {
        let SetBucket { name, filesystem, path, snapshot, owner } = request;
        let old = self.rows.rows().into_iter().find(|row| row.name == name);
        let Some(filesystem) = filesystem.or(old.as_ref().map(|old| old.filesystem.clone())) else {
            let message = format!("bucket {name} is not published yet: give --filesystem");
            return Err(ControlError::new(ErrorKind::Invalid, message));
        };
        let (old_snapshot, old_owner) = old.as_ref().and_then(|old| old.snapshot.clone()).unzip();
        let snapshot = snapshot.or(old_snapshot).filter(|snapshot| !snapshot.is_empty());
        let owner = owner.or(old_owner.filter(|_| snapshot.is_some()));
        let path = path.or(old.map(|old| old.path)).unwrap_or_else(|| "/".to_owned());
        let path = match snapshot {
            // The S3 server looks it up in the snapshot.
            Some(_) => {
                format!("/{}", path.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/"))
            }
            None => resolve(files, &filesystem, &path).await?.0,
        };
        let mut row = Row { name, filesystem, path, snapshot: snapshot.clone().zip(Some(String::new())) };
        let owner =
            server.prepare_bucket(&row.name, &row.location(), owner.as_deref()).await.map_err(failure)?;
        row.snapshot = snapshot.clone().zip(Some(owner.clone()));
        let Row { name, filesystem, path, .. } = row.clone();
        let store = move |rows: &mut Vec<Row>| {
            rows.retain(|other| other.name != row.name);
            if rows.len() >= BUCKETS_MAX {
                let message = format!("the limit of {BUCKETS_MAX} published buckets is reached");
                return Err(ControlError::new(ErrorKind::Conflict, message));
            }
            rows.push(row.clone());
            Ok(())
        };
        self.rows.update(store).await?;
        Ok(BucketReport { name, filesystem, path, snapshot, owner: Some(owner), published: true })
    }

    /// Unpublishes a directory. Its files, versions and settings stay.
    pub async fn remove(&self, name: String) -> Result<(), ControlError> {
        let remove = move |rows: &mut Vec<Row>| {
            let message =
                format!("no directory is published as {name:?}; other buckets are deleted through S3");
            let at = rows.iter().position(|row| row.name == name);
            rows.remove(at.ok_or_else(|| ControlError::new(ErrorKind::NotFound, message))?);
            Ok(())
        };
        self.rows.update(remove).await
    }

    /// Unpublishes the directories of a deleted filesystem.
    pub async fn remove_of(&self, filesystem: String) -> Result<(), ControlError> {
        if self.any_of(&filesystem).is_none() {
            return Ok(());
        }
        let remove = move |rows: &mut Vec<Row>| {
            rows.retain(|row| row.filesystem != filesystem);
            Ok(())
        };
        self.rows.update(remove).await
    }
}

fn failure(error: PublishError) -> ControlError {
    match error {
        PublishError::Refused(why) => ControlError::new(ErrorKind::Invalid, why),
        PublishError::Failed(why) => ControlError::new(ErrorKind::Failed, why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_stays_readable() {
        let data = tempfile::tempdir().unwrap();
        let file =
            concat!("plexus-buckets 1 0485d66e\n", r#"[{"name":"docs","filesystem":"f","path":"/a"}]"#, "\n");
        std::fs::write(data.path().join(NAME), file).unwrap();
        assert_eq!(BucketStore::open(data.path()).unwrap().any_of("f").as_deref(), Some("docs"));
    }

    #[test]
    fn version_2_is_frozen_and_written_only_for_snapshots() {
        let snapshot = Some(("s".to_owned(), "ann".to_owned()));
        let rows = [Row { name: "docs".into(), filesystem: "f".into(), path: "/a".into(), snapshot }];
        let text = (format().encode)(NAME, &rows).unwrap();
        assert!(text.starts_with("plexus-buckets 2 "));
        assert!(
            text.trim_end()
                .ends_with(r#"[{"name":"docs","filesystem":"f","path":"/a","snapshot":["s","ann"]}]"#)
        );
        assert!((format().decode)(NAME, &text).unwrap() == rows);
        assert!((format().encode)(NAME, &[]).unwrap().starts_with("plexus-buckets 1 "));
    }
}
