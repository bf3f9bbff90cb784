//! From a command to requests and from replies to text.

use crate::arguments::{
    Arguments, Command, DriveCommand, ExplainCommand, ExportCommand, FilesystemCommand, S3Command,
    S3KeyCommand, with_home,
};
use crate::failure::Failure;
use crate::mount_options::Options;
use crate::output::Output;
use crate::{cluster, delete, demo, fsck, mount, mount_token, reference, share, status, text, user};
use fuse::Watched;
use std::process::ExitCode;

/// Runs the command; the code is 0, or 1 when fsck finds damage.
pub(crate) fn run(arguments: Arguments) -> Result<ExitCode, Failure> {
    env::share::adopt();
    let mut builder = match arguments.command {
        Command::Mount { .. } | Command::Import(_) => tokio::runtime::Builder::new_multi_thread(),
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = builder.enable_all().build()?;
    runtime.block_on(dispatch(arguments))
}

async fn dispatch(arguments: Arguments) -> Result<ExitCode, Failure> {
    let data = arguments.data();
    let client = arguments.remote.client(&data, &arguments.command)?;
    let client = crate::tenant::enter(client, arguments.tenant.as_deref(), &arguments.command).await?;
    if let Some(must_exist) = arguments.must_exist {
        crate::synonyms::check_existence(&arguments.command, must_exist, &client).await?;
    }
    let out = Output { json: arguments.json };
    match arguments.command {
        Command::Status { verbose } => {
            let report = client.status().await?;
            let devices = if out.json { String::new() } else { crate::usage::shared_devices(&client).await };
            out.report(&report, |report| status::text(report, verbose) + &devices)?
        }
        Command::Top { once } => crate::top::run(once || arguments.json, &client, &out).await?,
        Command::Du { path } => out.report(&client.directory_sizes(&path).await?, crate::usage::sizes)?,
        Command::Usage(command) => crate::usage::run(command, &client, &out).await?,
        Command::Alert(command) => return crate::alert::run(command, &client, &out).await,
        Command::Events { limit } => crate::events::run(limit, &client, &out).await?,
        Command::Admin(command) => crate::administrators::run(command, &client, &out).await?,
        Command::Tenant(command) => crate::tenant::run(command, &client, &out).await?,
        Command::Backup(command) => crate::backup::run(command, &client, &out).await?,
        Command::SupportBundle { file } => crate::backup::support_bundle(&file, &client, &out).await?,
        Command::Selftest { directory } => crate::selftest::write_scripts(&with_home(directory), &out)?,
        Command::Completions { shell } => reference::completions(shell)?,
        Command::Man { directory, mount_helper } => reference::man_pages(&directory, mount_helper)?,
        Command::Cluster(command) => cluster::run(command, &client, &out).await?,
        Command::Node(command) => cluster::run_node(command, &client, &out).await?,
        Command::Demo { dir, nodes, owners } => demo::run(&with_home(dir), nodes, owners, &out).await?,
        Command::Network(command) => crate::network::run(command, &client, &out).await?,
        Command::Settings(command) => crate::settings::run(command, &client, &out).await?,
        Command::Certificate(command) => crate::settings::certificate(command, &client, &out).await?,
        Command::Setup(arguments) => crate::disk::setup(arguments, &client, &out).await?,
        Command::Disk(command) => crate::disk::run(command, &client, &out).await?,
        Command::Drive(DriveCommand::List) => out.report(&client.drives().await?, text::drives)?,
        Command::Drive(DriveCommand::Fail { id }) => {
            let warning = crate::layout::partial_rebuild_warning(&client, |drive| drive.id == id).await;
            client.drive_fail(id).await?;
            if let Some(warning) = warning {
                eprintln!("plexus: warning: {warning}");
            }
            out.done(&format!("drive {id} is out of service"))?;
        }
        Command::Drive(DriveCommand::Replace { id }) => {
            client.drive_replace(id).await?;
            out.done(&format!("drive {id} is replaced and being rebuilt"))?;
            if let Some(hint) = crate::layout::unmounted_hint(&client, id).await {
                eprintln!("plexus: {hint}");
            }
        }
        Command::Archive(command) => crate::archive::run(command, &client, &out).await?,
        Command::Replication(command) => crate::replication::run(command, &client, &out).await?,
        Command::Snapshot(command) => crate::snapshot::run(command, &client, &out).await?,
        Command::RecycleBin(command) => crate::recycle_bin::run(command, &client, &out).await?,
        Command::Quota(command) => crate::quota::run(command, &client, &out).await?,
        Command::Drive(DriveCommand::Resize(command)) => {
            crate::layout::resize(command, &client, &out).await?
        }
        Command::Tier(command) => crate::tier::run(command, &client, &out).await?,
        Command::Import(import) => {
            return Box::pin(crate::import::run(*import, data, arguments.tenant.as_deref(), &client, &out))
                .await;
        }
        Command::ObjectStore(command) => crate::object_store::run(command, &client, &out).await?,
        Command::Protection(command) => crate::layout::protection(command, &client, &out).await?,
        Command::Upgrade(command) => crate::layout::upgrade(command, &client, &out).await?,
        Command::Fsck { repair: false, .. } => return fsck::check(&client, &out).await,
        Command::Fsck { repair: true, yes } => return fsck::repair(yes, &client, &out).await,
        Command::Explain(ExplainCommand::Placement { path }) => {
            out.report(&client.placement(&path).await?, text::placement)?;
        }
        Command::Explain(ExplainCommand::Failure { target }) => {
            out.report(&client.explain_failure(&target).await?, crate::outage::impact)?;
        }
        Command::Explain(ExplainCommand::Locks { path }) => {
            out.report(&client.locks(&path).await?, crate::clients::locks)?
        }
        Command::Client(command) => crate::clients::run(command, &client, &out).await?,
        Command::Filesystem(FilesystemCommand::Create { name, encoding }) => {
            crate::encryption::create(name, encoding, &client, &out).await?;
        }
        Command::Filesystem(FilesystemCommand::Set { name, encoding }) => {
            crate::encryption::set(name, encoding, &client, &out).await?;
        }
        Command::Encryption(command) => crate::encryption::run(command, &client, &out).await?,
        Command::Filesystem(FilesystemCommand::Clone(it)) => {
            crate::snapshot::clone(it, &client, &out).await?
        }
        Command::Filesystem(FilesystemCommand::List) => {
            out.report(&client.filesystems().await?, |all| {
                text::filesystems(all) + &crate::snapshot::origins(all)
            })?;
        }
        Command::Filesystem(FilesystemCommand::Delete { request, yes, wait }) => {
            if !yes && !delete::confirmed(&request.name)? {
                return Err(Failure::NotConfirmed(request.name));
            }
            let removal = client.filesystem_delete(&request).await?;
            if wait {
                delete::wait(&client, &removal).await?;
            }
            out.report(&removal, |removal| text::removed(removal, wait))?;
        }
        Command::Kerberos(command) => crate::kerberos::run(command, &client, &out).await?,
        Command::Export(ExportCommand::List) => out.report(&client.exports().await?, text::exports)?,
        Command::Export(ExportCommand::Set { request: mut export, no_clients }) => {
            export.clients = export.clients.or(no_clients.then(Vec::new));
            client.export_set(&export).await?;
            out.done(&format!("{} is exported", export.path))?;
            if let Some(hint) = crate::reachability::root_hint(&client, &export).await {
                eprintln!("plexus: {hint}");
            }
            if let Some(hint) = crate::reachability::hint(&client, &export.clients.unwrap_or_default()).await
            {
                eprintln!("plexus: {hint}");
            }
        }
        Command::Export(ExportCommand::Remove { path }) => {
            client.export_remove(&path).await?;
            out.done(&format!("the settings made for {path} with `export set` are removed"))?;
        }
        Command::S3(S3Command::Key(S3KeyCommand::Create(request))) => {
            out.report(&client.s3_key_create(&request).await?, text::s3_key)?;
        }
        Command::S3(S3Command::Key(S3KeyCommand::List)) => {
            out.report(&client.s3_keys().await?, text::s3_keys)?
        }
        Command::S3(S3Command::Key(S3KeyCommand::Delete { access_key })) => {
            client.s3_key_delete(&access_key).await?;
            out.done(&format!("key {access_key} is deleted"))?;
        }
        Command::S3(S3Command::Role(command)) => crate::s3_role::run(command, &client, &out).await?,
        Command::Acl(command) => crate::acl::run(command, &client, &out).await?,
        Command::Group(command) => crate::permissions::group(command, &client, &out).await?,
        Command::Explain(ExplainCommand::Access { path, user }) => {
            out.report(&client.explain_access(&path, &user).await?, crate::permissions::access)?;
        }
        Command::Directory(command) => return crate::directory::run(command, &client, &out).await,
        Command::Explain(ExplainCommand::User { name }) => {
            out.report(&client.explain_user(&name, false).await?, crate::directory::user)?;
        }
        Command::User(command) => user::run(command, &client, &out).await?,
        Command::Audit(command) => crate::audit::run(command, &client, &out).await?,
        Command::Address(command) => crate::address::run(command, &client, &out).await?,
        Command::Share(command) => share::run(command, &client, &out).await?,
        Command::Bucket(command) => crate::bucket::run(command, &client, &out).await?,
        Command::MountToken(command) => mount_token::run(command, &client, &out).await?,
        Command::Mount { filesystem, folder, cluster, token_file, background, log, options } => {
            let mut options: Options = options.join(",").parse().map_err(Failure::Mount)?;
            options.cluster.extend(cluster);
            options.token_file = token_file.map(with_home).or(options.token_file);
            options.warn();
            let (data, log) = (options.data.clone().unwrap_or(data), log.or_else(|| options.log.clone()));
            let tenant = arguments.tenant.as_deref().unwrap_or(vfs::tenant::DEFAULT);
            let filesystem = vfs::tenant::qualified(tenant, &filesystem);
            let request = mount::Request { data, filesystem, folder, options, log };
            if request.options.remount {
                mount::remount(&request)?;
            } else if background {
                print!("{}", mount::in_background(&request)?);
            } else {
                mount::mount(&request).await?;
            }
        }
        Command::WatchMount { process, connection, folder: path } => {
            Watched { process, connection, path }.until_ended();
        }
    }
    Ok(ExitCode::SUCCESS)
}
