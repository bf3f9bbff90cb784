//! `plexus s3 role`: the roles for which STS issues temporary keys.

use crate::failure::Failure;
use crate::output::Output;
use crate::sign_on::read_certificates;
use crate::snapshot::{duration, period};
use crate::text::table;
use admin::{Client, S3Role, S3RoleReport};
use clap::Subcommand;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

#[derive(Subcommand, Debug)]
pub(crate) enum S3RoleCommand {
    /// Add a role or replace all its settings, and print its ARN; a change revokes its keys. --trust takes a list
    /// with commas, and can be repeated
    Set {
        /// The role
        name: String,
        #[command(flatten)]
        role: Box<S3Role>,
        /// A claim that the issuer's tokens must have; can be repeated, and all must match
        #[arg(long, value_name = "CLAIM=VALUE", value_parser = crate::sign_on::claim)]
        claim: Vec<(String, String)>,
        /// Check the issuer's certificate against this PEM file instead of the system's authorities
        #[arg(long, value_name = "FILE")]
        ca_file: Option<PathBuf>,
        /// The longest validity of a key, from 15m to 12h [default: 1h]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        max_duration: Option<u64>,
    },
    /// List the roles
    List,
    /// End all keys that have been issued for a role; the role stays
    Revoke {
        /// The role
        name: String,
    },
    /// Remove a role, which ends its keys
    Remove {
        /// The role
        name: String,
    },
}

pub(crate) async fn run(command: S3RoleCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        S3RoleCommand::Set { name, mut role, claim, ca_file, max_duration } => {
            let claims: BTreeMap<_, _> = claim.iter().cloned().collect();
            if claims.len() < claim.len() {
                return Err(io::Error::other("a role takes one value for each claim").into());
            }
            // An account's own name may have a comma.
            let keys = client.s3_keys().await?.keys;
            let split = |given: String| {
                if keys.iter().any(|key| key.name == given) {
                    return vec![given];
                }
                given.split(',').map(|name| name.trim().to_owned()).collect()
            };
            role.trusted_accounts = role.trusted_accounts.iter().cloned().flat_map(split).collect();
            role.claims = claims;
            role.ca_certificate = ca_file.map(read_certificates).transpose()?;
            role.max_seconds = max_duration.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX));
            out.report(&client.s3_role_set(&name, &role).await?, |it| format!("{}\n", it.arn))?;
        }
        S3RoleCommand::List => out.report(&client.s3_roles().await?, |all| {
            table(["ARN", "ACCOUNT", "LONGEST", "TRUSTS"], &all.roles.iter().map(row).collect::<Vec<_>>())
        })?,
        S3RoleCommand::Revoke { name } => {
            client.s3_role_revoke(&name).await?;
            out.done(&format!("revoked the keys of role {name}"))?;
        }
        S3RoleCommand::Remove { name } => {
            client.s3_role_remove(&name).await?;
            out.done(&format!("removed role {name}"))?;
        }
    }
    Ok(())
}

fn row(S3RoleReport { arn, settings, .. }: &S3RoleReport) -> [String; 4] {
    let claims: Vec<_> = settings.claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let mut trusted = settings.trusted_accounts.clone();
    trusted.extend(settings.issuer.iter().map(|issuer| format!("{issuer} ({})", claims.join(" "))));
    let longest = period(settings.max_seconds.unwrap_or_default().into());
    [arn.clone(), settings.account.clone(), longest, trusted.join(", ")]
}
