//! Checks every part of a network and reports what is wrong.
//!
//! ```text
//!  northbound: rows;  a number is asked for (nb_cfg) --northd--> southbound --controllers--> each chassis' own number
//! ```
//! Errors are reported only if they persist for a while: a change that is still being applied is not an error.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::StateView;
use basalt_model::network::Network;
use basalt_ovn::doctor::{self, Component, ExpectedNetwork, Finding, Host, HostPort, Progress, Severity};
use basalt_ovn::northbound::Northbound;
use basalt_ovn::ovsdb::op::{Mutation, Mutator, OpResult, Operation};
use basalt_ovn::ovsdb::value::Datum;
use basalt_ovn::{Error, topology};
use basalt_runtime::chain;
use basalt_types::diagnosis as wire;
use tokio::time::{Instant, sleep, timeout};

use super::Diagnostics;

/// Time limit for loading a database.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an apparent error may take to resolve itself.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(6);
/// Time between two checks during that period.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

impl Diagnostics {
    pub(super) async fn examine(&self, network: &Network, hosts: &BTreeMap<String, wire::Host>) -> Vec<wire::Finding> {
        let view = self.cluster.view();
        let expected = doctor::expected_network(&view, network);
        let mut findings = expected.state_findings.clone();
        let sync_number = match self.check_northbound(&expected, &mut findings).await {
            Ok(sync_number) => Some(sync_number),
            Err(why) => {
                let what = format!("cannot query the northbound database: {why}");
                let remedy = "is its server running, and is network.ovn.northbound_connection correct?";
                findings.push(Finding::error(Component::Northbound, what, remedy));
                None
            }
        };
        findings.extend(self.check_southbound(&view, &expected, sync_number, hosts).await);
        let hosts = hosts.iter().map(|(name, host)| (name.clone(), host_from_wire(host))).collect();
        findings.extend(doctor::hosts(&expected, &hosts));
        findings.sort();
        findings.dedup();
        findings.into_iter().map(finding_to_wire).collect()
    }

    /// Compares the northbound rows, then requests a new translation and returns its number.
    async fn check_northbound(&self, expected: &ExpectedNetwork, findings: &mut Vec<Finding>) -> Result<i64, String> {
        let northbound = self.connections.northbound(&self.cluster.view())?;
        let until = Instant::now() + SETTLE_TIMEOUT;
        if timeout(LOAD_TIMEOUT, until_loaded(&*northbound)).await.is_err() {
            northbound.snapshot().map_err(|e| chain(&e))?;
        }
        let differences = loop {
            let differences = compare_rows(&self.cluster.view(), &*northbound, &expected.unit).await?;
            if !differences.iter().any(|finding| finding.severity == Severity::Error) || Instant::now() >= until {
                break differences;
            }
            sleep(POLL_INTERVAL).await;
        };
        findings.extend(differences);
        request_sync(&*northbound).await.map_err(|e| chain(&e))
    }

    async fn check_southbound(
        &self,
        view: &StateView,
        expected: &ExpectedNetwork,
        asked: Option<i64>,
        hosts: &BTreeMap<String, wire::Host>,
    ) -> Vec<Finding> {
        let unreachable_finding = |why: String| {
            let what = format!("cannot query the southbound database: {why}");
            vec![Finding::error(
                Component::Southbound,
                what,
                "is its server running, and is ovn-remote of the switches correct?",
            )]
        };
        let reported = hosts.values().map(|host| host.southbound.clone()).find(|remotes| !remotes.is_empty());
        let Some(remotes) = self.southbound_address().await.or(reported) else {
            return unreachable_finding("no member knows its address".into());
        };
        let southbound = match self.connections.southbound(view, &remotes) {
            Ok(southbound) => southbound,
            Err(error) => return unreachable_finding(chain(&error)),
        };
        let progress = asked.map(|asked| Progress { requested_nb_cfg: asked, waited_secs: SETTLE_TIMEOUT.as_secs() });
        let until = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let findings = match southbound.bindings(&expected.prefix).await {
                Ok(bindings) => doctor::bindings(expected, &bindings, progress.as_ref()),
                Err(error) => return unreachable_finding(chain(&error)),
            };
            if !findings.iter().any(|finding| finding.severity == Severity::Error) || Instant::now() >= until {
                return findings;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the state of this host's switch.
    pub(super) async fn read_switch_state(&self) -> wire::Host {
        let (Some(switch), Some(overlay)) = (&self.switch, &self.overlay) else {
            return wire::Host { lacking: "there is no Open vSwitch here".into(), ..wire::Host::default() };
        };
        let (facts, ports) = match (switch.facts().await, switch.ports().await) {
            (Ok(facts), Ok(ports)) => (facts, ports),
            (Err(error), _) | (_, Err(error)) => {
                return wire::Host { lacking: chain(&error), ..wire::Host::default() };
            }
        };
        let port = |port: basalt_ovn::vswitch::BoundPort| {
            let plugged = port.bridge.is_some() && port.ofport.is_some_and(|number| number > 0);
            let error = port.error.unwrap_or_default();
            (port.iface_id, wire::HostPort { interface: port.interface, plugged, error, off: port.is_down })
        };
        wire::Host {
            chassis: facts.system_id.unwrap_or_default(),
            southbound: self.options.southbound.clone().or(facts.remote).unwrap_or_default(),
            room: overlay.max_mtu().await.unwrap_or_default(),
            ports: ports.into_iter().map(port).collect(),
            lacking: String::new(),
        }
    }
}

async fn until_loaded(northbound: &dyn Northbound) {
    while northbound.snapshot().is_err() {
        northbound.changed(None).await;
    }
}

/// Compares the rows on a blocking thread: with many ports this takes some milliseconds.
async fn compare_rows(view: &StateView, northbound: &dyn Northbound, unit: &str) -> Result<Vec<Finding>, String> {
    let view = view.clone();
    let unit = unit.to_owned();
    let snapshot = northbound.snapshot().map_err(|e| chain(&e))?;
    let work = basalt_runtime::spawn_blocking("doctor", move || {
        let owner = view.cluster_id;
        let desired = topology::rows(owner, &topology::read(&view));
        doctor::rows(&unit, &desired, &snapshot.actual_rows(owner))
    });
    work.await.map_err(|panicked| panicked.to_string())
}

/// Requests a translation of the current rows, as `ovn-nbctl sync` does. This is the only way to find out whether
/// northd is working.
async fn request_sync(northbound: &dyn Northbound) -> Result<i64, Error> {
    let bump = Mutation { column: "nb_cfg".into(), mutator: Mutator::Add, value: Datum::from(1_i64) };
    let table = "NB_Global";
    let operations = vec![
        Operation::Mutate { table: table.into(), where_: Vec::new(), mutations: vec![bump] },
        Operation::select(table, Vec::new(), &["nb_cfg"]),
    ];
    let done = northbound.transact(&northbound.snapshot()?, operations).await?;
    let rows = done.last().map(OpResult::rows).unwrap_or_default();
    Ok(rows.first().and_then(|row| row.get("nb_cfg")).and_then(Datum::as_integer).unwrap_or_default())
}

fn host_from_wire(host: &wire::Host) -> Host {
    let port = |(name, port): (&String, &wire::HostPort)| {
        let wire::HostPort { interface, plugged, error, off } = port.clone();
        (name.clone(), HostPort { interface, plugged, error, off })
    };
    Host {
        chassis: Some(host.chassis.clone()).filter(|name| !name.is_empty()),
        max_mtu: Some(host.room).filter(|mtu| *mtu > 0),
        ports: host.ports.iter().map(port).collect(),
        lacking: host.lacking.clone(),
    }
}

fn finding_to_wire(finding: Finding) -> wire::Finding {
    let severity = match finding.severity {
        Severity::Error => "error",
        Severity::Note => "note",
    };
    wire::Finding {
        severity: severity.into(),
        station: finding.component.as_str().into(),
        location: finding.host,
        what: finding.problem,
        remedy: finding.remedy,
    }
}
