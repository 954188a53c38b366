//! Finds the programs under test.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::host;

/// The agent.
pub fn basaltd() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| directory().join("basaltd"))
}

/// The client.
pub fn basalt() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| directory().join("basalt"))
}

/// `BASALT_BIN_DIR`, or the directory of the current build profile, where the programs are built first: a suite must not
/// test an outdated program.
pub fn directory() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| {
        if let Some(given) = std::env::var_os("BASALT_BIN_DIR") {
            return PathBuf::from(given);
        }
        let directory = basalt_facility::profile_directory().expect("BASALT_BIN_DIR is set outside a target directory");
        let program = std::env::current_exe().expect("a process has a program");
        let is_test = program.parent() != Some(&directory);
        let mut build = host::cargo();
        build.current_dir(env!("CARGO_MANIFEST_DIR")).args([
            "build",
            "-q",
            "--workspace",
            "--bin",
            "basaltd",
            "--bin",
            "basalt",
        ]);
        if is_test {
            // With the features of the dev-dependencies, as the tests were built; otherwise all crates are built twice.
            build.args(["--test", "suites"]);
        }
        if directory.ends_with("release") {
            build.arg("--release");
        }
        let built = build.status().expect("cargo can be run");
        assert!(built.success(), "the programs under test do not build");
        directory
    })
}

/// Where the members of a testbed look for the console: `BASALT_WEB_DIR`, or where `make web` writes it.
///
/// # Errors
/// If the variable is not set, and this program was not built by cargo.
pub fn console() -> anyhow::Result<PathBuf> {
    std::env::var_os("BASALT_WEB_DIR").map_or_else(|| Ok(host::target()?.join("web")), |given| Ok(given.into()))
}
