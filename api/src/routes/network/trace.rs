//! Traces the path that a packet of an instance would take.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_model::network::port;
use basalt_model::{InstanceName, ProjectName};
use basalt_port::diagnostics::{Payload, TraceRequest};
use basalt_service::render;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/1.0/network-trace",
            Access::Trusted,
            Need::View,
            get,
            "Traces the path of a packet from an instance.",
        )
        .with_parameters(&[
            Parameter::Instance,
            Parameter::Device,
            Parameter::Address,
            Parameter::Protocol,
            Parameter::Port,
        ])
        .returns::<basalt_types::diagnosis::Trace>(),
    ]
}

/// Handles `GET /1.0/network-trace`. If this member cannot run OVN traces, it forwards the request to the instance's
/// owner.
async fn get(call: HttpCall) -> Reply {
    let project = call.project()?;
    let payload = parse_payload(&call)?;
    let destination: IpAddr = match call.query("address") {
        None => return Err(Error::invalid("address", "is missing")),
        Some(text) => text.parse().map_err(|_| Error::invalid("address", format!("{text:?} is not an IP address")))?,
    };
    if destination.is_multicast() || destination.is_unspecified() || destination.is_loopback() {
        return Err(Error::invalid("address", format!("{destination} is not the address of a single host")));
    }
    let name = call.query("instance").ok_or_else(|| Error::invalid("instance", "is missing"))?;
    let not_found_error = || Error::NotFound(format!("Instance {name:?}"));
    let name = InstanceName::new(name).map_err(|_| not_found_error())?;
    let named_instance = call.view.instances.values().find(|i| i.project == project && i.name == name);
    let instance = named_instance.ok_or_else(not_found_error)?;
    let ports = port::logical_ports_of(&call.view, instance);
    let device = call.query("device");
    let port =
        ports.iter().find(|p| device.is_none_or(|device_name| device_name == p.device)).ok_or_else(
            || match device {
                Some(device) => {
                    Error::invalid("device", format!("{name} has no interface {device:?} on a network of type ovn"))
                }
                None => Error::invalid("instance", format!("{name} has no interface on a network of type ovn")),
            },
        )?;
    let remote_owner = instance.placement.owner().map(|(node, _)| node).filter(|node| *node != call.local_member_id());
    if let Some(node) = remote_owner
        && !call.caller.is_from_member
        && !call.ports.network_diagnostics.can_trace().await
    {
        // This error makes the API forward the request to the owner.
        return Err(Error::ForwardTo(node));
    }
    let trace_request = TraceRequest {
        source_logical_port: port.name(),
        network_number: port.network.ovn_number,
        destination,
        payload,
        port_names: port_labels(&call),
    };
    let mut trace = call.ports.network_diagnostics.trace(trace_request).await?;
    trace.location = call.local_member_name();
    if !call.caller.has_full_access() {
        // The raw trace names interfaces of other projects.
        trace.raw = String::new();
    }
    reply::sync(trace)
}

fn parse_payload(call: &HttpCall) -> Result<Payload, Error> {
    let port = match call.query("port") {
        None => None,
        Some(text) => match text.parse::<u16>() {
            Ok(port) if port > 0 => Some(port),
            Ok(_) | Err(_) => return Err(Error::invalid("port", format!("{text:?} is not between 1 and 65535"))),
        },
    };
    match (call.query("protocol").unwrap_or("icmp"), port) {
        ("icmp", None) => Ok(Payload::Echo),
        ("icmp", Some(_)) => Err(Error::invalid("port", "cannot be used with icmp")),
        ("tcp", Some(port)) => Ok(Payload::Tcp(port)),
        ("udp", Some(port)) => Ok(Payload::Udp(port)),
        ("tcp" | "udp", None) => Err(Error::invalid("port", "is missing")),
        (other, _) => Err(Error::invalid("protocol", format!("{other:?} is not icmp, tcp or udp"))),
    }
}

/// Returns a description of each OVN logical port, by port name. Ports in projects that the caller may not see get an
/// anonymous description.
fn port_labels(call: &HttpCall) -> BTreeMap<String, String> {
    let labels = port::all_logical_ports(&call.view).into_iter().map(|port| {
        let instance = port.instance;
        let label = if call.caller.is_allowed_in(&instance.project) {
            let instance_name = if instance.project == ProjectName::default_project() {
                instance.name.to_string()
            } else {
                format!("{}/{}", instance.project, instance.name)
            };
            // The name of the instance's owner; "none" in a single-member cluster, and empty if there is no owner.
            let member = render::location(&call.view, instance);
            match member.as_str() {
                "" | "none" => format!("{} of {instance_name}", port.device),
                member => format!("{} of {instance_name} on {member}", port.device),
            }
        } else {
            "an interface of another project".into()
        };
        (port.name(), label)
    });
    labels.collect()
}
