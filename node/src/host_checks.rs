//! The checks of one host for `basalt doctor` and `basaltd --doctor`.
//!
//! ```text
//!   /proc, /sys, /etc, /lib/modules ---> modules `kernel`, `system` --+
//!   what the drivers have detected ----> module `software` -----------+--> findings, each with its remedy
//! ```
//!
//! **Invariants.** No check changes the host. Files are read below a root directory, which tests replace. [`probe_link()`]
//! connects only to the addresses that it is given.
//!
//! **Failure.** A file that cannot be read causes no finding.

mod host;
mod kernel;
// Tests the network path to another member.
mod link;
mod software;
mod system;

use std::time::Duration;

use basalt_runtime::{CommandRunner, Invocation, spawn_blocking};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Checkup, ERROR, WARNING};

pub use host::Host;
pub use link::probe_link;

/// Time limit for each check that can hang.
pub const DEADLINE: Duration = Duration::from_secs(2);

type Check = fn(&Host) -> Vec<Finding>;

/// The checks that only read files, each with the name that users see.
const CHECKS: &[(&str, Check)] = &[
    ("modules", kernel::modules),
    ("limits", kernel::limits),
    ("cgroups", kernel::cgroups),
    ("apparmor", kernel::apparmor),
    ("huge-pages", kernel::huge_pages),
    ("engines", software::engines),
    ("programs", software::programs),
    ("subuid", system::subordinate_ids),
    ("state-disk", system::mount_options),
    ("udev", system::udev_rules),
    ("dns", system::dns_port),
    ("service", system::privileges),
];

/// Runs all checks of a host. The `Checkup` collects their results.
pub async fn examine(host: Host, runner: &dyn CommandRunner) -> Checkup {
    // Without systemd, the clock's synchronisation cannot be queried.
    let has_systemd = host.has_path("run/systemd/system");
    let clock_check = async { if has_systemd { Some(check_clock(runner).await) } else { None } };
    let file_checks = tokio::time::timeout(DEADLINE, spawn_blocking("host checks", move || run_file_checks(&host)));
    let (file_checks_result, clock_result) = tokio::join!(file_checks, clock_check);
    let mut checkup = file_checks_result.ok().and_then(Result::ok).unwrap_or_else(|| {
        let remedy = "look for a hanging disk or a lack of memory in `dmesg`, and try again";
        let finding = Finding::new(ERROR, "host", "the files of the host cannot be read in time", remedy);
        Checkup { findings: vec![finding], ..Checkup::default() }
    });
    if let Some(clock_finding) = clock_result {
        checkup.record_check("clocks", clock_finding);
    }
    checkup
}

fn run_file_checks(host: &Host) -> Checkup {
    let mut checkup = Checkup::default();
    for (name, check) in CHECKS {
        checkup.record_check(name, check(host));
    }
    // On a member, the agent checks the actual firewall rules against its networks instead.
    if !host.is_member {
        checkup.record_check("firewall", system::firewalls(host));
    }
    checkup
}

async fn check_clock(runner: &dyn CommandRunner) -> Option<Finding> {
    let invocation =
        Invocation::new("timedatectl").args(["show", "--property=NTPSynchronized", "--value"]).time_limit(DEADLINE);
    let output = runner.run(invocation).await.ok()?;
    let remedy =
        "run `timedatectl set-ntp true`, after `apt-get install systemd-timesyncd` if there is no time service";
    (output.stdout_text().trim() == "no")
        .then(|| Finding::new(WARNING, "clocks", "the clock is not synchronised", remedy))
}

#[cfg(test)]
mod tests;
