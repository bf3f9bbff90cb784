//! `plexus object-store`: the external buckets that hold tiered data and uploaded snapshots.

use crate::arguments::with_home;
use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::{table, word};
use admin::{AddObjectStore, Client, ObjectStoreReport, Password, SetStoreCredentials};
use clap::Subcommand;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;

/// The longest secret or file of certificates.
const TEXT_BYTES_MAX: u64 = 16 << 10;

#[derive(Subcommand, Debug)]
pub(crate) enum ObjectStoreCommand {
    /// Add a bucket, after testing it; the secret key, account key or service account key is read from standard input
    Add {
        #[command(flatten)]
        request: AddObjectStore,
        /// Trust these PEM certificates instead of the system's
        #[arg(long, value_name = "FILE")]
        ca_file: Option<PathBuf>,
        /// A file with the session token of temporary S3 credentials
        #[arg(long, value_name = "FILE")]
        session_token_file: Option<PathBuf>,
    },
    /// List the object stores and their state
    List,
    /// Replace a store's credentials, after testing them; the secret is read from standard input
    SetCredentials {
        /// The store
        name: String,
        /// The new access key for S3
        #[arg(long, value_name = "KEY")]
        access_key: Option<String>,
        /// Trust these PEM certificates from now on
        #[arg(long, value_name = "FILE")]
        ca_file: Option<PathBuf>,
        /// A file with the session token of temporary S3 credentials
        #[arg(long, value_name = "FILE")]
        session_token_file: Option<PathBuf>,
        /// Never write or delete there from now on
        #[arg(long)]
        read_only: bool,
        /// Write and delete there again
        #[arg(long, conflicts_with = "read_only")]
        read_write: bool,
    },
    /// Remove a store that no policy and no tiered data need
    Remove {
        /// The store
        name: String,
    },
}

fn read_text(input: impl Read, what: &str) -> io::Result<String> {
    match config::text_file::read_text(input, TEXT_BYTES_MAX) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(io::Error::other(format!("cannot read {what}: {error}"))),
    }
}

fn read_secret() -> io::Result<Password> {
    if io::stdin().is_terminal() {
        eprintln!("Enter the secret, then Ctrl-D:");
    }
    read_text(io::stdin().lock(), "the secret").map(Password)
}

pub(crate) fn read_file(path: PathBuf) -> io::Result<String> {
    let path = with_home(path);
    let name = path.display().to_string();
    read_text(File::open(&path).map_err(|error| io::Error::other(format!("{name}: {error}")))?, &name)
}

pub(crate) async fn run(command: ObjectStoreCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ObjectStoreCommand::Add { mut request, ca_file, session_token_file } => {
            request.ca_certificate = ca_file.map(read_file).transpose()?;
            request.session_token = session_token_file.map(read_file).transpose()?.map(Password);
            request.secret = read_secret()?;
            client.object_store_add(&request).await?;
            out.done(&format!("added the object store {}", request.name))?;
        }
        ObjectStoreCommand::List => out.report(&client.object_stores().await?, |all| list(&all.stores))?,
        ObjectStoreCommand::SetCredentials {
            name,
            access_key,
            ca_file,
            session_token_file,
            read_only,
            read_write,
        } => {
            let ca_certificate = ca_file.map(read_file).transpose()?;
            let request = SetStoreCredentials {
                access_key,
                ca_certificate,
                session_token: session_token_file.map(read_file).transpose()?.map(Password),
                read_only: (read_only || read_write).then_some(read_only),
                secret: read_secret()?,
            };
            client.object_store_set_credentials(&name, &request).await?;
            out.done(&format!("changed the credentials of {name}"))?;
        }
        ObjectStoreCommand::Remove { name } => {
            client.object_store_remove(&name).await?;
            out.done(&format!("removed the object store {name}"))?;
        }
    }
    Ok(())
}

pub(crate) fn list(stores: &[ObjectStoreReport]) -> String {
    let row = |it: &ObjectStoreReport| {
        let ok = if it.read_only { "ok, read-only" } else { "ok" };
        let (endpoint, state) = (it.endpoint.as_deref().unwrap_or("-"), it.problem.as_deref().unwrap_or(ok));
        [&it.name, &word(&it.provider), endpoint, &it.bucket, &it.prefix, state].map(printable)
    };
    table(
        ["STORE", "PROVIDER", "ENDPOINT", "BUCKET", "PREFIX", "STATE"],
        &stores.iter().map(row).collect::<Vec<_>>(),
    )
}
