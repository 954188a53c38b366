//! An authoritative DNS server that transfers zones to their peers and refuses everyone else. The peers of a zone are
//! the secondary DNS servers in its configuration.
//!
//! ```text
//! replicated state --+--> ZoneSet --watch channel--> serve --+-- UDP  SOA
//! DHCP leases -------'    (all zones)                        '-- TCP  SOA, AXFR, IXFR (answered with the whole zone)
//! ```
//!
//! **Invariants.** A zone is sent only to its peers. A peer authenticates by source address, by TSIG key (RFC 8945), or
//! by both if both are configured. Anyone else gets REFUSED, whether the zone exists or not. A transfer (RFC 5936) uses
//! one `ZoneSet` from its first message to its last, whatever changes meanwhile.
//!
//! **Serials.** A zone's serial is the time in seconds at which this member last saw its content change, or the previous
//! serial plus one if that is later. See [`Serials`].
//!
//! **Failure.** A packet that is not a query is dropped, or refused if it has an id. Requests, connections, time and
//! memory are bounded; see [`serve()`].

mod answer;
pub mod serve;
mod wire;
mod zone_set;

#[cfg(test)]
mod tests;

pub use serve::serve;
pub use zone_set::{Serials, ZoneSet};
