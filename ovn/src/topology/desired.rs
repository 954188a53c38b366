//! Caches the desired rows of the northbound database, because most changes of the replicated state do not affect
//! networks.

use std::sync::Arc;

use basalt_model::{StateView, Version};
use uuid::Uuid;

use super::{LogicalTopology, desired_rows, read_logical_topology};
use crate::nb::Rows;
use crate::northbound::Release;

/// The desired rows; recomputed only if a change affects networks.
#[derive(Debug)]
pub struct DesiredRowsCache {
    /// The id of the cluster that owns the rows.
    cluster_id: Uuid,
    /// Whether a port may be bound to several chassis (hosts).
    allows_several_chassis: bool,
    cached: Option<Cached>,
}

#[derive(Debug)]
struct Cached {
    /// The latest version of the replicated state for which `rows` are known to be correct.
    version: Version,
    /// The part of the state from which the rows were computed: logical networks, their ACLs and address sets.
    facts: LogicalTopology,
    rows: Arc<Rows>,
}

impl DesiredRowsCache {
    /// Creates an empty cache for the rows of the cluster with this id.
    pub fn new(cluster_id: Uuid) -> Self {
        DesiredRowsCache { cluster_id, allows_several_chassis: true, cached: None }
    }

    /// Adapts the rows to the release of northd that reads them. An unknown release counts as recent.
    pub fn set_northd_release(&mut self, northd: Option<Release>) {
        let allows_several_chassis = northd.is_none_or(|release| release >= Release::FIRST_WITH_MULTI_CHASSIS);
        if allows_several_chassis != self.allows_several_chassis {
            self.allows_several_chassis = allows_several_chassis;
            self.cached = None;
        }
    }

    /// The rows, if the state has not changed since they were computed.
    pub fn cached_rows(&self, version: Version) -> Option<Arc<Rows>> {
        self.cached.as_ref().filter(|cached| cached.version == version).map(|cached| Arc::clone(&cached.rows))
    }

    /// The rows for `view`. With many ports, computing them takes some milliseconds.
    pub fn compute_rows(&mut self, view: &StateView) -> Arc<Rows> {
        if let Some(rows) = self.cached_rows(view.version) {
            return rows;
        }
        let mut facts = read_logical_topology(view);
        if !self.allows_several_chassis {
            facts.keep_first_chassis();
        }
        let reusable_entry = self.cached.take().filter(|cached| cached.facts == facts);
        let rows = reusable_entry.map_or_else(|| Arc::new(desired_rows(self.cluster_id, &facts)), |cached| cached.rows);
        self.cached = Some(Cached { version: view.version, facts, rows: Arc::clone(&rows) });
        rows
    }
}
