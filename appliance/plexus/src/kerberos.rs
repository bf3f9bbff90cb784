//! `plexus kerberos`: service keys, and the users that principals stand for.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{Client, ImportKeytab, KerberosKey, KerberosReport, KerberosRule, Password, SetKerberos};
use clap::Subcommand;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const KEYTAB_BYTES_MAX: u64 = 256 * 1024;

#[derive(Subcommand, Debug)]
pub(crate) enum KerberosCommand {
    /// Show the keys and rules
    Status,
    /// Import the service keys of a keytab; they replace the earlier keys of the same principals
    Import {
        /// The keytab file
        keytab: PathBuf,
    },
    /// Remove the imported keys of a service principal
    Remove {
        /// Such as nfs/nas.example.com@EXAMPLE.COM
        principal: String,
    },
    /// Let a principal act as a user
    Map(KerberosRule),
    /// Remove the rule for a principal
    Unmap {
        /// As it was given to `map`
        principal: String,
    },
    /// Change the options
    Set(SetKerberos),
}

pub(crate) async fn run(command: KerberosCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        KerberosCommand::Status => out.report(&client.kerberos().await?, status)?,
        KerberosCommand::Import { keytab } => {
            let file =
                read(&keytab).map_err(|error| io::Error::other(format!("{}: {error}", keytab.display())))?;
            let keytab = Password(base64_simd::STANDARD.encode_to_string(file));
            out.report(&client.kerberos_import(&ImportKeytab { keytab }).await?, status)?;
        }
        KerberosCommand::Remove { principal } => {
            client.kerberos_remove(&principal).await?;
            out.done(&format!("removed the keys of {principal}"))?;
        }
        KerberosCommand::Map(rule) => {
            client.kerberos_map(&rule).await?;
            out.done(&format!("mapped {} to {}", rule.principal, user_of(&rule)))?;
        }
        KerberosCommand::Unmap { principal } => {
            client.kerberos_unmap(&principal).await?;
            out.done(&format!("removed the rule for {principal}"))?;
        }
        KerberosCommand::Set(request) => {
            client.kerberos_set(&request).await?;
            out.done("the NFS domain is set")?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = Vec::new();
    if File::open(path)?.take(KEYTAB_BYTES_MAX + 1).read_to_end(&mut file)? as u64 > KEYTAB_BYTES_MAX {
        return Err(io::Error::other("too large for a keytab"));
    }
    Ok(file)
}

fn user_of(rule: &KerberosRule) -> &str {
    rule.user.as_deref().unwrap_or("the user of the same name")
}

fn status(report: &KerberosReport) -> String {
    let off = "off: import a keytab, or join an Active Directory domain";
    let state = report.problem.as_deref().unwrap_or(if report.enabled { "on" } else { off });
    let owners =
        report.nfs_domain_in_use.as_ref().map_or("numbers".to_owned(), |domain| format!("NAME@{domain}"));
    let mut text = format!("Kerberos    {}\nNFS owners  {}\n", printable(state), printable(&owners));
    let imported = |key: &KerberosKey| {
        [printable(&key.principal), "keytab".to_owned(), key.version.to_string(), key.encryption_type.clone()]
    };
    let of_machine = |name: &String| [&*printable(name), "machine account", "-", "AES"].map(str::to_owned);
    let keys: Vec<_> =
        report.machine_principals.iter().map(of_machine).chain(report.keys.iter().map(imported)).collect();
    if !keys.is_empty() {
        text += &format!("\n{}", table(["SERVICE", "SOURCE", "VERSION", "TYPE"], &keys));
    }
    let rules: Vec<_> =
        report.rules.iter().map(|rule| [&*rule.principal, user_of(rule)].map(printable)).collect();
    if !rules.is_empty() {
        text += &format!("\n{}", table(["PRINCIPAL", "USER"], &rules));
    }
    text
}
