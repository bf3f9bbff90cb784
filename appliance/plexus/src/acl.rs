//! `plexus acl`: shows and edits the ACL of a file or directory.

use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;
use crate::text::table;
use admin::{
    AccessChange, AclBelow, AclEntry, AclOutcome, AclPreview, AclReport, Client, MODIFY_MASK, READ_MASK,
    SetAcl,
};
use clap::{ArgGroup, Args, Subcommand};
use types::{Ace, right};

/// The sets come first, so that a mask is shown with few words.
const RIGHTS: [(&str, u32); 18] = [
    ("full", right::ALL),
    ("modify", MODIFY_MASK),
    ("read", READ_MASK),
    ("write", MODIFY_MASK & !READ_MASK),
    ("read-data", right::READ_DATA),
    ("write-data", right::WRITE_DATA),
    ("append", right::APPEND_DATA),
    ("execute", right::EXECUTE),
    ("delete", right::DELETE),
    ("delete-child", right::DELETE_CHILD),
    ("read-attributes", right::READ_ATTRIBUTES),
    ("write-attributes", right::WRITE_ATTRIBUTES),
    ("read-xattrs", right::READ_XATTRS),
    ("write-xattrs", right::WRITE_XATTRS),
    ("read-acl", right::READ_ACL),
    ("write-acl", right::WRITE_ACL),
    ("write-owner", right::WRITE_OWNER),
    ("synchronize", right::SYNCHRONIZE),
];
const FLAGS: [(&str, u8); 5] = [
    ("no-inherit", 0),
    ("file-inherit", Ace::FILE_INHERIT),
    ("directory-inherit", Ace::DIRECTORY_INHERIT),
    ("no-propagate", Ace::NO_PROPAGATE),
    ("inherit-only", Ace::INHERIT_ONLY),
];

#[derive(Subcommand, Debug)]
pub(crate) enum AclCommand {
    /// Show the owner and the entries
    #[command(alias = "get", alias = "list")]
    Show {
        /// As FILESYSTEM/PATH
        path: String,
    },
    /// Change entries; WHO is USER, @GROUP, uid:N, gid:N, owner@, group@ or everyone@
    Set(Edit),
    /// Find local and directory users and groups by the beginning of their names
    Search {
        /// The beginning of a name
        text: String,
    },
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct Edit {
    /// As FILESYSTEM/PATH
    path: String,
    /// Replace WHO's own allow entries; RIGHTS is read, modify, full, or a list of rights and flags
    #[arg(long, value_name = "WHO=RIGHTS", value_parser = parse_rule, group = "change")]
    allow: Vec<Rule>,
    /// Replace WHO's own deny entries; "write" leaves the right to read
    #[arg(long, value_name = "WHO=RIGHTS", value_parser = parse_rule, group = "change")]
    deny: Vec<Rule>,
    /// Remove WHO's own entries
    #[arg(long, value_name = "WHO", group = "change")]
    remove: Vec<String>,
    /// First remove all entries that are not inherited
    #[arg(long, group = "change")]
    clear: bool,
    /// Inherit the parent's entries; false first makes the inherited entries the file's own
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    inherit: Option<bool>,
    /// Also change everything below: renew its inherited entries, or replace all its entries
    #[arg(long, value_name = "HOW", value_parser = ["inherit", "replace"], group = "change")]
    below: Option<String>,
    /// Change the owner, who can change the ACL; with --below also of the contents
    #[arg(long, value_name = "USER", group = "change")]
    owner: Option<String>,
    /// Only show who would gain or lose access
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Debug)]
struct Rule {
    who: String,
    mask: u32,
    /// Without flags, a directory's entry applies to everything below it too.
    flags: Option<u8>,
}

fn parse_rule(text: &str) -> Result<Rule, String> {
    let (who, words) = text.rsplit_once('=').ok_or("expected WHO=RIGHTS, such as @staff=modify")?;
    let mut rule = Rule { who: who.to_owned(), mask: 0, flags: None };
    for word in words.split(',').map(str::trim) {
        if let Some((_, mask)) = RIGHTS.into_iter().find(|it| it.0 == word) {
            rule.mask |= mask;
        } else if let Some((_, flag)) = FLAGS.into_iter().find(|it| it.0 == word) {
            *rule.flags.get_or_insert(0) |= flag;
        } else {
            let (rights, flags) = (RIGHTS.map(|it| it.0).join(", "), FLAGS.map(|it| it.0).join(", "));
            return Err(format!("{word:?} is neither a right ({rights}) nor a flag ({flags})"));
        }
    }
    Ok(rule)
}

pub(crate) async fn run(command: AclCommand, client: &Client, out: &Output) -> Result<(), Failure> {
    match command {
        AclCommand::Show { path } => out.report(&client.acl(&path).await?, show)?,
        AclCommand::Search { text } => {
            let found = client.principal_search(&text).await?;
            let rows: Vec<_> =
                found.principals.iter().map(|it| [printable(&it.name), it.who.clone()]).collect();
            out.report(&found, |_| table(["NAME", "WHO"], &rows))?;
            if let Some(problem) = found.problem {
                return Err(std::io::Error::other(problem).into());
            }
        }
        AclCommand::Set(edit) if edit.dry_run => {
            out.report(&client.acl_preview(&request(edit, client).await?).await?, preview)?;
        }
        AclCommand::Set(edit) => {
            let done = client.acl_set(&request(edit, client).await?).await?;
            out.report(&done, |done| outcome("changed", done))?;
            if done.failed > 0 {
                let why = format!("{} of the files and directories could not be changed", done.failed);
                return Err(std::io::Error::other(why).into());
            }
        }
    }
    Ok(())
}

pub(crate) fn is_inherited(entry: &AclEntry) -> bool {
    entry.flags & Ace::INHERITED != 0
}

/// Applies the edit to the present entries. New denials go first, and new allow entries before the inherited ones.
async fn request(edit: Edit, client: &Client) -> Result<SetAcl, Failure> {
    let AclReport { mut entries, directory, version, .. } = client.acl(&edit.path).await?;
    for entry in &mut entries {
        entry.name.clear();
        if edit.inherit == Some(false) {
            entry.flags &= !Ace::INHERITED;
        }
    }
    for name in &edit.remove {
        let (who, before) = (client.principal(name).await?.who, entries.len());
        entries.retain(|it| is_inherited(it) || it.who != who);
        if entries.len() == before {
            let why = format!("{name:?} has no entry of its own; an inherited one needs --inherit=false");
            return Err(std::io::Error::other(why).into());
        }
    }
    entries.retain(|it| is_inherited(it) || !edit.clear);
    let usual_flags = if directory { Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT } else { 0 };
    for (allow, rules) in [(true, edit.allow), (false, edit.deny)] {
        let mut added = Vec::new();
        for Rule { who, mask, flags } in rules {
            let who = client.principal(&who).await?.who;
            entries.retain(|it| is_inherited(it) || it.allow != allow || it.who != who);
            // Windows asks for it with every open.
            let mask = if allow && mask != 0 { mask | right::SYNCHRONIZE } else { mask };
            added.push(AclEntry {
                who,
                name: String::new(),
                allow,
                mask,
                flags: flags.unwrap_or(usual_flags),
            });
        }
        let at = if allow { entries.iter().position(is_inherited).unwrap_or(entries.len()) } else { 0 };
        entries.splice(at..at, added);
    }
    let below = edit.below.map(|how| if how == "replace" { AclBelow::Replace } else { AclBelow::Inherit });
    Ok(SetAcl {
        path: edit.path,
        entries,
        inherit: edit.inherit,
        below,
        owner: edit.owner,
        if_version: Some(version),
    })
}

fn rights(mut mask: u32) -> String {
    let mut words = Vec::new();
    for (word, bits) in RIGHTS {
        if mask & bits == bits {
            words.push(word);
            mask &= !(bits | right::SYNCHRONIZE);
        }
    }
    if words.is_empty() { "none".to_owned() } else { words.join(",") }
}

/// The inverse of [`parse_rule`], for an entry of a directory.
pub(crate) fn rule_text(who: &str, entry: &AclEntry) -> String {
    let mut text = format!("{who}={}", rights(entry.mask));
    if entry.flags != Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT {
        for (word, flag) in FLAGS {
            if entry.flags == flag || entry.flags & flag != 0 {
                text.push(',');
                text.push_str(word);
            }
        }
    }
    text
}

/// A principal as the options take it.
fn principal(who: &str, name: &str) -> String {
    match who.split_once(':') {
        Some(("gid", _)) if name != who => format!("@{}", printable(name)),
        Some(_) => printable(name),
        None => who.to_owned(),
    }
}

fn entry_table(entries: &[AclEntry]) -> String {
    let row = |entry: &AclEntry| {
        let mut flags: Vec<_> =
            FLAGS.into_iter().filter(|it| entry.flags & it.1 != 0).map(|it| it.0).collect();
        flags.extend(is_inherited(entry).then_some("inherited"));
        let kind = if entry.allow { "allow" } else { "deny" };
        [kind.to_owned(), principal(&entry.who, &entry.name), rights(entry.mask), flags.join(",")]
    };
    table(["TYPE", "WHO", "RIGHTS", "FLAGS"], &entries.iter().map(row).collect::<Vec<_>>())
}

fn show(report: &AclReport) -> String {
    let (owner, group) = (printable(&report.owner.name), printable(&report.group.name));
    let (mode, inherit) = (report.mode, if report.inherit { "on" } else { "off" });
    format!(
        "owner {owner}, group {group}, mode {mode:04o}, inheritance {inherit}\n\n{}",
        entry_table(&report.entries)
    )
}

fn outcome(verb: &str, outcome: &AclOutcome) -> String {
    let mut lines = vec![format!("{verb} {} of {} files and directories", outcome.changed, outcome.examined)];
    if outcome.protected > 0 {
        lines.push(format!("left out because their inheritance is off: {}", outcome.protected));
    }
    if outcome.with_own_entries > 0 {
        let count = outcome.with_own_entries;
        lines.push(format!("with entries of their own, which only --below replace removes: {count}"));
    }
    if outcome.hard_linked > 0 {
        lines.push(format!("with further hard links, which change too: {}", outcome.hard_linked));
    }
    lines.extend(outcome.failures.iter().map(|why| format!("cannot change {}", printable(why))));
    lines.join("\n") + "\n"
}

fn preview(preview: &AclPreview) -> String {
    let step = |old: u32, new: u32| {
        if old == new { "-".to_owned() } else { format!("{} -> {}", rights(old), rights(new)) }
    };
    let row = |it: &AccessChange| {
        [
            principal(&it.principal.who, &it.principal.name),
            step(it.before, it.after),
            step(it.new_items_before, it.new_items_after),
            it.gains_below.to_string(),
            it.losses_below.to_string(),
        ]
    };
    let rows: Vec<_> = preview.changes.iter().map(row).collect();
    let changes = table(["WHO", "HERE", "NEW ITEMS", "GAINS BELOW", "LOSSES BELOW"], &rows);
    let rest = if preview.complete { "" } else { "the tree is larger, and the rest was not examined\n" };
    format!(
        "{}\n{changes}\n{}{rest}",
        entry_table(&preview.entries),
        outcome("would change", &preview.outcome)
    )
}
