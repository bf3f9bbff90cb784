//! `plexus address`: IP addresses that move between the nodes of a cluster.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{AddAddress, AddressReport, AddressState, Addresses, Client};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum AddressCommand {
    /// Add an address that moves to another node when its node fails
    Add(AddAddress),
    /// List the floating addresses and their nodes
    List,
    /// Remove an address; its NFS clients lose their opens and locks
    Remove {
        /// The address
        ip: String,
    },
}

pub(crate) async fn run(command: AddressCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        AddressCommand::Add(request) => {
            let added = client.address_add(&request).await?;
            out.report(&added, |added| {
                let place = match added.node.filter(|_| added.state == AddressState::Serving) {
                    Some(id) => format!("is served by node {id}"),
                    None => "is added, but not served yet; see `plexus address list`".to_owned(),
                };
                format!("{} {place}\n{}", printable(&added.address), problems(added))
            })?;
        }
        AddressCommand::List => out.report(&client.addresses().await?, list)?,
        AddressCommand::Remove { ip } => {
            client.address_remove(&ip).await?;
            out.done(&format!("removed address {ip}"))?;
        }
    }
    Ok(())
}

fn problems(report: &AddressReport) -> String {
    let line = |problem: &admin::AddressProblem| {
        printable(&format!("node {} cannot hold {}: {}", problem.node, report.address, problem.reason)) + "\n"
    };
    report.problems.iter().map(line).collect()
}

fn list(Addresses { addresses }: &Addresses) -> String {
    let row = |report: &AddressReport| {
        let interface = report.interface.clone().unwrap_or_else(|| "(by subnet)".to_owned());
        let node = report.node.map_or("none".to_owned(), |id| id.to_string());
        let tenant = report.tenant.clone().unwrap_or_else(|| admin::DEFAULT_TENANT.to_owned());
        [report.address.clone(), interface, node, format!("{:?}", report.state).to_lowercase(), tenant]
    };
    let rows: Vec<_> = addresses.iter().map(row).collect();
    let mut text = table(["ADDRESS", "INTERFACE", "NODE", "STATE", "TENANT"], &rows);
    text.extend(addresses.iter().map(problems));
    text
}
