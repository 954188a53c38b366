//! Names of local users and API tokens.

use basalt_service::Error;

const MAX_NAME_LENGTH: usize = 64;

/// Checks the name of a user or of an API token. It appears in URLs and in the audit log, where two names must not look
/// alike.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_@".contains(c);
    if name.len() <= MAX_NAME_LENGTH
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
    {
        return Ok(());
    }
    let why =
        format!("must be 1 to {MAX_NAME_LENGTH} ASCII letters, digits or . - _ @, and start with a letter or a digit");
    Err(Error::invalid("name", why))
}
