//! `plexus share`: the directories that SMB clients connect to.

use crate::run::{Failure, Output};
use crate::text::table;
use admin::{Client, SetShare, ShareReport, Shares};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum ShareCommand {
    /// Add a share, or change the one of the same name; omitted options keep their values
    Set {
        /// The name that clients connect to; case is ignored
        name: String,
        /// The filesystem; required for a new share
        #[arg(long, value_name = "FS")]
        filesystem: Option<String>,
        /// An existing directory of the filesystem that becomes the share's root [default: /]
        #[arg(long, value_name = "DIR")]
        path: Option<String>,
        /// Refuse all changes through this share
        #[arg(long)]
        read_only: bool,
        /// Allow changes (the default for a new share)
        #[arg(long, conflicts_with = "read_only")]
        read_write: bool,
    },
    /// List the shares
    List,
    /// Remove a share; its files stay
    Remove {
        /// The share's name
        name: String,
    },
}

pub(crate) async fn run(command: ShareCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ShareCommand::Set { name, filesystem, path, read_only, read_write } => {
            let read_only = (read_only || read_write).then_some(read_only);
            let share = client.share_set(&SetShare { name, filesystem, path, read_only }).await?;
            out.say(&share, |share| {
                let ShareReport { name, filesystem, path, .. } = share;
                let line =
                    format!("share {name} serves {path} of filesystem {filesystem}, {}", access(share));
                crate::printable::printable(&line) + "\n"
            })?;
        }
        ShareCommand::List => out.say(&client.shares().await?, list)?,
        ShareCommand::Remove { name } => {
            client.share_remove(&name).await?;
            out.done(&format!("removed share {name}"))?;
        }
    }
    Ok(())
}

fn access(share: &ShareReport) -> &'static str {
    if share.read_only { "read-only" } else { "read-write" }
}

fn list(shares: &Shares) -> String {
    let row = |share: &ShareReport| {
        [share.name.clone(), share.filesystem.clone(), share.path.clone(), access(share).to_owned()]
    };
    table(["NAME", "FILESYSTEM", "PATH", "ACCESS"], &shares.shares.iter().map(row).collect::<Vec<_>>())
}
