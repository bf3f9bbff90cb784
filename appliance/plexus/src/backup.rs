//! `plexus backup` and `plexus support-bundle`.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::progress::spinner;
use admin::{Backup, Client};
use clap::Subcommand;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Save users, shares, exports, keys, administrators, alert sinks and snapshot schedules; the file holds secrets, and no file data
    Create {
        /// The file to create
        file: PathBuf,
    },
    /// Replace these settings with those of a backup, and create its missing filesystems empty
    Restore {
        /// The backup
        file: PathBuf,
        /// Confirm that settings made since the backup are lost
        #[arg(long, required = true)]
        yes: bool,
    },
}

pub(crate) async fn run(command: BackupCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        BackupCommand::Create { file } => {
            let text = serde_json::to_string_pretty(&client.backup().await?).map_err(io::Error::from)?;
            create_file(&file, &(text + "\n"))?;
            out.done(&format!("saved the configuration in {}, which holds secrets", file.display()))?;
        }
        BackupCommand::Restore { file, yes: _ } => {
            let backup: Backup = serde_json::from_slice(&read_file(&file)?).map_err(|_| {
                io::Error::other(format!(
                    "{} is not a complete Plexus backup; nothing was changed",
                    file.display()
                ))
            })?;
            out.report(&client.restore(&backup).await?, |it| {
                let created = it
                    .created_filesystems
                    .iter()
                    .map(|name| format!("created filesystem {}\n", printable(name)));
                let revived = it.revived_users.iter().map(|name| {
                    format!("brought back user {}, with the old password and rights\n", printable(name))
                });
                format!(
                    "restored {}\n{}",
                    printable(&it.restored.join(", ")),
                    created.chain(revived).collect::<String>()
                )
            })?;
            // The restore may have moved the console, or revoked this caller's token.
            for note in client.settings().await.map(|report| report.notes).unwrap_or_default() {
                eprintln!("plexus: {}", printable(&note));
            }
        }
    }
    Ok(())
}

pub(crate) async fn support_bundle(file: &Path, client: &Client, out: &Output) -> Result<(), Failure> {
    let progress = spinner("collecting");
    let bundle = client.support_bundle().await?;
    drop(progress);
    create_file(file, &bundle.content)?;
    Ok(out.done(&format!("wrote {}", file.display()))?)
}

pub(crate) fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display())))
}

/// Creates a private file. An existing one is not replaced, and a partial one is not left.
fn create_file(path: &Path, content: &str) -> io::Result<()> {
    let failed = |error| io::Error::other(format!("cannot create {}: {error}", path.display()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
    let written = file.write_all(content.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(std::fs::remove_file(path))).map_err(failed)
}
