//! Traces the path that a packet of an instance would take.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_model::network::port;
use basalt_model::{InstanceName, ProjectName};
use basalt_port::diagnostics::{Payload, Question};
use basalt_service::render;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(
            "/1.0/network-trace",
            Access::Projects,
            Need::View,
            get,
            "Traces the path of a packet from an instance.",
        )
        .with(&[Parameter::Instance, Parameter::Device, Parameter::Address, Parameter::Protocol, Parameter::Port])
        .returns::<basalt_types::diagnosis::Trace>(),
    ]
}

/// Handles `GET /1.0/network-trace`. This member responds if it can, otherwise the instance's owner does.
async fn get(call: HttpCall) -> Reply {
    let project = call.project()?;
    let payload = payload(&call)?;
    let to: IpAddr = match call.query("address") {
        None => return Err(Error::invalid("address", "is missing")),
        Some(text) => text.parse().map_err(|_| Error::invalid("address", format!("{text:?} is not an IP address")))?,
    };
    if to.is_multicast() || to.is_unspecified() || to.is_loopback() {
        return Err(Error::invalid("address", format!("{to} is not the address of a single host")));
    }
    let name = call.query("instance").ok_or_else(|| Error::invalid("instance", "is missing"))?;
    let missing = || Error::NotFound(format!("Instance {name:?}"));
    let name = InstanceName::new(name).map_err(|_| missing())?;
    let found = call.view.instances.values().find(|i| i.project == project && i.name == name);
    let instance = found.ok_or_else(missing)?;
    let ports = port::of(&call.view, instance);
    let device = call.query("device");
    let port = ports.iter().find(|p| device.is_none_or(|wanted| wanted == p.device)).ok_or_else(|| match device {
        Some(device) => {
            Error::invalid("device", format!("{name} has no interface {device:?} on a network of type ovn"))
        }
        None => Error::invalid("instance", format!("{name} has no interface on a network of type ovn")),
    })?;
    let owner = instance.placement.owner().map(|(node, _)| node).filter(|node| *node != call.me());
    if let Some(node) = owner
        && !call.who.from_member
        && !call.ports.diagnostics.traces().await
    {
        return Err(Error::Elsewhere(node));
    }
    let question = Question { port: port.name(), network: port.network.number, to, payload, names: names(&call) };
    let mut trace = call.ports.diagnostics.trace(question).await?;
    trace.location = call.my_name();
    if !call.who.has_full_access() {
        // The raw trace names interfaces of other projects.
        trace.raw = String::new();
    }
    reply::sync(trace)
}

fn payload(call: &HttpCall) -> Result<Payload, Error> {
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

/// Returns the names of logical ports for this caller; those in projects that the caller may not see stay anonymous.
fn names(call: &HttpCall) -> BTreeMap<String, String> {
    let all = port::all(&call.view).into_iter().map(|port| {
        let instance = port.instance;
        let label = if call.who.sees(&instance.project) {
            let named = if instance.project == ProjectName::default_project() {
                instance.name.to_string()
            } else {
                format!("{}/{}", instance.project, instance.name)
            };
            let at = render::location(&call.view, instance);
            match at.as_str() {
                "" | "none" => format!("{} of {named}", port.device),
                at => format!("{} of {named} on {at}", port.device),
            }
        } else {
            "an interface of another project".into()
        };
        (port.name(), label)
    });
    all.collect()
}
