//! Moves and evacuations.

use basalt_model::command::{EvacuationStep, InstanceCommand, MemberCommand};
use basalt_model::evacuation::{self, Evacuation, Mode, ORIGIN_KEY, Order, Task};
use basalt_model::instance::{Intent, LiveStage, MovePlan, Origin, Phase, Placement, StopMode};
use basalt_model::level::LEVEL_9;
use basalt_model::member::{Duty, Health};
use basalt_model::target::PlacementTarget;
use basalt_model::{
    Command, Epoch, Generation, InstanceName, NodeId, PoolName, Rejected, Timestamp, VolumeId, testing,
};

use crate::records::world::{A, B, World, abort, create, id, landed, run, take, taken};

#[test]
fn a_move_has_one_commit_and_its_aborts_leave_all_as_it_was() {
    let mut world = World::new();
    world.snapshot(1);
    let away = world.relocate(B, world.plan());
    world.ok(away.clone());
    assert_eq!(world.get("a").placement.owner(), Some((A, Epoch(1))), "until the commit");
    for command in [run(Intent::Running), run(Intent::Deleted), take(2), away.clone()] {
        world.busy(command, "being moved");
    }
    world.ok(abort(2));
    assert_eq!(world.get("a").placement, Placement::On { node: A, epoch: Epoch(1) });
    assert_eq!(world.get("a").pending.move_failure, Some("no space".into()));
    // The word of the first try comes too late, whatever it says.
    world.ok(away);
    assert!(matches!(world.refused(landed(2)), Rejected::Stale(_)));
    assert!(matches!(world.refused(abort(2)), Rejected::Stale(_)));
    world.ok(landed(3));
    world.ok(landed(3));
    assert!(matches!(world.refused(abort(3)), Rejected::Stale(_)));
    let moved = world.get("a");
    assert_eq!(
        (moved.placement.owner(), moved.has_root_volume(), moved.is_settled()),
        (Some((B, Epoch(3))), true, true)
    );
    assert_eq!(world.0.snapshots_of_instance(id("a")).count(), 1);
    // Further reports from the source are stale.
    assert!(matches!(world.refused(taken(1)), Rejected::Stale(_)));
    world.ok(run(Intent::Running));
    let again = world.relocate(A, world.plan());
    world.busy(again, "must be stopped");
}

#[test]
fn a_move_whose_plan_no_longer_holds_is_aborted_at_its_commit() {
    let mut world = World::new();
    let mut plan = world.plan();
    plan.name = InstanceName::new("z").unwrap();
    world.ok(world.relocate(B, plan));
    world.create("z", Origin::Empty);
    world.ok(landed(2));
    assert_eq!(world.get("a").placement.owner(), Some((A, Epoch(1))));
    assert!(world.get("a").pending.move_failure.as_ref().unwrap().to_string().contains("already exists"));
}

#[test]
fn names_that_begin_with_a_digit_wait_for_all_members() {
    let mut world = World::new();
    let name = InstanceName::new("2fa").unwrap();
    let plan = MovePlan { name: name.clone(), ..world.plan() };
    let rename = Command::Instance(InstanceCommand::Rename { id: id("a"), name });
    for command in [Command::Instance(create("2fa", Origin::Empty)), rename.clone(), world.relocate(B, plan)] {
        assert_eq!(world.refused(command), Rejected::FeatureLevel { required_level: LEVEL_9, current_level: 2 });
    }
    world.0.feature_level = LEVEL_9;
    world.ok(rename);
}

#[test]
fn without_bytes_to_carry_a_move_is_done_at_once() {
    let mut world = World::new();
    let mut plan = world.plan();
    plan.name = InstanceName::new("z").unwrap();
    world.ok(world.relocate(A, plan));
    assert_eq!((world.get("a").name.as_str(), world.get("a").placement.owner()), ("z", Some((A, Epoch(1)))));
    // Another pool of the same member means bytes.
    let mut plan = world.plan();
    plan.spec.devices = testing::root_disk("q");
    world.ok(world.relocate(A, plan));
    assert!(world.get("a").placement.moving_to(A).is_some());
}

#[test]
fn a_member_that_goes_takes_no_instance_with_it_that_was_on_its_way_there() {
    let mut world = World::new();
    world.ok(world.relocate(B, world.plan()));
    world.ok(Command::Member(MemberCommand::Remove { id: B, force: false }));
    assert_eq!(world.get("a").placement.owner(), Some((A, Epoch(1))));
    let mut world = World::new();
    world.ok(world.relocate(B, world.plan()));
    world.ok(Command::Member(MemberCommand::Remove { id: A, force: true }));
    assert!(world.0.instances.is_empty() && world.0.snapshots.is_empty());
}

fn evacuation(stage: evacuation::Stage) -> Evacuation {
    Evacuation {
        origin_member: A,
        original_placement_target: PlacementTarget::Any,
        starts_afterwards: true,
        stage,
        ordered_at: Timestamp(9),
        failure: None,
    }
}

fn order(id: NodeId, task: Task, at: u64) -> Command {
    Command::Member(MemberCommand::OrderEvacuationOrRestore {
        id,
        order: Order { task, ordered_at: Timestamp(at) },
        planned_members: Default::default(),
    })
}

fn step(expect: Option<Evacuation>, to: Option<Evacuation>, run: Option<Intent>) -> Command {
    let run = run.map(|intent| (intent, StopMode::default()));
    let step = Box::new(EvacuationStep {
        expected_evacuation: expect,
        next_evacuation: to,
        run_request: run,
        at: Timestamp(9),
    });
    Command::Instance(InstanceCommand::Evacuate { id: id("a"), step })
}

#[test]
fn a_step_of_a_trip_holds_only_for_the_state_that_it_was_planned_for() {
    let mut world = World::new();
    let mark = |world: &World| world.get("a").spec.config.get(ORIGIN_KEY).cloned();
    let out = evacuation(evacuation::Stage::Leaving { from: A, moves_away: true });
    assert!(matches!(world.refused(step(None, Some(out.clone()), None)), Rejected::Stale(_)), "nobody has ordered it");
    world.ok(order(A, Task::Evacuate(Mode::PerInstance), 9));
    world.ok(step(None, Some(out.clone()), Some(Intent::Stopped)));
    assert_eq!((mark(&world).as_deref(), world.get("a").desired_run.request_number), (Some("node1"), 1));
    assert!(matches!(world.refused(step(None, Some(out.clone()), None)), Rejected::Stale(_)));
    // Whatever the user writes there, it says where the instance belongs.
    let mut spec = world.get("a").spec.clone();
    spec.config.insert(ORIGIN_KEY.into(), "elsewhere".into());
    world.ok(Command::Instance(InstanceCommand::UpdateSpec {
        id: id("a"),
        expected_generation: None,
        spec: Box::new(spec),
    }));
    assert_eq!(mark(&world).as_deref(), Some("node1"));
    world.report(id("a"), 1, 1);
    world.ok(world.relocate(B, world.plan()));
    world.busy(step(Some(out.clone()), Some(evacuation(evacuation::Stage::Idle)), None), "being moved");
    world.ok(landed(2));
    world.ok(step(Some(out), Some(evacuation(evacuation::Stage::Idle)), None));
    assert_eq!(mark(&world).as_deref(), Some("node1"));
    // Its user moves it: where it goes, it belongs.
    world.ok(order(A, Task::Restore, 10));
    world.ok(world.relocate(A, world.plan()));
    assert_eq!((mark(&world), world.get("a").pending.evacuation.clone()), (None, None));
    world.ok(landed(3));
    assert_eq!(mark(&world), None, "though the plan had it");
}

#[test]
fn a_move_that_was_planned_for_another_generation_is_refused() {
    let mut world = World::new();
    let Command::Instance(InstanceCommand::Move { id, to, plan, .. }) = world.relocate(B, world.plan()) else {
        panic!("a move");
    };
    let moves = |expect| {
        let plan = plan.clone();
        let expect = Some(Generation(expect));
        Command::Instance(InstanceCommand::Move { id, to, plan, expected_generation: expect })
    };
    assert!(matches!(world.refused(moves(2)), Rejected::Changed { .. }));
    world.ok(moves(1));
}

#[test]
fn an_order_sets_the_duty_and_gives_way_to_the_next() {
    let mut world = World::new();
    let done = |at| Command::Member(MemberCommand::OrderDone { id: B, ordered_at: Timestamp(at) });
    world.ok(order(B, Task::Evacuate(Mode::PerInstance), 5));
    assert_eq!(world.0.members.get(&B).unwrap().duty, Duty::Evacuated);
    world.ok(order(B, Task::Restore, 6));
    world.ok(done(5));
    let member = world.0.members.get(&B).unwrap();
    assert_eq!(
        (member.duty, member.evacuation_order.map(|o| o.ordered_at)),
        (Duty::Active, Some(Timestamp(6))),
        "that was another one"
    );
    world.ok(done(6));
    assert_eq!(world.0.members.get(&B).unwrap().evacuation_order, None);
}

/// An instance that runs on the first member.
fn running() -> World {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    world.ok(run(Intent::Running));
    world.phase(Phase::Running, 1);
    world
}

fn relocate_running(world: &World, to: NodeId) -> Command {
    let id = id("a");
    let plan = Box::new(world.plan());
    Command::Instance(InstanceCommand::MoveRunning {
        id,
        to: Some(to),
        plan,
        expected_generation: None,
        cutover_budget_ms: Some(500),
        may_restart: false,
    })
}

fn advance(target_epoch: u64, stage: LiveStage) -> Command {
    Command::Instance(InstanceCommand::AdvanceMove { id: id("a"), target_epoch: Epoch(target_epoch), stage })
}

#[test]
fn a_running_container_is_stopped_late_and_started_at_its_target() {
    let mut world = running();
    world.busy(relocate_running(&world, A), "stays on its member");
    world.ok(relocate_running(&world, B));
    assert!(world.get("a").placement.is_supervised());
    for command in [run(Intent::Stopped), take(1), relocate_running(&world, B)] {
        world.busy(command, "being moved");
    }
    assert!(matches!(world.refused(landed(2)), Rejected::Stale(_)), "the guest still runs");
    assert!(matches!(world.refused(advance(2, LiveStage::Stopped)), Rejected::Stale(_)), "nobody has asked for that");
    world.ok(advance(2, LiveStage::Stopping));
    assert!(!world.get("a").placement.is_supervised());
    assert!(matches!(world.refused(landed(2)), Rejected::Stale(_)));
    for _ in 0..2 {
        world.ok(advance(2, LiveStage::Stopped));
    }
    assert!(matches!(world.refused(advance(2, LiveStage::Copying)), Rejected::Stale(_)));
    world.ok(landed(2));
    let moved = world.get("a");
    assert_eq!((moved.placement.owner(), moved.desired_run.intent), (Some((B, Epoch(2))), Intent::Running));
    assert_eq!((moved.is_settled(), moved.desired_run.start_number), (false, 2), "it has to start there");
}

#[test]
fn a_vm_goes_on_at_its_target() {
    let mut world = running();
    world.ok(relocate_running(&world, B));
    world.ok(advance(2, LiveStage::Paused));
    assert!(!world.get("a").placement.is_supervised());
    assert!(matches!(world.refused(landed(2)), Rejected::Stale(_)), "its memory is not there yet");
    assert!(matches!(world.refused(advance(2, LiveStage::Stopped)), Rejected::Stale(_)));
    world.ok(advance(2, LiveStage::Sent));
    world.ok(landed(2));
    let moved = world.get("a");
    assert_eq!((moved.placement.owner(), moved.phase()), (Some((B, Epoch(2))), Some(Phase::Frozen)));
    assert_eq!(
        (moved.is_settled(), moved.desired_run.start_number),
        (false, 1),
        "it has to be resumed, and not to start"
    );
}

#[test]
fn after_an_abort_the_same_guest_has_to_run() {
    use LiveStage::{Paused, Sent, Stopped, Stopping};
    for stages in [&[][..], &[Stopping], &[Stopping, Stopped], &[Paused], &[Paused, Sent]] {
        let mut world = running();
        world.ok(relocate_running(&world, B));
        stages.iter().for_each(|stage| world.ok(advance(2, *stage)));
        world.ok(abort(2));
        let back = world.get("a");
        assert_eq!((back.placement.owner(), back.desired_run.start_number), (Some((A, Epoch(1))), 1), "{stages:?}");
        assert_eq!(back.is_settled(), stages.is_empty(), "{stages:?}");
    }
}

#[test]
fn a_guest_that_ends_during_its_move_stays_down() {
    let mut world = running();
    world.ok(relocate_running(&world, B));
    world.phase(Phase::Stopped, 1);
    assert!(matches!(world.refused(advance(2, LiveStage::Stopping)), Rejected::Stale(_)));
    world.ok(landed(2));
    let moved = world.get("a");
    assert_eq!(
        (moved.placement.owner(), moved.phase(), moved.is_settled()),
        (Some((B, Epoch(2))), Some(Phase::Stopped), true)
    );
}

#[test]
fn only_running_instances_run_while_they_are_moved() {
    let mut world = World::new();
    assert_eq!(
        world.refused(relocate_running(&world, B)),
        Rejected::FeatureLevel { required_level: LEVEL_9, current_level: 2 }
    );
    world.0.feature_level = LEVEL_9;
    world.busy(relocate_running(&world, B), "does not run");
    let mut world = running();
    world.ok(run(Intent::Frozen));
    world.phase(Phase::Frozen, 2);
    world.busy(relocate_running(&world, B), "does not run");
}

#[test]
fn a_paused_vm_is_moved_once_all_members_can_do_that() {
    let mut world = running();
    world.0.instances.get_mut(&id("a")).unwrap().spec.kind = basalt_model::instance::Kind::VirtualMachine;
    world.ok(run(Intent::Frozen));
    world.phase(Phase::Frozen, 2);
    world.0.feature_level = basalt_model::level::LEVEL_10;
    world.busy(relocate_running(&world, B), "does not run");
    world.0.feature_level = basalt_model::level::LEVEL_11;
    world.ok(relocate_running(&world, B));
    for command in [advance(2, LiveStage::Paused), advance(2, LiveStage::Sent), landed(2)] {
        world.ok(command);
    }
    let moved = world.get("a");
    assert_eq!(
        (moved.placement.owner(), moved.desired_run.intent, moved.desired_run.start_number),
        (Some((B, Epoch(2))), Intent::Frozen, 1)
    );
}

#[test]
fn the_members_with_copies_are_others_than_the_owner() {
    let mut world = World::new();
    let keep = |nodes: &[NodeId]| {
        let nodes = nodes.iter().copied().collect();
        Command::Instance(InstanceCommand::SetStandbys { id: id("a"), nodes })
    };
    assert!(matches!(world.refused(keep(&[B])), Rejected::FeatureLevel { .. }));
    world.0.feature_level = LEVEL_9;
    assert!(matches!(world.refused(keep(&[A, B])), Rejected::Stale(_)), "its home");
    assert!(matches!(world.refused(keep(&[NodeId(9)])), Rejected::NotFound { .. }));
    world.ok(keep(&[B]));
    let copy = VolumeId::standby(id("a"), B);
    let pool = PoolName::new("p").unwrap();
    assert!(world.0.must_keep_standby_copy(B, copy, &pool));
    assert!(
        !world.0.must_keep_standby_copy(A, copy, &pool) && !world.0.must_keep_standby_copy(B, id("a").into(), &pool)
    );
    // Once it is placed there, a scan of the pools finds that the copy is orphaned.
    world.ok(world.relocate(B, world.plan()));
    world.ok(landed(2));
    assert!(!world.0.must_keep_standby_copy(B, copy, &pool) && world.0.may_remove_volume_data(copy, Epoch(1)));
    world.ok(keep(&[A]));
    world.ok(Command::Member(MemberCommand::Remove { id: A, force: false }));
    assert_eq!(world.0.standby_members_of(id("a")).count(), 0);
}

#[test]
fn a_copy_stays_while_the_owner_of_its_instance_is_offline() {
    let mut world = World::new();
    let copy = VolumeId::standby(id("a"), B);
    let pool = PoolName::new("p").unwrap();
    for (health, stays) in [(Health::Offline { since: Timestamp(1) }, true), (Health::Online, false)] {
        world.ok(Command::Member(MemberCommand::SetHealth { id: A, health }));
        assert_eq!(world.0.must_keep_standby_copy(B, copy, &pool), stays, "{health:?}: another member was chosen");
        assert!(!world.0.must_keep_standby_copy(B, id("a").into(), &pool), "{health:?}: it is no copy");
    }
}

#[test]
fn the_copy_of_a_lost_instance_stays() {
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    world.ok(Command::Instance(InstanceCommand::SetStandbys { id: id("a"), nodes: [B].into() }));
    world.ok(Command::Member(MemberCommand::Remove { id: A, force: true }));
    let copy = VolumeId::standby(id("a"), B);
    assert!(!world.0.may_remove_volume_data(copy, Epoch(1)), "it may be the last one");
}

#[test]
fn the_last_change_of_owner_is_explained_from_level_10() {
    use basalt_model::instance::PlacementEvent;
    let placed = |world: &World, name| {
        world.get(name).pending.placement_reason.clone().map(|p| (p.cause, p.previous_owner, p.why))
    };
    let choose = |name, epoch, node, why: &str| {
        Command::Instance(InstanceCommand::ChooseMember { id: id(name), epoch: Epoch(epoch), node, why: why.into() })
    };
    let begin = |world: &World| {
        Command::Instance(InstanceCommand::Move {
            id: id("a"),
            to: None,
            plan: Box::new(world.plan()),
            expected_generation: None,
        })
    };
    let mut world = World::new();
    world.0.feature_level = LEVEL_9;
    world.ok(Command::Instance(create("b", Origin::Empty)));
    assert!(matches!(world.refused(choose("b", 1, B, "emptier")), Rejected::FeatureLevel { .. }));
    world.ok(world.relocate(B, world.plan()));
    world.ok(landed(2));
    assert_eq!(placed(&world, "a"), None, "members of earlier releases must compute the same state");
    world.0.feature_level = basalt_model::level::LEVEL_10;
    world.ok(choose("b", 1, B, "emptier"));
    world.refused(choose("b", 1, A, "late"));
    assert_eq!(placed(&world, "b"), Some((PlacementEvent::Creation, None, "emptier".into())));
    world.ok(begin(&world));
    world.ok(choose("a", 3, A, "first try"));
    world.ok(abort(3));
    assert_eq!((placed(&world, "a"), &world.get("a").pending.move_target_explanation), (None, &None));
    world.ok(begin(&world));
    world.ok(choose("a", 4, A, "second try"));
    world.ok(landed(4));
    assert_eq!(placed(&world, "a"), Some((PlacementEvent::Move, Some(B), "second try".into())));
    world.ok(order(A, Task::Evacuate(Mode::PerInstance), 9));
    world.ok(step(None, Some(evacuation(evacuation::Stage::Leaving { from: A, moves_away: true })), None));
    world.ok(world.relocate(B, world.plan()));
    world.ok(landed(5));
    assert_eq!(placed(&world, "a"), Some((PlacementEvent::Evacuation, Some(A), String::new())));
}
