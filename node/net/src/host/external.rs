//! Interfaces of the host that are ports of a bridge.
//!
//! They are recorded before they are attached, so that they can be released once they are removed from the
//! specification. Interfaces created for a VLAN are then deleted, so an existing interface is never recorded as
//! created.

use super::{find_link, netlink_error};
use crate::netlink::{self, LinkChange};
use crate::state::StateDirectory;
use crate::{BridgeSpec, Error, ExternalPort, IfName, Link, Scope};

const ATTACHED_FILE: &str = "external";

/// Attaches as many interfaces as possible, and returns the first error.
pub(super) async fn ensure(state: &StateDirectory, bridge: &Link, spec: &BridgeSpec) -> Result<(), Error> {
    let wanted: Vec<String> = spec.external.iter().map(ToString::to_string).collect();
    release(state, Some(bridge), &wanted).await?;
    let before = state.read(ATTACHED_FILE)?.unwrap_or_default();
    let mut ports = Vec::new();
    let mut result = Ok(());
    for (port, text) in spec.external.iter().zip(&wanted) {
        let known = port.vlan.is_none() || before.lines().any(|line| line == text);
        if known || find_link(&port.name).await?.is_none() {
            ports.push((port, text.as_str()))
        } else {
            result = result.and(Err(port_error(spec, port, "exists already: specify only its name")))
        }
    }
    if ports.is_empty() {
        state.remove_file(ATTACHED_FILE)?
    } else {
        state.write(ATTACHED_FILE, &ports.iter().map(|(_, text)| *text).collect::<Vec<_>>().join("\n"))?
    }
    for (port, _) in ports {
        result = result.and(attach(bridge, spec, port).await);
    }
    result
}

/// Releases the interfaces that are not in `kept`. The bridge may be gone.
pub(super) async fn release(state: &StateDirectory, bridge: Option<&Link>, kept: &[String]) -> Result<(), Error> {
    let Some(attached) = state.read(ATTACHED_FILE)? else { return Ok(()) };
    for port in attached.lines().filter(|port| !kept.iter().any(|kept| kept == port)) {
        let (name, created) = port.split_once('/').map_or((port, false), |(name, _)| (name, true));
        let Ok(name) = IfName::new(name) else { continue };
        let Some(link) = find_link(&name).await? else { continue };
        let released = match created && link.is_kind("vlan") {
            true => netlink::delete(link.index).await,
            false if bridge.is_some_and(|bridge| link.master == Some(bridge.index)) => {
                netlink::change(link.index, LinkChange { master: Some(0), ..LinkChange::default() }).await
            }
            false => Ok(()),
        };
        released.map_err(netlink_error(&name, "release it"))?;
    }
    Ok(())
}

fn port_error(spec: &BridgeSpec, port: &ExternalPort, why: &str) -> Error {
    Error::Partial { bridge: spec.name.clone(), mistake: format!("interface {} {why}", port.name) }
}

async fn attach(bridge: &Link, spec: &BridgeSpec, port: &ExternalPort) -> Result<(), Error> {
    let name = &port.name;
    let refuse = |why: &str| port_error(spec, port, why);
    let link = match (find_link(name).await?, &port.vlan) {
        (Some(link), _) => link,
        (None, None) => return Err(refuse("does not exist")),
        (None, Some((parent, vlan))) => {
            let Some(parent) = find_link(parent).await? else {
                return Err(refuse(&format!("cannot be created: {parent} does not exist")));
            };
            let created = netlink::create_vlan(name, parent.index, *vlan).await;
            created.map_err(|error| refuse(&format!("cannot be created: {error}")))?;
            find_link(name).await?.ok_or_else(|| refuse("does not exist"))?
        }
    };
    let attached = link.master == Some(bridge.index);
    if attached && link.up {
        return Ok(());
    }
    if !attached && link.master.is_some() {
        return Err(refuse("is a port of another interface"));
    }
    if !attached && link.addresses.iter().any(|address| address.scope != Scope::Link) {
        return Err(refuse("has an address: remove it from the host's configuration first"));
    }
    let change = LinkChange { master: (!attached).then_some(bridge.index), up: !link.up, ..LinkChange::default() };
    netlink::change(link.index, change).await.map_err(|error| refuse(&format!("cannot be attached: {error}")))
}
