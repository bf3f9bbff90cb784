//! `plexus admin`: administrators and API tokens.

use crate::events::date;
use crate::failure::Failure;
use crate::output::Output;
use crate::text::{table, word};
use crate::user::read_password;
use admin::{Administrator, ApiToken, Client, CreateAdministrator, CreateApiToken, Role, SetAdministrator};
use clap::Subcommand;
use std::io;

#[derive(Subcommand, Debug)]
pub(crate) enum AdminCommand {
    /// Create an administrator, who logs in to the console
    Create {
        #[command(flatten)]
        request: CreateAdministrator,
        /// Read the password, of at least 8 characters, from the first line of standard input
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// List the administrators
    List,
    /// Change an administrator's role or password, and end a lock-out on this node
    Set {
        /// The administrator
        name: String,
        /// The new role
        #[arg(long)]
        role: Option<Role>,
        /// Read a new password from the first line of standard input
        #[arg(long)]
        password_stdin: bool,
    },
    /// Delete an administrator
    Delete {
        /// The administrator
        name: String,
    },
    /// Manage API tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage the second factor of an administrator
    #[command(subcommand)]
    Totp(crate::sign_on::TotpCommand),
    /// Let the users of an OpenID Connect provider log in to the console
    #[command(subcommand)]
    Oidc(crate::sign_on::OidcCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Create an API token and print it; it is shown only once
    Create(CreateApiToken),
    /// List the API tokens
    List,
    /// Revoke an API token
    Revoke {
        /// Its name
        name: String,
    },
}

pub(crate) async fn run(command: AdminCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        AdminCommand::Create { mut request, password_stdin: _ } => {
            request.password = read_password(io::stdin().lock())?;
            out.report(&client.administrator_create(&request).await?, |it| {
                format!("created administrator {}\n", it.name)
            })?;
        }
        AdminCommand::List => out.report(&client.administrators().await?, |all| {
            let row = |it: &Administrator| {
                [
                    it.name.clone(),
                    word(&it.role),
                    date(it.created),
                    if it.locked { "yes" } else { "no" }.to_owned(),
                    if it.totp { "yes" } else { "no" }.to_owned(),
                ]
            };
            table(
                ["NAME", "ROLE", "CREATED", "LOCKED", "TOTP"],
                &all.administrators.iter().map(row).collect::<Vec<_>>(),
            )
        })?,
        AdminCommand::Set { name, role, password_stdin } => {
            let password = password_stdin.then(|| read_password(io::stdin().lock())).transpose()?;
            client.administrator_set(&name, &SetAdministrator { role, password }).await?;
            out.done(&format!("changed administrator {name}"))?;
        }
        AdminCommand::Delete { name } => {
            client.administrator_delete(&name).await?;
            out.done(&format!("deleted administrator {name}"))?;
        }
        AdminCommand::Totp(command) => crate::sign_on::totp(command, client, out).await?,
        AdminCommand::Oidc(command) => crate::sign_on::oidc(command, client, out).await?,
        AdminCommand::Token(TokenCommand::Create(request)) => {
            let created = client.api_token_create(&request).await?;
            out.report(&created, |it| {
                it.token.as_ref().map(|token| format!("{}\n", token.0)).unwrap_or_default()
            })?;
        }
        AdminCommand::Token(TokenCommand::List) => out.report(&client.api_tokens().await?, |all| {
            let row = |it: &ApiToken| {
                [
                    it.name.clone(),
                    word(&it.role),
                    date(it.created),
                    it.expires.map_or("never".to_owned(), date),
                ]
            };
            table(["NAME", "ROLE", "CREATED", "EXPIRES"], &all.tokens.iter().map(row).collect::<Vec<_>>())
        })?,
        AdminCommand::Token(TokenCommand::Revoke { name }) => {
            client.api_token_revoke(&name).await?;
            out.done(&format!("revoked API token {name}"))?;
        }
    }
    Ok(())
}
