//! Runs the steps of a page on a testbed of its own. `step.sh` confines each of them.

use std::fs::File;
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use basalt_facility::ceph::{self, Ceph};
use basalt_tests::imageserver::{Authority, ImageServer};
use basalt_tests::incus::{self, INCUS, Incus, LXD};
use basalt_tests::provider::Provider;
use basalt_tests::s3::S3Store;
use basalt_tests::testbed::{self, Node, Options, Testbed};
use basalt_tests::{facility, host, migration};

use super::images::Catalog;
use super::page;
use super::plan::{Feature, Plan, Step};

/// Seconds after which a step is ended. One may wait for the boot of an emulated VM.
const STEP_TIMEOUT: &str = "300";
const S3_PORT: u16 = 9000;
const CEPH_PORT: u16 = 3300;

fn missing(feature: Feature) -> facility::Missing {
    match feature {
        Feature::Btrfs => facility::btrfs(),
        Feature::Ceph => ceph::missing(),
        Feature::Incus => incus::missing(),
        Feature::Lxd => LXD.missing().then(|| "LXD is not installed".to_owned()),
        Feature::Oidc => incus::missing().or_else(facility::browser),
        Feature::Ovn => facility::ovn(),
        Feature::Vm => facility::machines(),
    }
}

/// Runs all steps, also after a failure. The error has each one that failed.
pub(super) fn run(plan: &Plan, images: &Catalog) -> Result<()> {
    if let Some(reason) = plan.features.iter().find_map(|feature| missing(*feature)) {
        facility::skip(&plan.page, &reason);
        return Ok(());
    }
    // The agents need these paths as arguments, before the testbed has a directory.
    let configuration = tempfile::tempdir()?;
    let authority = Authority::new(configuration.path())?;
    let keys = configuration.path().join("backup");
    let arguments =
        vec![format!("--image-ca-file={}", authority.file.display()), format!("--backup-keys={}", keys.display())];
    let ovn = plan.needs(Feature::Ovn);
    let bed = Testbed::start(&Options { arguments, ovn, listen_on_all: true, ..Options::real(plan.hosts) })?;
    if plan.is_cluster {
        bed.form()?;
    }

    let netns = bed.fabric.netns();
    let address = IpAddr::from(bed.fabric.gateway());
    let image_server = ImageServer::start(&authority, &netns, address)?;
    images.publish(&image_server);
    let _store = S3Store::start(&authority, &netns, (address, S3_PORT))?;
    let start_ceph = || Ceph::start(&bed.dir().join("ceph"), Some(&netns), (address, CEPH_PORT).into());
    let _ceph = plan.needs(Feature::Ceph).then(start_ceph);
    let _incus = plan.needs(Feature::Incus).then(|| Incus::of(&INCUS, &bed)).transpose()?;
    let _lxd = plan.needs(Feature::Lxd).then(|| Incus::of(&LXD, &bed)).transpose()?;
    let start_provider =
        || Provider::start(&authority, &netns, address, &format!("{}/oidc/callback", bed.nodes[0].url()));
    let _provider = plan.needs(Feature::Oidc).then(start_provider).transpose()?;

    let logs = host::target()?.join("manual");
    std::fs::create_dir_all(&logs)?;
    let log = logs.join(Path::new(&plan.page).with_extension("log").file_name().context("a page has a name")?);
    let mut session =
        Session { bed: &bed, host: &bed.nodes[0], configuration: configuration.path(), log: File::create(&log)? };
    let mut failures = Vec::new();
    for step in &plan.steps {
        if let Err(error) = session.take(step) {
            failures.push(format!("{error:#}"));
        }
    }
    for node in &bed.nodes {
        writeln!(session.log, "---- log of {} ----\n{}", node.name, node.log_tail(60))?;
    }
    ensure!(failures.is_empty(), "{}\nAll output is in {}", failures.join("\n"), log.display());
    Ok(())
}

struct Session<'a> {
    bed: &'a Testbed,
    /// Where the next step runs.
    host: &'a Node,
    /// Stands for `/etc/basalt`.
    configuration: &'a Path,
    log: File,
}

impl Session<'_> {
    fn take(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Script(lines) => self.execute(lines, "", ""),
            Step::Page { command, wrapper } => self.execute(&command.text, wrapper, &command.output.join("\n")),
            Step::Host(number) => {
                self.host = self.bed.nodes.get(number - 1).with_context(|| format!("there is no node{number}"))?;
                Ok(())
            }
            Step::AwaitStandby(name) => {
                migration::wait_for_copy(&self.host.api(), name)?;
                migration::wait_for_guard(self.host)
            }
            Step::CutPower => self.host.lose_power(),
        }
    }

    fn execute(&mut self, code: &str, wrapper: &str, expected_output: &str) -> Result<()> {
        writeln!(self.log, "{}$ {code}", self.host.name)?;
        let begun = Instant::now();
        // The testbed is the service manager of its agents.
        let result = match page::without_comment(code) {
            "systemctl stop basaltd" => self.stop_agent(),
            "systemctl start basaltd" => self.start_agent(),
            "systemctl restart basaltd" => self.stop_agent().and_then(|()| self.start_agent()),
            _ => self.shell(code, wrapper, expected_output),
        };
        writeln!(self.log, "[{} after {:.1?}]", if result.is_ok() { "ok" } else { "FAILED" }, begun.elapsed())?;
        result.with_context(|| format!("$ {code}"))
    }

    fn stop_agent(&self) -> Result<()> {
        if self.host.running() { self.host.stop() } else { Ok(()) }
    }

    fn start_agent(&self) -> Result<()> {
        self.host.start()?;
        self.host.wait_ready()
    }

    fn shell(&mut self, code: &str, wrapper: &str, expected_output: &str) -> Result<()> {
        // Files instead of pipes, which a process in the background would keep open.
        let output_file = self.bed.dir().join("output");
        let error_file = self.bed.dir().join("errors");
        let previous_output = std::fs::read(&output_file).unwrap_or_default();
        std::fs::write(self.bed.dir().join("previous-output"), previous_output)?;
        let status = self
            .host
            .inside(Path::new("timeout"))
            .args([STEP_TIMEOUT, "unshare", "--mount", "--propagation", "slave", "bash"])
            .arg(super::repository().join("tests/tests/manual/step.sh"))
            .args([code, wrapper, expected_output])
            .env_clear()
            .env("PATH", std::env::var("PATH")?)
            .env("PROGRAMS", testbed::programs())
            .env("TESTBED", self.bed.dir())
            .env("CONFIGURATION", self.configuration)
            .env("SERVERS", self.bed.fabric.gateway().to_string())
            .env("BASALT_DIR", &self.host.dir)
            .stdin(Stdio::null())
            .stdout(File::create(&output_file)?)
            .stderr(File::create(&error_file)?)
            .status()?;
        let output = String::from_utf8_lossy(&std::fs::read(output_file)?).into_owned();
        let errors = String::from_utf8_lossy(&std::fs::read(error_file)?).into_owned();
        write!(self.log, "{output}{errors}")?;
        // The shell ignores failures in `$(...)` of a loop, and before `&&`.
        let has_error = errors.lines().any(|line| line.starts_with("Error: "));
        let reason = if errors.is_empty() { &output } else { &errors };
        ensure!(status.success() && !has_error, "{status}: {}", reason.trim());
        Ok(())
    }
}
