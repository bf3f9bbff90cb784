//! Rules that keep `make test` cheap to link, and keep tests from dropping out of it unnoticed.

use serde_json::Value;
use std::path::Path;

// Joined here so that the rules do not find these words in this file.
const IGNORE: &str = concat!("#[ign", "ore");
const DEFAULT_FILTER: &str = concat!("default", "-filter");

/// Complaints about the test targets of a package of `cargo metadata`. `read` returns the text of a file.
#[must_use]
pub fn target_complaints(package: &Value, read: &dyn Fn(&Path) -> Option<String>) -> Vec<String> {
    let name = package["name"].as_str().unwrap_or_default();
    let path = |value: &Value| Path::new(value.as_str().unwrap_or_default()).to_owned();
    let targets = package["targets"].as_array().into_iter().flatten();
    let is_integration = |target: &Value| target["kind"][0] == "test";
    let mut complaints = Vec::new();
    if targets.clone().filter(|target| is_integration(target)).count() > 1 {
        complaints.push(format!("{name} has several integration programs: make them modules of one"));
    }
    let own_harness =
        read(&path(&package["manifest_path"])).is_some_and(|text| text.contains("harness = false"));
    for target in targets {
        let source = path(&target["src_path"]);
        let lists_own_tests = own_harness && is_integration(target);
        let has_tests = lists_own_tests || has_tests(&source, &source.with_file_name(""), read);
        let problem = match (target["test"] == true, has_tests) {
            (true, false) => "no tests: set test = false and bench = false",
            (false, true) => "its tests never run: remove test = false",
            _ => continue,
        };
        complaints.push(format!("{}: {problem}", source.display()));
    }
    complaints
}

/// Whether `file` or one of its modules, which are in `directory`, has a test.
fn has_tests(file: &Path, directory: &Path, read: &dyn Fn(&Path) -> Option<String>) -> bool {
    read(file).unwrap_or_default().lines().map(str::trim).any(|line| {
        let module = line.split_once("mod ").and_then(|(_, rest)| rest.strip_suffix(';'));
        let module = module.map(|name| directory.join(name));
        line.starts_with("#[test]")
            || line.starts_with("#[tokio::test")
            || module.is_some_and(|module| has_tests(&module.with_extension("rs"), &module, read))
    })
}

/// The newest format, from the source that defines `NEWEST_VERSION`. Cluster version N writes format N + 1.
#[must_use]
pub fn newest_format(source: &str) -> Option<u32> {
    let (_, rest) = source.split_once("const NEWEST_VERSION: u32 = ")?;
    let version: u32 = rest.split_once(';')?.0.parse().ok()?;
    Some(version + 1)
}

/// Complaints about formats up to `newest` of which no unignored test in `source` checks a killed fixture.
#[must_use]
pub fn fixture_complaints(newest: u32, source: &str) -> Vec<String> {
    let tests = source.split("\n}\n").filter(|item| item.contains("#[test]") && !item.contains(IGNORE));
    let is_checked = |format: u32| {
        let call = format!("check(\"format-{format}/");
        let mut lines = tests.clone().flat_map(str::lines).map(str::trim);
        lines.any(|line| line.starts_with(&call) && line.ends_with("-killed\");"))
    };
    let missing = (1..=newest).filter(|format| !is_checked(*format));
    missing.map(|format| format!("make test checks no killed fixture of format {format}")).collect()
}

/// Complaints about nextest's configuration.
#[must_use]
pub fn filter_complaints(configuration: &str) -> Vec<String> {
    let filters = configuration.lines().filter(|line| line.contains(DEFAULT_FILTER));
    filters.map(|line| format!("{line}: mark each slow test instead")).collect()
}

/// Complaints about the ignored tests of a Rust file that name a long run which is not among `runs`.
#[must_use]
pub fn mark_complaints(path: &str, text: &str, runs: &[&str]) -> Vec<String> {
    text.lines()
        .filter(|line| line.trim_start().starts_with(IGNORE))
        .filter_map(|line| line.split_once("long run ")?.1.split(['"', ' ', ':', ';', ',']).next())
        .filter(|run| !runs.contains(run))
        .map(|run| format!("{path}: there is no long run {run}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn refused(targets: &[(&str, &str, bool)]) -> usize {
        let files = [
            ("src/lib.rs", "pub mod a;"),
            ("src/a.rs", "mod b;"),
            ("src/a/b.rs", "#[test]"),
            ("src/main.rs", ""),
        ];
        let read =
            |path: &Path| files.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.to_owned());
        let targets: Vec<_> = targets
            .iter()
            .map(|(kind, path, test)| json!({"kind": [kind], "src_path": path, "test": test}))
            .collect();
        target_complaints(&json!({"targets": targets}), &read).len()
    }

    #[test]
    fn a_test_target_without_tests_is_refused() {
        assert_eq!(refused(&[("lib", "src/lib.rs", true), ("bin", "src/main.rs", false)]), 0);
        assert_eq!(refused(&[("lib", "src/lib.rs", true), ("bin", "src/main.rs", true)]), 1);
    }

    #[test]
    fn tests_in_an_untested_target_are_refused() {
        assert_eq!(refused(&[("lib", "src/lib.rs", false)]), 1);
    }

    #[test]
    fn a_second_integration_program_is_refused() {
        let program = ("test", "src/a/b.rs", true);
        assert_eq!(refused(&[program]), 0);
        assert_eq!(refused(&[program, program]), 1);
    }

    #[test]
    fn a_format_without_a_killed_fixture_is_refused() {
        assert_eq!(newest_format("pub const NEWEST_VERSION: u32 = 12;"), Some(13));
        let test = "#[test]\nfn f() {\n    check(\"format-1/a-killed\");\n}\n";
        assert_eq!(fixture_complaints(1, test).len(), 0);
        assert_eq!(fixture_complaints(2, test).len(), 1);
        assert_eq!(fixture_complaints(1, &test.replace("killed", "stopped")).len(), 1);
        assert_eq!(fixture_complaints(1, &format!("{IGNORE}]\n{test}")).len(), 1);
    }

    #[test]
    fn a_default_filter_is_refused() {
        assert_eq!(filter_complaints("filter = 'all()'").len(), 0);
        assert_eq!(filter_complaints(&format!("{DEFAULT_FILTER} = 'all()'")).len(), 1);
    }

    #[test]
    fn a_mark_for_an_unknown_long_run_is_refused() {
        let mark = format!("{IGNORE} = \"run by the long run slow-clients: needs root\"]");
        assert_eq!(mark_complaints("a.rs", &mark, &["slow-clients"]).len(), 0);
        assert_eq!(mark_complaints("a.rs", &mark, &["slow"]).len(), 1);
    }
}
