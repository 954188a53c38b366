//! `basalt network doctor` and `basalt network trace`: diagnose a logical (OVN) network, and trace a packet through it.

use anyhow::Result;
use basalt_client::{Client, Path};
use basalt_types::diagnosis::{Diagnosis, Trace};
use clap::{Args, ValueEnum};

use crate::cmd::doctor::print_findings;
use crate::number::parse_number;
use crate::output::{self, Output};

/// The exit code when a network has errors, or a packet is dropped.
const FAILURE_EXIT_CODE: u8 = 1;

#[derive(Debug, Args)]
pub(crate) struct TraceArgs {
    instance: String,
    /// Destination of the packet
    address: String,
    /// Source interface [default: the first one on a logical network]
    #[arg(short, long)]
    device: Option<String>,
    #[arg(long, value_enum, default_value_t)]
    protocol: Protocol,
    /// Destination port for tcp and udp
    #[arg(long, value_parser = parse_number::<u16>)]
    port: Option<u16>,
    /// Also print the output of ovn-trace
    #[arg(short, long)]
    verbose: bool,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum Protocol {
    #[default]
    Icmp,
    Tcp,
    Udp,
}

/// Prints the diagnosis of a network.
pub(super) async fn doctor(client: &Client, name: &str, output: Output) -> Result<u8> {
    let diagnosis: Diagnosis = client.get(Path::of_collection("networks").segment(name).segment("doctor")).await?;
    print_findings(output, &diagnosis, &diagnosis.findings, || format_report(name, &diagnosis))?;
    Ok(if diagnosis.healthy { 0 } else { FAILURE_EXIT_CODE })
}

fn format_report(name: &str, diagnosis: &Diagnosis) -> String {
    let unlimited_line_width = usize::MAX;
    let mut text: String = diagnosis.findings.iter().map(|finding| finding.text(unlimited_line_width)).collect();
    let switch_count = diagnosis.hosts.len();
    text.push_str(&if diagnosis.healthy {
        format!("{name} is healthy: state, northbound, southbound and {switch_count} switches agree\n")
    } else {
        let error_count = diagnosis.findings.iter().filter(|finding| finding.severity == "error").count();
        format!("{name} is not healthy: errors: {error_count}\n")
    });
    text
}

/// Prints the path of a packet.
pub(super) async fn trace(client: &Client, args: &TraceArgs) -> Result<u8> {
    let protocol = match args.protocol {
        Protocol::Icmp => "icmp",
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    let path = Path::of_collection("network-trace")
        .with_query("instance", &args.instance)
        .with_query("address", &args.address);
    let path = path.with_query("protocol", protocol).with_optional_query("device", args.device.as_deref());
    let port = args.port.map(|port| port.to_string());
    let trace: Trace = client.get(path.with_optional_query("port", port.as_deref())).await?;
    output::print(&format_trace(&trace))?;
    if args.verbose {
        output::print(&format!("\nOutput of ovn-trace on {}:\n{}", trace.location, trace.raw))?;
    }
    // A trace also succeeds if the packet leaves through the uplink (`left`), if the router asks for the next hop's MAC
    // address (`asks`), or if the network answers the packet (`answered`).
    let succeeded = matches!(trace.outcome.as_str(), "delivered" | "left" | "asks" | "answered");
    Ok(if succeeded { 0 } else { FAILURE_EXIT_CODE })
}

/// Formats each step as the switch or router (`at`) and what happens to the packet there (`what`). The last line
/// describes the outcome (`end`).
fn format_trace(trace: &Trace) -> String {
    let mut text = String::new();
    let width = trace.steps.iter().map(|step| step.at.len()).max().unwrap_or_default();
    for step in &trace.steps {
        text.push_str(&format!("{:<width$}  {}\n", step.at, step.what));
    }
    text.push_str(&format!("=> {}\n", trace.end));
    text
}

#[cfg(test)]
mod tests {
    use basalt_types::diagnosis::{Finding, Step};

    use super::*;

    #[test]
    fn a_diagnosis_has_findings_remedies_and_a_verdict() {
        let finding = Finding {
            severity: "error".into(),
            // The name of the check that produced the finding.
            station: "port".into(),
            location: "node1".into(),
            what: "eth0 of c1 is not plugged in".into(),
            remedy: "plug it in".into(),
        };
        let unhealthy = format_report("net0", &Diagnosis { findings: vec![finding], ..Diagnosis::default() });
        let expected =
            "error [port] (node1): eth0 of c1 is not plugged in\n    plug it in\nnet0 is not healthy: errors: 1\n";
        assert_eq!(unhealthy, expected);
        let healthy = Diagnosis { healthy: true, ..Diagnosis::default() };
        assert!(format_report("net0", &healthy).starts_with("net0 is healthy"));
    }

    #[test]
    fn a_trace_has_a_line_for_each_step() {
        let step = |at: &str, what: &str| Step { at: at.into(), what: what.into() };
        let steps = vec![step("switch of a", "comes in"), step("router of a", "is routed")];
        let trace = Trace { steps, end: "delivered".into(), ..Trace::default() };
        assert_eq!(format_trace(&trace), "switch of a  comes in\nrouter of a  is routed\n=> delivered\n");
    }
}
