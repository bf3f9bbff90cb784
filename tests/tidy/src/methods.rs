//! No type grows into an object that does everything.

use std::collections::BTreeMap;

/// Methods and associated functions that a type may have. Those of traits that it implements do not count.
pub const METHODS_MAX: usize = 100;

/// The type of an inherent `impl` that begins on this line.
fn inherent_type(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|_| !line.contains(" for "))?;
    let mut depth = 0;
    // The type follows the first space outside the generic parameters.
    let (_, rest) = rest.split_once(|at| {
        depth += i32::from(at == '<') - i32::from(at == '>');
        at == ' ' && depth <= 0
    })?;
    rest.split(['<', ' ']).next()?.rsplit("::").next()
}

fn is_method(line: &str) -> bool {
    let is_qualifier = |word: &&str| {
        word.starts_with("pub") || ["const", "async", "unsafe"].contains(word) || word.ends_with(')')
    };
    line.strip_prefix("    ")
        .is_some_and(|rest| rest.split(' ').find(|word| !is_qualifier(word)) == Some("fn"))
}

/// Complaints about the types in formatted Rust files, each given as its path and its text.
#[must_use]
pub fn complaints<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<String> {
    let mut counts = BTreeMap::<(&str, &str), usize>::new();
    for (path, text) in files {
        let Some((package, _)) = path.split_once("/src/") else { continue };
        let mut current = None;
        for line in text.lines() {
            if line.starts_with("impl") || line == "}" {
                current = inherent_type(line);
            } else if let Some(name) = current.filter(|_| is_method(line)) {
                *counts.entry((package, name)).or_default() += 1;
            }
        }
    }
    let large = counts.into_iter().filter(|(_, count)| *count > METHODS_MAX);
    large
        .map(|((package, name), count)| format!("{package}: {name} has {count} methods, over {METHODS_MAX}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(head: &str, methods: usize) -> String {
        format!(
            "{head} {{\n{}}}\n",
            "    pub(crate) async fn f(&self) {\n        fn nested() {}\n    }\n".repeat(methods)
        )
    }

    #[test]
    fn methods_are_summed_over_the_files_of_a_crate() {
        let (plain, generic) = (block("impl Big", 60), block("impl<T: Into<u8> + Copy> crate::Big<T>", 41));
        let found = complaints([("a/src/x.rs", &*plain), ("a/src/y.rs", &*generic)]);
        assert_eq!(found, ["a: Big has 101 methods, over 100"]);
        assert!(complaints([("a/src/x.rs", &*plain), ("b/src/y.rs", &*generic)]).is_empty());
    }

    #[test]
    fn the_limit_is_allowed_and_traits_do_not_count() {
        let text = block("impl Big", METHODS_MAX) + &block("impl Vfs for Big", 5);
        assert!(complaints([("a/src/x.rs", &*text)]).is_empty());
    }
}
