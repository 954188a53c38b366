//! Host networking other than OVN: managed bridges with their addresses, NAT, DHCP and DNS.
//!
//! ```text
//! BridgeSpec --ensure_bridge--> bridge link, addresses   (rtnetlink)
//!                               ports, tunnels, routes   (rtnetlink)
//!                               forwarding sysctls       (/proc/sys/net)
//!                               table inet basalt_NAME   (nft -f -, one transaction: NAT, forwards)
//!                               tables basalt_vx_NAME    (what may enter and leave the tunnel between the members)
//!                               dnsmasq                  (outlives the agent)
//! BridgeAcls --ensure_acls---->  tables basalt__acl_NAME   (access lists, under a lock of their own)
//! Relay      --ensure_relay--->  link bsx0, table inet basalt__relay (network forwards to guests of other members)
//! PortRules  --ensure_port_rules--->  table bridge basalt_ports (what guests may send and receive)
//!                               table inet basalt__direct (the same rules for guest interfaces without a bridge)
//! Policy     --Confiner------->  tables basalt__tenants    (what the guests of restricted projects may reach)
//!                               tables basalt__guard      (disconnect guests while basalt__tenants is missing)
//! Translation --ensure_translations--> table inet basalt__proxies (NAT from TCP and UDP ports of the host to guests)
//! state_dir/NAME/               marks the bridge as managed; DHCP leases, static hosts, the last loaded configuration
//! ```
//!
//! Invariants: everything is reconciled from the actual state of the host, so `ensure_*` and `remove_*` are idempotent
//! and repair whatever a crash left behind. A host that is already in the desired state is not modified. A bridge is
//! managed by this agent if its interface alias names the agent's state directory, or if it has a subdirectory there;
//! any other interface is refused. The subdirectory is created first and removed last.
//!
//! On failure the error names the bridge and the step, and the next attempt does the rest. Names that reach a command
//! line or a file are validated newtypes.
//!
//! The crate works in the network namespace of the calling process. It keeps no socket open, except in [`TableChanges`]
//! and [`NewAddresses`], which subscribe to changes of nftables and of the host's addresses. It neither creates the
//! veth pairs of containers (LXC does) nor remembers which container should have a veth pair.

pub mod confinement;
pub mod dns;
mod dnsmasq;
mod error;
mod firewall;
// Detects other programs' firewalls that block guests.
mod foreign;
mod forward;
mod host;
mod name;
mod netlink;
mod netns;
mod new_addresses;
mod packet;
// Rate limits, source filters and isolation of guest interfaces on bridges.
mod ports;
// Recognises the processes that outlive the agent.
mod process;
mod proxy_nat;
mod rates;
mod spec;
// The state directory of one bridge.
mod state;
mod sysctl;
// nftables tables.
mod table;
mod table_changes;
// Filters and rate limits for guest interfaces without a bridge.
mod unbridged;

// A DHCP lease.
pub use dnsmasq::lease::DhcpLease;
// IPv4 addresses that are reserved for the guests of restricted projects.
pub use dnsmasq::reserved::{AddressPool, Reservations};
// The name servers for the guests of restricted projects.
pub use dnsmasq::resolvers::Resolvers;
pub use error::Error;
// - `Assignment`: the addresses that the cluster has assigned to a guest interface.
// - `Blockage`: the reasons why the guests of a bridge cannot use it.
// - `Hairpin`: a bridge port that needs hairpin mode, so that its guest can reach itself through a forward or a proxy.
// - `UnsavedTables`: nftables set elements that the `Confiner` has yet to save to disk.
pub use host::{Assignment, Blockage, Confiner, Hairpin, Host, Relay, UnsavedTables};
pub use name::{DnsName, HwAddr, IfName, InvalidName};
pub use netlink::{Address, Counters, Link, Scope};
pub use netns::links_in_netns;
pub use new_addresses::NewAddresses;
pub use ports::{PortRules, SourceFilter};
pub use proxy_nat::Translation;
// A `Span` joins a bridge with the bridges of other hosts, through VXLAN.
pub use spec::{
    AclPolicy, AclRule, BridgeAcls, BridgeSpec, ExternalPort, Forward, NatOrder, NicAcl, Span, StaticLease, Verdict,
};
// A `ForeignChange` is a change that another program has made, or may have made, to this crate's nftables tables.
pub use table_changes::{ForeignChange, TableChanges};
// The kind of a guest interface that has no bridge.
pub use unbridged::Unbridged;
