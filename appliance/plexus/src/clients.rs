//! `plexus client` and `plexus explain locks`: who is connected, and who holds what.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{Client, ClientReport, Clients, FileLocks, HolderReport};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum ClientCommand {
    /// List the NFSv4, SMB and FUSE clients of all nodes
    List,
    /// End a client's opens, locks and leases; what it has not yet sent may be lost, and it may connect again
    Close {
        /// The id from `plexus client list`
        id: String,
    },
}

pub(crate) async fn run(command: ClientCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ClientCommand::List => out.report(&client.clients().await?, list)?,
        ClientCommand::Close { id } => {
            client.client_close(&id).await?;
            out.done(&format!("closed client {id}"))?;
        }
    }
    Ok(())
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn age(since: i64) -> String {
    match admin::unix_now().saturating_sub(since) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

fn list(all: &Clients) -> String {
    let row = |client: &ClientReport| {
        let ClientReport { id, protocol, address, user, node, since, open_files } = client.clone();
        [id, protocol, or_dash(address), or_dash(user), or_dash(node), age(since), open_files.to_string()]
    };
    let rows: Vec<_> = all.clients.iter().map(row).collect();
    let silent = all.unreachable.iter().map(|node| format!("node {node} did not answer\n"));
    table(["ID", "PROTOCOL", "ADDRESS", "USER", "NODE", "AGE", "OPEN FILES"], &rows)
        + &silent.collect::<String>()
}

pub(crate) fn locks(locks: &FileLocks) -> String {
    let row = |holder: &HolderReport| {
        let detail = match (holder.offset, holder.length) {
            (Some(offset), Some(length)) => format!("{length} bytes at {offset}"),
            (Some(offset), None) => format!("from {offset} to the end"),
            (None, _) if holder.denies.is_empty() => "-".to_owned(),
            (None, _) => format!("denies {}", holder.denies.join(",")),
        };
        let client = holder.client.as_ref();
        let address = client.and_then(|client| client.address.as_ref());
        let (id, user) = (client.map(|client| &client.id), client.and_then(|client| client.user.as_ref()));
        [holder.kind.clone(), holder.mode.clone(), detail, or_dash(id), or_dash(address), or_dash(user)]
    };
    let rows: Vec<_> = locks.holders.iter().map(row).collect();
    let mut text = match rows.is_empty() {
        true => "no client has the file open or locked\n".to_owned(),
        false => table(["KIND", "MODE", "DETAIL", "CLIENT", "ADDRESS", "USER"], &rows),
    };
    if locks.waiting > 0 {
        text += &format!("lock requests waiting: {}\n", locks.waiting);
    }
    if locks.delete_pending {
        text += "the file is deleted when its last SMB open closes\n";
    }
    text
}
