//! `plexus tenant`, and the flag `--tenant`.

use crate::arguments::Command;
use crate::failure::Failure;
use crate::layout::size;
use crate::output::Output;
use crate::printable::printable;
use crate::text::{bytes, table};
use admin::{Client, CreateTenant, SetTenant, TenantReport};
use clap::{Args, Subcommand};
use std::io::{self, Write};

#[derive(Subcommand, Debug)]
pub(crate) enum TenantCommand {
    /// Create a tenant, with an empty filesystem and an SMB share named "default"
    Create {
        /// Lower-case letters, digits and "-"
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// List the tenants with their usage and limits
    List,
    /// Show the usage and limits of the tenant of --tenant, or of the token
    Show,
    /// Change a tenant's addresses or limits
    Set {
        /// The tenant
        name: String,
        #[command(flatten)]
        settings: Settings,
        /// Take all addresses from it
        #[arg(long, conflicts_with = "addresses")]
        no_addresses: bool,
    },
    /// Delete a tenant with its filesystems, users, keys and administrators
    Delete {
        /// The tenant
        name: String,
        /// Also if it has files or snapshots; they cannot be recovered
        #[arg(long)]
        force: bool,
        /// Also if S3 objects in it are retained or on legal hold
        #[arg(long, requires = "force")]
        retained: bool,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Settings {
    /// An address of the server at which NFS and SMB serve only this tenant; may be repeated, and replaces the list
    #[arg(long = "address", value_name = "IP")]
    addresses: Vec<String>,
    /// The limit on its file data, such as 2T; 0 for none
    #[arg(long, value_name = "SIZE", value_parser = limit)]
    capacity: Option<u64>,
    /// The limit on bytes read and written per second through each node, such as 100M; 0 for none
    #[arg(long, value_name = "SIZE", value_parser = limit)]
    bandwidth: Option<u64>,
    /// The limit on file operations per second through each node; 0 for none
    #[arg(long, value_name = "N")]
    operations: Option<u32>,
}

fn limit(text: &str) -> Result<u64, &'static str> {
    if text == "0" { Ok(0) } else { size(text) }
}

impl Settings {
    fn request(self, no_addresses: bool) -> SetTenant {
        let Settings { addresses, capacity, bandwidth, operations } = self;
        let addresses = (no_addresses || !addresses.is_empty()).then_some(addresses);
        SetTenant { addresses, capacity, bandwidth, operations }
    }
}

/// The client for `--tenant`.
pub(crate) async fn enter(
    client: Client,
    tenant: Option<&str>,
    command: &Command,
) -> Result<Client, Failure> {
    let client = client.in_tenant(tenant);
    match (tenant, command) {
        (None, _) | (_, Command::Mount { .. }) => {}
        (_, Command::Demo { .. }) => {
            return Err(io::Error::other("--tenant does not apply to this command").into());
        }
        // A daemon from before tenants would ignore the flag, and change the data of the tenant `default`.
        _ => drop(client.tenant().await?),
    }
    Ok(client)
}

pub(crate) async fn run(command: TenantCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let one = |tenant: &TenantReport| list(std::slice::from_ref(tenant));
    match command {
        TenantCommand::Create { name, settings } => {
            let created =
                client.tenant_create(&CreateTenant { name, settings: settings.request(false) }).await?;
            out.report(&created, |it| format!("created tenant {}\n", printable(&it.name)))?;
        }
        TenantCommand::List => out.report(&client.tenants().await?, |all| list(&all.tenants))?,
        TenantCommand::Show => out.report(&client.tenant().await?, one)?,
        TenantCommand::Set { name, settings, no_addresses } => {
            out.report(&client.tenant_set(&name, &settings.request(no_addresses)).await?, one)?;
        }
        TenantCommand::Delete { name, force, retained, yes } => {
            if force && !yes && !confirmed(&name)? {
                return Err(io::Error::other(format!("tenant {name} is left as it is")).into());
            }
            client.tenant_delete(&name, force, retained).await?;
            out.done(&format!("deleted tenant {name}"))?;
        }
    }
    Ok(())
}

fn confirmed(name: &str) -> io::Result<bool> {
    let question =
        format!("Delete the tenant {} with all its files? This cannot be undone.", printable(name));
    write!(io::stderr(), "{question} [y/N] ")?;
    crate::delete::is_answer_yes()
}

fn list(tenants: &[TenantReport]) -> String {
    let or_none = |limit: Option<String>| limit.unwrap_or_else(|| "-".to_owned());
    let row = |tenant: &TenantReport| {
        [
            tenant.name.clone(),
            tenant.filesystems.to_string(),
            bytes(tenant.used),
            or_none(tenant.capacity.map(bytes)),
            or_none(tenant.bandwidth.map(|limit| format!("{}/s", bytes(limit)))),
            or_none(tenant.operations.map(|limit| format!("{limit}/s"))),
            tenant.addresses.join(","),
        ]
    };
    let heading = ["NAME", "FILESYSTEMS", "USED", "CAPACITY", "BANDWIDTH", "OPERATIONS", "ADDRESSES"];
    table(heading, &tenants.iter().map(row).collect::<Vec<_>>())
}
