//! `make bench`: compares Basalt with bare LXC, etcd and Incus on this host. Its argument is a comma-separated list of
//! parts. The parts, the methodology and the current figures are in `tests/docs/bench.md`.

use std::process::ExitCode;

use anyhow::{Result, bail};
use basalt_bench::{busy, parts};
use basalt_tests::facility;

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("bench: {error:#}");
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode> {
    if let Some(code) = busy::keep()? {
        return Ok(code);
    }
    if let Some(missing) = facility::containers() {
        bail!("{missing}");
    }
    parts::run(&std::env::args().skip(1).collect::<Vec<_>>().join(","))?;
    Ok(ExitCode::SUCCESS)
}
