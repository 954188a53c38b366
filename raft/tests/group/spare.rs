//! Members outside the group, to which learners relay the log.

use std::time::Duration;

use basalt_model::command::MemberCommand;
use basalt_model::level::LEVEL_10;
use basalt_model::member::Announcement;
use basalt_model::member::voting::MAX_LEARNERS;
use basalt_model::{Cluster, Command, NodeId};
use basalt_raft::transport::PeerCertificate;

use crate::group::harness::*;

/// Three voters, all learners, and two spare members, which come last. These have closed their ports, so the leader cannot
/// send them anything.
async fn with_spare_members() -> Vec<Node> {
    let mut nodes = group(3 + MAX_LEARNERS + 2).await;
    let first = &nodes[0].cluster;
    for member in first.view().members.values() {
        let announcement = Box::new(Announcement { feature_level: LEVEL_10, ..member.announced.clone() });
        let announce = Command::Member(MemberCommand::Announce { id: member.id, announcement });
        while first.propose(announce.clone()).await.is_err() {}
    }
    until("all know the small group", || nodes.iter().all(|n| n.cluster.raft_status().learners.len() == MAX_LEARNERS))
        .await;
    for spare in &mut nodes[3 + MAX_LEARNERS..] {
        assert!(!in_group(spare));
        spare.stop_listening().await;
    }
    nodes
}

fn in_group(node: &Node) -> bool {
    let standing = node.cluster.raft_status();
    standing.voters.contains(&standing.local_id) || standing.learners.contains(&standing.local_id)
}

async fn receives(spare: &Node, name: &str) {
    until(&format!("{name} arrives"), || has(&spare.cluster, name) && !spare.cluster.raft_status().is_view_stale).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spare_member_reads_and_writes_through_the_loss_of_its_relays_and_the_leader() {
    logging();
    let mut nodes = with_spare_members().await;
    let reader = nodes.pop().unwrap();
    let writer = nodes.pop().unwrap();
    for name in ["a", "b", "c"] {
        write_with_retry(&writer.cluster, name).await;
        while reader.cluster.linearizable().await.is_err() {}
        assert!(has(&writer.cluster, name) && has(&reader.cluster, name));
    }
    write_with_retry(&nodes[0].cluster, "relayed").await;
    receives(&reader, "relayed").await;

    for mut learner in nodes.split_off(3) {
        learner.stop().await;
    }
    let leading = leader(&nodes).await;
    nodes.remove(leading).stop().await;
    write_with_retry(&nodes[0].cluster, "by-a-voter").await;
    receives(&reader, "by-a-voter").await;
    write_with_retry(&writer.cluster, "to-the-next-leader").await;

    // One voter is left, which must not pretend to have a leader.
    nodes.remove(0).stop().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    until("they know that they are cut off", || {
        [&reader, &writer].iter().all(|n| n.cluster.raft_status().is_view_stale)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spare_member_gets_a_snapshot_if_it_needs_one_and_nothing_after_its_removal() {
    logging();
    let mut nodes = with_spare_members().await;
    let mut spare = nodes.pop().unwrap();
    spare.stop().await;
    let first = &nodes[0].cluster;
    for i in 0..80 {
        write_with_retry(first, &format!("p{i}")).await;
    }
    let is_purged = |node: &Node| node.metric("basalt_raft_log_entries") < 80.0;
    until("the logs are purged", || nodes.iter().all(is_purged)).await;
    let mut spare = spare.restart().await;
    receives(&spare, "p79").await;
    until("it is spare again", || first.raft_status().learners.len() == MAX_LEARNERS && !in_group(&spare)).await;
    spare.stop_listening().await;
    write_with_retry(first, "relayed").await;
    receives(&spare, "relayed").await;

    let id = NodeId(spare.id());
    let certificate = PeerCertificate(first.view().members.get(&id).unwrap().certificate_fingerprint.clone());
    while first.view().members.contains_key(&id) {
        let _ = first.propose(Command::Member(MemberCommand::Remove { id, force: true })).await;
    }
    write_with_retry(first, "secret").await;
    until("it is notified", || *spare.cluster.subscribe_removed().borrow()).await;
    receives(nodes.last().unwrap(), "secret").await;
    assert!(!has(&spare.cluster, "secret"));
    for (claimed, status) in [(id.0 as u8, "7"), (1, "7"), (100, "9")] {
        assert_eq!(call(first.service(), "Follow", claimed, Some(certificate.clone())).await, status, "as {claimed}");
    }
}
