//! Shutdown of the host, as opposed to a restart of the agent.

use std::sync::Arc;
use std::time::Duration;

use basalt_agent::instance::shutdown::{REPORT_TASK, host_is_stopping, stop_guests, suspend_failover};
use basalt_driver::fake::{FakeDriver, Op};
use basalt_driver::{Drivers, InstanceDriver, State};
use basalt_model::command::{FailoverCommand, InstanceCommand};
use basalt_model::instance::{Instance, Intent};
use basalt_model::testing::{self, map};
use basalt_model::{Cluster, Command, Epoch, InstanceId};
use basalt_runtime::{Answer, ScriptedRunner};

use crate::agent::bed::{ME, Node};

const ASK: &[&str] = &["systemctl", "show", "--property=SystemState", "--value"];

async fn running(node: &Node, name: &str, config: &[(&str, &str)], ephemeral: bool) -> InstanceId {
    let mut instance = testing::instance(name);
    (instance.spec.config, instance.spec.ephemeral) = (map(config), ephemeral);
    let id = instance.id;
    node.propose(InstanceCommand::Create(Box::new(instance)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    node.run(id, Intent::Running);
    node.settled(id).await;
    id
}

/// Waits until all guests have stopped, and returns them in that order.
async fn stops(node: &Node) -> Vec<InstanceId> {
    let mut stopped = Vec::new();
    while stopped.len() < node.host.guests().unwrap().len() {
        tokio::time::sleep(Duration::from_millis(5)).await;
        let guests = node.host.guests().unwrap();
        let new = guests.iter().filter(|guest| guest.state == State::Stopped && !stopped.contains(&guest.id));
        stopped.extend(new.map(|guest| guest.id).collect::<Vec<_>>());
    }
    stopped
}

#[tokio::test]
async fn nobody_takes_over_while_the_host_reboots() {
    let mut node = Node::begin().await;
    let [web, other] = [running(&node, "web", &[], false).await, running(&node, "other", &[], false).await];
    node.kill_agent().await;
    let guard = FailoverCommand::SetLeaseGuard { id: web, epoch: Epoch(1), is_guarded: true };
    node.cluster.apply(&Command::Failover(guard)).unwrap();
    let guarded = |id| node.cluster.view().instances.get(&id).unwrap().is_lease_guarded();
    assert_eq!([web, other].map(guarded), [true, false]);
    suspend_failover(&*node.cluster, &node.shutdown, node.dir.path()).await;
    assert_eq!([web, other].map(guarded), [false, false]);
}

#[tokio::test]
async fn what_the_agent_says_last_is_taken_back_too() {
    let mut node = Node::begin().await;
    let web = running(&node, "web", &[], false).await;
    node.kill_agent().await;
    let task = node.shutdown.guard(REPORT_TASK);
    let last_word = async {
        let guard = FailoverCommand::SetLeaseGuard { id: web, epoch: Epoch(1), is_guarded: true };
        node.cluster.apply(&Command::Failover(guard)).unwrap();
        drop(task);
    };
    tokio::join!(suspend_failover(&*node.cluster, &node.shutdown, node.dir.path()), last_word);
    assert!(!node.cluster.view().instances.get(&web).unwrap().is_lease_guarded());
}

#[tokio::test]
async fn guests_stop_in_order_and_run_again_after_the_boot() {
    let mut node = Node::begin().await;
    let early = running(&node, "early", &[("boot.autostart.priority", "5")], false).await;
    let late = running(&node, "late", &[], true).await;
    let config = [("boot.stop.priority", "9"), ("boot.host_shutdown_timeout", "1")];
    let stubborn = running(&node, "stubborn", &config, false).await;
    let ids = [early, late, stubborn];
    node.host.ignore_stop(stubborn, true).unwrap();
    node.host.set_delay(Op::Stop, Duration::from_millis(100));
    let of = |node: &Node| ids.map(|id| node.cluster.view().instances.get(&id).cloned().unwrap());
    let before: [Instance; 3] = of(&node);

    node.kill_agent().await;
    let driver: Arc<dyn InstanceDriver> = Arc::new(FakeDriver::new(node.host.clone()));
    let drivers = Drivers::new([driver]);
    let view = node.cluster.view();
    let ((), order) = tokio::join!(stop_guests(&drivers, &view), stops(&node));
    assert_eq!(order, [stubborn, late, early]);
    assert_eq!(node.host.call_count(stubborn, Op::Stop).unwrap(), 2, "it was asked, and then ended");
    assert_eq!(of(&node), before, "the cluster still wants them to run");

    node.host.reboot().unwrap();
    node.start_agent();
    let all_run = async {
        while node.host.running_count().unwrap() < ids.len() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), all_run).await.expect("they start again, the ephemeral one too");
}

#[tokio::test]
async fn only_a_stopping_host_stops_its_guests() {
    for (answer, stops) in [
        (Answer::ok("stopping\n"), true),
        (Answer::ok("running\n"), false),
        (Answer::ok("degraded\n"), false),
        (Answer::fail(1, "System has not been booted with systemd"), false),
        (Answer::Missing, false),
    ] {
        let runner = ScriptedRunner::new();
        runner.on(ASK, answer.clone());
        assert_eq!(host_is_stopping(&runner).await, stops, "{answer:?}");
        assert_eq!(runner.unused_rules(), Vec::<Vec<String>>::new());
    }
}
