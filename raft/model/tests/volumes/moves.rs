//! Volumes that move to another member with their instance.

use basalt_model::command::{InstanceCommand, MemberCommand, VolumeCommand};
use basalt_model::instance::{Instance, Kind, MovePlan};
use basalt_model::target::PlacementTarget;
use basalt_model::testing::{self, map};
use basalt_model::volume::{Content, CustomVolume, Report, Work};
use basalt_model::{Command, Epoch, NodeId, Rejected, Timestamp};

use crate::volumes::world::{
    A, B, World, begin, create, delete, forget, id, mount, profile, rename, report, shot, snapshot, update, volume,
};

impl World {
    /// The instance `a` has the volume `data`, which has a snapshot.
    fn attached() -> Self {
        let mut world = World::new();
        world.made(volume(1, "data"));
        world.taken(1, 1);
        world.ok(world.attach("a", Some(&mount("data"))));
        world
    }

    fn away(&self, called: &str, to: Option<NodeId>) -> Command {
        let Instance { id, project, name, spec, .. } = self.get(called).clone();
        let plan = Box::new(MovePlan { placement_target: PlacementTarget::Any, project, name, spec });
        Command::Instance(InstanceCommand::Move { id, to, plan, expected_generation: None })
    }

    fn commit(&mut self, name: &str) {
        let id = self.get(name).id;
        let target_epoch = self.get(name).placement.current_move().unwrap().target_epoch;
        self.ok(Command::Instance(InstanceCommand::CommitMove { id, target_epoch, at: Timestamp(9) }));
    }

    fn abort(&mut self, name: &str) {
        let id = self.get(name).id;
        let target_epoch = self.get(name).placement.current_move().unwrap().target_epoch;
        self.ok(Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason: "no space".into() }));
    }

    fn owner(&self, number: u128) -> (NodeId, Epoch) {
        (self.volume(number).owner, self.volume(number).epoch)
    }
}

#[test]
fn an_instance_and_its_volumes_get_their_owner_at_once() {
    let mut world = World::attached();
    world.made(volume(2, "other"));
    world.ok(world.away("a", Some(B)));
    assert_eq!(world.owner(1), (A, Epoch(1)));
    assert!(world.0.is_volume_on_or_moving_to(A, id(1)) && world.0.is_volume_on_or_moving_to(B, id(1)));
    world.commit("a");
    assert_eq!((world.owner(1), world.owner(2)), ((B, Epoch(2)), (A, Epoch(1))));
    assert_eq!(world.get("a").placement.owner(), Some((B, Epoch(2))));
    assert!(!world.0.is_volume_on_or_moving_to(A, id(1)) && world.0.volume_moves.is_empty());
    assert!(world.0.snapshots_of_volume(id(1)).all(|snapshot| snapshot.is_ready()));
    assert!(
        matches!(world.refused(report(1, Report::SnapshotRemoved(shot(1)))), Rejected::Stale(_)),
        "the source is late"
    );
    world.made(volume(3, "data"));
}

#[test]
fn no_epoch_is_given_twice_to_a_volume() {
    let mut world = World::attached();
    world.ok(world.away("a", Some(B)));
    world.abort("a");
    assert_eq!(world.owner(1), (A, Epoch(1)));
    assert!(!world.0.is_volume_on_or_moving_to(B, id(1)) && world.0.may_remove_volume_data(id(1), Epoch(2)));
    assert!(!world.0.may_remove_volume_data(id(1), Epoch(3)));
    // What the first attempt has left must not pass for a copy of the second one, with another instance.
    world.ok(world.attach("a", None));
    world.place("b", A);
    world.ok(world.attach("b", Some(&mount("data"))));
    world.ok(world.away("b", Some(B)));
    world.commit("b");
    assert_eq!(world.owner(1), (B, Epoch(3)));
}

#[test]
fn a_volume_stays_as_it_is_during_the_move() {
    let mut world = World::attached();
    world.place("b", A);
    world.ok(world.away("a", Some(B)));
    let take = Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(1, 2))));
    let mut new = testing::instance("c");
    new.spec.devices.insert("data".into(), map(&mount("data")));
    let changes = [
        update(1, &[("size", "1GiB")]),
        rename(1, "other"),
        begin(1, Work::Restore(shot(1)), &[]),
        take.clone(),
        forget(1, 1),
        world.attach("b", Some(&mount("data"))),
        Command::Instance(InstanceCommand::Create(Box::new(new))),
        profile(Some(&[("type", "disk"), ("path", "/srv"), ("pool", "p"), ("source", "data")])),
    ];
    for command in changes {
        world.busy(command, "is being moved");
    }
    world.busy(delete(1), "in use");
    let namesake = create(CustomVolume { owner: B, ..volume(2, "data") }, &[]);
    assert!(world.refused(namesake.clone()).to_string().contains("exists"));
    world.abort("a");
    world.ok(take);
    world.ok(namesake);
}

#[test]
fn what_cannot_come_along_is_named() {
    let mut world = World::attached();
    world.place("b", A);
    world.ok(world.attach("b", Some(&mount("data"))));
    for to in [Some(B), None] {
        let why = world.refused(world.away("a", to));
        assert!(matches!(why, Rejected::Invalid { .. }), "an evacuation would wait for it");
        assert!(why.to_string().contains("storage volume data is also used by instance b"), "{why}");
    }
    world.ok(world.attach("b", None));
    world.made(CustomVolume { owner: B, ..volume(2, "data") });
    let taken = "node2 has another storage volume data in pool p";
    assert!(world.refused(world.away("a", Some(B))).to_string().contains(taken));
    world.ok(world.away("a", None));
    let assign = InstanceCommand::AssignMove { id: world.get("a").id, target_epoch: Epoch(2), node: B };
    assert!(world.refused(Command::Instance(assign)).to_string().contains(taken));
    world.abort("a");
    world.ok(delete(2));
    world.ok(Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(1, 2)))));
    world.busy(world.away("a", Some(B)), "a snapshot of storage volume data is being taken");
}

#[test]
fn a_move_to_another_pool_leaves_the_volumes_alone() {
    let mut world = World::attached();
    world.place("b", A);
    world.ok(world.attach("b", Some(&mount("data"))));
    let Instance { id, project, name, mut spec, .. } = world.get("a").clone();
    spec.devices.extend(testing::root_disk("q"));
    let plan = Box::new(MovePlan { placement_target: PlacementTarget::Any, project, name, spec });
    world.ok(Command::Instance(InstanceCommand::Move { id, to: Some(A), plan, expected_generation: None }));
    assert!(world.0.volumes_moving_with(id).is_empty());
    world.commit("a");
    assert_eq!(world.owner(1), (A, Epoch(1)));
}

#[test]
fn a_running_vm_keeps_its_disks_and_no_files() {
    let mut world = World::attached();
    world.made(CustomVolume { content: Content::Block, ..volume(2, "disk") });
    let stops = |instance: &Instance, spec| world.0.volume_live_migration_blocker(instance, &instance.project, &spec);
    let mut vm = world.get("a").clone();
    assert_eq!(stops(&vm, vm.spec.clone()), None, "a container starts again");
    vm.spec.kind = Kind::VirtualMachine;
    assert!(stops(&vm, vm.spec.clone()).unwrap().contains("storage volume data holds files"));
    let disk = |source| map(&[("type", "disk"), ("pool", "p"), ("source", source)]);
    vm.spec.devices.insert("data".into(), disk("disk"));
    assert_eq!(stops(&vm, vm.spec.clone()), None);
    let mut planned = vm.spec.clone();
    planned.devices.insert("data".into(), disk("other"));
    assert!(stops(&vm, planned).unwrap().contains("would not keep storage volume disk"));
}

#[test]
fn the_removal_of_a_member_ends_the_move() {
    for (removed, stays) in [(B, true), (A, false)] {
        let mut world = World::attached();
        world.ok(world.away("a", Some(B)));
        world.ok(Command::Member(MemberCommand::Remove { id: removed, force: true }));
        assert!(world.0.instance_moving_volume(id(1)).is_none());
        // Otherwise what has come may be the last copy.
        assert_eq!(
            (world.0.volumes.contains_key(&id(1)), world.0.may_remove_volume_data(id(1), Epoch(2))),
            (stays, stays)
        );
    }
}
