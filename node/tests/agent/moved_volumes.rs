//! Storage volumes that move with their instance: on the source and on the target.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{MovePlan, Phase, Report};
use basalt_model::volume::{Content, CustomVolume, Origin};
use basalt_model::{Cluster, Epoch, InstanceId, NodeId, Timestamp, VolumeId, testing};
use basalt_storage::NewVolume;

use crate::agent::bed::{ME, Node};
use crate::agent::custom::{DATA, soon};
use crate::agent::images::OTHER;

impl Node {
    /// Creates an instance with the volume `data`.
    fn user(&self, owner: NodeId) -> InstanceId {
        let mut instance = testing::instance("c1");
        instance.spec.devices.insert("data".into(), testing::map(DATA));
        let id = instance.id;
        self.propose(InstanceCommand::Create(Box::new(instance)));
        self.propose(InstanceCommand::Place { id, node: owner, epoch: Epoch(1) });
        id
    }

    /// Creates a stopped instance with a volume on the other member.
    fn user_elsewhere(&self) -> (InstanceId, VolumeId) {
        self.join();
        let volume = CustomVolume { owner: OTHER, origin: Origin::Recovered, ..testing::volume("default", "data") };
        let data = volume.id;
        self.manage(VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() });
        let id = self.user(OTHER);
        let found = self.cluster.view().instances.get(&id).unwrap().clone();
        let generation = found.generation;
        let request = found.desired_run.request_number;
        let at = Timestamp(1);
        let report = Report {
            epoch: Epoch(1),
            generation,
            phase: Phase::Stopped,
            is_root_created: true,
            request_number: request,
            reason: None,
            at,
        };
        self.propose(InstanceCommand::Report { id, report });
        (id, data)
    }

    fn send_to(&self, id: InstanceId, to: NodeId) {
        let found = self.cluster.view().instances.get(&id).unwrap().clone();
        let plan = MovePlan {
            placement_target: found.placement_target,
            project: found.project,
            name: found.name,
            spec: found.spec,
        };
        self.propose(InstanceCommand::Move { id, to: Some(to), plan: Box::new(plan), expected_generation: None });
    }
}

#[tokio::test]
async fn the_source_keeps_a_volume_until_the_commit() {
    let mut node = Node::begin().await;
    node.join();
    let data = node.made(testing::volume("default", "data"), Vec::new()).await;
    let id = node.user(ME);
    node.settled(id).await;
    node.send_to(id, OTHER);
    node.propose(InstanceCommand::AbortMove { id, target_epoch: Epoch(2), reason: "no space".into() });
    node.send_to(id, OTHER);
    node.kill_agent().await;
    node.start_agent();
    // The agent has looked at its pools once it has made this one.
    node.made(testing::volume("default", "other"), Vec::new()).await;
    assert!(node.holds(data));
    node.propose(InstanceCommand::CommitMove { id, target_epoch: Epoch(3), at: Timestamp(2) });
    soon(|| !node.holds(data)).await;
}

#[tokio::test]
async fn a_volume_that_has_no_space_is_not_copied() {
    let node = Node::begin().await;
    let (id, _) = node.user_elsewhere();
    node.send_to(id, ME);
    let why = node.until(|view| view.instances.get(&id)?.pending.move_failure.clone()).await.to_string();
    assert!(why.contains("storage volume data holds") && why.contains("pool default has room for"), "{why}");
}

#[tokio::test]
async fn only_what_a_move_has_left_is_removed() {
    // The second is its owner's disk, which someone has brought here.
    for (epoch, stays) in [(Epoch(2), false), (Epoch(1), true), (Epoch(3), true)] {
        let node = Node::without_agent();
        let (id, data) = node.user_elsewhere();
        node.send_to(id, ME);
        node.propose(InstanceCommand::AbortMove { id, target_epoch: Epoch(2), reason: "it was cancelled".into() });
        let left = NewVolume::custom(data, epoch, Content::Files, None);
        node.store().await.volumes.ensure(&left, basalt_storage::Origin::Empty).await.unwrap();
        node.start_agent();
        node.made(testing::volume("default", "other"), Vec::new()).await;
        soon(|| node.holds(data) == stays).await;
    }
}
