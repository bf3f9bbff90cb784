//! A client of the test of two doors: does single steps as it is told.

use clap::Args;
use std::path::PathBuf;
use std::process::ExitCode;

/// Does what the master at ADDRESS says below FOLDER, known to it as NAME
#[derive(Args)]
pub(crate) struct Arguments {
    address: String,
    name: String,
    folder: PathBuf,
    /// Forget what an NFS client does not ask its server for
    #[arg(long)]
    nfs: bool,
}

pub(crate) fn main(arguments: Arguments) -> ExitCode {
    let Arguments { address, name, folder, nfs } = arguments;
    match harness::serve(&address, &name, &folder, nfs) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("doors-worker: {name}: {error}");
            ExitCode::from(1)
        }
    }
}
