//! `plexus settings` and `plexus certificate`.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::status::Lines;
use crate::text::{table, word};
use admin::{ChangeSettings, Client, NodeSetting, Password, SetCertificate, SettingsReport};
use clap::{Args, Subcommand};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// A chain and a key of this size fit into one request.
const PEM_BYTES_MAX: u64 = 30 << 10;

#[derive(Subcommand, Debug)]
pub(crate) enum SettingsCommand {
    /// List the settings, with a line for each node where they differ
    List {
        /// Show only this setting, with its description
        name: Option<String>,
    },
    /// Change settings on all nodes; nothing changes if one is refused
    Set {
        /// Such as smb.listen=:445; commas separate the entries of a list
        #[arg(required = true, value_name = "NAME=VALUE")]
        settings: Vec<String>,
        #[command(flatten)]
        trial: Trial,
    },
    /// Return settings to their defaults
    #[command(aliases = ["unset", "remove"])]
    Reset {
        /// The settings
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        trial: Trial,
    },
    /// Keep the console's new address or certificate; check first that you can reach the console
    Confirm,
    /// Return to the console's former address and certificate at once
    Undo,
    /// Restart this node's daemon, if a setting waits for that
    Restart,
}

#[derive(Subcommand, Debug)]
pub(crate) enum CertificateCommand {
    /// List the certificates
    List,
    /// Give all nodes a certificate; the console's is undone without `plexus settings confirm`
    #[command(alias = "upload")]
    Set {
        /// "admin" for the console and the API, or "s3"
        service: String,
        /// A PEM or DER file with the certificate, followed by its intermediates, or a .pfx file
        file: PathBuf,
        /// A PEM or DER file with the private key, unless that is in the first file
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// Read the password of a .pfx file from the first line of standard input
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        trial: Trial,
    },
    /// Return to self-signed certificates
    Remove {
        /// "admin" or "s3"
        service: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Trial {
    /// The time to confirm a change of the console's address or certificate, up to 3600 [default: 180]
    #[arg(long, value_name = "SECONDS")]
    confirm_within: Option<u32>,
}

pub(crate) async fn run(command: SettingsCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    let (set, reset, trial) = match command {
        SettingsCommand::Set { settings, trial } => (assignments(&settings)?, Vec::new(), trial),
        SettingsCommand::Reset { names, trial } => (BTreeMap::new(), names, trial),
        SettingsCommand::List { name: None } => return Ok(out.report(&client.settings().await?, list)?),
        SettingsCommand::List { name: Some(name) } => {
            config::setting::find(&name).map_err(io::Error::other)?;
            return Ok(out.report(&only(client.settings().await?, &[&name]), describe)?);
        }
        SettingsCommand::Confirm => {
            return Ok(out.report(&client.settings_confirm().await?, |_| "the change is kept\n".to_owned())?);
        }
        SettingsCommand::Undo => {
            return Ok(out.report(&client.settings_undo().await?, |_| "the change is undone\n".to_owned())?);
        }
        SettingsCommand::Restart => {
            client.settings_restart().await?;
            return Ok(out.done("the daemon is restarting")?);
        }
    };
    let request = ChangeSettings { set, reset, confirm_seconds: trial.confirm_within };
    let names: Vec<&String> = request.set.keys().chain(&request.reset).collect();
    Ok(out.report(&only(client.settings_change(&request).await?, &names), list)?)
}

/// Parses `NAME=VALUE`, `NAME VALUE` and `NAME = VALUE`.
fn assignments(words: &[String]) -> io::Result<BTreeMap<String, String>> {
    let (mut words, mut set) = (words.iter().filter(|word| *word != "="), BTreeMap::new());
    while let Some(word) = words.next() {
        let pair = word.split_once('=').or_else(|| Some((word.as_str(), words.next()?.as_str())));
        let (name, value) =
            pair.ok_or_else(|| io::Error::other(format!("{word:?} has no value; write NAME=VALUE")))?;
        if set.insert(name.trim().to_owned(), value.to_owned()).is_some() {
            return Err(io::Error::other(format!("{name:?} is given twice")));
        }
    }
    Ok(set)
}

fn only(mut report: SettingsReport, names: &[&String]) -> SettingsReport {
    let names: Vec<&str> =
        names.iter().filter_map(|name| Some(config::setting::find(name).ok()?.key)).collect();
    report.settings.retain(|setting| names.contains(&setting.name.as_str()));
    report
}

fn list(report: &SettingsReport) -> String {
    let state = |it: &NodeSetting| {
        let problem = it.problem.as_ref().map(|why| format!("not in force: {why}"));
        let waiting = it.after_restart.as_ref().map(|value| format!("{value} after a restart"));
        [it.value.clone(), word(&it.source), problem.or(waiting).unwrap_or_default()]
    };
    let mut rows = Vec::new();
    for setting in &report.settings {
        let mut nodes: Vec<_> = setting.nodes.iter().map(|it| (it.node, state(it))).collect();
        nodes.sort();
        let differs = nodes.windows(2).any(|pair| pair[0].1 != pair[1].1);
        for (node, [value, source, note]) in nodes.into_iter().take(if differs { usize::MAX } else { 1 }) {
            let place = node.filter(|_| differs).map(|id| format!(" on node {id}")).unwrap_or_default();
            rows.push([setting.name.clone() + &place, value, source, note]);
        }
    }
    table(["SETTING", "VALUE", "FROM", ""], &rows) + &notes(report)
}

fn describe(report: &SettingsReport) -> String {
    let mut lines = Lines::default();
    for setting in &report.settings {
        lines.add("meaning", &setting.description);
        lines.add("takes", format!("{} {}", setting.accepts, setting.unit).trim_end());
        lines.add("applies", if setting.live { "at once" } else { "when a node restarts" });
    }
    lines.0 + "\n" + &list(report)
}

fn notes(report: &SettingsReport) -> String {
    let silent = report
        .unreachable
        .iter()
        .map(|id| format!("node {id} does not answer; it takes the settings when it is back"));
    report.notes.iter().cloned().chain(silent).map(|note| printable(&note) + "\n").collect()
}

pub(crate) async fn certificate(
    command: CertificateCommand,
    client: &Client,
    out: &Output,
) -> Result<(), Failure> {
    let report = match command {
        CertificateCommand::List => client.settings().await?,
        CertificateCommand::Set { service, file, key, password_stdin, trial } => {
            let (content, private_key) =
                (read_pem_or_der(&file)?, key.as_deref().map(read_pem_or_der).transpose()?);
            let password =
                password_stdin.then(|| crate::user::read_password(io::stdin().lock())).transpose()?;
            let request =
                SetCertificate { content, private_key, password, confirm_seconds: trial.confirm_within };
            client.certificate_set(&service, &request).await?
        }
        CertificateCommand::Remove { service } => client.certificate_remove(&service).await?,
    };
    Ok(out.report(&only(report, &[]), certificates)?)
}

/// A certificate or a key as text. DER is encoded in Base64.
pub(crate) fn read_pem_or_der(path: &Path) -> io::Result<Password> {
    let read = || -> io::Result<String> {
        let mut bytes = Vec::new();
        let length = std::fs::File::open(path)?.take(PEM_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        // A SEQUENCE with an INTEGER, whose tag occurs in no text.
        if length as u64 <= PEM_BYTES_MAX && bytes.starts_with(&[0x30]) && bytes.contains(&2) {
            return Ok(base64_simd::STANDARD.encode_to_string(&bytes));
        }
        config::text_file::read_text(bytes.as_slice(), PEM_BYTES_MAX)
    };
    read()
        .map(Password)
        .map_err(|error| io::Error::other(format!("cannot read {} as PEM or DER: {error}", path.display())))
}

fn certificates(report: &SettingsReport) -> String {
    let mut lines = Lines::default();
    for it in &report.certificates {
        let Some(facts) = &it.uploaded else {
            lines.add(
                &word(&it.service),
                if it.overridden { "named in a configuration file" } else { "self-signed" },
            );
            continue;
        };
        lines.add(&word(&it.service), &facts.subject);
        lines.add("  names", facts.names.join(", "));
        lines.add("  issuer", &facts.issuer);
        lines.add("  expires", crate::events::date(facts.expires));
        lines.add("  SHA-256", &facts.fingerprint);
    }
    lines.0 + &notes(report)
}
