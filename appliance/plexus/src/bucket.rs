//! `plexus bucket`: the directories that S3 clients see as buckets.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{BucketReport, Buckets, Client, SetBucket};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum BucketCommand {
    /// Publish a directory as a bucket, or change a published one; omitted options keep their values
    Set(SetBucket),
    /// List all buckets, also those that S3 clients have created
    List,
    /// Stop publishing a directory; its files stay
    Remove {
        /// The bucket's name
        name: String,
    },
}

pub(crate) async fn run(command: BucketCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        BucketCommand::Set(request) => {
            let bucket = client.bucket_set(&request).await?;
            out.report(&bucket, |BucketReport { name, path, owner, .. }| {
                let filesystem = source(&bucket);
                let owner = owner.as_deref().unwrap_or_default();
                let line =
                    format!("bucket {name} serves {path} of filesystem {filesystem} to the account {owner}");
                crate::printable::printable(&line) + "\n"
            })?;
        }
        BucketCommand::List => out.report(&client.buckets().await?, list)?,
        BucketCommand::Remove { name } => {
            client.bucket_remove(&name).await?;
            out.done(&format!("removed bucket {name}; its files stay"))?;
        }
    }
    Ok(())
}

/// `FS` or `FS@SNAPSHOT`.
fn source(BucketReport { filesystem, snapshot, .. }: &BucketReport) -> String {
    snapshot.as_ref().map_or_else(|| filesystem.clone(), |snapshot| format!("{filesystem}@{snapshot}"))
}

fn list(buckets: &Buckets) -> String {
    let row = |bucket: &BucketReport| {
        let (BucketReport { name, path, owner, published, .. }, filesystem) =
            (bucket.clone(), source(bucket));
        let origin = if published { "published" } else { "created through S3" };
        [name, filesystem, path, owner.unwrap_or_else(|| "(directory missing)".to_owned()), origin.to_owned()]
    };
    table(
        ["NAME", "FILESYSTEM", "PATH", "OWNER", "ORIGIN"],
        &buckets.buckets.iter().map(row).collect::<Vec<_>>(),
    )
}
