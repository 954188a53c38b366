//! Tests that a pass does no work while nothing has changed, and still notices changes to the rows.
#![allow(clippy::unwrap_used)]

use crate::reconcile::world;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use basalt_model::{ClusterState, StateView, Version};
use basalt_ovn::diff::Fault;
use basalt_ovn::fake::FakeNorthbound;
use basalt_ovn::nb::{Rows, Table};
use basalt_ovn::northbound::{Northbound, RowSource, Snapshot};
use basalt_ovn::ovsdb::op::{OpResult, Operation};
use basalt_ovn::ovsdb::value::Row;
use basalt_ovn::reconcile::Reconciler;
use basalt_ovn::topology::{self, DesiredRowsCache};
use basalt_ovn::{Error, marker};
use uuid::Uuid;

const OURS: Uuid = Uuid::from_u128(0xba5a17);

/// A database that counts how often its switches are read, which each comparison does once.
#[derive(Debug, Default)]
struct CountingNorthbound {
    db: FakeNorthbound,
    reads: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct CountedTables {
    tables: Arc<dyn RowSource>,
    reads: Arc<AtomicUsize>,
}

impl RowSource for CountedTables {
    fn for_each_row<'a>(&'a self, table: Table, visit: &mut dyn FnMut(Uuid, &'a Row)) {
        if table == Table::LogicalSwitch {
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
        self.tables.for_each_row(table, visit);
    }
}

#[async_trait]
impl Northbound for CountingNorthbound {
    fn snapshot(&self) -> Result<Snapshot, Error> {
        let snapshot = self.db.snapshot()?;
        let tables = Arc::new(CountedTables { tables: snapshot.tables, reads: Arc::clone(&self.reads) });
        Ok(Snapshot { tables, ..snapshot })
    }

    async fn transact(&self, from: &Snapshot, operations: Vec<Operation>) -> Result<Vec<OpResult>, Error> {
        self.db.transact(from, operations).await
    }

    async fn changed(&self, version: Option<u64>) {
        self.db.changed(version).await;
    }
}

impl CountingNorthbound {
    /// Runs a pass as the leader of term 3; returns its transactions and comparisons.
    async fn pass(&self, reconciler: &mut Reconciler, desired: &Arc<Rows>) -> (u64, usize) {
        let before = self.reads.load(Ordering::Relaxed);
        let pass = reconciler.run_pass(self, Arc::clone(desired), 3).await.unwrap();
        assert_eq!(pass.refused, []);
        (pass.transaction_count, self.reads.load(Ordering::Relaxed) - before)
    }
}

fn example() -> Arc<Rows> {
    Arc::new(topology::desired_rows(OURS, &world::example()))
}

#[tokio::test]
async fn nothing_is_compared_while_nothing_has_changed() {
    let db = CountingNorthbound::default();
    let mut reconciler = Reconciler::new(OURS);
    let desired = example();
    assert_eq!(db.pass(&mut reconciler, &desired).await.0, 1);
    assert_eq!(db.pass(&mut reconciler, &desired).await, (0, 1), "the written rows are read back");
    assert_eq!(db.pass(&mut reconciler, &desired).await, (0, 0));
    // Equal rows, computed again.
    assert_eq!(db.pass(&mut reconciler, &example()).await, (0, 0));
    let mut more = world::example();
    more.networks[0].ports.push(world::instance(7, 9));
    let more = Arc::new(topology::desired_rows(OURS, &more));
    assert_eq!(db.pass(&mut reconciler, &more).await, (1, 1));
}

#[tokio::test]
async fn external_changes_are_repaired_after_idle_passes() {
    let db = CountingNorthbound::default();
    let mut reconciler = Reconciler::new(OURS);
    let desired = example();
    for _ in 0..3 {
        db.pass(&mut reconciler, &desired).await;
    }
    let edit = |tables: &mut basalt_ovn::fake::Tables| {
        let port = tables.get_mut(&Table::LogicalSwitchPort).unwrap().values_mut().next().unwrap();
        port.insert("enabled".into(), false.into());
    };
    db.db.modify_externally(edit).unwrap();
    let pass = reconciler.run_pass(&db, desired.clone(), 3).await.unwrap();
    assert_eq!((pass.transaction_count, pass.repair_counts), (1, [(Fault::Altered, 1)].into()));
    assert_eq!(db.pass(&mut reconciler, &desired).await, (0, 1));
    assert_eq!(db.pass(&mut reconciler, &desired).await, (0, 0));
}

#[tokio::test]
async fn another_leader_is_noticed_without_network_changes() {
    let db = CountingNorthbound::default();
    let mut reconciler = Reconciler::new(OURS);
    let desired = example();
    for _ in 0..3 {
        db.pass(&mut reconciler, &desired).await;
    }
    let found = db.snapshot().unwrap();
    db.db.apply(&marker::claim_operations(OURS, 5, found.leader_marker(OURS))).unwrap();
    assert!(reconciler.run_pass(&db, desired.clone(), 3).await.is_err());
    // In a later term the same member has to claim the marker again.
    let mut later = Reconciler::new(OURS);
    later.run_pass(&db, desired.clone(), 5).await.unwrap();
    later.run_pass(&db, desired.clone(), 6).await.unwrap();
    assert_eq!(
        marker::status_for_term(OURS, 6, db.snapshot().unwrap().leader_marker(OURS)),
        marker::MarkerStatus::Ours
    );
}

#[test]
fn rows_are_recomputed_only_when_networks_change() {
    let mut desired = DesiredRowsCache::new(OURS);
    let mut state = ClusterState { cluster_id: OURS, ..ClusterState::default() };
    let view = |version, state: &ClusterState| StateView::new(Version(version), Arc::new(state.clone()));
    let first = desired.compute_rows(&view(1, &state));
    assert!(Arc::ptr_eq(&first, &desired.cached_rows(Version(1)).unwrap()));
    assert!(desired.cached_rows(Version(2)).is_none());
    state.feature_level += 1;
    assert!(Arc::ptr_eq(&first, &desired.compute_rows(&view(2, &state))));
    let name = basalt_model::NetworkName::new("inside").unwrap();
    let kind = basalt_model::network::NetworkKind::Ovn;
    let network = basalt_model::network::Network { ovn_number: 1, ..basalt_model::network::Network::new(name, kind) };
    state.networks.insert(network.id(), network);
    let more = desired.compute_rows(&view(3, &state));
    assert!(more.len() > first.len());
    assert_eq!(*more, topology::desired_rows(OURS, &topology::read_logical_topology(&state)));
}
