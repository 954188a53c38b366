//! Removes the parts of the replicated state that may be out of date after that state was restored from a backup.

use basalt_model::access::{Access, IdentityId, Method};
use basalt_model::{ClusterState, Table};

/// Drops all instances and volumes from the state, so that `basalt recover` can recreate them from the current records
/// that the storage pools keep with the data. Adds no tombstones, which are the records that an object was deleted.
///
/// Agents would otherwise act on the old entries. They would repeat a restore or a refresh over newer data, or abort a
/// move that has ended and remove the only copy. Snapshots taken after the backup would have no names, because the old
/// state does not list them. An instance that has moved since the backup would seem lost, and a user who then deletes
/// it would destroy the intact instance on its new member.
pub(super) fn drop_instances_and_volumes(state: &mut ClusterState) {
    let old_state = std::mem::take(state);
    // Since the backup, users may have logged out, and single-use login links may have been used. A client that has not
    // redeemed its token yet has an identity that is named after the token. That identity is dropped with the token.
    let mut access = Access { logins: Default::default(), ..old_state.access };
    old_state.tokens.keys().for_each(|token| access.remove_identity(&IdentityId::new(Method::Tls, token)));
    // Every field is listed, so that whoever adds a table must decide here whether a restore keeps it. The fields
    // `removed_*_count` count the removals that tombstones record, and `last_*_number` hold the last number given out.
    *state = ClusterState {
        instances: Default::default(),
        instance_names: Table::default(),
        nic_addresses: Table::default(),
        nics_by_address: Table::default(),
        instance_copy_sources: Table::default(),
        standby_members: Table::default(),
        snapshots: Table::default(),
        volumes: Table::default(),
        volume_names: Table::default(),
        volume_moves: Table::default(),
        abandoned_volume_epochs: Table::default(),
        volume_snapshots: Table::default(),
        backups: Table::default(),
        backup_series: Table::default(),
        snapshot_groups: Table::default(),
        // Warnings whose cause remains are raised again.
        warnings: Table::default(),
        // Tokens are single-use, and may have been used since the backup.
        tokens: Table::default(),
        access,

        cluster_id: old_state.cluster_id,
        secrets: old_state.secrets,
        feature_level: old_state.feature_level,
        next_node_id: old_state.next_node_id,
        config: old_state.config,
        config_generation: old_state.config_generation,
        members: old_state.members,
        cluster_groups: old_state.cluster_groups,
        certificates: old_state.certificates,
        projects: old_state.projects,
        profiles: old_state.profiles,
        instance_tombstones: old_state.instance_tombstones,
        removed_instance_count: old_state.removed_instance_count,
        images: old_state.images,
        image_aliases: old_state.image_aliases,
        networks: old_state.networks,
        last_network_number: old_state.last_network_number,
        acls: old_state.acls,
        last_acl_number: old_state.last_acl_number,
        zones: old_state.zones,
        address_sets: old_state.address_sets,
        last_address_set_number: old_state.last_address_set_number,
        pools: old_state.pools,
        // Pools and networks that are configured for some members, but not created yet.
        pending_objects: old_state.pending_objects,
        failover: old_state.failover,
        leftover_root_disks: old_state.leftover_root_disks,
        snapshot_tombstones: old_state.snapshot_tombstones,
        removed_snapshot_count: old_state.removed_snapshot_count,
        volume_tombstones: old_state.volume_tombstones,
        removed_volume_count: old_state.removed_volume_count,
        lost_volumes: old_state.lost_volumes,
        backup_targets: old_state.backup_targets,
    };
}
