//! A new agent on a host with existing guests and volumes.

use std::time::Duration;

use basalt_driver::State;
use basalt_driver::fake::Op;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, MovePlan, Phase, Report};
use basalt_model::target::PlacementTarget;
use basalt_model::volume::Content;
use basalt_model::{Cluster, Command, Epoch, Generation, InstanceId, ProposeError, StateView, Timestamp, testing};
use basalt_storage::NewVolume;

use crate::agent::bed::{ME, Node, volume};
use crate::agent::images::OTHER;

#[tokio::test]
async fn guests_outlive_the_agent_and_are_adopted() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    node.settled(id).await;
    node.kill_agent().await;
    assert_eq!(node.host.guests().unwrap()[0].state, State::Running);
    node.start_agent();
    node.run(id, Intent::Frozen);
    assert_eq!(node.settled(id).await.0, Phase::Frozen);
    assert_eq!(node.host.call_count(id, Op::Start).unwrap(), 1, "it was adopted, not started again");
}

#[tokio::test]
async fn what_the_cluster_forgot_is_removed_from_the_host() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    node.settled(id).await;
    node.kill_agent().await;
    // Delete the record while the agent is down, as if its member had been removed by force.
    node.run(id, Intent::Deleted);
    node.propose(InstanceCommand::Forget { id, epoch: Epoch(1) });
    node.start_agent();
    let gone = async {
        while volume(node.dir.path(), id) || !node.host.guests().unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), gone).await.expect("the orphan is removed");
}

/// Returns an instance placed on another member, while this one has a copy with `epoch`.
async fn elsewhere(node: &Node, name: &str, epoch: Epoch) -> InstanceId {
    let instance = testing::instance(name);
    let id = instance.id;
    node.propose(InstanceCommand::Create(Box::new(instance)));
    node.propose(InstanceCommand::Place { id, node: OTHER, epoch: Epoch(1) });
    let phase = Phase::Stopped;
    let made = true;
    let request = 0;
    let at = Timestamp(1);
    let report = Report {
        epoch: Epoch(1),
        generation: Generation(1),
        phase,
        is_root_created: made,
        request_number: request,
        reason: None,
        at,
    };
    node.propose(InstanceCommand::Report { id, report });
    let copy = NewVolume::root(id, epoch, Content::Files, None);
    node.store().await.volumes.ensure(&copy, basalt_storage::Origin::Empty).await.unwrap();
    id
}

/// A recovery did not find it, because this member was away.
#[tokio::test]
async fn a_copy_that_is_newer_than_the_one_in_use_stays() {
    let mut node = Node::without_agent();
    node.join();
    let newer = elsewhere(&node, "newer", Epoch(3)).await;
    // The second time, the agent has looked at all that there was the first time.
    for name in ["old1", "old2"] {
        let old = elsewhere(&node, name, Epoch(1)).await;
        node.start_agent();
        super::custom::soon(|| !volume(node.dir.path(), old)).await;
        node.kill_agent().await;
    }
    assert!(volume(node.dir.path(), newer));

    node.start_agent();
    let Instance { project, name, spec, .. } = node.cluster.view().instances.get(&newer).unwrap().clone();
    let plan = Box::new(MovePlan { placement_target: PlacementTarget::Any, project, name, spec });
    node.propose(InstanceCommand::Move { id: newer, to: Some(ME), plan, expected_generation: None });
    let why = node.until(|view| view.instances.get(&newer)?.pending.move_failure.clone()).await.to_string();
    assert!(why.contains("newer copy") && volume(node.dir.path(), newer), "{why}");
}

#[tokio::test]
async fn after_a_boot_guests_start_in_order_of_priority() {
    let mut node = Node::begin().await;
    let mut ids = Vec::new();
    for (name, priority) in [("low", "1"), ("high", "9"), ("middle", "5")] {
        let mut instance = testing::instance(name);
        instance.spec.config.insert("boot.autostart.priority".into(), priority.into());
        let id = instance.id;
        node.propose(InstanceCommand::Create(Box::new(instance)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        node.run(id, Intent::Running);
        node.settled(id).await;
        ids.push(id);
    }
    node.kill_agent().await;
    node.host.reboot().unwrap();
    let reported = |id: &InstanceId| node.cluster.view().instances.get(id).unwrap().report.clone().unwrap().at;
    let before: Vec<Timestamp> = ids.iter().map(reported).collect();
    node.start_agent();
    let again = node
        .until(|view| {
            let at = |id: &InstanceId| view.instances.get(id).unwrap().report.clone().unwrap().at;
            let now: Vec<Timestamp> = ids.iter().map(at).collect();
            now.iter().zip(&before).all(|(now, before)| now > before).then_some(now)
        })
        .await;
    assert!(again[1] < again[2] && again[2] < again[0], "high, middle, low: {again:?}");
    assert_eq!(node.host.running_count().unwrap(), 3);
}

/// No guest exists to indicate that these were down when the host booted.
#[tokio::test]
async fn a_boot_also_starts_what_has_never_run_or_has_failed() {
    let mut node = Node::begin().await;
    let [new, failed] = ["new", "failed"].map(|name| {
        let mut instance = testing::instance(name);
        instance.spec.config.insert("boot.autostart".into(), "true".into());
        let id = instance.id;
        node.propose(InstanceCommand::Create(Box::new(instance)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        id
    });
    assert_eq!(node.settled(new).await.0, Phase::Stopped);
    assert_eq!(node.settled(failed).await.0, Phase::Stopped);
    node.host.fail_next(failed, Op::Start, "its disk is not there").unwrap();
    node.run(failed, Intent::Running);
    assert_eq!(node.settled(failed).await.0, Phase::Failed);
    // This is no boot.
    node.kill_agent().await;
    node.start_agent();
    let other = node.create("other");
    node.run(other, Intent::Running);
    assert_eq!(node.settled(other).await.0, Phase::Running);
    node.kill_agent().await;
    node.host.reboot().unwrap();
    node.start_agent();
    for (id, starts) in [(new, 1), (failed, 2)] {
        node.until(|view| (view.instances.get(&id)?.phase()? == Phase::Running).then_some(())).await;
        assert_eq!(node.host.call_count(id, Op::Start).unwrap(), starts);
    }
}

/// Its user changed it while it waited for a slot.
#[tokio::test]
async fn a_boot_starts_nothing_that_no_longer_wants_it() {
    let mut node = Node::begin().await;
    let [first, second, third] = [("first", "3"), ("second", "2"), ("third", "1")].map(|(name, priority)| {
        let mut instance = testing::instance(name);
        let keys = [("boot.autostart", "true"), ("boot.autostart.priority", priority), ("boot.autostart.delay", "2")];
        instance.spec.config = testing::map(&keys);
        let id = instance.id;
        node.propose(InstanceCommand::Create(Box::new(instance)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        id
    });
    for id in [first, second, third] {
        assert_eq!(node.settled(id).await.0, Phase::Stopped);
    }
    node.kill_agent().await;
    node.host.reboot().unwrap();
    node.start_agent();
    node.until(|view| (view.instances.get(&first)?.phase()? == Phase::Running).then_some(())).await;
    let mut spec = node.cluster.view().instances.get(&second).unwrap().spec.clone();
    spec.config.remove("boot.autostart");
    node.propose(InstanceCommand::UpdateSpec { id: second, expected_generation: None, spec: Box::new(spec) });
    node.until(|view| (view.instances.get(&third)?.phase()? == Phase::Running).then_some(())).await;
    assert_eq!(node.host.call_count(second, Op::Start).unwrap(), 0);
}

/// No guest can start paused.
#[tokio::test]
async fn a_boot_starts_what_was_paused() {
    let mut node = Node::begin().await;
    let [paused, off] = [("paused", None), ("off", Some("false"))].map(|(name, autostart)| {
        let mut instance = testing::instance(name);
        instance.spec.config.extend(autostart.map(|value| ("boot.autostart".to_owned(), value.to_owned())));
        // It would be gone if it counted as stopped in between.
        instance.spec.ephemeral = autostart.is_none();
        let id = instance.id;
        node.propose(InstanceCommand::Create(Box::new(instance)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
        id
    });
    for id in [paused, off] {
        node.run(id, Intent::Running);
        assert_eq!(node.settled(id).await.0, Phase::Running);
        node.run(id, Intent::Frozen);
        assert_eq!(node.settled(id).await.0, Phase::Frozen);
    }
    node.kill_agent().await;
    node.host.reboot().unwrap();
    node.start_agent();
    for (id, phase) in [(paused, Phase::Running), (off, Phase::Stopped)] {
        node.until(|view| (view.instances.get(&id)?.phase()? == phase).then_some(())).await;
    }
    assert_eq!(node.host.running_count().unwrap(), 1);
}

/// The leader changes while the agent requests the start.
#[tokio::test]
async fn a_boot_starts_what_was_paused_once_the_cluster_answers() {
    let mut node = Node::begin().await;
    let mut instance = testing::instance("c1");
    // It would be gone if it counted as stopped in between.
    instance.spec.ephemeral = true;
    let id = instance.id;
    node.propose(InstanceCommand::Create(Box::new(instance)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    for (intent, phase) in [(Intent::Running, Phase::Running), (Intent::Frozen, Phase::Frozen)] {
        node.run(id, intent);
        assert_eq!(node.settled(id).await.0, phase);
    }
    node.kill_agent().await;
    node.host.reboot().unwrap();
    let starts = |command: &Command| {
        matches!(command, Command::Instance(InstanceCommand::SetRun { intent: Intent::Running, .. }))
    };
    let why = || "the leader has changed".to_owned();
    for error in [ProposeError::NoLeader(why()), ProposeError::Unknown(why())] {
        node.cluster.fail_next(starts, error);
    }
    node.start_agent();
    let runs = |view: &StateView| match view.instances.get(&id) {
        None => Some(false),
        Some(instance) => (instance.phase() == Some(Phase::Running)).then_some(true),
    };
    assert!(node.until(runs).await, "it was deleted");
}

#[tokio::test]
async fn after_a_boot_a_start_is_tried_again_until_it_succeeds_or_is_given_up() {
    let mut node = Node::begin().await;
    let late = node.create("late");
    let lost = node.create("lost");
    for id in [late, lost] {
        node.run(id, Intent::Running);
        node.settled(id).await;
    }
    node.kill_agent().await;
    node.host.reboot().unwrap();
    // More often than within the time of this test.
    for (id, times) in [(late, 3), (lost, 50)] {
        for _ in 0..times {
            node.host.fail_next(id, Op::Start, "this member has no bridge br0").unwrap();
        }
    }
    node.start_agent();
    let waits = |reason: &Option<String>| reason.as_ref().is_some_and(|why| why.contains("no bridge br0"));
    for id in [late, lost] {
        node.until(|view| {
            let report = view.instances.get(&id)?.current_report()?;
            (report.phase == Phase::Stopped && waits(&report.reason_text())).then_some(())
        })
        .await;
    }
    node.run(lost, Intent::Stopped);
    node.until(|view| {
        let report = view.instances.get(&late)?.current_report()?;
        (report.phase == Phase::Running && report.reason.is_none()).then_some(())
    })
    .await;
    assert_eq!(node.settled(lost).await, (Phase::Stopped, None));
}
