//! `plexus directory policy` and `plexus directory trust`.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{AddTrust, Client, DirectoryPolicy, SetDirectoryPolicy};
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum PolicyCommand {
    /// Show or change whether SID history and low group ids are accepted
    Policy {
        /// Let a SID in an account's SID history stand for that account
        #[arg(long, value_name = "STATE", value_parser = ["on", "off"])]
        sid_history: Option<String>,
        /// Accept a gidNumber from this one up: 1 to 1000
        #[arg(long, value_name = "GID")]
        lowest_gid: Option<u32>,
    },
    /// Manage the trusted and child domains whose users are accepted
    #[command(subcommand)]
    Trust(TrustCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum TrustCommand {
    /// Accept the users and groups of a domain that the joined one trusts
    Add(AddTrust),
    /// List the domains that have been added
    List,
    /// End the access of a domain's users; its ids stay reserved
    Remove {
        /// The DNS name of the domain
        domain: String,
    },
}

pub(crate) async fn run(command: PolicyCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let text = if matches!(command, PolicyCommand::Trust(_)) { trusts } else { switches };
    let policy = match command {
        PolicyCommand::Policy { sid_history: None, lowest_gid: None }
        | PolicyCommand::Trust(TrustCommand::List) => client.directory_policy().await?,
        PolicyCommand::Policy { sid_history, lowest_gid } => {
            let sid_history = sid_history.map(|state| state == "on");
            client.directory_policy_set(&SetDirectoryPolicy { sid_history, lowest_gid }).await?
        }
        PolicyCommand::Trust(TrustCommand::Add(request)) => client.directory_trust_add(&request).await?,
        PolicyCommand::Trust(TrustCommand::Remove { domain }) => {
            client.directory_trust_remove(&domain).await?
        }
    };
    out.report(&policy, text)?;
    Ok(())
}

fn switches(policy: &DirectoryPolicy) -> String {
    let state = if policy.sid_history { "on" } else { "off" };
    format!("SID history  {state}\nlowest gid   {}\n", policy.lowest_gid)
}

fn trusts(policy: &DirectoryPolicy) -> String {
    let rows = policy.trusts.iter().map(|it| {
        let state = if it.enabled { "trusted" } else { "removed" };
        [it.domain.clone(), it.short_name.clone(), it.sid.clone(), it.id_mapping.clone(), state.to_owned()]
    });
    table(["DOMAIN", "NAME", "SID", "ID MAPPING", "STATE"], &rows.collect::<Vec<_>>())
}
