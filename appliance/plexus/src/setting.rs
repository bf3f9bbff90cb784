//! Options of `set` commands that keep their value when they are omitted, and lose it with the word `none`.

/// The value of such an option.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting(pub(crate) Option<u64>);

impl Setting {
    fn parse(text: &str, number: impl Fn(&str) -> Option<u64>, expected: &str) -> Result<Setting, String> {
        match number(text) {
            None if !text.eq_ignore_ascii_case("none") => Err(format!("expected {expected}, or none")),
            value => Ok(Setting(value)),
        }
    }

    pub(crate) fn size(text: &str) -> Result<Setting, String> {
        Setting::parse(
            text,
            |text| Some(text.parse::<config::Size>().ok()?.0),
            "a size such as 500M, 20G or 1.5T",
        )
    }

    pub(crate) fn count(text: &str) -> Result<Setting, String> {
        Setting::parse(text, |text| text.parse().ok(), "a number")
    }

    pub(crate) fn duration(text: &str) -> Result<Setting, String> {
        Setting::parse(text, config::duration_seconds, "a duration such as 15m, 12h or 30d")
    }

    /// The value after a command.
    pub(crate) fn over(given: Option<Setting>, old: Option<u64>) -> Option<u64> {
        given.map_or(old, |Setting(value)| value)
    }
}
