//! Traces a simulated packet through the logical networks by running `ovn-trace` on this host.

use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use basalt_model::keys::cluster;
use basalt_model::network;
use basalt_ovn::southbound::Bindings;
use basalt_ovn::topology;
use basalt_ovn::trace::{self, Names, PROGRAM, PacketOutcome, PacketPath, Step};
use basalt_port::PortError;
use basalt_port::diagnostics::{Payload, TraceRequest};
use basalt_runtime::{ExecError, Invocation, block_in_place, error_chain};
use basalt_types::diagnosis as wire;

use super::Diagnostics;

/// Time limit for `ovn-trace`, which first reads the whole database.
const TRACE_TIMEOUT: Duration = Duration::from_secs(30);

impl Diagnostics {
    pub(super) async fn run_trace(&self, request: TraceRequest) -> Result<wire::Trace, PortError> {
        let view = self.cluster.view();
        let no_southbound_error = || PortError::Unavailable(super::NO_SOUTHBOUND.into());
        let remotes = self.southbound_address().await.ok_or_else(no_southbound_error)?;
        // `rows` are the desired rows of the northbound database. `names` translates OVN's names into names for the user.
        let logical_topology = topology::read_logical_topology(&view);
        let rows = topology::desired_rows(view.cluster_id, &logical_topology);
        let mut names = Names::new(&logical_topology, &rows);
        names.ports = request.port_names;
        let payload = match request.payload {
            Payload::Echo => trace::Payload::Echo,
            Payload::Tcp(port) => trace::Payload::Tcp(port),
            Payload::Udp(port) => trace::Payload::Udp(port),
        };
        let packet =
            match trace::build_packet(&logical_topology, &request.source_logical_port, request.destination, payload) {
                Ok(packet) => packet,
                Err(trace::PacketError::Invalid(why)) => return Err(PortError::Invalid(why)),
                // The guest would get no answer to its ARP request or neighbour solicitation, so there is no packet to
                // trace, and no output of `ovn-trace`.
                Err(trace::PacketError::NoNeighbour(reason)) => {
                    return Ok(to_wire(
                        PacketPath { steps: Vec::new(), outcome: PacketOutcome::Dropped { by: reason } },
                        &names,
                        String::new(),
                    ));
                }
            };
        let southbound =
            self.connections.southbound(&view, &remotes).map_err(|e| PortError::Unavailable(error_chain(&e)))?;
        // The network's objects in OVN have names that begin with this prefix. A binding assigns a port to a chassis
        // (host).
        let prefix = network::northbound_prefix(request.network_number);
        let bindings = southbound.bindings(&prefix).await.map_err(|e| PortError::Unavailable(error_chain(&e)))?;
        let credential_arguments = self.write_credentials(&view, &remotes)?;
        let invocation = Invocation::new(PROGRAM).arg(format!("--db={remotes}")).args(credential_arguments);
        let invocation = invocation.args(trace::arguments(&packet)).time_limit(TRACE_TIMEOUT);
        let trace_output = match self.runner.run(invocation).await {
            Ok(output) => output.stdout_text(),
            Err(ExecError::NotFound { .. }) => {
                let member_name =
                    view.members.get(&self.cluster.raft_status().local_id).map_or("this member", |m| m.name.as_str());
                let why = format!("ovn-trace is not installed on {member_name}: apt-get install ovn-common");
                return Err(PortError::Unavailable(why));
            }
            Err(error) => return Err(PortError::Unavailable(error_chain(&error))),
        };
        // The gateway is the chassis through which the network reaches its uplink. Name the switch port that leads to
        // the uplink (`ls-ext-lsp-provider`) after the uplink and the gateway's member.
        if let Some(gateway) = bindings.active_gateway(&prefix) {
            let uplink = logical_topology
                .networks
                .iter()
                .find(|network_record| network_record.number == request.network_number)
                .and_then(|n| n.uplink.as_ref());
            let uplink = uplink.map(|connection| connection.uplink.as_str()).unwrap_or_default();
            let member = view.members.values().find(|m| m.announced.ovn_chassis.as_deref() == Some(gateway));
            let member = member.map_or(gateway, |m| m.name.as_str());
            names.ports.insert(format!("{prefix}-ls-ext-lsp-provider"), format!("{uplink}, through {member}"));
        }
        let path = correct_for_unbound_ports(
            trace::parse_output(&trace_output, &names),
            &bindings,
            &packet.port,
            &prefix,
            &names,
        );
        Ok(to_wire(path, &names, trace_output))
    }

    /// Writes the credentials for `ssl:` remotes to files, and returns the arguments that name them.
    fn write_credentials(&self, view: &basalt_model::ClusterState, remotes: &str) -> Result<Vec<String>, PortError> {
        block_in_place(|| {
            if !remotes.split(',').any(|remote| remote.trim().starts_with("ssl:")) {
                return Ok(Vec::new());
            }
            let internal_error =
                |error: std::io::Error| PortError::Internal(format!("certificates for ovn-trace: {error}"));
            let mut builder = std::fs::DirBuilder::new();
            builder.recursive(true).mode(0o700).create(&self.trace_directory).map_err(internal_error)?;
            let mut arguments = Vec::new();
            for (key, option, name) in [
                (cluster::NETWORK_OVN_CLIENT_KEY, "--private-key", "key.pem"),
                (cluster::NETWORK_OVN_CLIENT_CERT, "--certificate", "certificate.pem"),
                (cluster::NETWORK_OVN_CA_CERT, "--ca-cert", "ca.pem"),
            ] {
                let text = key.text(&view.config);
                let text =
                    text.ok_or_else(|| PortError::Unavailable(format!("{key} is not set, and {remotes} needs it")))?;
                let file = self.trace_directory.join(name);
                write_private_file(&file, text).map_err(internal_error)?;
                arguments.push(format!("{option}={}", file.display()));
            }
            Ok(arguments)
        })
    }
}

/// Writes a file that only this user can read.
fn write_private_file(file: &Path, text: &str) -> std::io::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600).open(file)?.write_all(text.as_bytes())
}

/// Corrects the traced path for unbound ports: `ovn-trace` assumes that every port is bound to a chassis, but packets
/// to or from an unbound port are dropped.
fn correct_for_unbound_ports(
    path: PacketPath,
    bindings: &Bindings,
    source_port: &str,
    network_prefix: &str,
    names: &Names,
) -> PacketPath {
    let is_unbound = |port: &str| bindings.ports.get(port).is_some_and(|binding| binding.chassis.is_none());
    let dropped_path =
        |reason: String, steps: Vec<Step>| PacketPath { steps, outcome: PacketOutcome::Dropped { by: reason } };
    if is_unbound(source_port) {
        return dropped_path(
            format!("{} is not plugged in, so it cannot send packets", names.port(source_port)),
            Vec::new(),
        );
    }
    match &path.outcome {
        PacketOutcome::Delivered { port } if is_unbound(port) => {
            dropped_path(format!("{} is not plugged in anywhere", names.port(port)), path.steps)
        }
        PacketOutcome::LeftThroughUplink { .. } | PacketOutcome::AwaitsNeighbour { .. }
            if bindings.active_gateway(network_prefix).is_none() =>
        {
            dropped_path("no member is the gateway now, so packets cannot leave the network".into(), path.steps)
        }
        PacketOutcome::Delivered { .. }
        | PacketOutcome::LeftThroughUplink { .. }
        | PacketOutcome::AwaitsNeighbour { .. }
        | PacketOutcome::AnsweredByRouter
        | PacketOutcome::Dropped { .. }
        | PacketOutcome::Rejected { .. } => path,
    }
}

/// Converts a traced path to the API's response type. `location`, the member that ran the trace, is left empty.
fn to_wire(path: PacketPath, names: &Names, trace_output: String) -> wire::Trace {
    let (outcome, outcome_description) = match path.outcome {
        PacketOutcome::Delivered { port } => ("delivered", format!("delivered to {}", names.port(&port))),
        PacketOutcome::LeftThroughUplink { port } => ("left", format!("leaves by {}", names.port(&port))),
        PacketOutcome::AwaitsNeighbour { neighbour } => {
            ("asks", format!("leaves once {neighbour} answers with its MAC address"))
        }
        PacketOutcome::AnsweredByRouter => ("answered", "answered by the router".to_owned()),
        PacketOutcome::Dropped { by: reason } => ("dropped", format!("dropped: {reason}")),
        PacketOutcome::Rejected { by: reason } => ("rejected", format!("rejected: {reason}")),
    };
    let steps = path.steps.into_iter().map(|step| wire::Step { at: step.datapath, what: step.description }).collect();
    wire::Trace { outcome: outcome.into(), end: outcome_description, steps, location: String::new(), raw: trace_output }
}
