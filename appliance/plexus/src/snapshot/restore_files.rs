//! `plexus snapshot restore-files`: brings one directory or file back from a snapshot.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::recycle_bin::RESTORE_NOTES;
use admin::{Client, RestoreFiles, RestoredFiles};
use std::io;

#[derive(clap::Args, Debug)]
pub(crate) struct RestoreFilesArguments {
    /// The filesystem
    #[arg(value_name = "FS")]
    filesystem: String,
    /// The snapshot
    #[arg(value_parser = snapshot_name)]
    name: String,
    /// The directory or file, from the filesystem's root
    path: String,
    /// Restore it under this path [default: where it was]
    #[arg(long, value_name = "PATH")]
    to: Option<String>,
    /// Also replace the files that have changed since the snapshot; their changes are lost
    #[arg(long)]
    replace: bool,
}

/// An empty name, or one with a slash, would select another path.
fn snapshot_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains('/') {
        return Err("expected the name of a snapshot".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) async fn run(
    arguments: RestoreFilesArguments,
    client: &Client,
    out: &Output,
) -> Result<(), Failure> {
    let RestoreFilesArguments { filesystem, name, path, to, replace } = arguments;
    let request = RestoreFiles {
        path: format!("{filesystem}/.snapshots/{name}/{path}"),
        to: format!("{filesystem}/{}", to.as_ref().unwrap_or(&path)),
        replace: Some(replace),
    };
    let report = client.restore_files(&request).await?;
    out.report(&report, text)?;
    if report.restored > 0 || report.replaced > 0 {
        eprintln!("{RESTORE_NOTES}");
    }
    if report.failed > 0 {
        return Err(io::Error::other("the restore is incomplete; fix the causes and repeat it").into());
    }
    Ok(())
}

fn text(report: &RestoredFiles) -> String {
    let RestoredFiles { restored, replaced, kept, failed, kept_paths, errors } = report;
    let mut lines: Vec<_> = kept_paths.iter().map(|path| format!("kept, has changed: {path}")).collect();
    lines.extend(errors.iter().map(|error| format!("failed: {error}")));
    lines.push(format!("{restored} restored, {replaced} replaced, {kept} kept, {failed} failed"));
    lines.iter().map(|line| printable(line) + "\n").collect()
}
