//! Host networking other than OVN: managed bridges with their addresses, NAT, DHCP and DNS.
//!
//! ```text
//! BridgeSpec --ensure_bridge--> bridge link, addresses   (rtnetlink)
//!                               ports, tunnels, routes   (the same)
//!                               forwarding sysctls       (/proc/sys/net)
//!                               table inet basalt_NAME   (nft -f -, one transaction: NAT, forwards)
//!                               tables basalt_vx_NAME    (what may enter and leave the tunnel between the members)
//!                               dnsmasq                  (outlives the agent)
//! BridgeAcls --ensure_acls---->  tables basalt__acl_NAME   (access lists, under a lock of their own)
//! Relay      --ensure_relay--->  link bsx0, table inet basalt__relay (forwards to guests of other members)
//! PortRules  --ensure_port_rules--->  table bridge basalt_ports (what guests may send and receive)
//!                               table inet basalt__direct (the same without a bridge)
//! Policy     --Confiner------->  tables basalt__tenants    (what the guests of restricted projects may reach)
//!                               tables basalt__guard      (disconnect guests while basalt__tenants is missing)
//! Translation --ensure_translations--> table inet basalt__proxies (ports of this host that lead to guests)
//! state_dir/NAME/               marker, leases, static hosts, what was loaded last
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
//! The crate works in the network namespace of the calling process and keeps no connection open, except for
//! [`TableChanges`] and [`NewAddresses`]. It neither creates the veth pairs of containers (LXC does) nor remembers
//! which container should have one.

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
pub use dnsmasq::lease::Lease;
pub use dnsmasq::reserved::{AddressPool, Reservations};
pub use dnsmasq::resolvers::Resolvers;
pub use error::Error;
pub use host::{Assignment, Blockage, Confiner, Hairpin, Host, Relay, UnsavedTables};
pub use name::{DnsName, HwAddr, IfName, InvalidName};
pub use netlink::{Address, Counters, Link, Scope};
pub use netns::netns_addresses;
pub use new_addresses::NewAddresses;
pub use ports::{PortRules, SourceFilter};
pub use proxy_nat::Translation;
// A `Span` joins a bridge with the bridges of other hosts, through VXLAN.
pub use spec::{
    AclPolicy, AclRule, BridgeAcls, BridgeSpec, ExternalPort, Forward, NatOrder, NicAcl, Span, StaticLease, Verdict,
};
pub use table_changes::{ForeignChange, TableChanges};
pub use unbridged::Unbridged;
