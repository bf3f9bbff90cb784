//! `plexus encryption`, and the options of `plexus filesystem` about compression and encryption.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::{bytes, table, word};
use crate::user::read_password;
use admin::{
    Client, ClientError, Compression, CreateFilesystem, ENCRYPTION_IS_OFF, EncodingReport, EncryptionStatus,
    FinishRotation, KeyServerKind, KeyServerReport, Password, RecoveryKey, SetEncoding, SetKeyServer,
};
use clap::{ArgGroup, Args, Subcommand};
use serde::Serialize;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::{Path, PathBuf};

const PEM_BYTES_MAX: u64 = 64 << 10;
const KEY_INPUT_BYTES_MAX: u64 = 8 << 10;
/// The hexadecimal digits of a printed key.
const KEY_DIGITS: usize = 72;

#[derive(Args, Debug)]
pub(crate) struct EncodingOptions {
    /// Compress new data
    #[arg(long, value_name = "CODEC", ignore_case = true)]
    compression: Option<Compression>,
    /// Encrypt it; this cannot be undone, and the first time prints the recovery key
    #[arg(long)]
    encrypted: bool,
    /// Have this key server wrap its key, or key-file [default: the tenant's key server, else key-file]
    #[arg(long, value_name = "NAME")]
    key_server: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum EncryptionCommand {
    /// Show the key file and the key servers
    Status,
    /// Create the key file, encrypt all metadata from now on, and print the recovery key
    Enable,
    /// Print the recovery key
    RecoveryKey,
    /// Replace a master key and rewrap the keys under it; no data are rewritten
    Rotate {
        /// That of this key server [default: that of the key file, which is the recovery key]
        #[arg(long, value_name = "NAME")]
        key_server: Option<String>,
    },
    /// Add a Vault or KMIP server, or change the one of the same name; Vault's token is read from standard input
    SetServer(ServerOptions),
    /// Remove a key server that no filesystem uses
    RemoveServer {
        /// Its name
        name: String,
    },
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("kind").required(true)))]
pub(crate) struct ServerOptions {
    /// The name by which filesystems refer to it
    name: String,
    /// Vault's address
    #[arg(long, value_name = "URL", group = "kind", requires = "key")]
    vault: Option<String>,
    /// The KMIP server's address
    #[arg(long, value_name = "HOST:PORT", group = "kind", requires_all = ["server_ca", "client_certificate", "client_key"])]
    kmip: Option<String>,
    /// The transit key's name, or a KMIP key's identifier [default for KMIP: the former one, or a new key]
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// The path of Vault's transit engine [default: transit]
    #[arg(long, value_name = "PATH")]
    mount: Option<String>,
    /// A PEM file with the authority of the key server's certificate [default for Vault: the system's]
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// A PEM file with the certificate for KMIP
    #[arg(long, value_name = "FILE")]
    client_certificate: Option<PathBuf>,
    /// A PEM file with its private key
    #[arg(long, value_name = "FILE")]
    client_key: Option<PathBuf>,
    /// Make it the default of this tenant, and refuse it to others; "" for no tenant [default: as before]
    #[arg(long, value_name = "TENANT")]
    default_for: Option<String>,
}

/// A reply, with the recovery key if the command has enabled encryption.
#[derive(Serialize)]
struct WithKey<T> {
    #[serde(flatten)]
    reply: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    recovery_key: Option<RecoveryKey>,
}

fn key_text(key: &RecoveryKey) -> String {
    format!(
        "recovery key (id {}):\n\n    {}\n\nKeep it away from the drives. If the key file is lost, nothing can be read without it.\n",
        printable(&key.id),
        printable(&key.secret.0)
    )
}

/// Reads a key from standard input, which may be the whole output of the command that has printed it.
pub(crate) fn read_key() -> io::Result<Password> {
    let is_key = |text: &&str| text.chars().filter(char::is_ascii_hexdigit).count() == KEY_DIGITS;
    let mut line = String::new();
    for bytes in io::stdin().lock().take(KEY_INPUT_BYTES_MAX).split(b'\n') {
        line = String::from_utf8_lossy(&bytes?).replace('\0', "");
        let mut parts = line.split(|c: char| !c.is_ascii_hexdigit() && c != '-' && !c.is_whitespace());
        if let Some(key) = parts.find(is_key).filter(|_| !line.starts_with('#')) {
            return Ok(Password(key.trim().to_owned()));
        }
        if io::stdin().is_terminal() {
            break;
        }
    }
    // The daemon refuses it.
    Ok(Password(line))
}

async fn enable(client: &Client) -> Result<RecoveryKey, Failure> {
    let key = client.encryption_enable().await?;
    if let Ok(EncryptionStatus { key_file_shares_disk: true, key_file, .. }) = client.encryption().await {
        let path = printable(&key_file);
        eprintln!(
            "plexus: the key file {path} is on the same disk as a drive; move it and set `encryption.key_file`"
        );
    }
    Ok(key)
}

/// Runs `request`, after enabling encryption if it needs that, and prints the outcome. The daemon asks for that
/// only when the request has passed all other checks.
async fn enabling<T: Serialize>(
    (client, out): (&Client, &Output),
    request: impl AsyncFn() -> Result<T, ClientError>,
    text: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    let done = match request().await {
        Err(ClientError::Refused(error)) if error.message == ENCRYPTION_IS_OFF => {
            let key = enable(client)
                .await
                .map_err(|cause| io::Error::other(format!("cannot enable encryption: {cause}")))?;
            let reply = request().await.inspect_err(|_| {
                eprintln!(
                    "plexus: encryption is enabled now; save the output of `plexus encryption recovery-key`"
                );
            })?;
            WithKey { reply, recovery_key: Some(key) }
        }
        reply => WithKey { reply: reply?, recovery_key: None },
    };
    Ok(out.report(&done, |done| {
        text(&done.reply) + &done.recovery_key.as_ref().map(key_text).unwrap_or_default()
    })?)
}

/// `plexus filesystem create`.
pub(crate) async fn create(
    name: String,
    EncodingOptions { compression, encrypted, key_server }: EncodingOptions,
    client: &Client,
    out: &Output,
) -> Result<(), Failure> {
    let request = CreateFilesystem { name, compression, encrypted, key_server };
    let text = |made: &admin::FilesystemReport| format!("filesystem {} is created\n", printable(&made.name));
    enabling((client, out), async || client.filesystem_create(&request).await, text).await
}

/// `plexus filesystem set`.
pub(crate) async fn set(
    name: String,
    EncodingOptions { compression, encrypted, key_server }: EncodingOptions,
    client: &Client,
    out: &Output,
) -> Result<(), Failure> {
    let request = SetEncoding { compression, encrypted: encrypted.then_some(true), key_server };
    let text = |report: &EncodingReport| {
        let [compression, encryption] = columns(Some(report));
        let mut text =
            format!("filesystem {}: compression {compression}, encryption {encryption}\n", printable(&name));
        if request.key_server.is_some() && !report.shares_key_with.is_empty() {
            text +=
                &format!("the key has also moved for {}\n", printable(&report.shares_key_with.join(", ")));
        }
        text
    };
    enabling((client, out), async || client.filesystem_set_encoding(&name, &request).await, text).await
}

/// How much smaller compression has made `plain` bytes.
pub(crate) fn ratio(plain: u64, stored: u64) -> String {
    format!("{:.2}x", plain as f64 / stored.max(1) as f64)
}

/// A filesystem's compression and encryption, for a table.
pub(crate) fn columns(report: Option<&EncodingReport>) -> [String; 2] {
    let report = report.cloned().unwrap_or_default();
    let mut compression = word(&report.compression);
    if report.stored_bytes < report.plain_bytes {
        compression += &format!(" ({})", ratio(report.plain_bytes, report.stored_bytes));
    }
    let state = match (report.locked, report.converting, report.unencrypted_bytes) {
        (Some(_), ..) => " (locked)".to_owned(),
        (None, true, Some(left)) => format!(" ({} to do)", bytes(left)),
        (None, true, None) => " (converting)".to_owned(),
        (None, false, _) => String::new(),
    };
    [compression, printable(report.key_server.as_deref().unwrap_or("none")) + &state]
}

fn pem(path: Option<PathBuf>) -> io::Result<Option<String>> {
    let read = |path: &Path| config::text_file::read_text(std::fs::File::open(path)?, PEM_BYTES_MAX);
    let named =
        |path: PathBuf| read(&path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())));
    path.map(named).transpose()
}

pub(crate) async fn run(command: EncryptionCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        EncryptionCommand::Status => out.report(&client.encryption().await?, status)?,
        EncryptionCommand::Enable => out.report(&enable(client).await?, key_text)?,
        EncryptionCommand::RecoveryKey => out.report(&client.recovery_key().await?, key_text)?,
        EncryptionCommand::Rotate { key_server: Some(name) } => {
            let text =
                |it: &KeyServerReport| format!("key server {} has a new master key\n", printable(&it.name));
            out.report(&client.key_server_rotate(&name).await?, text)?;
        }
        EncryptionCommand::Rotate { key_server: None } => {
            let key = client.key_rotation_begin().await?;
            // The old key stays valid unless the new one has been written out.
            out.report(&key, key_text)?;
            client.key_rotation_finish(&FinishRotation { id: key.id }).await.inspect_err(|_| {
                eprintln!("plexus: the rotation is not finished; keep both recovery keys, and run this command again");
            })?;
        }
        EncryptionCommand::SetServer(options) => {
            let kind = if options.vault.is_some() { KeyServerKind::Vault } else { KeyServerKind::Kmip };
            let request = SetKeyServer {
                name: options.name,
                kind,
                token: options.vault.is_some().then(|| read_password(io::stdin().lock())).transpose()?,
                address: options.vault.or(options.kmip).unwrap_or_default(),
                key_name: options.key,
                ca_certificate: pem(options.server_ca)?,
                default_for: options.default_for,
                mount: options.mount,
                client_certificate: pem(options.client_certificate)?,
                private_key: pem(options.client_key)?.map(Password),
            };
            let text = |it: &KeyServerReport| {
                let warning = it.problem.as_ref().map(|why| format!("warning: {}\n", printable(why)));
                format!(
                    "key server {} works, with the key {}\n{}",
                    printable(&it.name),
                    printable(&it.key_name),
                    warning.unwrap_or_default()
                )
            };
            enabling((client, out), async || client.key_server_set(&request).await, text).await?;
        }
        EncryptionCommand::RemoveServer { name } => {
            client.key_server_remove(&name).await?;
            out.done(&format!("key server {name} is removed"))?;
        }
    }
    Ok(())
}

/// A line for the key file of each node that has answered.
fn key_files(status: &EncryptionStatus) -> String {
    let line = |path: &str, shares_disk: bool| {
        let shares = if shares_disk { " (on the same disk as a drive)" } else { "" };
        format!("key file      {}{shares}\n", printable(path))
    };
    if status.key_files.is_empty() {
        return line(&status.key_file, status.key_file_shares_disk);
    }
    let files = status.key_files.iter();
    files
        .filter_map(|it| Some(line(&format!("{} on node {}", it.path.as_ref()?, it.node), it.shares_disk)))
        .collect()
}

fn status(status: &EncryptionStatus) -> String {
    if !status.enabled {
        return "encryption is not enabled\n".to_owned();
    }
    let unfinished = if status.recovery_key_ids.len() > 1 { " (the rotation is not finished)" } else { "" };
    let metadata = match status.unencrypted_stores {
        0 => "encrypted".to_owned(),
        stores => format!("being encrypted; stores left: {stores}"),
    };
    let mut text = format!(
        "{}recovery key  {}{unfinished}\nmetadata      {metadata}\n",
        key_files(status),
        printable(&status.recovery_key_ids.join(", "))
    );
    let own = status.key_file_problem.clone().filter(|_| status.key_files.is_empty());
    let of_nodes =
        status.key_files.iter().filter_map(|it| Some(format!("node {}: {}", it.node, it.problem.as_ref()?)));
    text.extend(of_nodes.chain(own).map(|why| format!("problem       {}\n", printable(&why))));
    let row = |it: &KeyServerReport| {
        let (tenant, state) =
            (it.default_for.as_deref().unwrap_or("-"), it.problem.as_deref().unwrap_or("ok"));
        [&it.name, &word(&it.kind), &it.address, &it.key_name, tenant, &it.filesystems.to_string(), state]
            .map(printable)
    };
    if !status.key_servers.is_empty() {
        let rows: Vec<_> = status.key_servers.iter().map(row).collect();
        text += "\n";
        text += &table(["SERVER", "KIND", "ADDRESS", "KEY", "TENANT", "FILESYSTEMS", "STATE"], &rows);
    }
    text
}
