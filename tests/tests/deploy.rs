//! The Debian packages and the Ansible collection, on hosts with systemd. The scripts next to this file are the tests.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use basalt_tests::{facility, host, python, release, require, testbed, web};
use tempfile::TempDir;

const TREE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// It brings the newest Ansible, and the scripts use Debian's.
const LINTER: &str = "ansible-lint==27.1.0";

fn missing() -> facility::Missing {
    let programs = ["ansible-playbook", "dh", "help2man", "mmdebstrap", "npm"];
    let absent = programs.into_iter().find(|program| host::which(program).is_none());
    facility::containers().or_else(|| absent.map(|program| format!("{program} is not installed")))
}

fn succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Builds the packages from the programs under test. An empty version is that of the commit.
fn build(version: &str) -> TempDir {
    let debs = tempfile::tempdir_in(host::target().unwrap()).unwrap();
    let mut script = Command::new(format!("{TREE}/node/debian/build.sh"));
    script.arg(testbed::programs()).arg(web::built().unwrap()).arg(debs.path()).env("DEB_VERSION", version);
    // The usual compression takes minutes for programs that are not optimised.
    succeeds(script.env("DPKG_DEB_COMPRESSOR_TYPE", "none"));
    debs
}

/// Runs a script. Those with the same `cache` need the same packages.
fn run(script: &str, cache: &str, variables: &[(&str, &OsStr)]) {
    let debs = build("");
    // A script may replace the root that other scripts' hosts start from.
    let _guard = host::lock(&format!("deploy-{cache}")).unwrap();
    let cache = host::target().unwrap().join("deploy").join(cache);
    let mut command = Command::new(format!("{TREE}/tests/tests/deploy/{script}"));
    command.env("DEBS", debs.path()).env("CACHE", cache).envs(variables.iter().copied());
    // A short path, as those of sockets begin with it.
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    succeeds(command.env("WORK", work.path()));
}

/// Runs `ansible/tests/lint.sh` with the newest Ansible.
fn lint(tool: &str) {
    let python = match python::with(LINTER) {
        Ok(python) => python,
        Err(error) => return facility::skip(tool, &format!("{error:#}")),
    };
    let path = format!("{}:{}", python.parent().unwrap().display(), std::env::var("PATH").unwrap());
    succeeds(Command::new(format!("{TREE}/ansible/tests/lint.sh")).arg(tool).env("PATH", path));
}

#[test]
#[ignore = "make deep"]
fn ansible_lint_finds_nothing() {
    lint("ansible-lint");
}

#[test]
#[ignore = "make deep"]
fn ansible_test_finds_nothing() {
    lint("ansible-test");
}

#[test]
#[ignore = "make deep"]
fn lintian_finds_no_errors() {
    require!(missing());
    let debs = build("");
    let files = std::fs::read_dir(debs.path()).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<PathBuf> = files.filter(|file| file.extension().is_some_and(|ending| ending == "deb")).collect();
    assert_eq!(files.len(), 3);
    // Only the packages for tests are uncompressed.
    let ignored = "--suppress-tags=uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball";
    succeeds(Command::new("lintian").args(["--allow-root", "--fail-on", "error", ignored]).args(files));
}

#[test]
#[ignore = "make deep"]
fn packages_are_installed_upgraded_and_removed() {
    require!(missing());
    run("packages.sh", "alone", &[]);
}

#[test]
#[ignore = "make deep"]
fn packages_survive_faults_of_the_host() {
    require!(missing());
    run("packages.sh", "alone", &[("FAULTS", "1".as_ref())]);
}

#[test]
#[ignore = "make deep"]
fn programs_from_a_git_url_run_a_container() {
    require!(missing());
    let programs = tempfile::tempdir_in(host::target().unwrap()).unwrap();
    let mut install = host::cargo();
    install.args(["install", "--quiet", "--locked", "--git", &format!("file://{TREE}"), "--root"]).arg(programs.path());
    // Optimising would only take half an hour more. The directory is new, as cargo takes an earlier commit's crates for fresh.
    install.arg("--debug").arg("--target-dir").arg(programs.path().join("target"));
    succeeds(install.args(["basaltd", "basalt", "basalt-vmm", "basalt-image"]).current_dir("/"));
    run("git.sh", "from-git", &[("PROGRAMS", programs.path().join("bin").as_os_str())]);
}

#[test]
#[ignore = "make deep"]
fn site_builds_a_cluster_on_zfs_and_members_are_replaced() {
    require!(missing());
    run("site.sh", "cluster", &[]);
}

#[test]
#[ignore = "make deep"]
fn a_member_works_on_the_kernel_of_debian_in_a_vm() {
    require!(missing().or_else(facility::emulation));
    run("kernel.sh", "cluster", &[]);
}

/// Kills the playbook after every fourth change, from the `first` on. Four tests together cover all changes.
fn site_may_be_killed(first: &str) {
    require!(missing());
    run("interrupted.sh", "cluster", &[("FIRST", first.as_ref()), ("STRIDE", "4".as_ref())]);
}

#[test]
#[ignore = "make deep"]
fn site_may_be_killed_from_change_1() {
    site_may_be_killed("1");
}

#[test]
#[ignore = "make deep"]
fn site_may_be_killed_from_change_2() {
    site_may_be_killed("2");
}

#[test]
#[ignore = "make deep"]
fn site_may_be_killed_from_change_3() {
    site_may_be_killed("3");
}

#[test]
#[ignore = "make deep"]
fn site_may_be_killed_from_change_4() {
    site_may_be_killed("4");
}

#[test]
#[ignore = "make deep"]
fn upgrade_takes_the_previous_release_to_the_packages() {
    require!(missing());
    let release = release::programs(release::PREVIOUS).unwrap();
    let later = build("99");
    run("upgrade.sh", "cluster", &[("RELEASE", release.as_os_str()), ("LATER", later.path().as_os_str())]);
}
