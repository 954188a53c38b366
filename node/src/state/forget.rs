//! Removes the parts of a restored state that may be out of date.

use basalt_model::access::{Access, IdentityId, Method};
use basalt_model::{ClusterState, Table};

/// Drops all instances and volumes, and leaves no tombstones: their records in the pools bring them back as they are now.
///
/// Agents would act on the old entries. They would repeat a restore or a refresh over newer data, or abort a move that has
/// ended and remove the only copy. Later snapshots would stay nameless, and deleting an instance that seems lost would
/// remove it where it has moved to.
pub(super) fn outdated(state: &mut ClusterState) {
    let old = std::mem::take(state);
    // Logins may have ended since, and login links may have been used. Pending certificates are dropped with their
    // tokens.
    let mut access = Access { logins: Default::default(), ..old.access };
    old.tokens.keys().for_each(|token| access.remove_identity(&IdentityId::new(Method::Tls, token)));
    // Every field is listed, so that whoever adds a table must decide here whether a restore keeps it.
    *state = ClusterState {
        instances: Default::default(),
        instance_names: Table::default(),
        addresses: Table::default(),
        address_holders: Table::default(),
        copies: Table::default(),
        standbys: Table::default(),
        snapshots: Table::default(),
        volumes: Table::default(),
        volume_names: Table::default(),
        volume_moves: Table::default(),
        abandoned_volumes: Table::default(),
        volume_snapshots: Table::default(),
        backups: Table::default(),
        series: Table::default(),
        snapshot_groups: Table::default(),
        // Warnings whose cause remains are raised again.
        warnings: Table::default(),
        // Tokens are single-use, and may have been used since the backup.
        tokens: Table::default(),
        access,

        cluster_id: old.cluster_id,
        secrets: old.secrets,
        feature_level: old.feature_level,
        next_node: old.next_node,
        config: old.config,
        config_generation: old.config_generation,
        members: old.members,
        groups: old.groups,
        certificates: old.certificates,
        projects: old.projects,
        profiles: old.profiles,
        tombstones: old.tombstones,
        instances_removed: old.instances_removed,
        images: old.images,
        aliases: old.aliases,
        networks: old.networks,
        networks_numbered: old.networks_numbered,
        acls: old.acls,
        acls_numbered: old.acls_numbered,
        zones: old.zones,
        address_sets: old.address_sets,
        address_sets_numbered: old.address_sets_numbered,
        pools: old.pools,
        pending_objects: old.pending_objects,
        failover: old.failover,
        leftovers: old.leftovers,
        snapshot_tombstones: old.snapshot_tombstones,
        snapshots_removed: old.snapshots_removed,
        volume_tombstones: old.volume_tombstones,
        volumes_removed: old.volumes_removed,
        lost_volumes: old.lost_volumes,
        backup_targets: old.backup_targets,
    };
}
