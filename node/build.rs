//! Linker options that make `basaltd` smaller, and with it the agent's memory, most of which is mapped code; and
//! its version.

#[path = "../api/cli/build.rs"]
mod version;

use std::env::var;

fn main() {
    version::main();
    let is = |name: &str, expected: &str| var(name).is_ok_and(|value| value == expected);
    // Identical code folding needs LLD, which rustup's toolchains use on this target unless another linker is configured.
    let other_linker =
        var("RUSTC_LINKER").is_ok() || var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("link"));
    let lld = is("TARGET", "x86_64-unknown-linux-gnu") && var("RUSTUP_TOOLCHAIN").is_ok() && !other_linker;
    if is("PROFILE", "release") && lld {
        // Packed relocations need glibc 2.36, which Debian 12 has.
        println!("cargo::rustc-link-arg-bins=-Wl,--icf=all,-z,pack-relative-relocs");
    }
    if is("OPT_LEVEL", "0") {
        // The test `file_calls` reads the call graph from the relocations that this keeps.
        println!("cargo::rustc-link-arg-bins=-Wl,--emit-relocs");
    }
}
