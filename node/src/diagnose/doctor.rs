//! Checks every OVN component that implements a logical network, and reports what is wrong. To test northd and the
//! chassis, it increments the sequence number `nb_cfg` and waits for the new value to propagate:
//!
//! ```text
//!  northbound (rows, nb_cfg) --northd--> southbound --ovn-controller--> nb_cfg of each chassis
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
use basalt_runtime::error_chain;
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
    pub(super) async fn examine_network(
        &self,
        network: &Network,
        hosts: &BTreeMap<String, wire::Host>,
    ) -> Vec<wire::Finding> {
        let view = self.cluster.view();
        let expected = doctor::expected_network(&view, network);
        let mut findings = expected.state_findings.clone();
        let requested_nb_cfg = match self.check_northbound(&expected, &mut findings).await {
            Ok(requested_nb_cfg) => Some(requested_nb_cfg),
            Err(why) => {
                let problem = format!("cannot query the northbound database: {why}");
                let remedy = "is its server running, and is network.ovn.northbound_connection correct?";
                findings.push(Finding::error(Component::Northbound, problem, remedy));
                None
            }
        };
        findings.extend(self.check_southbound(&view, &expected, requested_nb_cfg, hosts).await);
        let hosts = hosts.iter().map(|(name, host)| (name.clone(), host_from_wire(host))).collect();
        findings.extend(doctor::check_hosts(&expected, &hosts));
        findings.sort();
        findings.dedup();
        findings.into_iter().map(finding_to_wire).collect()
    }

    /// Compares the northbound rows with the replicated state, then increments `nb_cfg` and returns its new value.
    async fn check_northbound(&self, expected: &ExpectedNetwork, findings: &mut Vec<Finding>) -> Result<i64, String> {
        let northbound = self.connections.northbound(&self.cluster.view())?;
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        if timeout(LOAD_TIMEOUT, wait_until_loaded(&*northbound)).await.is_err() {
            // `snapshot` returns the current rows, or the reason why they are not available.
            northbound.snapshot().map_err(|e| error_chain(&e))?;
        }
        let differences = loop {
            let differences = compare_rows(&self.cluster.view(), &*northbound, &expected.unit_name).await?;
            if !differences.iter().any(|finding| finding.severity == Severity::Error) || Instant::now() >= deadline {
                break differences;
            }
            sleep(POLL_INTERVAL).await;
        };
        findings.extend(differences);
        request_sync(&*northbound).await.map_err(|e| error_chain(&e))
    }

    async fn check_southbound(
        &self,
        view: &StateView,
        expected: &ExpectedNetwork,
        requested_nb_cfg: Option<i64>,
        hosts: &BTreeMap<String, wire::Host>,
    ) -> Vec<Finding> {
        let unreachable_finding = |why: String| {
            let problem = format!("cannot query the southbound database: {why}");
            vec![Finding::error(
                Component::Southbound,
                problem,
                "is its server running, and is ovn-remote of the switches correct?",
            )]
        };
        let reported_remotes = hosts.values().map(|host| host.southbound.clone()).find(|remotes| !remotes.is_empty());
        let Some(remotes) = self.southbound_address().await.or(reported_remotes) else {
            return unreachable_finding("no member knows its address".into());
        };
        let southbound = match self.connections.southbound(view, &remotes) {
            Ok(southbound) => southbound,
            Err(error) => return unreachable_finding(error_chain(&error)),
        };
        let progress = requested_nb_cfg
            .map(|requested_nb_cfg| Progress { requested_nb_cfg, waited_secs: SETTLE_TIMEOUT.as_secs() });
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let findings = match southbound.bindings(&expected.row_name_prefix).await {
                Ok(bindings) => doctor::check_bindings(expected, &bindings, progress.as_ref()),
                Err(error) => return unreachable_finding(error_chain(&error)),
            };
            if !findings.iter().any(|finding| finding.severity == Severity::Error) || Instant::now() >= deadline {
                return findings;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the state of Open vSwitch on this host. In the result, `lacking` is the reason why the state cannot be
    /// read, `room` is the largest possible MTU of a logical network, and a port is `off` if its interface is down.
    pub(super) async fn read_switch_state(&self) -> wire::Host {
        let (Some(switch), Some(overlay)) = (&self.switch, &self.overlay) else {
            return wire::Host { lacking: "there is no Open vSwitch here".into(), ..wire::Host::default() };
        };
        let (settings, ports) = match (switch.settings().await, switch.ports().await) {
            (Ok(settings), Ok(ports)) => (settings, ports),
            (Err(error), _) | (_, Err(error)) => {
                return wire::Host { lacking: error_chain(&error), ..wire::Host::default() };
            }
        };
        let to_wire_port = |port: basalt_ovn::vswitch::BoundPort| {
            let is_plugged = port.bridge.is_some() && port.ofport.is_some_and(|number| number > 0);
            let error = port.error.unwrap_or_default();
            (port.iface_id, wire::HostPort { interface: port.interface, plugged: is_plugged, error, off: port.is_down })
        };
        wire::Host {
            chassis: settings.system_id.unwrap_or_default(),
            southbound: self.options.southbound.clone().or(settings.remote).unwrap_or_default(),
            room: overlay.max_mtu().await.unwrap_or_default(),
            ports: ports.into_iter().map(to_wire_port).collect(),
            lacking: String::new(),
        }
    }
}

async fn wait_until_loaded(northbound: &dyn Northbound) {
    while northbound.snapshot().is_err() {
        // With `None` instead of a known version, this waits until any snapshot of the rows is available.
        northbound.changed(None).await;
    }
}

/// Compares the actual and desired rows of `unit`, the group of rows of one network. Runs on a blocking thread: with
/// many ports this takes some milliseconds.
async fn compare_rows(view: &StateView, northbound: &dyn Northbound, unit: &str) -> Result<Vec<Finding>, String> {
    let view = view.clone();
    let unit = unit.to_owned();
    let snapshot = northbound.snapshot().map_err(|e| error_chain(&e))?;
    let comparison = basalt_runtime::spawn_blocking("doctor", move || {
        let cluster_id = view.cluster_id;
        let desired_rows = topology::desired_rows(cluster_id, &topology::read_logical_topology(&view));
        doctor::check_rows(&unit, &desired_rows, &snapshot.actual_rows(cluster_id))
    });
    comparison.await.map_err(|panic| panic.to_string())
}

/// Increments `nb_cfg`, as `ovn-nbctl sync` does, and returns its new value. This is the only way to find out whether
/// northd is working.
async fn request_sync(northbound: &dyn Northbound) -> Result<i64, Error> {
    let increment = Mutation { column: "nb_cfg".into(), mutator: Mutator::Add, value: Datum::from(1_i64) };
    let table = "NB_Global";
    let operations = vec![
        Operation::Mutate { table: table.into(), where_: Vec::new(), mutations: vec![increment] },
        Operation::select(table, Vec::new(), &["nb_cfg"]),
    ];
    let results = northbound.transact(&northbound.snapshot()?, operations).await?;
    let rows = results.last().map(OpResult::rows).unwrap_or_default();
    Ok(rows.first().and_then(|row| row.get("nb_cfg")).and_then(Datum::as_integer).unwrap_or_default())
}

fn host_from_wire(host: &wire::Host) -> Host {
    let from_wire_port = |(name, port): (&String, &wire::HostPort)| {
        let wire::HostPort { interface, plugged, error, off } = port.clone();
        (name.clone(), HostPort { interface, is_plugged: plugged, error, is_down: off })
    };
    Host {
        chassis: Some(host.chassis.clone()).filter(|name| !name.is_empty()),
        max_mtu: Some(host.room).filter(|mtu| *mtu > 0),
        ports: host.ports.iter().map(from_wire_port).collect(),
        inspection_error: host.lacking.clone(),
    }
}

fn finding_to_wire(finding: Finding) -> wire::Finding {
    let severity = match finding.severity {
        Severity::Error => "error",
        Severity::Note => "note",
    };
    // In the API, `station` is the component with the problem, and `what` is the description of the problem.
    wire::Finding {
        severity: severity.into(),
        station: finding.component.as_str().into(),
        location: finding.host,
        what: finding.problem,
        remedy: finding.remedy,
    }
}
