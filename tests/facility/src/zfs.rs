//! ZFS for tests that open pools themselves.

use std::path::Path;

/// Set in the process that has a zfs-fuse to itself.
const ISOLATED: &str = "BASALT_ISOLATED_ZFS";

/// Why this host cannot have ZFS pools; `None` if it can.
pub fn missing() -> Option<&'static str> {
    let has_zfs =
        || std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join("zpool").exists());
    if crate::missing_root().is_some() {
        Some("not root")
    } else if !["/dev/zfs", "/dev/fuse"].iter().any(|device| Path::new(device).exists()) {
        Some("there is no /dev/fuse, which zfs-fuse needs")
    } else {
        (!has_zfs()).then_some("zpool is not installed")
    }
}

/// Runs the current test in new namespaces, where the driver starts its own zfs-fuse, which ends with the test. In the host's
/// mount namespace, each namespace that another test creates would copy the mounts of this one, and keep its datasets busy.
///
/// Returns false if the caller has to run the test itself: it is in those namespaces, or the kernel has ZFS.
///
/// # Panics
/// If the test fails there.
#[expect(clippy::disallowed_methods, reason = "it runs this test program, not a command of the product")]
pub fn ran_isolated() -> bool {
    // The shell stays as the init process.
    const SCRIPT: &str =
        r#"mount -t tmpfs none /run; mkdir -p /run/lock /var/lib/zfs; mount -t tmpfs none /var/lib/zfs; "$@"; exit"#;
    if Path::new("/dev/zfs").exists() || std::env::var_os(ISOLATED).is_some() {
        return false;
    }
    let output = std::process::Command::new("unshare")
        .args(["--mount", "--propagation=slave", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", SCRIPT, "sh"])
        .arg(std::env::current_exe().expect("a test has a program"))
        .args([
            "--exact",
            std::thread::current().name().expect("it has the name of its test"),
            "--nocapture",
            "--include-ignored",
        ])
        .env(ISOLATED, "1")
        .output()
        .expect("unshare can be run");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    true
}
