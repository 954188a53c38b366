//! Computes the desired rows of the northbound database: a pure function of the replicated state.
//!
//! ```text
//!  view --read--> facts (one struct per network, all references resolved) --rows--> Rows (keys, columns)
//!
//!                        uplink                  names of network 7
//!                          |                     ----------------------------------------------
//!                 [ls-ext] localnet              basalt-net7-ls-ext-lsp-provider
//!                          |                     basalt-net7-ls-ext-lsp-router
//!  gateway chassis: lrp-ext  (SNAT, default routes)
//!                  [lr]                          basalt-net7-lr
//!                     lrp-int (RA)               basalt-net7-lr-lrp-int
//!                          |                     basalt-net7-ls-int-lsp-router
//!                 [ls-int] DHCP, DNS             basalt-net7-ls-int
//!                  |    |    |
//!                 NICs of instances              basalt-net7-instance-<id>-<device>
//! ```
//! `ls` is a logical switch, `lr` a logical router, and `lsp` and `lrp` are their ports. `ext` is the side of the
//! uplink, and `int` the side of the instances. RA means IPv6 router advertisements.
//!
//! **Invariants.** The same state gives the same rows on every member. The keys that identify rows are made of numbers
//! and ids, never of names that users can change. A network that cannot be expressed in OVN is left out and reported;
//! it does not block the other networks.

mod acl;
mod confinement;
mod desired;
pub mod facts;
// Network forwards and load balancers.
mod listeners;
mod network;
// The connection of a network to its uplink.
mod outside;
mod peers;
mod ports;
pub mod read;
// Address sets.
mod sets;

use uuid::Uuid;

pub use desired::DesiredRowsCache;
pub use facts::LogicalTopology;
pub use read::{gateways, read_logical_topology};

use crate::nb::Rows;

/// The desired rows for `facts`, tagged as belonging to the given cluster.
pub fn desired_rows(cluster_id: Uuid, facts: &LogicalTopology) -> Rows {
    let mut rows = Rows::new(cluster_id);
    for net in &facts.networks {
        network::add(&mut rows, net);
        outside::add(&mut rows, net);
        ports::add(&mut rows, net);
        listeners::add(&mut rows, net);
        peers::add(&mut rows, net);
        acl::add(&mut rows, facts, net);
        confinement::add(&mut rows, net);
    }
    rows
}
