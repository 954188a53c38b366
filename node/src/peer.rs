//! Node-to-node traffic other than Raft: forwarded requests, heartbeats, image files, volumes, live states, and the
//! join handshake.
//!
//! Everything except `POST /internal/join` is served on the cluster port only, where mutual TLS proves that the caller
//! is a member. Joining is served on the public port, where a one-time token authorizes the caller.

pub mod backup_targets;
pub mod client;
// Estimates of the bytes that a move would send, and of the smallest size of a root disk.
pub mod estimates;
pub mod heartbeat;
// The history of an instance's resource usage.
pub mod history;
pub mod images;
pub mod join;
// The live states of guests: resource usage and addresses.
pub mod live;
pub mod standbys;
// Connections for volume transfers.
pub mod streams;
// The monthly network traffic of projects.
pub mod traffic;
// The progress of volume transfers.
pub mod transfers;
// Upgrades HTTP requests to bidirectional byte streams.
mod upgrade;
pub mod vms;
pub mod volumes;

use std::fmt::Display;

// Routes of the cluster port, in addition to those of Raft and the API. Members of the previous release call them too.

/// Gives access to a backup target that is a directory on one member.
const BACKUP_TARGET: &str = "/internal/vaults/{target}";
const HEARTBEAT: &str = "/internal/heartbeat";
const HISTORY: &str = "/internal/history/{id}";
const IMAGE_FILE: &str = "/internal/images/{fingerprint}/{part}";
/// The live states, such as resource usage, of a member's guests.
const LIVE_STATES_PATH: &str = "/internal/live";
/// The number of precopy rounds of each volume that a member sends.
const ROUNDS: &str = "/internal/rounds";
/// The ages of the standby copies that a member keeps.
const STANDBY_AGES: &str = "/internal/standbys";
/// Takes the snapshots of an instance group for the next update of its standby copies.
const STANDBY_SNAPSHOTS: &str = "/internal/standbys/states";
/// Opens a connection for a volume transfer.
const STREAMS: &str = "/internal/streams";
/// The network traffic of a member's guests in one month, by project.
const TRAFFIC: &str = "/internal/traffic/{month}";
/// The progress of volume transfers.
const TRANSFERS: &str = "/internal/transfers";
/// Describes a running VM to the target of its live migration. `{epoch}` is the target epoch of the move.
const VM_DESCRIPTION: &str = "/internal/machines/{id}/{epoch}";
/// Returns the record of the virtual hardware that a VM keeps across restarts, for the target of its move.
const VM_HARDWARE: &str = "/internal/machines/{id}/{epoch}/hardware";
/// Opens one connection of a live migration; `{line}` names what it carries, such as the memory or a disk.
const VM_MIGRATION_CONNECTION: &str = "/internal/machines/{id}/{epoch}/{line}";
/// Asks the target of a move about its standby copy of a volume.
const VOLUME_STANDBY_COPY: &str = "/internal/volumes/{id}/copy/{pool}";
/// The bytes that a move of a volume to the member `{to}` would send.
const VOLUME_ESTIMATE: &str = "/internal/volumes/{id}/estimate/{to}/{pool}";
/// The smallest size that a root disk can have.
const VOLUME_MINIMUM_SIZE: &str = "/internal/volumes/{id}/least-size";
const VOLUME_USAGE: &str = "/internal/volumes/{id}/usage";
/// Route of the public port.
const JOIN: &str = "/internal/join";

/// Returns the path of `route`, with its parameters replaced by `values` in order.
fn path_of(route: &str, values: &[&dyn Display]) -> String {
    let mut values = values.iter();
    let substitute_segment = |segment: &str| {
        if segment.starts_with('{') {
            values.next().expect("each parameter of the route has a value").to_string()
        } else {
            segment.to_owned()
        }
    };
    route.split('/').map(substitute_segment).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_replace_the_parameters_of_a_route_in_order() {
        assert_eq!(path_of(VOLUME_ESTIMATE, &[&"v1", &2, &"tank"]), "/internal/volumes/v1/estimate/2/tank");
    }
}
