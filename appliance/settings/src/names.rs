//! The rule for names that administrators choose.

use admin::ControlError;
use admin::errors::invalid;

const NAME_BYTES_MAX: usize = 64;

/// The rule for the names of administrators, tokens, alert sinks and object stores.
pub fn check_name(name: &str) -> Result<(), ControlError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    if name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed) && name.starts_with(char::is_alphanumeric)
    {
        return Ok(());
    }
    Err(invalid(format!(
        "a name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, \".\", \"_\", \"-\" or \"@\", and begins with a letter or digit"
    )))
}
