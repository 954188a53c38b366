//! `basaltd --check-config`, as administrators run it before a restart.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test may panic, and runs its own program")]

use std::process::Command;

#[test]
fn a_filter_that_silences_the_log_is_a_mistake() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("basaltd.toml");
    let check = |filter: &str| {
        std::fs::write(&file, format!("log = \"{filter}\"\n")).unwrap();
        let mut basaltd = Command::new(env!("CARGO_BIN_EXE_basaltd"));
        let done = basaltd.arg("--check-config").arg("--config").arg(&file).output().unwrap();
        (done.status.code(), String::from_utf8_lossy(&done.stderr).into_owned())
    };
    for filter in ["info,basalt=loud", "verbose"] {
        let (code, error) = check(filter);
        assert!(code == Some(1) && error.contains("log: "), "{filter}: {code:?} {error}");
    }
    assert_eq!(check("info"), (Some(0), String::new()));
}
