//! Members that are of no use although nothing has marked them as offline.

use std::time::{Duration, Instant};

use basalt_model::command::MemberCommand;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::member::Announcement;
use basalt_model::{Cluster, Command, NodeId};
use basalt_raft::transport::PeerCertificate;

use crate::group::harness::{bootstrapped, call, group, join, leader, until, write_with_retry};
use crate::group::voters;

#[test]
fn a_leader_whose_workers_are_blocked_gives_up_its_lead() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let blocked = runtime();
    let healthy = runtime();
    let first = blocked.block_on(bootstrapped());
    let others = healthy.block_on(async { [join(&first.cluster).await, join(&first.cluster).await] });
    healthy.block_on(until("all vote", || others.iter().all(|node| voters(node).len() == 3)));
    assert!(first.cluster.subscribe_leadership().borrow().is_local_leader);

    // As a file call does while the disk hangs.
    let (release, released) = std::sync::mpsc::channel::<()>();
    blocked.spawn(async move { released.recv() });
    let begun = Instant::now();
    healthy.block_on(async {
        leader(&others).await;
        assert!(begun.elapsed() < Duration::from_secs(12), "guests stop after two thirds of a lease");
        write_with_retry(&others[0].cluster, "meanwhile").await;
    });
    drop(release);
    healthy.block_on(write_with_retry(&first.cluster, "afterwards"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_voter_is_replaced_before_the_next_one_fails() {
    let mut nodes = group(4).await;
    for name in ["after-one", "after-two"] {
        let leading = leader(&nodes).await;
        let voting = voters(&nodes[leading]);
        let lost = (0..nodes.len()).find(|at| *at != leading && voting.contains(&nodes[*at].id())).unwrap();
        let mut lost = nodes.remove(lost);
        lost.stop().await;
        write_with_retry(&nodes[0].cluster, name).await;
        if nodes.len() == 3 {
            until("it is replaced", || {
                nodes.iter().all(|node| voters(node).len() == 3 && !voters(node).contains(&lost.id()))
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_the_previous_release_is_refused_once_the_level_has_risen() {
    let node = bootstrapped().await;
    let member = node.cluster.view().members.get(&NodeId(1)).unwrap().clone();
    // These calls name no level.
    let status = async |method: &str| {
        call(node.cluster.service(), method, 1, Some(PeerCertificate(member.certificate_fingerprint.clone()))).await
    };
    assert_eq!(status("ReadIndex").await, "");
    let announcement = Box::new(Announcement { feature_level: FEATURE_LEVEL, ..member.announced.clone() });
    node.cluster.propose(Command::Member(MemberCommand::Announce { id: member.id, announcement })).await.unwrap();
    until("the level rises", || node.cluster.view().feature_level == FEATURE_LEVEL).await;
    for method in ["ReadIndex", "Propose", "Follow"] {
        assert_eq!(status(method).await, "9", "{method}");
    }
}
