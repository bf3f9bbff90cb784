//! The command line's reference page is what the program's help says.

use std::path::Path;
use std::process::Command;

const INTRODUCTION: &str = "# Command line\n\n\
    Generated from `plexus --help` by `PLEXUS_WRITE_REFERENCE=1 cargo test -p plexus reference::`. The exit\n\
    status is 0 on success, 1 on failure and 2 for wrong usage. `--data` and `--json` apply to every command. The\n\
    daemon's flags are in [Configuration](config.md).\n";

/// Appends the help of a command and of all its subcommands.
fn describe(page: &mut String, command: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_plexus")).args(command).arg("-h").output().unwrap();
    assert!(output.status.success(), "{command:?}");
    let help = String::from_utf8(output.stdout).unwrap();
    let listed =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let subcommands: Vec<&str> =
        listed.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help").collect();
    // A command with subcommands can also have arguments of its own, as `plexus import SOURCE FS` has.
    if command.is_empty() || subcommands.is_empty() || help.lines().any(|line| line == "Arguments:") {
        let is_global =
            |line: &&str| ["--data ", "--json ", "-h, "].iter().any(|it| line.trim_start().starts_with(it));
        let lines: Vec<&str> = help.lines().filter(|line| command.is_empty() || !is_global(line)).collect();
        let text = lines.join("\n");
        let text = text.trim_end().trim_end_matches("Options:").trim_end();
        *page += &format!("\n## {}\n\n```text\n{text}\n```\n", [&["plexus"], command].concat().join(" "));
    }
    for name in subcommands {
        describe(page, &[command, &[name]].concat());
    }
}

#[test]
fn the_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    describe(&mut page, &[]);
    assert!(page.contains("## plexus s3 key create") && page.contains("## plexus import\n"));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    if std::env::var_os("PLEXUS_WRITE_REFERENCE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(std::fs::read_to_string(&path).unwrap() == page, "run this test with PLEXUS_WRITE_REFERENCE=1");
}
