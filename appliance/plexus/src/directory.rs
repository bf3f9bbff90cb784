//! `plexus directory` and `plexus explain user`.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::{table, word};
use crate::user::read_password;
use admin::{
    Client, DirectoryKind, DirectoryStatus, DirectoryTest, DnsRegistration, GroupRole, JoinDirectory,
    LeaveDirectory, Login, UserExplanation,
};
use clap::{Args, Subcommand};
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::ExitCode;

/// More than the daemon accepts.
const CA_BYTES_MAX: u64 = 128 << 10;

#[derive(Subcommand, Debug)]
pub(crate) enum DirectoryCommand {
    /// Join an Active Directory domain or an LDAP directory, or replace the settings of the joined one; --server,
    /// --dns-server, --alias and --address may be repeated
    Join(Box<Join>),
    /// Replace the addresses of the computer's name in the domain's DNS; --address may be repeated
    Register(DnsRegistration),
    /// Show the joined directory
    Status,
    /// Connect to each server; exits with 1 if one fails
    Test {
        /// Check this user's password instead
        #[arg(long, value_name = "NAME", requires = "password_stdin")]
        user: Option<String>,
        /// Read the password from the first line of standard input
        #[arg(long, requires = "user")]
        password_stdin: bool,
    },
    /// Change the password of the computer account now; it is also changed every 30 days
    Rotate,
    /// Let the members of a group log in to the console
    Grant(GroupRole),
    /// Take a group's role away
    Revoke {
        /// The group
        group: String,
    },
    #[command(flatten)]
    Policy(crate::directory_policy::PolicyCommand),
    /// Leave the directory; files keep their owners' ids
    Leave {
        /// Also delete the computer account, as this user
        #[arg(long, value_name = "NAME", requires = "password_stdin")]
        user: Option<String>,
        /// Read the password from the first line of standard input
        #[arg(long, requires = "user")]
        password_stdin: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Join {
    #[command(flatten)]
    request: JoinDirectory,
    /// It is an LDAP directory (RFC 2307 or 2307bis), not Active Directory
    #[arg(long, conflicts_with_all = ["name", "aliases", "container", "reuse_account", "addresses", "no_register"])]
    ldap: bool,
    /// Read the password from the first line of standard input
    #[arg(long, requires = "user")]
    password_stdin: bool,
    /// Use TLS, and trust the certificates in this file (PEM, DER or PKCS #7) instead of the nodes' own
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Do not register the computer's name in DNS
    #[arg(long, conflicts_with = "addresses")]
    no_register: bool,
}

/// A certificate file as text. A binary one is encoded in Base64.
fn certificate_text(bytes: &[u8]) -> String {
    match bytes {
        [0x30, 0x80..=0x84, ..] => base64_simd::STANDARD.encode_to_string(bytes),
        // PEM is ASCII, so this also reads the UTF-16 that PowerShell writes.
        _ => bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect(),
    }
}

impl Join {
    fn request(self) -> io::Result<JoinDirectory> {
        let read = |path: PathBuf| {
            let mut bytes = Vec::new();
            let read =
                std::fs::File::open(&path).and_then(|file| file.take(CA_BYTES_MAX).read_to_end(&mut bytes));
            let text = read.map(|_| certificate_text(&bytes));
            text.map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display())))
        };
        Ok(JoinDirectory {
            kind: if self.ldap { DirectoryKind::Ldap } else { DirectoryKind::ActiveDirectory },
            password: password(self.password_stdin)?,
            ca_content: self.ca_file.map(read).transpose()?,
            addresses: self.request.addresses.or(self.no_register.then(Vec::new)),
            ..self.request
        })
    }
}

fn password(is_given: bool) -> io::Result<Option<admin::Password>> {
    is_given.then(|| read_password(io::stdin().lock())).transpose()
}

pub(crate) async fn run(
    command: DirectoryCommand,
    client: &Client,
    out: &Output,
) -> Result<ExitCode, Failure> {
    match command {
        DirectoryCommand::Join(join) => {
            let note = "no share admits its users yet: name them with `plexus share set NAME --groups GROUP@DOMAIN`\n";
            out.report(&client.directory_join(&join.request()?).await?, |joined| status(joined) + note)?;
        }
        DirectoryCommand::Register(request) => {
            out.report(&client.directory_register(&request).await?, |done| {
                format!("registered {} in DNS\n", done.addresses.as_deref().unwrap_or_default().join(", "))
            })?;
        }
        DirectoryCommand::Status => out.report(&client.directory().await?, status)?,
        DirectoryCommand::Test { user: Some(name), .. } => {
            let login = Login { name, password: read_password(io::stdin().lock())?, code: None };
            let user = client.directory_check_login(&login).await?;
            out.report(&user, |user| format!("the password of {} is right\n", printable(&user.name)))?;
        }
        DirectoryCommand::Test { user: None, .. } => {
            let tested = client.directory_test().await?;
            out.report(&tested, test)?;
            return Ok(ExitCode::from(u8::from(tested.servers.iter().any(|server| server.error.is_some()))));
        }
        DirectoryCommand::Rotate => {
            client.directory_rotate().await?;
            out.done("changed the password of the computer account")?;
        }
        DirectoryCommand::Grant(request) => {
            client.directory_role_set(&request).await?;
            out.done(&format!("the members of {} have the role {}", request.group, word(&request.role)))?;
        }
        DirectoryCommand::Revoke { group } => {
            client.directory_role_remove(&group).await?;
            out.done(&format!("{group} has no role"))?;
        }
        DirectoryCommand::Policy(command) => crate::directory_policy::run(command, client, out).await?,
        DirectoryCommand::Leave { user, password_stdin } => {
            let left =
                client.directory_leave(&LeaveDirectory { user, password: password(password_stdin)? }).await?;
            let is_ad = left.directory.is_some_and(|left| left.kind == DirectoryKind::ActiveDirectory);
            let stays =
                if is_ad && !password_stdin { "; its computer account stays in the domain" } else { "" };
            out.done(&format!("left the directory{stays}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A line for each field that is present.
fn fields<const N: usize>(fields: [(&str, Option<String>); N]) -> String {
    let line = |(name, value): (&str, Option<String>)| Some(format!("{name:<12}{}\n", printable(&value?)));
    fields.into_iter().filter_map(line).collect()
}

fn list(items: &[String]) -> Option<String> {
    (!items.is_empty()).then(|| items.join(", "))
}

fn status(status: &DirectoryStatus) -> String {
    let Some(it) = &status.directory else { return "no directory is joined\n".to_owned() };
    let kind = if it.kind == DirectoryKind::Ldap { "LDAP" } else { "Active Directory" };
    let roles: Vec<_> = it.roles.iter().map(|it| format!("{} ({})", it.group, word(&it.role))).collect();
    let online = it.server.as_ref().map_or("connecting".to_owned(), |server| format!("online, {server}"));
    fields([
        ("domain", Some(format!("{} ({kind})", it.domain))),
        ("state", Some(it.outage.as_ref().map_or(online, |why| format!("OFFLINE: {why}")))),
        ("servers", list(&it.servers).or(Some("found in DNS".to_owned()))),
        ("transport", Some(word(&it.transport))),
        ("referrals", it.follow_referrals.then(|| "followed".to_owned())),
        ("base", Some(it.base.clone())),
        ("account", it.account.clone()),
        ("hosts", list(&it.hosts)),
        ("id mapping", Some(it.id_mapping.clone())),
        ("cache", Some(format!("{} s", it.cache_seconds))),
        ("roles", list(&roles)),
        ("WARNING", (!status.warnings.is_empty()).then(|| status.warnings.join("; "))),
    ])
}

fn test(tested: &DirectoryTest) -> String {
    let rows =
        tested.servers.iter().map(|it| [it.server.clone(), it.error.clone().unwrap_or("ok".to_owned())]);
    table(["SERVER", "RESULT"], &rows.collect::<Vec<_>>())
}

pub(crate) fn user(user: &UserExplanation) -> String {
    let head = fields([
        ("name", Some(user.name.clone())),
        ("source", Some(word(&user.source))),
        ("state", (!user.enabled).then(|| "disabled or expired".to_owned())),
        ("uid", Some(user.uid.to_string())),
        ("gid", Some(user.gid.to_string())),
        ("SID", user.sid.clone()),
        ("entry", user.dn.clone()),
        ("role", user.role.as_ref().map(word)),
    ]);
    let rows =
        user.groups.iter().map(|group| [group.gid.to_string(), group.name.clone().unwrap_or_default()]);
    head + "\n" + &table(["GID", "GROUP"], &rows.collect::<Vec<_>>())
}
