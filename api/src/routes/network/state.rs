//! Live state of networks on a member, and leases.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use axum::extract::Request;
use basalt_model::instance::Instance;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{Mac, NetworkKey, NodeId, Version, keys};
use basalt_port::HostPart;
use basalt_types::envelope::Envelope;
use basalt_types::network::{Bridge, Lease, State};
use basalt_types::state::{Address, Counters};
use ipnet::IpNet;

use crate::await_applied::LIMIT;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::render;
use crate::reply::{self, Reply};
use crate::route::{Access, Route};
use crate::routes::network::{logical, packet_path};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/networks/{name}/state", Access::Projects, get, "Live state of a network on a member.")
            .at_member()
            .returns::<State>(),
        Route::get("/1.0/networks/{name}/leases", Access::Projects, leases, "DHCP leases of a network.")
            .returns::<Vec<Lease>>(),
    ]
}

/// Returns the route with which members ask each other, see [`crate::await_applied`].
pub(super) fn applied_routes() -> Vec<Route> {
    let summary = "For members only: waits until this member has applied a state version to a part of its host.";
    let route = Route::get("/1.0/applied/{part}/{version}", Access::Projects, applied, summary);
    vec![route.returns::<BTreeMap<String, String>>()]
}

/// Returns the networks that this member cannot set up, or the guests that cannot follow, each with the reason.
async fn applied(call: Call, Segment((part, version)): Segment<(String, u64)>) -> Reply {
    let part = HostPart::named(&part).filter(|_| call.who.from_member);
    let part = part.ok_or_else(|| Error::NotFound("The requested path".into()))?;
    let applied = tokio::time::timeout(LIMIT, call.applied_here(part, Version(version))).await;
    let mut errors = applied.unwrap_or_else(|_| Err("no answer".into())).map_err(Error::Unavailable)?;
    // Restricted clients change only networks of their own projects, and learn nothing about others. Guests are another
    // matter: the member that asks counts those that its client may not see.
    errors.retain(|network, _| {
        let id = NetworkKey::try_from(network.clone());
        let may_see = |id: NetworkKey| call.who.full() || !id.project.is_default() && call.who.sees(&id.project);
        part == HostPart::Guests || id.is_ok_and(may_see)
    });
    reply::sync(errors)
}

const SYS: &str = "/sys/class/net";

/// Returns the interfaces of this host, except those of guests.
pub(super) fn host_interfaces() -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(SYS) else { return Vec::new() };
    let names = entries.filter_map(|e| e.ok()?.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|n| !n.starts_with("veth") && n != "bonding_masters").collect();
    names.sort();
    names
}

fn fact(name: &str, file: &str) -> Option<String> {
    let text = std::fs::read_to_string(Path::new(SYS).join(name).join(file)).ok()?;
    Some(text.trim().to_owned())
}

fn count(name: &str, file: &str) -> i64 {
    fact(name, &format!("statistics/{file}")).and_then(|t| t.parse().ok()).unwrap_or(0)
}

async fn get(call: Call, Segment(name): Segment<String>, request: Request) -> Reply {
    let request = match call.to_target(request).await? {
        Ok(answer) => return Ok(answer),
        Err(request) => request,
    };
    // Only names of existing interfaces become part of a path.
    if call.unmanaged().contains(&name) {
        return reply::sync(of_interface(&name));
    }
    let network = call.network(&name)?;
    let interface = match network.kind {
        NetworkKind::Ovn => return packet_path::state(&call, &network, request).await,
        NetworkKind::Bridge => network.name.as_str(),
        NetworkKind::Physical => network.text(keys::uplink::PARENT.name()).unwrap_or_default(),
    };
    if host_interfaces().iter().any(|name| name == interface) {
        reply::sync(of_interface(interface))
    } else {
        Err(Error::NotFound("Network interface".into()))
    }
}

fn of_interface(name: &str) -> State {
    let up = fact(name, "operstate").is_some_and(|s| s == "up" || s == "unknown");
    State {
        addresses: addresses(name),
        counters: Counters {
            bytes_received: count(name, "rx_bytes"),
            bytes_sent: count(name, "tx_bytes"),
            packets_received: count(name, "rx_packets"),
            packets_sent: count(name, "tx_packets"),
            errors_received: count(name, "rx_errors"),
            errors_sent: count(name, "tx_errors"),
            packets_dropped_outbound: count(name, "tx_dropped"),
            packets_dropped_inbound: count(name, "rx_dropped"),
        },
        hwaddr: fact(name, "address").unwrap_or_default(),
        mtu: fact(name, "mtu").and_then(|t| t.parse().ok()).unwrap_or(0),
        state: if up { "up" } else { "down" }.into(),
        kind: if name == "lo" { "loopback" } else { "broadcast" }.into(),
        bridge: bridge(name),
        ..State::default()
    }
}

fn addresses(name: &str) -> Vec<Address> {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| -> Option<IpAddr> {
        let storage = storage?;
        let v4 = storage.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or_else(|| storage.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    };
    let of_name = interfaces.filter(|i| i.interface_name == name);
    let nets = of_name.filter_map(|i| IpNet::with_netmask(ip(i.address)?, ip(i.netmask)?).ok());
    nets.map(|net| render::address(net.addr(), net.prefix_len())).collect()
}

fn bridge(name: &str) -> Option<Bridge> {
    let number = |file: &str| fact(name, &format!("bridge/{file}")).and_then(|t| t.parse().ok()).unwrap_or(0);
    let mut upper: Vec<String> = std::fs::read_dir(Path::new(SYS).join(name).join("brif"))
        .ok()?
        .filter_map(|e| e.ok()?.file_name().into_string().ok())
        .collect();
    upper.sort();
    Some(Bridge {
        id: fact(name, "bridge/bridge_id")?,
        stp: number("stp_state") != 0,
        forward_delay: number("forward_delay"),
        vlan_default: number("default_pvid"),
        vlan_filtering: number("vlan_filtering") != 0,
        upper_devices: upper,
    })
}

/// Returns the leases of all members: the gateway's, static ones, and those that DHCP assigned.
async fn leases(call: Call, Segment(name): Segment<String>) -> Reply {
    let network = call.network(&name)?;
    reply::sync(all(&call, &network).await)
}

/// Returns the leases of a network that the caller may see.
pub(super) async fn all(call: &Call, network: &Network) -> Vec<Lease> {
    match network.kind {
        NetworkKind::Ovn => return logical::leases(call, network),
        NetworkKind::Physical => return logical::routers(call, network),
        NetworkKind::Bridge => {}
    }
    let mut leases = dynamic(call, &network.name).await;
    if !call.who.full() {
        // A lease reveals that a guest exists, so the caller does not see those of other projects.
        let own = addresses_of_guests(call);
        leases.retain(|lease| own.contains(&lease.hwaddr));
    }
    if !call.who.from_member {
        let me = call.me();
        let others = call.view.members.keys().copied().filter(|id| *id != me && call.view.online(*id));
        let asked = others.map(|node| of_member(call, network.name.as_str(), node));
        leases.extend(futures_util::future::join_all(asked).await.into_iter().flatten());
        let fixed = fixed(call, &network.id());
        leases.retain(|l| !fixed.iter().any(|f| f.address == l.address));
        leases.extend(fixed);
        leases.extend(gateway(call, &network.config));
        leases.extend(logical::routers(call, network));
    }
    leases.sort_by(|a, b| (&a.hostname, &a.address).cmp(&(&b.hostname, &b.address)));
    leases
}

async fn dynamic(call: &Call, network: &basalt_model::NetworkName) -> Vec<Lease> {
    let given = call.api.ports.telemetry.leases(network).await;
    let location = call.api.tasks.events.location();
    let lease = |(mac, address, hostname): (Mac, IpAddr, String)| Lease {
        hostname,
        hwaddr: mac.to_string(),
        address: address.to_string(),
        kind: "dynamic".into(),
        location: location.clone(),
    };
    given.into_iter().map(lease).collect()
}

async fn of_member(call: &Call, name: &str, node: NodeId) -> Vec<Lease> {
    let asked = async {
        let path = format!("/1.0/networks/{name}/leases?project={}", call.project()?);
        let bytes = call.ask(node, &path).await?;
        let answer: Envelope<Vec<Lease>> =
            serde_json::from_slice(&bytes).map_err(|e| Error::Internal(e.to_string()))?;
        Ok::<_, Error>(answer.metadata.unwrap_or_default())
    };
    asked.await.unwrap_or_else(|error| {
        tracing::warn!(%node, %error, "cannot list the leases of a member");
        Vec::new()
    })
}

/// Returns the MAC addresses of the guests that the caller may see.
fn addresses_of_guests(call: &Call) -> BTreeSet<String> {
    let visible = call.view.instances.values().filter(|i| call.who.sees(&i.project));
    let of = |instance: &Instance| {
        let devices = call.view.parsed_devices(&instance.project, &instance.spec).into_iter();
        let given = devices.filter_map(|(_, device)| Some(device.nic()?.mac?.to_string()));
        let drawn = instance.spec.config.iter().filter(|(key, _)| key.ends_with(".hwaddr"));
        given.chain(drawn.map(|(_, mac)| mac.clone())).collect::<Vec<_>>()
    };
    visible.flat_map(of).collect()
}

/// Returns the static addresses that users set on interfaces.
fn fixed(call: &Call, network: &NetworkKey) -> Vec<Lease> {
    let visible = call.view.instances.values().filter(|i| call.who.sees(&i.project));
    let leases = visible.flat_map(|instance| {
        let devices = call.view.parsed_devices(&instance.project, &instance.spec);
        let location = render::location(&call.view, instance);
        devices.into_iter().filter_map(move |(name, device)| {
            let nic = device.nic()?;
            let used = call.view.network_on(&instance.project, nic)?;
            let address = nic.ipv4.filter(|_| used.goes_by(network))?;
            Some(Lease {
                hostname: instance.name.to_string(),
                hwaddr: instance.spec.mac(&name, nic.mac).map(|mac| mac.to_string()).unwrap_or_default(),
                address: address.to_string(),
                kind: "static".into(),
                location: location.clone(),
            })
        })
    });
    leases.collect()
}

fn gateway(call: &Call, config: &basalt_types::Map) -> Option<Lease> {
    let net: IpNet = config.get(keys::bridge::IPV4_ADDRESS.name())?.parse().ok()?;
    Some(Lease {
        hostname: format!("{}.gw", call.my_name()),
        hwaddr: String::new(),
        address: net.addr().to_string(),
        kind: "gateway".into(),
        location: String::new(),
    })
}
