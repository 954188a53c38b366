//! Links and addresses of the current network namespace, through rtnetlink.
//!
//! Each request has its own socket, driven by the calling future: nothing runs in the background, and the namespace is
//! always that of the calling thread. A link that vanishes while it is listed or changed is not an error.

// Forwarding databases of VXLAN interfaces and bridges.
pub(crate) mod fdb;
// Routing by packet mark.
pub(crate) mod marked;
pub(crate) mod routes;
pub(crate) mod tunnels;
mod vlans;

use std::net::IpAddr;
use std::time::Duration;
use std::{fmt, io};

use futures_util::{Stream, TryStreamExt};
use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, AddressScope};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage};
use rtnetlink::{
    AddressMessageBuilder, Handle, LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVlan,
};
use tokio::time::{Instant, timeout};

use crate::{HwAddr, IfName};
pub(crate) use routes::{add_route, default_route_link, remove_route, routes};
pub(crate) use vlans::{bring_down, filters_vlans, set_vlans};

/// Time limit for a request. The kernel answers at once, unless something is badly wrong.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The scope of an address: where the address is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Everywhere.
    Global,
    /// One link.
    Link,
    /// This host.
    Host,
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Global => "global",
            Self::Link => "link",
            Self::Host => "local",
        })
    }
}

/// One address of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    pub ip: IpAddr,
    /// The subnet's prefix length.
    pub prefix_length: u8,
    pub scope: Scope,
}

/// Traffic since the link was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Counters {
    pub rx_bytes: u64,
    pub tx_bytes: u64,
    pub rx_packets: u64,
    pub tx_packets: u64,
    pub rx_errors: u64,
    pub tx_errors: u64,
    pub rx_dropped: u64,
    pub tx_dropped: u64,
}

/// A network interface, whether Basalt manages it or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// The name; it may be one that [`IfName`] does not allow.
    pub name: String,
    /// The interface index in this namespace.
    pub index: u32,
    /// `bridge`, `veth`, `tun`, ...; `None` for hardware and loopback.
    pub kind: Option<String>,
    /// Whether it is a loopback interface.
    pub is_loopback: bool,
    /// The hardware address.
    pub mac: Option<HwAddr>,
    /// The MTU, in bytes.
    pub mtu: u32,
    /// Whether it is administratively up.
    pub up: bool,
    /// Whether it has a carrier.
    pub has_carrier: bool,
    /// The index of the bridge or bond that it is a port of.
    pub master_index: Option<u32>,
    /// The index of a veth's other end, in that end's namespace.
    pub peer_index: Option<u32>,
    pub alias: Option<String>,
    pub addresses: Vec<Address>,
    pub counters: Counters,
}

impl Link {
    pub(crate) fn is_kind(&self, kind: &str) -> bool {
        self.kind.as_deref() == Some(kind)
    }
}

/// Changes to a link; `None` leaves a property as it is.
#[derive(Debug, Default)]
pub(crate) struct LinkChange {
    pub(crate) mac: Option<HwAddr>,
    pub(crate) mtu: Option<u32>,
    pub(crate) alias: Option<String>,
    /// The index of the bridge to attach the link to; 0 detaches it.
    pub(crate) master_index: Option<u32>,
    /// Whether to bring the link up. `false` leaves its state as it is.
    pub(crate) brings_up: bool,
}

/// All links with their addresses.
pub(crate) async fn links() -> io::Result<Vec<Link>> {
    let messages = dump(|handle| handle.link().dump().execute()).await?;
    let mut links: Vec<Link> = messages.into_iter().map(link_from).collect();
    for message in dump(|handle| handle.address().dump().execute()).await? {
        let link = links.iter_mut().find(|link| link.index == message.header.index);
        if let (Some(link), Some(address)) = (link, address_from(&message)) {
            link.addresses.push(address);
        }
    }
    Ok(links)
}

/// One link, if it exists.
pub(crate) async fn link(name: &IfName) -> io::Result<Option<Link>> {
    let lookup = with_socket(async |handle| {
        let request = handle.link().dump().match_name(name.as_str());
        std::pin::pin!(request.execute()).try_next().await
    });
    let mut link = match lookup.await {
        Ok(Some(message)) => link_from(message),
        Ok(None) => return Ok(None),
        Err(error) if is_no_device(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    let addresses = dump(|handle| handle.address().dump().match_ifindex(link.index).execute()).await?;
    link.addresses = addresses.iter().filter_map(address_from).collect();
    Ok(Some(link))
}

pub(crate) async fn create_bridge(name: &IfName, mac: HwAddr) -> io::Result<()> {
    with_socket(async |handle| {
        // Without an explicit address the bridge would use the lowest one of its ports.
        let message = LinkBridge::new(name.as_str()).address(mac.0.to_vec()).up().build();
        handle.link().add(message).execute().await
    })
    .await
}

/// Makes a bridge pass the packets between its ports through the firewall rules for routed packets (br_netfilter).
pub(crate) async fn enable_bridge_netfilter(name: &IfName) -> io::Result<()> {
    let message = LinkBridge::new(name.as_str()).nf_call_iptables(true).nf_call_ip6tables(true).build();
    with_socket(async |handle| handle.link().change(message).execute().await).await
}

/// Sets whether a bridge may send a frame back out of this port. Succeeds if the link does not exist.
pub(crate) async fn set_hairpin(port: u32, is_on: bool) -> io::Result<()> {
    let message = LinkBridgePort::new(port).hairpin(is_on).build();
    match with_socket(async |handle| handle.link().set_port(message).execute().await).await {
        Err(error) if is_no_device(&error) => Ok(()),
        result => result,
    }
}

/// Forgets the hardware address of a neighbour; succeeds if none is known.
pub(crate) async fn forget_neighbour(index: u32, address: IpAddr) -> io::Result<()> {
    match with_socket(async |handle| handle.neighbour().del_neigh(index, address).execute().await).await {
        Err(error) if error.raw_os_error() == Some(nix::libc::ENOENT) => Ok(()),
        result => result,
    }
}

pub(crate) async fn create_veth_pair(first_end: &IfName, second_end: &IfName) -> io::Result<()> {
    let message = LinkVeth::new(first_end.as_str(), second_end.as_str()).build();
    with_socket(async |handle| handle.link().add(message).execute().await).await
}

pub(crate) async fn create_vlan(name: &IfName, parent: u32, vlan: u16) -> io::Result<()> {
    let message = LinkVlan::new(name.as_str(), parent, vlan).build();
    with_socket(async |handle| handle.link().add(message).execute().await).await
}

pub(crate) async fn change(index: u32, change: LinkChange) -> io::Result<()> {
    with_socket(async |handle| {
        let mut message = LinkUnspec::new_with_ifindex(index);
        if let Some(mac) = change.mac {
            message = message.address(mac.0.to_vec());
        }
        if let Some(mtu) = change.mtu {
            message = message.mtu(mtu);
        }
        if let Some(alias) = change.alias {
            message = message.alias(alias);
        }
        if let Some(master) = change.master_index {
            message = message.controller(master);
        }
        if change.brings_up {
            message = message.up();
        }
        handle.link().change(LinkMessageBuilder::build(message)).execute().await
    })
    .await
}

/// Deletes a link; succeeds if it does not exist.
pub(crate) async fn delete(index: u32) -> io::Result<()> {
    match with_socket(async |handle| handle.link().del_ifindex(index).execute().await).await {
        Err(error) if is_no_device(&error) => Ok(()),
        result => result,
    }
}

/// Adds an address; succeeds if the link already has it.
pub(crate) async fn add_address(index: u32, net: IpNet) -> io::Result<()> {
    let mut message = AddressMessageBuilder::<IpAddr>::new().ifindex(index).address(net.addr(), net.prefix_len());
    if net.addr().is_ipv6() {
        // Basalt assigns each address only once, so duplicate address detection would only cause a delay.
        message = message.flags(AddressFlags::NoDad);
    }
    let request = with_socket(async |handle| handle.address().add(message.build()).execute().await);
    match request.await {
        Err(error) if error.raw_os_error() == Some(nix::libc::EEXIST) => Ok(()),
        result => result,
    }
}

/// Removes an address; succeeds if the link does not have it.
pub(crate) async fn remove_address(index: u32, address: Address) -> io::Result<()> {
    match with_socket(async |handle| handle.address().del_ip(index, address.ip, address.prefix_length).execute().await)
        .await
    {
        Err(error) if error.raw_os_error() == Some(nix::libc::EADDRNOTAVAIL) => Ok(()),
        result => result,
    }
}

/// Collects a netlink dump. The kernel sends a long dump in parts, and reports an interruption if the data changes
/// between two parts, as it does whenever a guest starts or stops. The dump is then requested again.
async fn dump<T, S>(request: impl Fn(Handle) -> S) -> io::Result<Vec<T>>
where
    S: Stream<Item = Result<T, rtnetlink::Error>>,
{
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    loop {
        match with_socket(|handle| request(handle).try_collect()).await {
            Err(error) if error.kind() == io::ErrorKind::Interrupted && Instant::now() < deadline => {}
            result => return result,
        }
    }
}

/// Opens a socket in the current namespace and drives it while `request` uses it.
async fn with_socket<T, F>(request: impl FnOnce(Handle) -> F) -> io::Result<T>
where
    F: Future<Output = Result<T, rtnetlink::Error>>,
{
    let (connection, handle, _events) = rtnetlink::new_connection()?;
    let exchange = async {
        // The connection only ends by itself when its socket breaks.
        tokio::select! {
            answer = request(handle) => answer.map_err(to_io),
            connection_result = connection => match connection_result {
                Ok(()) => Err(io::Error::other("the netlink socket was closed")),
                Err(error) => Err(io::Error::other(error)),
            },
        }
    };
    let timeout_error = || io::Error::new(io::ErrorKind::TimedOut, "the kernel did not respond");
    timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(timeout_error()))
}

fn to_io(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        rtnetlink::Error::IncompleteDump => io::Error::new(io::ErrorKind::Interrupted, error),
        other_error => io::Error::other(other_error),
    }
}

fn is_no_device(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::ENODEV)
}

fn link_from(message: LinkMessage) -> Link {
    let flags = message.header.flags;
    let mut link = Link {
        name: String::new(),
        index: message.header.index,
        kind: None,
        is_loopback: message.header.link_layer_type == LinkLayerType::Loopback,
        mac: None,
        mtu: 0,
        up: flags.contains(LinkFlags::Up),
        has_carrier: flags.contains(LinkFlags::LowerUp),
        master_index: None,
        peer_index: None,
        alias: None,
        addresses: Vec::new(),
        counters: Counters::default(),
    };
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::IfAlias(alias) => link.alias = Some(alias),
            LinkAttribute::Controller(index) => link.master_index = Some(index),
            LinkAttribute::Link(index) => link.peer_index = Some(index),
            LinkAttribute::Address(bytes) => {
                link.mac = <[u8; 6]>::try_from(bytes).ok().map(HwAddr);
            }
            LinkAttribute::LinkInfo(infos) => {
                link.kind = infos.iter().find_map(|info| match info {
                    LinkInfo::Kind(kind) => Some(kind.to_string()),
                    _ => None,
                });
            }
            LinkAttribute::Stats64(stats) => {
                link.counters = Counters {
                    rx_bytes: stats.rx_bytes,
                    tx_bytes: stats.tx_bytes,
                    rx_packets: stats.rx_packets,
                    tx_packets: stats.tx_packets,
                    rx_errors: stats.rx_errors,
                    tx_errors: stats.tx_errors,
                    rx_dropped: stats.rx_dropped,
                    tx_dropped: stats.tx_dropped,
                };
            }
            _ => {}
        }
    }
    link
}

fn address_from(message: &AddressMessage) -> Option<Address> {
    // Prefer the attribute `Local`, because on a point-to-point link the attribute `Address` holds the peer's address.
    let local_address = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some(*ip),
        _ => None,
    });
    let plain_address = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(ip) => Some(*ip),
        _ => None,
    });
    let scope = match message.header.scope {
        AddressScope::Link => Scope::Link,
        AddressScope::Host => Scope::Host,
        _ => Scope::Global,
    };
    Some(Address { ip: local_address.or(plain_address)?, prefix_length: message.header.prefix_len, scope })
}
