//! `make bench`: compares Basalt with bare LXC, etcd and Incus on this machine, and prints ratios. `make bench
//! ONLY=PART` runs one part: `engine`, `earlier`, `plug`, `raft`, `front`, `cluster`, `moves`, `live`, `machines`,
//! `streams`, `backups`, `ovsdb`, `northbound`, `snapshots` or `pools`.
//!
//! Rules: one run measures everything. The sides alternate A-B-B-A, and the one that is not measured is frozen
//! (SIGSTOP), so that both see the same disturbances. Both have the same durability (they sync each commit to the same
//! disk) and the same client. Results are medians with their spread. The disk's sync time and the load are printed
//! before and after. A missed target is printed as such.

#![allow(clippy::disallowed_methods)] // it runs commands as a user would

use std::process::ExitCode;

use anyhow::{Result, bail};
use basalt_tests::bench::{
    Report, backups, cluster, disk, earlier, engine, front, live, machines, moves, northbound, ovsdb, plug, pools,
    raft, snapshots, streams,
};
use basalt_tests::facility;

const PARTS: [&str; 15] = [
    "engine",
    "earlier",
    "plug",
    "raft",
    "front",
    "cluster",
    "moves",
    "live",
    "machines",
    "streams",
    "backups",
    "ovsdb",
    "northbound",
    "snapshots",
    "pools",
];

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    if let Some(missing) = facility::containers() {
        bail!("{missing}");
    }
    let only = std::env::args().nth(1);
    if let Some(unknown) = only.as_ref().filter(|o| !PARTS.contains(&o.as_str())) {
        bail!("unknown part {unknown:?}; the parts are {}", PARTS.join(", "));
    }
    let wanted = |name: &str| only.as_deref().is_none_or(|o| o == name);
    let mut report = Report::default();
    disk::measure(&mut report, "before")?;
    if wanted("engine") {
        engine::measure(&mut report)?;
    }
    if wanted("earlier") {
        earlier::measure(&mut report)?;
    }
    if wanted("plug") {
        plug::measure(&mut report)?;
    }
    if wanted("raft") {
        raft::measure(&mut report)?;
    }
    if wanted("front") {
        front::measure(&mut report)?;
    }
    if wanted("cluster") {
        cluster::measure(&mut report)?;
    }
    if wanted("moves") {
        moves::measure(&mut report)?;
    }
    if wanted("live") {
        live::measure(&mut report)?;
    }
    if wanted("machines") {
        machines::measure(&mut report)?;
    }
    if wanted("streams") {
        streams::measure(&mut report)?;
    }
    if wanted("backups") {
        backups::measure(&mut report)?;
    }
    if wanted("ovsdb") {
        ovsdb::measure(&mut report)?;
    }
    if wanted("northbound") {
        northbound::measure(&mut report)?;
    }
    if wanted("snapshots") {
        snapshots::measure(&mut report)?;
    }
    if wanted("pools") {
        pools::measure(&mut report)?;
    }
    disk::measure(&mut report, "after")?;
    report.print();
    Ok(())
}
