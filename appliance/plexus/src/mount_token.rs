//! `plexus mount-token`, and connecting a mount with such a token.

use crate::cluster::read_token;
use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{Client, CreateMountToken, MountTokenReport, MountTokens};
use clap::Subcommand;
use client::{Seeds, TokenAccess};
use control::tokens::MountToken;
use std::path::Path;
use std::sync::Arc;

#[derive(Subcommand, Debug)]
pub(crate) enum MountTokenCommand {
    /// Create a token and print it; it cannot be shown again
    Create(CreateMountToken),
    /// List the tokens, without their secrets
    List,
    /// Revoke a token and end the mounts that use it
    Revoke {
        /// The token's name
        name: String,
    },
}

pub(crate) async fn run(command: MountTokenCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        MountTokenCommand::Create(request) => {
            let created = client.mount_token_create(&request).await?;
            out.report(&created, |created| format!("{}\n", created.token.as_deref().unwrap_or_default()))?;
        }
        MountTokenCommand::List => out.report(&client.mount_tokens().await?, list)?,
        MountTokenCommand::Revoke { name } => {
            client.mount_token_revoke(&name).await?;
            out.done(&format!("revoked mount token {name}"))?;
        }
    }
    Ok(())
}

fn list(tokens: &MountTokens) -> String {
    let row = |token: &MountTokenReport| {
        let access = match (token.read_only, token.direct_writes) {
            (true, _) => "read-only",
            (false, false) => "read-write",
            (false, true) => "read-write, direct",
        };
        let users = match token.uid.zip(token.gid) {
            Some((uid, gid)) => format!("{uid}:{gid}"),
            None if token.root_squash => "all but root".to_owned(),
            None => "all".to_owned(),
        };
        [token.name.clone(), token.filesystem.clone(), token.path.clone(), access.to_owned(), users]
    };
    table(
        ["NAME", "FILESYSTEM", "PATH", "ACCESS", "USERS"],
        &tokens.tokens.iter().map(row).collect::<Vec<_>>(),
    )
}

/// Reads the token in `file` and contacts the cluster through any of `hosts`.
pub(crate) async fn access(hosts: &[String], file: &Path) -> Result<Arc<TokenAccess>, Failure> {
    let token: MountToken =
        read_token(file)?.parse().map_err(|error| Failure::Mount(format!("{}: {error}", file.display())))?;
    let trust = token.trust().map_err(|error| Failure::Mount(error.to_string()))?;
    let seeds = Seeds::resolve(hosts, config::CLUSTER_PORT).await.map_err(Failure::Mount)?;
    Ok(TokenAccess::discover_from(seeds, token.fingerprint, token.secret, trust).await?)
}
