//! `plexus admin totp` and `plexus admin oidc`.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::{table, word};
use crate::user::read_password;
use admin::{ClaimRole, Client, OidcProvider, OidcStatus, Role, SetClaimRole, TotpKey};
use clap::Subcommand;
use std::io;
use std::path::PathBuf;

const CERTIFICATES_BYTES_MAX: u64 = 60_000;

#[derive(Subcommand, Debug)]
pub(crate) enum TotpCommand {
    /// Give an administrator a new key and new recovery codes, and print them; they are shown only once
    Enable {
        /// The administrator, whose sessions end
        name: String,
    },
    /// Let an administrator log in with the password alone, as after the loss of the device
    Disable {
        /// The administrator, whose sessions end
        name: String,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum OidcCommand {
    /// Set the provider, after fetching its keys; this ends the sessions that began through it
    Set {
        /// The issuer's URL, exactly as its tokens have it
        issuer: String,
        /// The id under which the console is registered there
        #[arg(long, value_name = "ID")]
        client_id: String,
        /// Read the client secret from the first line of standard input [default: keep it]
        #[arg(long)]
        client_secret_stdin: bool,
        /// The scopes to ask for besides openid [default: keep them; at first profile,email]
        #[arg(long, value_name = "SCOPE,..", value_delimiter = ',')]
        scopes: Vec<String>,
        /// Check the provider's certificate against this PEM file instead of the system's authorities
        #[arg(long, value_name = "FILE")]
        ca_file: Option<PathBuf>,
    },
    /// Show the provider, and the claims that give a role
    Show,
    /// Remove the provider with its roles, and end its sessions
    Remove,
    /// Give a role to the users who have a claim; with --tenant, in that tenant only
    Grant {
        /// For example groups=storage-admins
        #[arg(value_name = "CLAIM=VALUE", value_parser = claim)]
        claim: (String, String),
        /// What they may do
        #[arg(long)]
        role: Role,
    },
    /// Take a claim's role away, also from those who are logged in
    Revoke {
        /// As it was granted
        #[arg(value_name = "CLAIM=VALUE", value_parser = claim)]
        claim: (String, String),
    },
}

pub(crate) fn claim(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err("write CLAIM=VALUE".to_owned()),
    }
}

pub(crate) fn read_certificates(path: PathBuf) -> io::Result<String> {
    let path = crate::arguments::with_home(path);
    std::fs::File::open(&path)
        .and_then(|file| config::text_file::read_text(file, CERTIFICATES_BYTES_MAX))
        .map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display())))
}

pub(crate) async fn totp(command: TotpCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        TotpCommand::Enable { name } => out.report(&client.administrator_totp_enable(&name).await?, key)?,
        TotpCommand::Disable { name } => {
            client.administrator_totp_disable(&name).await?;
            out.done(&format!("{name} now logs in with the password alone"))?;
        }
    }
    Ok(())
}

fn key(key: &TotpKey) -> String {
    let codes = key.recovery_codes.join("\n  ");
    format!(
        "key  {}\nURI  {}\nrecovery codes, each for one login:\n  {codes}\n",
        key.secret.0, key.secret_uri.0
    )
}

pub(crate) async fn oidc(command: OidcCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        OidcCommand::Set { issuer, client_id, client_secret_stdin, mut scopes, ca_file } => {
            if scopes.is_empty() {
                scopes = client.oidc().await?.provider.map(|it| it.scopes).unwrap_or_default();
            }
            let client_secret = client_secret_stdin.then(|| read_password(io::stdin().lock())).transpose()?;
            let ca_certificate = ca_file.map(read_certificates).transpose()?;
            client
                .oidc_set(&OidcProvider { issuer, client_id, client_secret, scopes, ca_certificate })
                .await?;
            out.done("the provider is set; `plexus admin oidc grant` lets its users in")?;
        }
        OidcCommand::Show => out.report(&client.oidc().await?, status)?,
        OidcCommand::Remove => {
            client.oidc_remove().await?;
            out.done("removed the provider")?;
        }
        OidcCommand::Grant { claim: (claim, value), role } => {
            let request = SetClaimRole { claim, value, role };
            client.oidc_role_set(&request).await?;
            out.done(&format!("{}={} gives the role {}", request.claim, request.value, word(&request.role)))?;
        }
        OidcCommand::Revoke { claim: (claim, value) } => {
            client.oidc_role_remove(&claim, &value).await?;
            out.done(&format!("{claim}={value} no longer gives a role"))?;
        }
    }
    Ok(())
}

fn status(status: &OidcStatus) -> String {
    let Some(OidcProvider { issuer, client_id, scopes, .. }) = &status.provider else {
        return "no provider is set\n".to_owned();
    };
    let row = |it: &ClaimRole| {
        [it.claim.clone(), it.value.clone(), word(&it.role), it.tenant.as_deref().unwrap_or("-").to_owned()]
    };
    let roles =
        table(["CLAIM", "VALUE", "ROLE", "TENANT"], &status.roles.iter().map(row).collect::<Vec<_>>());
    format!("issuer     {issuer}\nclient id  {client_id}\nscopes     {}\n\n{roles}", scopes.join(","))
}
