//! Tests the reconciler with a real northbound database, while users change rows with `ovn-nbctl`, and checks the flows
//! that northd generates.
#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "starts its own servers and tools")]

pub(crate) mod bed;
use std::sync::Arc;
use std::time::Duration;

use basalt_ovn::diff::{Fault, diff};
use basalt_ovn::fake::{Availability, FakeNorthbound};
use basalt_ovn::nb::Rows;
use basalt_ovn::northbound::{LiveNorthbound, Northbound};
use basalt_ovn::ovsdb::op::Operation;
use basalt_ovn::ovsdb::value::Row;
use basalt_ovn::reconcile::{PassError, PassReport, Reconciler};
use basalt_ovn::{marker, topology};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use uuid::Uuid;

use crate::reconcile::world;
use bed::{Central, facts_of, lacks};

const OURS: Uuid = Uuid::from_u128(0xba5a17);

fn example() -> Arc<Rows> {
    Arc::new(topology::desired_rows(OURS, &world::example()))
}

fn connect(central: &Central) -> LiveNorthbound {
    LiveNorthbound::connect(vec![central.remote()], None).unwrap()
}

/// Waits until the database can be read.
async fn there(northbound: &dyn Northbound) {
    while northbound.snapshot().is_err() {
        tokio::time::timeout(Duration::from_secs(20), northbound.changed(None)).await.expect("a database");
    }
}

/// Runs passes until there is nothing to do; returns their combined result.
async fn settle(reconciler: &mut Reconciler, northbound: &dyn Northbound, desired: &Arc<Rows>) -> PassReport {
    let mut all = PassReport::default();
    for _ in 0..5 {
        let pass = reconciler.run_pass(northbound, desired.clone(), 3).await.unwrap();
        assert_eq!(pass.refused, []);
        if pass.transaction_count == 0 {
            return all;
        }
        all.transaction_count += pass.transaction_count;
        for (fault, count) in pass.repair_counts {
            *all.repair_counts.entry(fault).or_default() += count;
        }
    }
    let snapshot = northbound.snapshot().unwrap();
    panic!("the passes never converge: {all:?}\n{:#?}", diff(desired, &snapshot.actual_rows(OURS)));
}

/// Changes rows with `ovn-nbctl`, and waits until the change is visible.
async fn edit(central: &Central, live: &LiveNorthbound, command: &[&str]) {
    let before = live.snapshot().unwrap().version;
    central.nb(command);
    tokio::time::timeout(Duration::from_secs(5), live.changed(Some(before))).await.expect("the change is visible");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_to_our_rows_are_undone_and_foreign_rows_are_kept() {
    if lacks(&["ovsdb-server", "ovsdb-tool", "ovn-nbctl"]) {
        return;
    }
    let central = Central::start();
    central.nb(&["ls-add", "theirs", "--", "lsp-add", "theirs", "their-port", "--", "lr-add", "their-router"]);
    let live = connect(&central);
    there(&live).await;
    let mut reconciler = Reconciler::new(OURS);
    let desired = example();
    assert_eq!(settle(&mut reconciler, &live, &desired).await.transaction_count, 1);
    let made = facts_of(&live, OURS);

    // A foreign NAT rule on our router, which must stay.
    edit(&central, &live, &["lr-nat-add", "basalt-net7-lr", "dnat_and_snat", "192.0.2.77", "10.7.0.77"]).await;
    let lr = "basalt-net7-lr";
    let tag = format!("external_ids:basalt_owner={OURS}");
    let changes: &[(&[&str], &[Fault])] = &[
        (&["lsp-del", "basalt-net7-instance-2-eth0"], &[Fault::Missing]),
        (&["ls-del", "basalt-net7-ls-int"], &[Fault::Missing]),
        (&["lsp-set-addresses", "basalt-net7-instance-2-eth0", "unknown"], &[Fault::Altered]),
        (&["lsp-set-port-security", "basalt-net7-instance-2-eth0"], &[Fault::Altered]),
        (&["lsp-set-enabled", "basalt-net7-instance-2-eth0", "disabled"], &[Fault::Altered]),
        (&["lsp-set-dhcpv4-options", "basalt-net7-instance-2-eth0"], &[Fault::WrongReference]),
        (&["clear", "Logical_Switch_Port", "basalt-net7-instance-3-eth0", "external_ids"], &[Fault::Altered]),
        (&["clear", "Logical_Switch", "basalt-net7-ls-int", "external_ids"], &[Fault::Altered]),
        (&["clear", "Port_Group", "basalt_net7", "ports"], &[Fault::WrongReference]),
        (&["pg-del", "basalt_net7"], &[Fault::Missing]),
        (&["lr-route-del", lr, "0.0.0.0/0"], &[Fault::Missing]),
        (&["lr-nat-del", lr, "snat", "10.7.0.0/24"], &[Fault::Missing]),
        (&["lr-policy-del", lr, "500"], &[Fault::Missing]),
        (&["lrp-set-enabled", "basalt-net7-lr-lrp-int", "disabled"], &[Fault::Altered]),
        (&["ha-chassis-group-remove-chassis", "basalt-net7", "chassis1"], &[Fault::Missing]),
        (&["destroy", "Address_Set", "basalt_net7_routes_ip4"], &[Fault::Missing]),
        (&["--all", "destroy", "DNS"], &[Fault::Missing]),
        (&["--all", "destroy", "DHCP_Options"], &[Fault::Missing]),
        (&["create", "Address_Set", "name=leaked", &tag, "external_ids:basalt_key=net9/leaked"], &[Fault::Surplus]),
        (
            &[
                "lsp-add",
                "basalt-net7-ls-int",
                "leaked",
                "--",
                "set",
                "Logical_Switch_Port",
                "leaked",
                &tag,
                "external_ids:basalt_key=net7/port/gone",
            ],
            &[Fault::Surplus],
        ),
        (&["lr-del", lr], &[Fault::Missing]),
    ];
    for (command, faults) in changes {
        edit(&central, &live, command).await;
        let pass = settle(&mut reconciler, &live, &desired).await;
        assert_eq!(facts_of(&live, OURS), made, "{command:?}");
        assert!(faults.iter().all(|fault| pass.repair_counts.contains_key(fault)), "{command:?}: {pass:?}");
        if command[0] == "ls-del" {
            assert_eq!(pass.repair_counts[&Fault::Missing], 6, "the switch, its three ports, and the limits of one");
        }
    }
    let theirs = central.nb(&["show", "theirs"]) + &central.nb(&["lr-list"]);
    assert!(theirs.contains("their-port") && theirs.contains("their-router"), "{theirs}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_row_in_our_router_stays_as_long_as_the_router() {
    if lacks(&["ovsdb-server", "ovsdb-tool", "ovn-nbctl"]) {
        return;
    }
    let central = Central::start();
    let live = connect(&central);
    there(&live).await;
    let mut reconciler = Reconciler::new(OURS);
    let desired = example();
    settle(&mut reconciler, &live, &desired).await;
    edit(&central, &live, &["lr-nat-add", "basalt-net7-lr", "dnat_and_snat", "192.0.2.77", "10.7.0.77"]).await;
    edit(&central, &live, &["lr-route-del", "basalt-net7-lr", "0.0.0.0/0"]).await;
    assert!(settle(&mut reconciler, &live, &desired).await.transaction_count > 0);
    assert!(central.nb(&["lr-nat-list", "basalt-net7-lr"]).contains("192.0.2.77"));
    settle(&mut reconciler, &live, &Arc::new(Rows::new(OURS))).await;
    let left = central.nb(&["lr-list"]) + &central.nb(&["ls-list"]) + &central.nb(&["list", "NAT"]);
    assert!(!left.contains("basalt") && !left.contains("192.0.2.77"), "{left}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_transactions_of_an_old_leader_are_refused() {
    if lacks(&["ovsdb-server", "ovsdb-tool", "ovn-nbctl"]) {
        return;
    }
    let central = Central::start();
    let first = connect(&central);
    let second = connect(&central);
    there(&first).await;
    there(&second).await;
    let mut old = Reconciler::new(OURS);
    let mut new = Reconciler::new(OURS);
    old.run_pass(&first, example(), 3).await.unwrap();
    // A transaction that the old leader has already planned.
    let row = Row::from([("name".into(), "late".into())]);
    let late = vec![marker::guard_operation(OURS, 3), Operation::insert("Logical_Switch", row)];
    let from = first.snapshot().unwrap();
    assert_eq!(
        new.run_pass(&second, example(), 5).await.unwrap().transaction_count,
        0,
        "claimed, although there is nothing to change"
    );
    assert!(first.transact(&from, late).await.unwrap_err().is_conflict());
    assert!(!central.nb(&["ls-list"]).contains("late"));
    first.changed(Some(from.version)).await;
    let nothing = Arc::new(Rows::new(OURS));
    assert_eq!(old.run_pass(&first, nothing, 3).await, Err(PassError::Superseded { term: 5 }));
    assert!(central.nb(&["ls-list"]).contains("basalt-net7-ls-int"));
}

/// The fake and the real database accept the same transactions, and contain the same rows afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fake_behaves_like_the_real_database() {
    if lacks(&["ovsdb-server", "ovsdb-tool"]) {
        return;
    }
    let central = Central::start();
    let live = connect(&central);
    let fake = FakeNorthbound::new();
    there(&live).await;
    let mut real = Reconciler::new(OURS);
    let mut faked = Reconciler::new(OURS);
    let mut runner = TestRunner::deterministic();
    for _ in 0..40 {
        let facts = world::facts().new_tree(&mut runner).unwrap().current();
        let desired = Arc::new(topology::desired_rows(OURS, &facts));
        let done = settle(&mut real, &live, &desired).await;
        assert_eq!(done, settle(&mut faked, &fake, &desired).await);
        assert_eq!(facts_of(&live, OURS), facts_of(&fake, OURS));
    }
}

#[tokio::test]
async fn a_lost_reply_does_not_duplicate_rows() {
    let fake = FakeNorthbound::new();
    let mut reconciler = Reconciler::new(OURS);
    fake.set_availability(Availability::LosesReplies);
    let lost = reconciler.run_pass(&fake, example(), 3).await;
    assert!(matches!(lost, Err(PassError::Northbound(_))), "{lost:?}");
    let lost = reconciler.run_pass(&fake, example(), 3).await;
    assert!(
        matches!(lost, Err(PassError::Northbound(_))),
        "the marker exists, the reply about the rows is lost: {lost:?}"
    );
    fake.set_availability(Availability::Down);
    assert!(matches!(reconciler.run_pass(&fake, example(), 3).await, Err(PassError::Northbound(_))));
    fake.set_availability(Availability::Up);
    let before = fake.transaction_count();
    assert_eq!(reconciler.run_pass(&fake, example(), 3).await.unwrap(), PassReport::default());
    assert_eq!(fake.transaction_count(), before);
}

/// northd accepts the rows without warnings, and generates the intended flows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn northd_translates_the_rows() {
    if lacks(&["ovsdb-server", "ovsdb-tool", "ovn-nbctl", "ovn-northd", "ovn-sbctl"]) {
        return;
    }
    let mut central = Central::start();
    central.northd();
    let live = connect(&central);
    there(&live).await;
    settle(&mut Reconciler::new(OURS), &live, &example()).await;
    central.nb(&["--wait=sb", "--timeout=30", "sync"]);
    let flows = central.sb(&["lflow-list"]);
    for wanted in [
        "put_dhcp_opts(offerip = 10.7.0.2",
        "put_dhcpv6_opts(",
        "put_nd_ra_opts(",
        "ct_snat(192.0.2.10)",
        "inport == \"basalt-net7-lr-lrp-int\" && ip4.src == $basalt_net7_routes_ip4",
    ] {
        assert!(flows.contains(wanted), "{wanted}");
    }
    assert!(central.sb(&["list", "DNS"]).contains("c2.basalt"));
    let mut warnings = central.warnings();
    // This test has no chassis.
    warnings.retain(|line| !line.contains("Unknown chassis"));
    assert!(warnings.is_empty(), "{warnings:#?}");
}
