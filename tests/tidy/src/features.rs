//! Rules that keep the numbers of cluster versions in the table of features.

/// The file that has the table.
pub const TABLE: &str = "fs-core/types/src/feature.rs";

/// Complaints about version numbers outside the table, and about rows that nothing uses. Tests are exempt, and do not
/// count as users. `files` are the paths and texts of the repository.
#[must_use]
pub fn complaints(files: &[(String, String)]) -> Vec<String> {
    let table = files.iter().find(|(path, _)| path == TABLE).map_or("", |(_, text)| text.as_str());
    let mut unused = rows(table);
    let mut complaints = Vec::new();
    if unused.is_empty() {
        complaints.push(format!("{TABLE}: no features found"));
    }
    for (path, text) in files.iter().filter(|(path, _)| is_product(path) && path != TABLE) {
        let product = text.split("\nmod tests {").next().unwrap_or_default();
        for (at, line) in product.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            if compares_with_number(code) || declares_version(code) {
                complaints.push(format!("{path}:{}: name a `types::Feature`, not a cluster version", at + 1));
            }
            // The table of administration calls has the second form.
            for rest in code.split("Feature::").skip(1).chain(code.split(", needs ").skip(1)) {
                unused.retain(|row| *row != first_word(rest));
            }
        }
    }
    complaints.extend(unused.iter().map(|row| format!("{TABLE}: nothing uses `Feature::{row}`")));
    complaints
}

fn is_product(path: &str) -> bool {
    path.ends_with(".rs") && !path.split('/').any(|part| part == "tests" || part == "tests.rs")
}

fn rows(table: &str) -> Vec<&str> {
    let lines = table.lines().skip_while(|line| *line != "features! {").take_while(|line| *line != "}");
    lines.filter_map(|line| Some(line.trim().split_once(": \"")?.0)).collect()
}

fn is_in_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

fn first_word(text: &str) -> &str {
    text.split(|letter| !is_in_word(letter)).next().unwrap_or_default()
}

fn is_number(text: &str) -> bool {
    text.trim_start_matches("Some(").starts_with(|letter: char| letter.is_ascii_digit())
}

/// Relies on rustfmt, which puts spaces around an operator.
fn compares_with_number(code: &str) -> bool {
    let is_version = |operand: &str| {
        let path = operand.trim_end_matches(|letter| !is_in_word(letter));
        path.rsplit(|letter| !is_in_word(letter)).next() == Some("cluster_version")
    };
    let words: Vec<&str> = code.split_whitespace().collect();
    words.windows(3).any(|it| {
        ["<", "<=", "==", "!=", ">=", ">"].contains(&it[1])
            && ((is_version(it[0]) && is_number(it[2])) || (is_number(it[0]) && is_version(it[2])))
    })
}

fn declares_version(code: &str) -> bool {
    code.split("const VERSION_").skip(1).any(|rest| first_word(rest).parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        let table = "features! {\n    2 {\n        Tier: \"a tier\",\n    }\n}\n";
        let files = [(TABLE, table), ("a/src/user.rs", "f(Feature::Tier);"), (path, text)];
        complaints(&files.map(|(path, text)| (path.to_owned(), text.to_owned()))).len()
    }

    #[test]
    fn version_numbers_are_refused_outside_tests() {
        for code in [
            "if self.cluster_version() >= 7 {",
            "let is_old = cluster_version < 12;",
            "if 3 <= node.cluster_version() {",
            "member.cluster_version() == Some(2)",
            "pub const VERSION_14: u32 = 14;",
        ] {
            assert_eq!(found("a/src/x.rs", code), 1, "{code}");
            assert_eq!(found("a/tests/x.rs", code) + found("a/src/x/tests.rs", code), 0);
            assert_eq!(found("a/src/x.rs", &format!("// {code}\n#[cfg(test)]\nmod tests {{\n{code}")), 0);
        }
        assert_eq!(found("a/src/x.rs", "cluster_version < NEWEST_VERSION && version == 2"), 0);
        assert_eq!(found("a/src/x.rs", "const VERSION_BYTES: usize = 4;"), 0);
    }

    #[test]
    fn an_unused_row_is_refused() {
        let found = |path: &str, text: &str| {
            let table = "features! {\n    2 {\n        Tier: \"a tier\",\n    }\n}\n";
            complaints(&[(TABLE.to_owned(), table.to_owned()), (path.to_owned(), text.to_owned())]).len()
        };
        assert_eq!(found("a/src/x.rs", "Feature::Tier.is_in(version)"), 0);
        assert_eq!(found("a/src/x.rs", "Feature::Tiers // Feature::Tier"), 1);
        assert_eq!(found("a/tests/x.rs", "Feature::Tier"), 1);
    }
}
