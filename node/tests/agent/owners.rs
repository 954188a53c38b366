//! Owners of a container's files on disk.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Intent, Phase};
use basalt_model::testing::{self, map};
use basalt_model::{Cluster, Epoch};
use basalt_storage::shift;

use crate::agent::bed::{ME, Node};

/// The files have a range of ids that the agent does not choose, as if they came from another member.
#[tokio::test]
async fn a_container_can_forbid_other_owners_of_its_files() {
    if !nix::unistd::geteuid().is_root() {
        return basalt_facility::skip(module_path!(), "owners can only be set by root");
    }
    let node = Node::begin().await;
    let mut instance = testing::instance("c1");
    instance.spec.config = map(&[("security.protection.shift", "true")]);
    let id = instance.id;
    node.propose(InstanceCommand::Create(Box::new(instance)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    assert_eq!(node.settled(id).await, (Phase::Stopped, None));
    shift::shift(&node.root(id), 1_700_000_000, 65_536).await.unwrap();
    node.run(id, Intent::Running);
    let (phase, reason) = node.settled(id).await;
    assert!(phase != Phase::Running && reason.unwrap().contains("security.protection.shift: "), "{phase:?}");

    let mut spec = node.cluster.view().instances.get(&id).unwrap().spec.clone();
    spec.config.remove("security.protection.shift");
    node.propose(InstanceCommand::UpdateSpec { id, expected_generation: None, spec: Box::new(spec) });
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
}
