//! `plexus import`: starts and follows the daemon's imports from URLs, and itself copies local directories.

use crate::arguments::with_home;
use crate::failure::Failure;
use crate::object_store::read_file;
use crate::output::Output;
use crate::printable::printable;
use crate::text::{bytes, table, word};
use admin::{
    Client, ClientError, ImportCounts, ImportDetails, ImportPass, ImportProblem, ImportReport, ImportState,
    Imports, StartImport, unix_now,
};
use clap::{Args, Subcommand};
use client::{Address, ClientOptions, VfsClient};
use env::{Random, SystemRandom};
use import::{Counts, LocalDirectory, Options, Problem, Progress, Target};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use types::Cred;
use vfs::{Ctx, EndClient, Vfs};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For how long the daemon may be away, as during a restart.
const OUTAGE_MAX: Duration = Duration::from_secs(120);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit status of a pass that has ended with a list of problems.
const INCOMPLETE: u8 = 3;

#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
pub(crate) struct ImportArguments {
    #[command(subcommand)]
    command: Option<ImportCommand>,
    /// nfs://HOST/PATH, smb://HOST/SHARE/DIR, s3://BUCKET/PREFIX, or a directory of this machine
    #[arg(required = true)]
    source: Option<PathBuf>,
    /// The filesystem, or a directory in it, which is created
    #[arg(required = true, value_name = "FS[/DIR]")]
    target: Option<String>,
    #[command(flatten)]
    request: StartImport,
    /// Return at once, while the daemon copies from the URL
    #[arg(long)]
    background: bool,
    /// Read the user's password or secret key from the first line of standard input
    #[arg(long, requires = "user")]
    password_stdin: bool,
    /// Check the S3 server's certificate against this PEM file
    #[arg(long, value_name = "FILE", requires = "user")]
    ca_file: Option<PathBuf>,
    /// A file with the session token of temporary S3 credentials
    #[arg(long, value_name = "FILE", requires = "user")]
    session_token_file: Option<PathBuf>,
    /// Copy a local directory to the cluster with these nodes
    #[arg(long, value_name = "HOST", value_delimiter = ',', requires = "token_file")]
    cluster: Vec<String>,
    /// A file with a mount token for --cluster, made with --no-root-squash
    #[arg(long, value_name = "FILE", requires = "cluster")]
    token_file: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
enum ImportCommand {
    /// List the imports from URLs
    List,
    /// Show an import's last pass, and what it could not copy
    Show {
        /// The import's number
        id: u32,
    },
    /// Run another pass, which copies only differences
    Repeat {
        /// The import's number
        id: u32,
        #[command(flatten)]
        pass: ImportPass,
        /// Return at once, while the daemon copies from the URL
        #[arg(long)]
        background: bool,
    },
    /// Stop a pass; the next one continues its work
    Stop {
        /// The import's number
        id: u32,
    },
    /// Stop and forget an import, with its password; the files stay
    Remove {
        /// The import's number
        id: u32,
    },
}

fn failure(why: impl std::fmt::Display) -> Failure {
    io::Error::other(why.to_string()).into()
}

pub(crate) async fn run(
    arguments: ImportArguments,
    data: PathBuf,
    tenant: Option<&str>,
    client: &Client,
    out: &Output,
) -> Result<ExitCode, Failure> {
    // The tenant is a part of the target's name.
    let client = &client.in_tenant(None);
    match arguments.command {
        None => return start(arguments, data, tenant, client, out).await,
        Some(ImportCommand::List) => out.report(&client.imports().await?, list)?,
        Some(ImportCommand::Show { id }) => out.report(&client.import_show(id).await?, details)?,
        Some(ImportCommand::Repeat { id, pass, background }) => {
            let report = client.import_repeat(id, &pass).await?;
            return follow(report, background, client, out).await;
        }
        Some(ImportCommand::Stop { id }) => {
            out.report(&client.import_stop(id).await?, |it| format!("import {id}: {}\n", word(&it.state)))?;
        }
        Some(ImportCommand::Remove { id }) => {
            client.import_remove(id).await?;
            out.done(&format!("import {id} is removed; its files stay"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn start(
    arguments: ImportArguments,
    data: PathBuf,
    tenant: Option<&str>,
    client: &Client,
    out: &Output,
) -> Result<ExitCode, Failure> {
    let ImportArguments { source, target, mut request, background, token_file, .. } = arguments;
    let source = source.unwrap_or_default();
    let mut target =
        vfs::tenant::qualified(tenant.unwrap_or(vfs::tenant::DEFAULT), &target.unwrap_or_default());
    if let Some(url) = source.to_str().filter(|text| text.contains("://")).map(str::to_owned) {
        if token_file.is_some() {
            return Err(failure("--cluster is for a local directory; with a URL, use `plexus --server`"));
        }
        (request.url, request.target) = (url, target);
        request.password =
            arguments.password_stdin.then(|| crate::user::read_password(io::stdin().lock())).transpose()?;
        request.ca_certificate = arguments.ca_file.map(read_file).transpose()?;
        request.session_token = arguments.session_token_file.map(read_file).transpose()?.map(admin::Password);
        return follow(client.import_start(&request).await?, background, client, out).await;
    }
    if background || request.user.is_some() || request.nfs_version.is_some() {
        return Err(failure("--background, --user and --nfs-version need a URL as the source"));
    }
    if !client.is_local() {
        return Err(failure(
            "--server does not apply to a local directory; use --cluster with a mount token",
        ));
    }
    let options = Options::new(request.pass.delete, request.pass.verify, request.exclude).map_err(failure)?;
    let token = match token_file {
        Some(file) => Some(crate::mount_token::access(&arguments.cluster, &with_home(file)).await?),
        None => None,
    };
    let mut id = [0; 16];
    SystemRandom.fill(&mut id);
    let session = ClientOptions::new(u128::from_be_bytes(id));
    let ctx = Ctx { client: session.client(), ..Ctx::new(Cred::root()) };
    let address = token.clone().map_or(Address::Folder(data), Address::Token);
    let files = Arc::new(VfsClient::connect(address, session).await?);
    // A token says which tenant is meant.
    let admission = token.and_then(|token| token.admission());
    if let Some(admission) = admission.as_ref().filter(|_| vfs::tenant::of(&target) == vfs::tenant::DEFAULT) {
        target = vfs::tenant::qualified(vfs::tenant::of(&admission.filesystem), &target);
    }
    let copied = async {
        let place = Target::find(files.clone(), ctx.clone(), &target).await.map_err(failure)?;
        if admission.is_some()
            && !fuse::acts_as_root(&*files, ctx.client, place.root()).await.map_err(failure)?
        {
            return Err(failure("an import needs a token made with --no-root-squash"));
        }
        copy_directory(&with_home(source), &target, place, options).await
    };
    let copied = copied.await;
    // Otherwise the next owner would wait for this client.
    let _ = timeout(LEAVE_TIMEOUT, files.end_client(&ctx, EndClient { client: ctx.client })).await;
    finish(&copied?, out)
}

/// Runs a pass in this process. Its report has the number 0.
async fn copy_directory(
    source: &Path,
    name: &str,
    target: Target,
    options: Options,
) -> Result<ImportDetails, Failure> {
    let (url, started, progress) = (source.display().to_string(), unix_now(), Arc::new(Progress::default()));
    let address = source.canonicalize().map_err(|error| failure(format!("{url}: {error}")))?;
    let options = options.with_source(address.display().to_string(), String::new());
    let source = LocalDirectory::open(source).map_err(|error| failure(format!("{url}: {error}")))?;
    let mut pass = import::run(Arc::new(source), target, options, progress.clone());
    let (spinner, mut interrupt) = (crate::progress::spinner("starting"), Box::pin(tokio::signal::ctrl_c()));
    let mut has_warned = false;
    let (state, error) = loop {
        tokio::select! {
            result = &mut pass => break match result {
                Ok(()) if progress.counts().problems == 0 => (ImportState::Complete, None),
                Ok(()) => (ImportState::Incomplete, None),
                Err(error) => (ImportState::Failed, Some(error.to_string())),
            },
            _ = &mut interrupt => break (ImportState::Stopped, None),
            () = sleep(POLL_INTERVAL) => spinner.set_message(summary(&counts_of(&progress))),
        }
        // A pass that is killed prints no report, and the next pass no longer sees the old ACL.
        if !has_warned && let Some(warning) = progress.replaced_acl() {
            spinner.suspend(|| eprintln!("warning: {}", printable(&warning)));
            has_warned = true;
        }
    };
    let (target, ended, counts) = (name.to_owned(), Some(unix_now()), counts_of(&progress));
    let report = ImportReport {
        id: 0,
        url,
        target,
        state,
        started,
        ended,
        counts,
        error,
        warnings: progress.warnings(),
    };
    Ok(ImportDetails { report, problems: progress.problems().into_iter().map(problem).collect() })
}

async fn follow(
    mut report: ImportReport,
    background: bool,
    client: &Client,
    out: &Output,
) -> Result<ExitCode, Failure> {
    let id = report.id;
    if background {
        out.report(&report, |_| format!("import {id} is running; see `plexus import show {id}`\n"))?;
        return Ok(ExitCode::SUCCESS);
    }
    let (spinner, mut answered) = (crate::progress::spinner("starting"), Instant::now());
    spinner
        .println(format!("Import {id} goes on if you interrupt this; `plexus import stop {id}` stops it."));
    while report.state == ImportState::Running {
        sleep(POLL_INTERVAL).await;
        match client.imports().await {
            Ok(all) => {
                let found = all.imports.into_iter().find(|it| it.id == id);
                report = found.ok_or_else(|| failure(format!("import {id} has been removed")))?;
                answered = Instant::now();
                spinner.set_message(summary(&report.counts));
            }
            Err(ClientError::Refused(error)) if error.kind == admin::ErrorKind::Denied => {
                return Err(failure(error));
            }
            Err(error) if answered.elapsed() > OUTAGE_MAX => return Err(error.into()),
            Err(_) => spinner.set_message("waiting for the daemon"),
        }
    }
    drop(spinner);
    finish(&client.import_show(id).await?, out)
}

fn finish(all: &ImportDetails, out: &Output) -> Result<ExitCode, Failure> {
    out.report(all, details)?;
    Ok(match all.report.state {
        ImportState::Complete => ExitCode::SUCCESS,
        ImportState::Incomplete => ExitCode::from(INCOMPLETE),
        _ => ExitCode::FAILURE,
    })
}

fn counts_of(progress: &Progress) -> ImportCounts {
    let Counts { found, copied, updated, checked, deleted, extra, problems, bytes, verified_bytes } =
        progress.counts();
    ImportCounts { found, copied, updated, checked, deleted, extra, problems, bytes, verified_bytes }
}

fn problem(Problem { path, reason }: Problem) -> ImportProblem {
    ImportProblem { path, reason }
}

fn summary(counts: &ImportCounts) -> String {
    let mut parts =
        vec![format!("{} found, {} copied ({})", counts.found, counts.copied, bytes(counts.bytes))];
    let further = [
        (counts.updated, "updated"),
        (counts.checked, "checked"),
        (counts.deleted, "deleted"),
        (counts.extra, "only at the target"),
        (counts.problems, "with problems"),
    ];
    parts.extend(
        further.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")),
    );
    parts.extend((counts.verified_bytes > 0).then(|| format!("{} verified", bytes(counts.verified_bytes))));
    parts.join(", ")
}

fn details(ImportDetails { report, problems }: &ImportDetails) -> String {
    let mut lines: Vec<String> = problems.iter().map(|it| format!("{}: {}", it.path, it.reason)).collect();
    let unlisted = report.counts.problems.saturating_sub(problems.len() as u64);
    lines.extend(
        (unlisted > 0).then(|| format!("and {unlisted} more; the next pass lists those that remain")),
    );
    lines.extend(report.warnings.iter().map(|text| format!("warning: {text}")));
    lines.push(format!("{} to {}: {}", report.url, report.target, word(&report.state)));
    lines.extend(report.error.clone());
    lines.push(summary(&report.counts));
    lines.iter().map(|line| printable(line) + "\n").collect()
}

fn list(all: &Imports) -> String {
    let row = |it: &ImportReport| {
        [it.id.to_string(), it.url.clone(), it.target.clone(), word(&it.state), summary(&it.counts)]
    };
    table(["ID", "SOURCE", "TARGET", "STATE", "ENTRIES"], &all.imports.iter().map(row).collect::<Vec<_>>())
}
