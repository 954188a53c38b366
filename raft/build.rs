//! Generates the Rust side of `proto/raft.proto` without requiring `protoc` on the host.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/raft.proto");
    let descriptors = protox::compile(["proto/raft.proto"], ["proto"])?;
    // The path "." matches all fields: every `bytes` field gets the type `Bytes` instead of `Vec<u8>`.
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
