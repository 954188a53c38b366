//! Container start under AppArmor, compared with bare LXC and the same profile, which is already loaded. On a host without
//! AppArmor, this part runs itself in an emulated host.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use basalt_tests::testbed::{Options, Testbed, basalt, basaltd};
use basalt_tests::vm::{self, Job, Kind};
use basalt_tests::{facility, host};

use super::{Report, Sample, Target, engine, repeats};

const FIGURE: &str = "container start under AppArmor";
const STARTS: usize = repeats(20);
const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// Precedes the times of both sides in the output, as JSON.
const TIMES: &str = "start times: ";

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    let [ours, bare] = if std::fs::exists(PROFILES)? && host::which("apparmor_parser").is_some() {
        on_this_host()?
    } else if let Some(missing) = facility::emulation() {
        report.skip(FIGURE, &format!("this host has no AppArmor, and cannot emulate one: {missing}"));
        return Ok(());
    } else {
        report.remark("Both sides ran in an emulated host with one CPU.");
        on_an_emulated_host()?
    };
    report.ratio((FIGURE, "ms"), &ours, ("bare lxc-start", &bare), Target::AtMost(1.2));
    Ok(())
}

fn on_this_host() -> Result<[Sample; 2]> {
    let [ours, bare] = engine::starts(&Testbed::cluster(&Options::real(1))?, STARTS)?;
    let is_loaded = std::fs::read_to_string(PROFILES)?.contains("lxc-basalt-unprivileged (enforce)");
    ensure!(is_loaded, "the agent has not loaded its profile");
    println!("{TIMES}{}", serde_json::to_string(&[&ours.0, &bare.0])?);
    Ok([ours, bare])
}

fn on_an_emulated_host() -> Result<[Sample; 2]> {
    let files = &[std::env::current_exe()?, basaltd().to_owned(), basalt().to_owned()];
    let command = "BASALT_BIN_DIR=/job /job/bench apparmor";
    let limit = Duration::from_secs(900);
    let output = vm::run(&Job { name: "bench", kind: Kind::Kvm, files, command, devices: &[], limit })?;
    let times = output.lines().find_map(|line| line.strip_prefix(TIMES)).context("the output has no start times")?;
    Ok(serde_json::from_str::<[Vec<f64>; 2]>(times)?.map(Sample))
}
