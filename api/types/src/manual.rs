//! References to the manual in messages.

/// Returns where the package `basalt` installs a page of `node/docs`, such as `firewall.md`.
///
/// The web console shows such a path as a link. Its tests check each page that is passed here as a literal.
pub fn path(page: &str) -> String {
    format!("/usr/share/doc/basalt/node/docs/{page}")
}
