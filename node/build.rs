//! Build script of `basaltd`. It sets the version, and linker options that make the binary smaller. A smaller binary
//! also reduces the agent's memory use, most of which is mapped code.

#[path = "../api/cli/build.rs"]
mod version;

use std::env::var;

fn main() {
    version::main();
    let env_equals = |name: &str, expected: &str| var(name).is_ok_and(|value| value == expected);
    // Identical code folding needs LLD, which rustup's toolchains use on this target unless another linker is configured.
    let flags = var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let has_other_linker = var("RUSTC_LINKER").is_ok() || flags.contains("linker") || flags.contains("fuse-ld");
    let uses_lld =
        env_equals("TARGET", "x86_64-unknown-linux-gnu") && var("RUSTUP_TOOLCHAIN").is_ok() && !has_other_linker;
    if env_equals("PROFILE", "release") && uses_lld {
        // Packed relocations need glibc 2.36, which Debian 12 has.
        println!("cargo::rustc-link-arg-bins=-Wl,--icf=all,-z,pack-relative-relocs");
    }
    if env_equals("OPT_LEVEL", "0") {
        // The test `file_calls`, which looks for blocking file calls on async worker threads, reads the call graph from
        // the relocations that this option keeps in the binary.
        println!("cargo::rustc-link-arg-bins=-Wl,--emit-relocs");
    }
}
