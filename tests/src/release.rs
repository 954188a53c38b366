//! Programs of the previous release, to be run beside the present ones.
//!
//! They are too large for the repository. `BASALT_RELEASES` names a directory that has release builds of them, as
//! `REVISION/PROGRAM.zst`. Without it they are built from their commit. Either happens once, into `releases` in cargo's
//! target directory, and under a file lock: several test processes may ask at the same time.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::host;

/// The revision of release 0.1.0, the only one whose members can run beside this build.
pub const PREVIOUS: &str = "62dc527";

const PROGRAMS: [&str; 2] = ["basaltd", "basalt"];

/// Replaces the profiles of the release in a build for tests, which then takes less time and space.
const CHEAP_PROFILE: &str = r#"
[profile.dev]
debug = false
incremental = false

[profile.dev.package]
"*" = { debug-assertions = false }
miniz_oxide.opt-level = 3
sha2.opt-level = 3
"#;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Profile {
    Dev,
    Release,
}

/// Returns a directory with `basaltd` and `basalt` of that revision. They are not optimised if they had to be built.
///
/// # Errors
/// If they are not in `BASALT_RELEASES` and cannot be built, e.g. in a clone without history.
pub fn programs(revision: &str) -> Result<PathBuf> {
    provide(revision, Profile::Dev)
}

/// Like [`programs`], but always release builds, for measurements. Building them takes a quarter of an hour.
///
/// # Errors
/// As for [`programs`].
pub fn optimised(revision: &str) -> Result<PathBuf> {
    provide(revision, Profile::Release)
}

fn provide(revision: &str, profile: Profile) -> Result<PathBuf> {
    let releases = host::target()?.join("releases");
    let packed = std::env::var_os("BASALT_RELEASES").map(|all| Path::new(&all).join(revision));
    let mut directory = releases.join(revision);
    if profile == Profile::Dev && packed.is_none() && !directory.exists() {
        directory = releases.join(format!("{revision}-dev"));
    }
    // The directory appears in one step, so this needs no lock.
    if is_complete(&directory) {
        return Ok(directory);
    }
    std::fs::create_dir_all(&releases).with_context(|| format!("create {}", releases.display()))?;
    let _lock = host::lock("releases")?;
    if is_complete(&directory) {
        return Ok(directory);
    }
    let partial = emptied(releases.join("partial"))?;
    match packed {
        Some(packed) => unpack(&packed, &partial)?,
        None => build(revision, profile, &releases, &partial).with_context(|| {
            format!("build {revision}; it needs the history (git fetch --unshallow), or BASALT_RELEASES")
        })?,
    }
    let directory = emptied(directory)?;
    std::fs::rename(&partial, &directory).with_context(|| format!("create {}", directory.display()))?;
    Ok(directory)
}

fn is_complete(directory: &Path) -> bool {
    PROGRAMS.iter().all(|program| directory.join(program).is_file())
}

/// Creates a directory, without what an interrupted run has left there.
fn emptied(directory: PathBuf) -> Result<PathBuf> {
    if directory.exists() {
        std::fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))?;
    }
    std::fs::create_dir(&directory).with_context(|| format!("create {}", directory.display()))?;
    Ok(directory)
}

fn unpack(packed: &Path, into: &Path) -> Result<()> {
    for program in PROGRAMS {
        let file = into.join(program);
        host::run(&["zstd", "-dqf", text(&packed.join(format!("{program}.zst")))?, "-o", text(&file)?])?;
        host::run(&["chmod", "755", text(&file)?])?;
    }
    Ok(())
}

/// All releases are built in one directory below `releases`, which stays for the next one.
fn build(revision: &str, profile: Profile, releases: &Path, into: &Path) -> Result<()> {
    let source = emptied(releases.join("source"))?;
    let target = releases.join("build");
    let tree = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let archive = source.join("source.tar");
    host::run(&["git", "-C", tree, "archive", "--output", text(&archive)?, revision])?;
    // With the times of the commit, cargo would take the build of another release for up to date.
    host::run(&["tar", "--touch", "-xf", text(&archive)?, "-C", text(&source)?])?;
    let (name, output) = match profile {
        Profile::Dev => {
            let manifest = source.join("Cargo.toml");
            let whole = std::fs::read_to_string(&manifest).context("read its Cargo.toml")?;
            let (before, _) = whole.split_once("\n[profile.").context("its Cargo.toml does not end with profiles")?;
            std::fs::write(&manifest, format!("{before}{CHEAP_PROFILE}")).context("write its Cargo.toml")?;
            ("dev", "debug")
        }
        Profile::Release => ("release", "release"),
    };
    let mut cargo = host::cargo();
    // Today's lints do not apply to earlier releases.
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
    // Neither do the flags in today's `.cargo/config.toml`, which cargo would find above the source.
    cargo.env("RUSTFLAGS", "");
    cargo
        .current_dir(&source)
        .args(["build", "--locked", "--workspace", "--profile", name, "--target-dir"])
        .arg(&target);
    let status = cargo.args(PROGRAMS.iter().flat_map(|program| ["--bin", *program])).status().context("start cargo")?;
    ensure!(status.success(), "cargo build: {status}");
    for program in PROGRAMS {
        host::run(&["install", text(&target.join(output).join(program))?, text(into)?])?;
    }
    std::fs::remove_dir_all(source).context("remove the source")
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not plain text", path.display()))
}
