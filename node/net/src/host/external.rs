//! Attaches interfaces of the host to a bridge, as its external ports, and detaches them again.
//!
//! The interfaces are recorded in a file before they are attached, so that they can be released (detached) once they
//! are removed from the bridge's specification. The specification can also ask Basalt to create a VLAN interface, which
//! is deleted on release. Such a request is refused if an unrecorded interface of that name exists, because the release
//! would delete an interface that Basalt did not create.

use super::{find_link, netlink_error};
use crate::netlink::{self, LinkChange};
use crate::state::StateDirectory;
use crate::{BridgeSpec, Error, ExternalPort, IfName, Link, Scope};

/// The file in the bridge's state directory that records the external ports, one entry per line.
const ATTACHED_FILE: &str = "external";

/// Attaches as many interfaces as possible, and returns the first error.
pub(super) async fn ensure(state: &StateDirectory, bridge: &Link, spec: &BridgeSpec) -> Result<(), Error> {
    let entries: Vec<String> = spec.external_ports.iter().map(ToString::to_string).collect();
    release(state, Some(bridge), &entries).await?;
    let recorded_entries = state.read(ATTACHED_FILE)?.unwrap_or_default();
    let mut ports = Vec::new();
    let mut result = Ok(());
    for (port, entry) in spec.external_ports.iter().zip(&entries) {
        let may_exist = port.vlan_parent_and_id.is_none() || recorded_entries.lines().any(|line| line == entry);
        if may_exist || find_link(&port.name).await?.is_none() {
            ports.push((port, entry.as_str()))
        } else {
            result = result.and(Err(port_error(spec, port, "exists already: specify only its name")))
        }
    }
    if ports.is_empty() {
        state.remove_file(ATTACHED_FILE)?
    } else {
        state.write(ATTACHED_FILE, &ports.iter().map(|(_, entry)| *entry).collect::<Vec<_>>().join("\n"))?
    }
    for (port, _) in ports {
        result = result.and(attach(bridge, spec, port).await);
    }
    result
}

/// Releases the recorded interfaces that are not in `kept_entries`. `bridge` is `None` if the bridge is gone.
pub(super) async fn release(
    state: &StateDirectory,
    bridge: Option<&Link>,
    kept_entries: &[String],
) -> Result<(), Error> {
    let Some(recorded_entries) = state.read(ATTACHED_FILE)? else { return Ok(()) };
    for port in recorded_entries.lines().filter(|port| !kept_entries.iter().any(|entry| entry == port)) {
        // The entry of a VLAN interface that Basalt creates is `NAME/PARENT/VLAN`. Other entries are only a name.
        let (name, was_created) = port.split_once('/').map_or((port, false), |(name, _)| (name, true));
        let Ok(name) = IfName::new(name) else { continue };
        let Some(link) = find_link(&name).await? else { continue };
        let result = match was_created && link.is_kind("vlan") {
            true => netlink::delete(link.index).await,
            false if bridge.is_some_and(|bridge| link.master_index == Some(bridge.index)) => {
                // The master index 0 detaches the interface from its bridge.
                netlink::change(link.index, LinkChange { master_index: Some(0), ..LinkChange::default() }).await
            }
            false => Ok(()),
        };
        result.map_err(netlink_error(&name, "release it"))?;
    }
    Ok(())
}

fn port_error(spec: &BridgeSpec, port: &ExternalPort, problem: &str) -> Error {
    Error::PartlyApplied { bridge: spec.name.clone(), mistake: format!("interface {} {problem}", port.name) }
}

async fn attach(bridge: &Link, spec: &BridgeSpec, port: &ExternalPort) -> Result<(), Error> {
    let name = &port.name;
    let to_error = |problem: &str| port_error(spec, port, problem);
    let link = match (find_link(name).await?, &port.vlan_parent_and_id) {
        (Some(link), _) => link,
        (None, None) => return Err(to_error("does not exist")),
        (None, Some((parent, vlan))) => {
            let Some(parent) = find_link(parent).await? else {
                return Err(to_error(&format!("cannot be created: {parent} does not exist")));
            };
            let result = netlink::create_vlan(name, parent.index, *vlan).await;
            result.map_err(|error| to_error(&format!("cannot be created: {error}")))?;
            find_link(name).await?.ok_or_else(|| to_error("does not exist"))?
        }
    };
    let is_attached = link.master_index == Some(bridge.index);
    if is_attached && link.up {
        return Ok(());
    }
    if !is_attached && link.master_index.is_some() {
        return Err(to_error("is a port of another interface"));
    }
    // An interface with an address is in use by the host. Link-local addresses do not count.
    if !is_attached && link.addresses.iter().any(|address| address.scope != Scope::Link) {
        return Err(to_error("has an address: remove it from the host's configuration first"));
    }
    let change = LinkChange {
        master_index: (!is_attached).then_some(bridge.index),
        brings_up: !link.up,
        ..LinkChange::default()
    };
    netlink::change(link.index, change).await.map_err(|error| to_error(&format!("cannot be attached: {error}")))
}
