//! What a restored state must not know any more.

use basalt_model::{ClusterState, Table};

/// Drops all instances and volumes, and leaves no tombstones: their records in the pools bring them back as they are now.
///
/// Agents would act on the old entries. They would repeat a restore or a refresh over newer data, or abort a move that has
/// ended and remove the only copy. Later snapshots would stay nameless, and deleting an instance that seems lost would
/// remove it where it has moved to.
pub(super) fn outdated(state: &mut ClusterState) {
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
        volume_snapshots: Table::default(),
        backups: Table::default(),
        series: Table::default(),
        // Those whose cause remains are raised again.
        warnings: Table::default(),
        // They are good for one use, which may have come since.
        tokens: Table::default(),
        ..std::mem::take(state)
    };
}
