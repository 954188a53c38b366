//! Pools that are lost, and pools that are replaced before the agent has seen them go.

use basalt_model::command::{InstanceCommand, PoolCommand};
use basalt_model::instance::Intent;
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::{Cluster, Command, PoolName, Timestamp, testing};

use crate::agent::bed::{ME, Node, volume};

impl Node {
    fn define(&self, pool: &Pool) {
        self.cluster.apply(&Command::Pool(PoolCommand::Add(pool.clone()))).unwrap();
    }

    fn drop_pool(&self, name: &PoolName) {
        self.cluster.apply(&Command::Pool(PoolCommand::Remove(name.clone()))).unwrap();
    }

    async fn status(&self, name: &PoolName) -> PoolStatus {
        self.until(|view| view.pools.get(name)?.status.get(&ME).cloned()).await
    }
}

#[tokio::test]
async fn a_replaced_pool_is_ready_at_once() {
    let node = Node::begin().await;
    let pool = testing::pool("fast");
    // Much less time than the timer of the agent, which would find it too.
    let rounds = async {
        for _ in 0..5 {
            node.define(&pool);
            assert!(matches!(node.status(&pool.name).await, PoolStatus::Ready { .. }));
            node.drop_pool(&pool.name);
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), rounds).await.expect("no round waits for the timer");
}

#[tokio::test]
async fn a_pool_that_moved_leaves_nothing_at_its_old_place() {
    let node = Node::begin().await;
    let place = |directory: &str| node.dir.path().join(directory);
    let at = |directory: &str| {
        let source = place(directory).to_str().unwrap().to_owned();
        Pool { config: [("source".to_owned(), source)].into(), ..testing::pool("fast") }
    };
    let old = at("old");
    let new = at("new");
    node.define(&old);
    node.status(&old.name).await;
    assert!(place("old/pool.json").exists());
    node.drop_pool(&old.name);
    node.define(&new);
    assert!(matches!(node.status(&new.name).await, PoolStatus::Ready { .. }));
    assert!(place("new/pool.json").exists() && !place("old/pool.json").exists());
}

/// A pool that only grows keeps its place, one that is defined again does not.
#[tokio::test]
async fn a_replaced_pool_of_another_size_is_made_again() {
    let node = Node::begin().await;
    for size in ["1GiB", "2GiB", "3GiB"] {
        let pool = Pool { config: testing::map(&[("size", size)]), ..testing::pool("fast") };
        node.define(&pool);
        assert!(matches!(node.status(&pool.name).await, PoolStatus::Ready { .. }));
        assert!(node.dir.path().join("storage-pools/fast/pool.json").exists(), "{size}");
        node.drop_pool(&pool.name);
    }
}

#[tokio::test]
async fn a_source_that_was_refused_stays_untouched() {
    let node = Node::begin().await;
    let directory = node.dir.path().join("photos");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("cat"), "meow").unwrap();
    let config = [("source".to_owned(), directory.to_str().unwrap().to_owned())].into();
    let pool = Pool { config, ..testing::pool("fast") };
    node.define(&pool);
    let PoolStatus::Failed { reason } = node.status(&pool.name).await else { panic!("it holds other files") };
    assert!(reason.contains("not empty"), "{reason}");
    node.drop_pool(&pool.name);
    node.define(&testing::pool("fast"));
    assert!(matches!(node.status(&pool.name).await, PoolStatus::Ready { .. }));
    assert_eq!(std::fs::read_to_string(directory.join("cat")).unwrap(), "meow");
}

#[tokio::test]
async fn a_lost_pool_keeps_no_instance_in_another() {
    let node = Node::begin().await;
    let all = ["c1", "c2"].map(|name| node.create(name));
    for id in all {
        node.settled(id).await;
    }
    // From now on, it may have left something in any pool.
    let spec = Box::new(node.cluster.view().instances.get(&all[0]).unwrap().spec.clone());
    let at = Timestamp(1);
    node.propose(InstanceCommand::Rebuild { id: all[0], spec, deletes_snapshots: true, at, expected_generation: None });
    node.settled(all[0]).await;
    std::fs::remove_dir_all(node.dir.path().join("storage-pools/other")).unwrap();
    for id in all {
        node.run(id, Intent::Deleted);
        node.until(|view| view.instances.get(&id).is_none().then_some(())).await;
        assert!(!volume(node.dir.path(), id));
    }
}
