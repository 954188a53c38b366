//! Sets `BASALT_VERSION` to the package version. A release build in a git clone appends the commit, as in
//! `0.2.0+1a2b3c4`. Other builds omit the commit, so that committing does not rebuild the programs and their tests.
//! `basaltd` uses this script too.

use std::env::var;
use std::path::Path;

pub(crate) fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let commit = commit().map(|commit| format!("+{commit}")).unwrap_or_default();
    println!("cargo::rustc-env=BASALT_VERSION={}{commit}", env!("CARGO_PKG_VERSION"));
}

fn commit() -> Option<String> {
    var("PROFILE").ok().filter(|profile| profile == "release")?;
    // Checks that git tracks this file: a source archive may have been unpacked inside an unrelated clone.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for name in ["HEAD", "refs/heads", "reftable"] {
        // A missing path would count as changed in every build.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short", "HEAD"])
}

#[allow(clippy::disallowed_methods, reason = "it runs during the build")]
fn git(arguments: &[&str]) -> Option<String> {
    let output = std::process::Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
