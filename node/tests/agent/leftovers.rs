//! Instances that were deleted while their member was off.

use std::time::Duration;

use basalt_model::command::{FailoverCommand, MemberCommand, PoolCommand};
use basalt_model::instance::Intent;
use basalt_model::member::Health;
use basalt_model::pool::Pool;
use basalt_model::{Cluster, Command, Timestamp, testing};

use crate::agent::bed::{ME, Node, volume};

impl Node {
    /// An operator says that this member is off, or it is heard again.
    fn fence(&self, is_off: bool) {
        let apply = |command: Command| self.cluster.apply(&command).unwrap();
        let health = if is_off { Health::Offline { since: Timestamp(1) } } else { Health::Online };
        apply(Command::Member(MemberCommand::SetHealth { id: ME, health }));
        if is_off {
            apply(Command::Failover(FailoverCommand::Fence {
                node: ME,
                at: Timestamp(1),
                planned_members: Default::default(),
            }));
        }
    }
}

#[tokio::test]
async fn their_disks_are_removed_when_it_is_back() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    node.kill_agent().await;
    // This member never opens it.
    let photos = node.dir.path().join("photos");
    std::fs::create_dir(&photos).unwrap();
    std::fs::write(photos.join("cat"), "meow").unwrap();
    let config = [("source".to_owned(), photos.to_str().unwrap().to_owned())].into();
    let closed = Pool { config, ..testing::pool("closed") };
    node.cluster.apply(&Command::Pool(PoolCommand::Add(closed))).unwrap();
    node.fence(true);
    node.run(id, Intent::Deleted);
    assert!(!node.cluster.view().instances.contains_key(&id) && volume(node.dir.path(), id));
    node.fence(false);
    node.start_agent();
    node.until(|view| view.leftover_root_disks.is_empty().then_some(())).await;
    assert!(!volume(node.dir.path(), id));
}

#[tokio::test]
async fn a_disk_is_remembered_while_its_pool_cannot_be_read() {
    let mut node = Node::begin().await;
    let id = node.create("c1");
    node.settled(id).await;
    // The file system of the pool is not mounted any more.
    let pool = node.dir.path().join("storage-pools/default");
    let away = node.dir.path().join("away");
    std::fs::rename(&pool, &away).unwrap();
    // The instance's task ends once it has looked for the disk and sent any required reports to the cluster.
    let has_task = || node.shutdown.gate().names().contains(&"instance");
    assert!(has_task());
    node.fence(true);
    node.run(id, Intent::Deleted);
    let looked = async {
        while has_task() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), looked).await.expect("the agent looks for the disk");
    assert!(node.cluster.view().leftover_root_disks.contains_key(&id));
    node.kill_agent().await;
    std::fs::rename(&away, &pool).unwrap();
    node.fence(false);
    node.start_agent();
    node.until(|view| view.leftover_root_disks.is_empty().then_some(())).await;
    assert!(!volume(node.dir.path(), id));
}
