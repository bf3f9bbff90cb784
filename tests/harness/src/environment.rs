//! The environment of client programs under test.

use std::env::var_os;
use std::path::Path;
use std::process::Command;

/// Variables that say where programs and Python packages are installed.
const INHERITED: [&str; 4] = ["PATH", "PYENV_VERSION", "PYTHONPATH", "PYTHONUSERBASE"];

/// Clears the environment of `command`, so that no credentials, proxy or configuration file of the machine
/// reaches it and it asks no metadata service. Variables that were set on `command` itself stay.
pub fn isolate<'a>(command: &'a mut Command, home: &Path) -> &'a mut Command {
    let own: Vec<_> =
        command.get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect();
    command
        .env_clear()
        .envs(var_os("HOME").map(|home| ("PYTHONUSERBASE", Path::new(&home).join(".local"))))
        .envs(INHERITED.into_iter().filter_map(|name| Some((name, var_os(name)?))))
        .env("HOME", home)
        .env("LC_ALL", "C.UTF-8")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .envs(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_and_explicit_variables_reach_a_client() {
        assert!(var_os("CARGO_MANIFEST_DIR").is_some(), "cargo sets a variable that must not pass");
        let output = isolate(Command::new("env").env("OWN", "1"), Path::new("/h")).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let inherited = |line: &str| INHERITED.iter().any(|name| line.starts_with(&format!("{name}=")));
        let mut rest: Vec<_> = text.lines().filter(|line| !inherited(line)).collect();
        rest.sort_unstable();
        assert_eq!(rest, ["AWS_EC2_METADATA_DISABLED=true", "HOME=/h", "LC_ALL=C.UTF-8", "OWN=1"]);
    }
}
