//! The flags that direct a command at a daemon on another machine.

use crate::arguments::{Command, with_home};
use crate::cluster::read_token;
use admin::{Client, Endpoint, Trust};
use clap::Args;
use std::io;
use std::path::{Path, PathBuf};

// Not global, since `mount` and `cluster join` have a `--token-file` of their own.
#[derive(Args, Debug)]
pub(crate) struct Remote {
    /// Ask the daemon at this address, such as https://nas1, not the one of the data directory
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// A file with an API token for --server
    #[arg(long, value_name = "FILE", requires = "server")]
    token_file: Option<PathBuf>,
    /// Check the server's certificate against this PEM file [default: the system's authorities]
    #[arg(long, value_name = "FILE", requires = "server")]
    ca_file: Option<PathBuf>,
    /// Accept only the certificate with this SHA-256 fingerprint
    #[arg(long, value_name = "HEX", requires = "server", conflicts_with = "ca_file")]
    fingerprint: Option<String>,
}

impl Remote {
    pub(crate) fn client(&self, data: &Path, command: &Command) -> io::Result<Client> {
        let Some(server) = &self.server else {
            return Ok(Client::new(data));
        };
        if matches!(command, Command::Mount { .. } | Command::Demo { .. }) {
            return Err(io::Error::other(
                "--server does not apply to this command; to mount a cluster, use --cluster",
            ));
        }
        let trust = match (self.ca_file.clone().map(with_home), &self.fingerprint) {
            (Some(path), _) => {
                Trust::Authorities(config::text_file::to_utf8(crate::backup::read_file(&path)?))
            }
            (None, Some(fingerprint)) => Trust::Fingerprint(fingerprint.clone()),
            (None, None) => Trust::System,
        };
        let server =
            Endpoint::new(server, trust).map_err(|why| io::Error::other(format!("--server: {why}")))?;
        let Some(token_file) = &self.token_file else {
            // The current password authorizes this call.
            if matches!(command, Command::User(crate::user::UserCommand::SetOwnPassword { .. })) {
                return Ok(Client::remote(server, None));
            }
            let kind = clap::error::ErrorKind::MissingRequiredArgument;
            clap::Error::raw(kind, "--server needs --token-file for this command\n").exit()
        };
        let token = read_token(&with_home(token_file.clone()))?;
        if token.trim().is_empty() || !token.trim().bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(io::Error::other(format!("{} does not hold one token", token_file.display())));
        }
        Ok(Client::remote(server, Some(token.trim())))
    }
}
