//! The route table, and the handlers that cannot use the generic adapters of [`crate::handler`]: those for streams,
//! for uploads, and for differences between the APIs of LXD and Incus.

mod audit;
mod auth;
mod backup;
mod backup_target;
mod certificate;
pub(crate) mod cluster;
mod doctor;
mod files;
// Past resource usage of instances, members and pools.
mod history;
pub(crate) mod image;
pub(crate) mod instance;
// The moves of instances that are in progress.
mod moves;
mod network;
pub(crate) mod oidc;
pub(crate) mod operation;
// Reads the index of an uploaded backup file without consuming the request's body.
mod peek;
mod pool;
mod profile;
mod project;
pub(crate) mod server;
// Streams the list of instances and its changes, and previews the placement of a new instance.
mod watch;

use crate::route::Route;

/// Returns the route table of `/` and `/1.0`.
pub(crate) fn all() -> Vec<Route> {
    let areas = [
        server::routes(),
        instance::routes(),
        moves::routes(),
        watch::routes(),
        history::routes(),
        operation::routes(),
        image::routes(),
        profile::routes(),
        project::routes(),
        certificate::routes(),
        auth::routes(),
        oidc::routes(),
        network::routes(),
        pool::routes(),
        cluster::routes(),
        backup_target::routes(),
        audit::routes(),
        doctor::routes(),
    ];
    areas.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::all;
    use crate::route::Verb;
    use crate::rules::Consistency;

    /// Checks the consistency rules directly, because a wrong rule has an effect only with concurrent requests or
    /// without a quorum. `Local` reads this member's state, and `Confirmed` a state that a quorum has confirmed.
    /// `Merged` runs the handler again after a concurrent change, and `Optimistic` does the same but starts from this
    /// member's state. `Serialized` changes run one at a time.
    #[test]
    fn concurrent_changes_are_merged_or_serialized() {
        let table = all();
        let of = |verb: Verb, path: &str| {
            let route = table.iter().find(|route| route.description.verb == verb && route.path == path);
            route.unwrap_or_else(|| panic!("there is no {verb:?} {path}")).rules.consistency
        };
        assert_eq!(of(Verb::Patch, "/1.0/profiles/{name}"), Consistency::Merged);
        assert_eq!(of(Verb::Put, "/1.0/profiles/{name}"), Consistency::Confirmed);
        assert_eq!(of(Verb::Put, "/1.0"), Consistency::Merged);
        assert_eq!(of(Verb::Get, "/1.0"), Consistency::Local);
        assert_eq!(of(Verb::Patch, "/1.0/instances/{name}"), Consistency::Optimistic);
        assert_eq!(of(Verb::Post, "/1.0/instances/{name}/exec"), Consistency::Local);
        assert_eq!(of(Verb::Post, "/1.0/cluster/members/{name}"), Consistency::Confirmed);
        for path in ["/1.0/cluster/members/{name}", "/1.0/images/aliases/{name}", "/1.0/certificates/{fingerprint}"] {
            assert!(matches!(of(Verb::Put, path), Consistency::Serialized(_)), "{path}");
            assert!(matches!(of(Verb::Patch, path), Consistency::Serialized(_)), "{path}");
        }
    }
}
