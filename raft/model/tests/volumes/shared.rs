//! Volumes in a shared pool.

use basalt_model::command::{FailoverCommand, InstanceCommand, MemberCommand, ProfileCommand, VolumeCommand};
use basalt_model::failover::DecisionRound;
use basalt_model::instance::{Intent, MovePlan};
use basalt_model::pool::PoolKind;
use basalt_model::volume::{Custody, CustomVolume};
use basalt_model::{Command, Epoch, NodeId, Timestamp, VolumeId, testing};

use super::world::{A, B, World, create, id, mount, pool, profile, run, shot, update, volume};

/// Pool `p` is shared, and has the volume `data` with a snapshot. `b` is on the second member.
fn shared() -> World {
    let mut world = World::new();
    world.0.pools.get_mut(&pool("p")).unwrap().kind = PoolKind::Ceph;
    world.made(volume(1, "data"));
    world.taken(1, 1);
    world.place("b", B);
    world
}

fn holder(world: &World) -> (NodeId, Epoch) {
    (world.volume(1).owner, world.volume(1).epoch)
}

fn custody(world: &World, id: impl Into<VolumeId> + Copy) -> [Custody; 2] {
    [A, B].map(|node| world.0.custody(node, &pool("p"), id.into()))
}

/// Begins to move `a` to a member, with its root volume in a pool.
fn relocate(world: &World, to: NodeId, pool: &str) -> Command {
    let found = world.get("a").clone();
    let mut plan = MovePlan {
        placement_target: found.placement_target,
        project: found.project,
        name: found.name,
        spec: found.spec,
    };
    plan.spec.devices.extend(testing::root_disk(pool));
    Command::Instance(InstanceCommand::Move {
        id: found.id,
        to: Some(to),
        plan: Box::new(plan),
        expected_generation: None,
    })
}

fn commit(world: &World, epoch: u64) -> Command {
    Command::Instance(InstanceCommand::CommitMove {
        id: world.get("a").id,
        target_epoch: Epoch(epoch),
        at: Timestamp(9),
    })
}

#[test]
fn a_volume_follows_the_instance_that_attaches_it() {
    let mut world = shared();
    world.ok(world.attach("b", Some(&mount("data"))));
    assert_eq!((holder(&world), custody(&world, id(1))), ((B, Epoch(2)), [Custody::None, Custody::Hold(Epoch(2))]));
    let refused = world.refused(world.attach("a", Some(&mount("data"))));
    assert!(refused.to_string().contains("is used on node2"), "{refused}");
    let hand = |epoch| Command::Volume(VolumeCommand::HandOver { id: id(1), epoch: Epoch(epoch), to: A });
    world.busy(hand(2), "is used by instance b");
    world.ok(world.attach("b", None));
    world.refused(profile(Some(&mount("data"))));
    world.refused(hand(1));
    world.ok(hand(2));
    assert_eq!(holder(&world), (A, Epoch(3)));
    let namesake = create(CustomVolume { owner: B, ..volume(2, "data") }, &[]);
    assert!(world.refused(namesake).to_string().contains("exists"));
}

#[test]
fn only_obsolete_data_may_be_destroyed() {
    let mut world = shared();
    let a = world.get("a").id;
    let none = Custody::None;
    let hold = |epoch| Custody::Hold(Epoch(epoch));
    assert_eq!(custody(&world, id(9)), [none; 2], "that of an unknown volume");
    world.ok(relocate(&world, B, "p"));
    assert_eq!(custody(&world, a), [hold(1), none]);
    world.ok(commit(&world, 2));
    assert_eq!(custody(&world, a), [none, hold(2)]);
    world.ok(relocate(&world, A, "q"));
    assert_eq!(custody(&world, a), [none, hold(2)]);
    world.ok(commit(&world, 3));
    assert_eq!(custody(&world, a), [Custody::Discard(Epoch(3)); 2]);
    world.ok(relocate(&world, B, "p"));
    assert_eq!(custody(&world, a), [none, Custody::Discard(Epoch(4))]);
    world.ok(commit(&world, 4));
    world.ok(run("a", Intent::Deleted));
    assert_eq!(custody(&world, a), [none, Custody::Delete]);
}

#[test]
fn a_failover_needs_no_copy_and_loses_nothing() {
    let mut world = shared();
    let a = world.get("a").id;
    world.ok(world.attach("a", Some(&mount("data"))));
    assert_eq!(
        (world.0.takeover_blocker(world.get("a")), world.0.takeover_candidates(world.get("a"))),
        (None, vec![B])
    );
    let refused = world.refused(Command::Member(MemberCommand::Remove { id: A, force: true }));
    assert!(refused.to_string().contains("cluster fence"), "{refused}");
    let take_over =
        Command::Failover(FailoverCommand::TakeOver { id: a, epoch: Epoch(1), to: B, round: DecisionRound::default() });
    world.busy(take_over.clone(), "may still run");
    world.ok(Command::Failover(FailoverCommand::SetLeaseGuard { id: a, epoch: Epoch(1), is_guarded: true }));
    world.ok(take_over);
    let target_epoch = Epoch(2);
    let snapshots = [].into();
    let at = Timestamp(9);
    world.ok(Command::Failover(FailoverCommand::Complete { id: a, target_epoch, kept_snapshots: snapshots, at }));
    assert_eq!(holder(&world), (B, target_epoch));
    assert_eq!(world.0.snapshots_of_volume(id(1)).map(|snapshot| snapshot.id).collect::<Vec<_>>(), [shot(1)]);
    assert!([a.into(), id(1)].into_iter().all(|id| !world.0.was_abandoned(id, Epoch(1))));
}

#[test]
fn the_volumes_of_a_removed_member_stay() {
    let mut world = shared();
    world.ok(run("a", Intent::Deleted));
    world.ok(Command::Member(MemberCommand::Remove { id: A, force: true }));
    assert_eq!(holder(&world), (B, Epoch(2)));
}

#[test]
fn a_group_with_a_local_volume_does_not_fail_over() {
    let mut world = shared();
    world.made(CustomVolume { pool: pool("q"), ..volume(2, "local") });
    world.ok(world.attach("a", Some(&[("type", "disk"), ("path", "/mnt"), ("pool", "q"), ("source", "local")])));
    assert!(world.0.takeover_blocker(world.get("a")).unwrap().contains("only some of its volumes"));
    assert_eq!(world.0.takeover_candidates(world.get("a")), []);
}

#[test]
fn a_file_system_only_grows_and_only_while_it_is_not_in_use() {
    let mut world = shared();
    let refusal = |world: &mut World, size| world.refused(update(1, &[("size", size)])).to_string();
    assert!(refusal(&mut world, "1GiB").contains("cannot shrink"), "it has the default size");
    world.ok(update(1, &[("size", "20GiB")]));
    assert!(refusal(&mut world, "15GiB").contains("cannot shrink"));
    world.ok(world.attach("a", Some(&mount("data"))));
    world.ok(run("a", Intent::Running));
    assert!(refusal(&mut world, "30GiB").contains("in use: stop a"));
    world.ok(update(1, &[("size", "20GiB"), ("user.note", "other keys can change")]));
}

#[test]
fn the_root_disk_of_a_container_only_grows() {
    let mut world = shared();
    let root = |size| {
        let mut devices = testing::root_disk("p");
        devices.values_mut().for_each(|disk| drop(disk.insert("size".into(), String::from(size))));
        devices
    };
    let in_profile = |size| {
        let mut command = profile(None);
        let Command::Profile(ProfileCommand::Update { devices, .. }) = &mut command else { unreachable!() };
        *devices = root(size);
        command
    };
    let own = |world: &World, size| {
        let id = world.get("a").id;
        let mut spec = Box::new(world.get("a").spec.clone());
        spec.devices = root(size);
        Command::Instance(InstanceCommand::UpdateSpec { id, expected_generation: None, spec })
    };
    let moved = |world: &World, to, pool, size| {
        let mut command = relocate(world, to, pool);
        let Command::Instance(InstanceCommand::Move { plan, .. }) = &mut command else { unreachable!() };
        plan.spec.devices.values_mut().for_each(|disk| drop(disk.insert("size".into(), String::from(size))));
        command
    };
    world.ok(in_profile("20GiB"));
    let moves = [A, B].map(|to| moved(&world, to, "p", "15GiB"));
    for smaller in [in_profile("15GiB"), own(&world, "15GiB")].into_iter().chain(moves) {
        assert!(world.refused(smaller).to_string().contains("cannot shrink"));
    }
    world.ok(own(&world, "30GiB"));
    // Its files are copied to a new volume.
    world.ok(moved(&world, A, "q", "15GiB"));
}
