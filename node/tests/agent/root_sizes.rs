//! Root sizes of containers that their content exceeds.

use std::panic::AssertUnwindSafe;

use basalt_model::command::PoolCommand;
use basalt_model::instance::{Intent, Phase};
use basalt_model::pool::{Pool, PoolKind};
use basalt_model::{Cluster, Command, InstanceId, testing};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::Accounting;
use futures_util::FutureExt;

use crate::agent::bed::Node;
use crate::agent::custom::DATA;

#[tokio::test]
async fn an_earlier_size_that_is_too_small_blocks_no_other_change() {
    basalt_facility::require!(basalt_facility::missing_btrfs_pools());
    let mut node = Node::begin().await;
    let pool = Pool { kind: PoolKind::Btrfs, config: testing::map(&[("size", "1GiB")]), ..testing::pool("fast") };
    node.cluster.apply(&Command::Pool(PoolCommand::Add(pool))).unwrap();
    node.cluster.apply(&testing::set_default_profile(testing::root_disk("fast"))).unwrap();
    let checked = AssertUnwindSafe(Box::pin(check(&node))).catch_unwind().await;
    node.kill_agent().await;
    let mount = node.dir.path().join("storage-pools/fast");
    let unmounted = HostRunner.run(Invocation::new("umount").args(["--lazy", mount.to_str().unwrap()])).await;
    assert!(checked.is_ok());
    unmounted.unwrap();
}

async fn check(node: &Node) {
    let root = |size| [("type", "disk"), ("path", "/"), ("pool", "fast"), ("size", size)];
    let id = node.create("c1");
    node.settled(id).await;
    std::fs::write(node.root_in("fast", id).join("large"), vec![1; 20 << 20]).unwrap();
    let store = node.sender().pools.get(&testing::pool("fast").name).unwrap();
    let least = store.min_size(id.into(), Accounting::default()).await.unwrap().unwrap();
    assert!((20 << 20..22 << 20).contains(&least), "{least}");

    // As if its member had been offline, so that the API could not ask it.
    node.change(id, &[("root", &root("10MiB"))]).await;
    node.run(id, Intent::Running);
    assert_eq!(node.settled(id).await, (Phase::Running, None));
    node.made(testing::volume("default", "data"), Vec::new()).await;
    node.change(id, &[("root", &root("10MiB")), ("data", DATA)]).await;
    assert_eq!(reason(node, id), None);
    node.change(id, &[("root", &root("9MiB")), ("data", DATA)]).await;
    assert!(reason(node, id).is_some_and(|why| why.contains("must be at least")), "a new size is still refused");
}

fn reason(node: &Node, id: InstanceId) -> Option<String> {
    node.cluster.view().instances.get(&id)?.report.as_ref()?.reason_text()
}
