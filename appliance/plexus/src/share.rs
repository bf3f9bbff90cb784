//! `plexus share`: the directories that SMB clients connect to.

use crate::failure::Failure;
use crate::output::Output;
use crate::text::table;
use admin::{Client, SetShare, ShareAccess, ShareDirectory, ShareLevel, ShareReport, ShareUser, Shares};
use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum ShareCommand {
    /// Add a share, or change the one of the same name; omitted options keep their values, and "" empties a list
    Set(Box<SetArguments>),
    /// List the shares
    List,
    /// Show who can use a share, by its lists and its directory's permissions together
    Access {
        /// The share's name
        name: String,
        /// Show only this user or `@group`
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
    },
    /// Print an Avahi service file that announces the Time Machine shares to macOS
    Announcement,
    /// Remove a share; its files stay
    Remove {
        /// The share's name
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct SetArguments {
    #[command(flatten)]
    pub(crate) request: SetShare,
    /// Allow changes (the default for a new share)
    #[arg(long, conflicts_with = "read_only")]
    read_write: bool,
    /// Create the directory --path, which must not exist yet
    #[arg(long, requires_all = ["filesystem", "path"])]
    create_directory: bool,
    /// The new directory's ACL lets these read, write and delete
    #[arg(long, value_name = "USER,@GROUP,...", value_delimiter = ',')]
    writers: Vec<String>,
    /// The new directory's ACL lets these read
    #[arg(long, value_name = "USER,@GROUP,...", value_delimiter = ',')]
    readers: Vec<String>,
    /// The new directory's ACL lets these add files, and use only their own
    #[arg(long, value_name = "USER,@GROUP,...", value_delimiter = ',')]
    depositors: Vec<String>,
}

impl SetArguments {
    fn into_request(self) -> (SetShare, ShareDirectory) {
        let SetArguments {
            mut request,
            read_write,
            create_directory,
            mut writers,
            mut readers,
            mut depositors,
        } = self;
        let SetShare { users, groups, clients, read_list, write_list, veto, .. } = &mut request;
        let lists = [users, groups, clients, read_list, write_list, veto].into_iter().flatten();
        lists.chain([&mut writers, &mut readers, &mut depositors]).for_each(normalize);
        request.read_only = request.read_only.or(read_write.then_some(false));
        let directory = ShareDirectory { writers, readers, depositors };
        request.create_directory = create_directory.then(|| directory.clone());
        (request, directory)
    }
}

/// An empty argument stands for an empty list. Spaces around a comma are not part of an entry.
fn normalize(list: &mut Vec<String>) {
    *list =
        if *list == [""] { Vec::new() } else { list.iter().map(|entry| entry.trim().to_owned()).collect() };
}

pub(crate) async fn run(command: ShareCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        ShareCommand::Set(arguments) => {
            let (request, lists) = arguments.into_request();
            crate::share_rights::check(client, &request, &lists).await?;
            let share = client.share_set(&request).await?;
            crate::accounts::warn_of_unmatched(client, &request).await;
            out.report(&share, |share| {
                let ShareReport { name, filesystem, path, .. } = share;
                let line =
                    format!("share {name} serves {path} of filesystem {filesystem}, {}", access(share));
                crate::printable::printable(&line) + "\n"
            })?;
        }
        ShareCommand::List => out.report(&client.shares().await?, list)?,
        ShareCommand::Access { name, user } => {
            out.report(&client.share_access(&name, user.as_deref()).await?, who_can_use)?;
        }
        ShareCommand::Announcement => {
            let mut announced = client.shares().await?;
            announced.shares.retain(|share| share.time_machine && !share.hidden);
            out.report(&announced, announcement)?;
        }
        ShareCommand::Remove { name } => {
            client.share_remove(&name).await?;
            out.done(&format!("removed share {name}"))?;
        }
    }
    Ok(())
}

fn who_can_use(access: &ShareAccess) -> String {
    let line = |text: String| crate::printable::printable(&text) + "\n";
    if let Some(why) = &access.broken {
        return line(format!("nobody can use the share: {why}"));
    }
    let row = |user: &ShareUser| {
        let level = match user.level {
            ShareLevel::None => "none",
            ShareLevel::Read => "read",
            ShareLevel::OwnFiles => "own files only",
            ShareLevel::Write => "read and write",
            ShareLevel::Unknown => "unknown",
        };
        let sign = if user.principal.who.starts_with("gid:") { "@" } else { "" };
        [format!("{sign}{}", user.principal.name), level.to_owned(), user.reason.clone()]
    };
    let mut text = table(["WHO", "ACCESS", "DECIDED BY"], &access.users.iter().map(row).collect::<Vec<_>>());
    text.extend(access.warnings.iter().map(|warning| line(format!("warning: {warning}"))));
    text
}

/// The access, followed by the options that are set.
fn access(share: &ShareReport) -> String {
    let lists = [
        ("users", &share.users),
        ("groups", &share.groups),
        ("clients", &share.clients),
        ("read-list", &share.read_list),
        ("write-list", &share.write_list),
        ("veto", &share.veto),
    ];
    let texts = [
        ("comment", &share.comment),
        ("force-group", &share.force_group),
        ("create-mask", &share.create_mask),
        ("directory-mask", &share.directory_mask),
    ];
    let switches = [
        ("hidden", share.hidden),
        ("require-encryption", share.require_encryption),
        ("access-based-enumeration", share.access_based_enumeration),
        ("guest", share.guest),
        ("time-machine", share.time_machine),
        ("continuously-available", share.continuously_available),
        ("homes", share.homes),
        ("follow-links", share.follow_links),
        ("bypass-traverse", share.bypass_traverse),
    ];
    let mut words = vec![if share.read_only { "read-only" } else { "read-write" }.to_owned()];
    let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
    words.extend(lists.map(|(name, list)| format!("{name}={}", list.join(","))));
    words.extend(switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.to_owned()));
    let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
    words.extend(texts.map(|(name, text)| format!("{name}={text}")));
    words.join(" ")
}

/// The `_adisk` record of Apple's "Time Machine over SMB Specification". It has the host's name, as `_smb._tcp` has.
fn announcement(shares: &Shares) -> String {
    const TXT_BYTES_MAX: usize = 255;
    let mut lines = vec![
        r#"<?xml version="1.0" standalone="no"?>"#.to_owned(),
        "<service-group>".to_owned(),
        r#"  <name replace-wildcards="yes">%h</name>"#.to_owned(),
    ];
    if !shares.shares.is_empty() {
        lines.push("  <service>\n    <type>_adisk._tcp</type>\n    <port>9</port>".to_owned());
        let disks =
            shares.shares.iter().enumerate().map(|(n, it)| format!("dk{n}=adVN={},adVF=0x82", it.name));
        let records = std::iter::once("sys=adVF=0x100".to_owned()).chain(disks);
        for record in records.filter(|record| record.len() <= TXT_BYTES_MAX) {
            // A share's name has none of XML's other special characters.
            lines.push(format!("    <txt-record>{}</txt-record>", record.replace('&', "&amp;")));
        }
        lines.push("  </service>".to_owned());
    }
    lines.join("\n") + "\n</service-group>\n"
}

fn list(shares: &Shares) -> String {
    let row = |share: &ShareReport| {
        [share.name.clone(), share.filesystem.clone(), share.path.clone(), access(share)]
    };
    table(["NAME", "FILESYSTEM", "PATH", "ACCESS"], &shares.shares.iter().map(row).collect::<Vec<_>>())
}
