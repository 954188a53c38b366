//! The result of the linker options in `.cargo/config.toml`.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test may panic, and runs a program of the host")]

use std::process::Command;

/// The compiler is told that RELRO is partial, and only a linker option makes it full.
#[test]
fn relocations_are_read_only_from_the_start() {
    let arguments = ["--program-headers", "--dynamic", env!("CARGO_BIN_EXE_basaltd")];
    let headers = String::from_utf8(Command::new("readelf").args(arguments).output().unwrap().stdout).unwrap();
    assert!(headers.contains("GNU_RELRO") && headers.contains("BIND_NOW"), "{headers}");
}
