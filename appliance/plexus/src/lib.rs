//! The command line: asks the daemon of a data folder and prints what it says.

#![forbid(unsafe_code)]

mod accounts;
mod acl;
mod address;
mod administrators;
mod alert;
mod alert_rules;
mod archive;
mod arguments;
mod audit;
mod backup;
mod bucket;
mod called_by_mount;
mod clients;
mod cluster;
mod delete;
mod demo;
mod directory;
mod directory_policy;
mod disk;
mod encryption;
mod events;
mod failure;
mod fsck;
mod import;
mod kerberos;
mod layout;
mod mount;
mod mount_options;
mod mount_token;
mod network;
mod object_store;
mod outage;
mod output;
mod permissions;
mod printable;
mod progress;
mod quota;
mod reachability;
mod recycle_bin;
mod reference;
mod remote;
mod replication;
mod run;
mod s3_role;
mod selftest;
mod setting;
mod settings;
mod share;
mod share_rights;
mod sign_on;
mod snapshot;
mod status;
mod synonyms;
mod tenant;
mod text;
mod tier;
mod top;
mod usage;
mod user;

use clap::Parser;
use printable::printable;
use std::process::ExitCode;

/// What mount(8) takes as "the mount failed".
const MOUNT_FAILED: u8 = 32;

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    if std::env::args_os().next().is_some_and(|program| called_by_mount::is_helper(&program)) {
        return as_helper();
    }
    finish(run::run(synonyms::parse()), 1)
}

fn as_helper() -> ExitCode {
    match called_by_mount::request(arguments::HelperArguments::parse()) {
        Ok(Some(request)) => {
            let mounted = if request.options.remount {
                mount::remount(&request)
            } else {
                // Who calls mount(8) hears nothing when all is well.
                mount::in_background(&request).map(drop)
            };
            finish(mounted.map(|()| ExitCode::SUCCESS), MOUNT_FAILED)
        }
        Ok(None) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("mount.plexus: {}", printable(&why));
            ExitCode::from(1)
        }
    }
}

fn finish(ran: Result<ExitCode, failure::Failure>, failure: u8) -> ExitCode {
    ran.unwrap_or_else(|error| {
        eprintln!("plexus: {}", printable(&error.to_string()));
        ExitCode::from(failure)
    })
}
