//! The options as text: what is in force, and the reference page.

use crate::Config;
use crate::export_option::EXPORT_OPTIONS;
use crate::option::{OPTIONS, OptionSpec};
use crate::webhooks::WEBHOOK_OPTIONS;
use std::fmt::Write as _;

/// What is in force, as a configuration file that would say the same, each option with its meaning.
#[must_use]
pub fn describe(config: &Config) -> String {
    let mut text = String::new();
    sections(&mut text, OPTIONS, config);
    each(&mut text, "s3.webhook", WEBHOOK_OPTIONS, &config.s3_webhooks);
    each(&mut text, "export", EXPORT_OPTIONS, &config.exports);
    text.truncate(text.trim_end().len());
    text.push('\n');
    text
}

/// Writes the options without a section, and then each section once, in the order of their first options.
fn sections<T>(text: &mut String, specs: &[OptionSpec<T>], values: &T) {
    let mut names = vec![""];
    for (section, _) in specs.iter().map(section_and_key) {
        if !names.contains(&section) {
            names.push(section);
        }
    }
    for name in names {
        if !name.is_empty() {
            let _ = writeln!(text, "[{name}]\n");
        }
        for spec in specs {
            let (section, key) = section_and_key(spec);
            if section == name {
                let _ = writeln!(text, "# {}", spec.meaning);
                let _ = writeln!(text, "# {}", details(spec));
                let _ = writeln!(text, "{key} = {}\n", (spec.show)(values));
            }
        }
    }
}

fn section_and_key<T>(spec: &OptionSpec<T>) -> (&'static str, &'static str) {
    spec.key.split_once('.').unwrap_or(("", spec.key))
}

/// Tables of one name, the first with the meaning of its options.
fn each<T>(text: &mut String, name: &str, specs: &[OptionSpec<T>], all: &[T]) {
    for (at, one) in all.iter().enumerate() {
        let _ = writeln!(text, "[[{name}]]");
        for spec in specs {
            if at == 0 {
                let _ = writeln!(text, "# {}", spec.meaning);
                let _ = writeln!(text, "# {}", details(spec));
            }
            let _ = writeln!(text, "{} = {}", spec.key, (spec.show)(one));
        }
        text.push('\n');
    }
}

fn details<T>(spec: &OptionSpec<T>) -> String {
    let mut text = match spec.default {
        "" => "No default".to_owned(),
        default => format!("Default {default}"),
    };
    if !spec.unit.is_empty() {
        let _ = write!(text, ", in {}", spec.unit);
    }
    if let Some(flag) = spec.flag {
        let _ = write!(text, ", also --{flag}");
    }
    let _ = write!(text, "; takes effect at: {}.", spec.reload.meaning());
    text
}

/// The reference page in Markdown, `docs/reference/config.md`.
#[must_use]
pub fn reference_page() -> String {
    let mut page = String::from(
        "# Configuration\n\n\
         Written by `cargo test -p config`, which fails when this page and the program differ\n\
         (`PLEXUS_WRITE_REFERENCE=1 cargo test -p config` regenerates it).\n\n\
         `plexusd --config FILE` reads TOML; flags on the command line win over the file. `plexusd \
         config`\n\
         prints the effective configuration, as a file. An unknown option or invalid value stops the \
         daemon with status 2\n\
         and one line that names the file, the line and the valid values.\n\n\
         | value | spellings |\n\
         | --- | --- |\n\
         | size | bytes, or `\"8G\"`, `\"8GB\"`, `\"8 GiB\"`, `\"1.5T\"`; every unit is a power of 1,024 \
         |\n\
         | seconds | a number, or `\"90s\"`, `\"5 min\"`, `\"1h30m\"`, `\"7d\"`, `\"2w\"`; whole seconds \
         only |\n\
         | listen address | `\"IP:PORT\"`; `\"localhost:PORT\"` is 127.0.0.1; `\":PORT\"` and \
         `\"*:PORT\"` are 0.0.0.0 |\n\
         | client rule | an address, `\"10.0.0.0/8\"`, `\"10.0.0.0/255.0.0.0\"`, `\"localhost\"` (all of \
         loopback) or `\"*\"` |\n\
         | path on this machine | `~/` is `$HOME`, unless the path exists as written |\n\
         | export path, `s3.root` | doubled and trailing slashes are dropped |\n\
         | keyword, host name | any letter case, except `\"own\"` |\n\n",
    );
    table(&mut page, OPTIONS);
    page.push('\n');
    for (former, current) in crate::option::FORMER_NAMES {
        let _ = writeln!(page, "`{former}` is accepted as the former name of `{current}`.");
    }
    page.push_str(
        "\n## Settings\n\n\
         These options are also [settings of the cluster](../guide/settings.md). An option in the file overrides its\n\
         setting, unless it is written as a default: `defaults.smb.listen = \"127.0.0.1:445\"`.\n\n\
         | setting | takes effect |\n| --- | --- |\n",
    );
    for spec in crate::setting::all() {
        let _ = writeln!(
            page,
            "| `{}` | {} |",
            spec.key,
            if spec.is_live() { "at once" } else { "at a restart" }
        );
    }
    page.push_str(
        "\n## Webhooks\n\n\
         Each `[[s3.webhook]]` is a target of bucket notifications ([S3](s3.md#notifications)).\n\n",
    );
    table(&mut page, WEBHOOK_OPTIONS);
    page.push_str(
        "\n\
         ## Exports\n\n\
         Each `[[export]]` is a path that NFS clients may mount. Without one for `/default`, the \
         filesystem\n\
         `default` is exported there to this machine, with no squashing, with `ports = \
         \"local-privileged\"`.\n\n\
         `plexus export set PATH` adds or changes an export of the running daemon. It is kept in the \
         data directory\n\
         (`exports`) and takes effect at once. Where both name a path, the export that was set wins, \
         across restarts and SIGHUP\n\
         too, until `plexus export remove PATH` removes it; then the configuration file applies again.\n\
         `plexus export list` shows which of the two each export is from. An export is never inside \
         another one.\n\n",
    );
    table(&mut page, EXPORT_OPTIONS);
    page
}

fn table<T>(page: &mut String, specs: &[OptionSpec<T>]) {
    page.push_str("| option | flag | default | unit | what it is | must be | a change needs |\n");
    page.push_str("| --- | --- | --- | --- | --- | --- | --- |\n");
    for spec in specs {
        let flag = spec.flag.map(|flag| format!("`--{flag}`")).unwrap_or_default();
        let default = if spec.default.is_empty() { String::new() } else { format!("`{}`", spec.default) };
        let _ = writeln!(
            page,
            "| `{}` | {flag} | {default} | {} | {} | {} | {} |",
            spec.key,
            spec.unit,
            spec.meaning,
            spec.fits,
            spec.reload.meaning()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_section_is_printed_once_whatever_the_order_of_the_options() {
        let specs = ["b.x", "a.x", "top", "b.y"].map(|key| OptionSpec::<()> {
            key,
            flag: None,
            default: "",
            unit: "",
            meaning: "",
            fits: "",
            reload: crate::Reload::Cold,
            read: |_, _| None,
            show: |_| "1".to_owned(),
        });
        let mut text = String::new();
        sections(&mut text, &specs, &());
        let lines: Vec<&str> =
            text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        assert_eq!(lines, ["top = 1", "[b]", "x = 1", "y = 1", "[a]", "x = 1"]);
    }
}
