//! References to the manual in messages.

/// Returns the path at which the package `basalt` installs a page of `node/docs`, such as `firewall.md`.
///
/// The web console shows such a path as a link. The console's tests check that each page passed here as a literal
/// exists.
pub fn path(page: &str) -> String {
    format!("/usr/share/doc/basalt/node/docs/{page}")
}
