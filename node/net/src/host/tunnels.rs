//! The GRE and VXLAN tunnels that users configure as ports of a bridge.
//!
//! The name of each tunnel is recorded in a file before the tunnel is created. Only recorded tunnels are changed or
//! deleted, so other programs' interfaces are left alone. A tunnel whose settings differ from the configuration is
//! recreated, because the kernel can change only a few settings of an existing tunnel.

use std::io;
use std::net::IpAddr;

use basalt_model::network::tunnel::{Protocol, Tunnel};

use super::{find_link, netlink_error};
use crate::netlink::{self, LinkChange, tunnels};
use crate::state::StateDirectory;
use crate::{BridgeSpec, Error, IfName, Link};

/// The file in a bridge's state directory that lists the names of its tunnels.
const TUNNELS_FILE: &str = "tunnels";

/// Makes the tunnels of a bridge match `spec`. If one tunnel fails, the others are still set up, and the first error is
/// returned.
pub(super) async fn ensure(state: &StateDirectory, bridge: &Link, spec: &BridgeSpec) -> Result<(), Error> {
    let recorded_names = state.read(TUNNELS_FILE)?.unwrap_or_default();
    if spec.tunnels.is_empty() && recorded_names.is_empty() {
        return Ok(());
    }
    let links = netlink::links().await.map_err(netlink_error(&spec.name, "list all interfaces"))?;
    let is_local_address = |ip: IpAddr| links.iter().flat_map(|link| &link.addresses).any(|address| address.ip == ip);
    let is_name_available = |name: &IfName| {
        let is_recorded = recorded_names.lines().any(|line| line == name.as_str());
        links.iter().find(|link| link.name == name.as_str()).is_none_or(|link| is_recorded && is_tunnel(link))
    };
    let mut ports = Vec::new();
    let mut result = Ok(());
    // All hosts have the same specification. Skip tunnels whose local address is not on this host.
    for (name, tunnel) in spec.tunnels.iter().filter(|(_, tunnel)| tunnel.local_address.is_none_or(is_local_address)) {
        if is_name_available(name) {
            ports.push((name, tunnel))
        } else {
            result = result.and(Err(tunnel_error(spec, name, "cannot be created: another interface has its name")))
        }
    }
    let names: Vec<&str> = ports.iter().map(|(name, _)| name.as_str()).collect();
    delete_all_except(state, &names).await?;
    if names.is_empty() {
        state.remove_file(TUNNELS_FILE)?
    } else {
        state.write(TUNNELS_FILE, &names.join("\n"))?
    }
    for (name, tunnel) in ports {
        result = result.and(ensure_tunnel(bridge, spec, name, tunnel, &links).await);
    }
    result
}

/// Deletes the recorded tunnels that are not in `kept_names`.
pub(super) async fn delete_all_except(state: &StateDirectory, kept_names: &[&str]) -> Result<(), Error> {
    let recorded_names = state.read(TUNNELS_FILE)?.unwrap_or_default();
    for name in
        recorded_names.lines().filter(|name| !kept_names.contains(name)).filter_map(|name| IfName::new(name).ok())
    {
        if let Some(link) = find_link(&name).await?.filter(is_tunnel) {
            netlink::delete(link.index).await.map_err(netlink_error(&name, "delete it"))?;
        }
    }
    Ok(())
}

fn is_tunnel(link: &Link) -> bool {
    ["gretap", "ip6gretap", "vxlan"].iter().any(|kind| link.is_kind(kind))
}

/// Returns an `Error::PartlyApplied`, which says that the bridge works, but not as specified.
fn tunnel_error(spec: &BridgeSpec, name: &IfName, problem: &str) -> Error {
    Error::PartlyApplied { bridge: spec.name.clone(), mistake: format!("tunnel {name} {problem}") }
}

async fn ensure_tunnel(
    bridge: &Link,
    spec: &BridgeSpec,
    name: &IfName,
    tunnel: &Tunnel,
    links: &[Link],
) -> Result<(), Error> {
    let to_error = |problem: String| tunnel_error(spec, name, &problem);
    let request = tunnels::request(name, tunnel, underlay_interface(tunnel, links).await.map_err(to_error)?);
    let mut existing_link = find_link(name).await?;
    if let Some(old_link) = &existing_link
        && !tunnels::is_as_requested(old_link.index, &request).await.map_err(netlink_error(name, "look it up"))?
    {
        netlink::delete(old_link.index).await.map_err(netlink_error(name, "delete it"))?;
        existing_link = None;
    }
    let link = match existing_link {
        Some(link) => link,
        None => {
            tunnels::create(request)
                .await
                .map_err(|error| to_error(format!("cannot be made: {}", describe_creation_error(&error))))?;
            find_link(name).await?.ok_or_else(|| Error::NotFound { name: name.clone() })?
        }
    };
    let master = (link.master_index != Some(bridge.index)).then_some(bridge.index);
    if master.is_some() || !link.up {
        let change = LinkChange { master_index: master, brings_up: !link.up, ..LinkChange::default() };
        netlink::change(link.index, change).await.map_err(netlink_error(name, "attach it to its bridge"))?;
    }
    let Some(mtu) = spec.mtu.filter(|mtu| *mtu != link.mtu) else { return Ok(()) };
    let mtu_result = netlink::change(link.index, LinkChange { mtu: Some(mtu), ..LinkChange::default() }).await;
    mtu_result.map_err(|error| to_error(format!("cannot have an MTU of {mtu}, so lower the bridge's: {error}")))
}

/// Returns the index of the interface that carries a VXLAN tunnel: the configured interface or, for a multicast group,
/// to which the kernel has no route, the interface of the default route. `None` leaves the choice to the kernel.
async fn underlay_interface(tunnel: &Tunnel, links: &[Link]) -> Result<Option<u32>, String> {
    let Protocol::Vxlan { interface, .. } = &tunnel.protocol else { return Ok(None) };
    if let Some(name) = interface {
        let index = links.iter().find(|link| link.name == name.as_str()).map(|link| link.index);
        return index.map(Some).ok_or_else(|| format!("cannot be created: there is no interface {name}"));
    }
    if !tunnel.remote_address.is_multicast() {
        return Ok(None);
    }
    match netlink::default_route_link(tunnel.remote_address.is_ipv4()).await {
        Ok(Some(index)) => Ok(Some(index)),
        Ok(None) => Err("cannot be created: set its interface, as there is no default route".into()),
        Err(error) => Err(format!("cannot be created: cannot list the host's routes: {error}")),
    }
}

fn describe_creation_error(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(nix::libc::EEXIST) => "another tunnel on this host has the same endpoints, or the same id and port".into(),
        Some(_) | None => error.to_string(),
    }
}
