//! Proposals that are under way when the leader fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use basalt_model::command::MemberCommand;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::member::Announcement;
use basalt_model::{Cluster, Command};

use crate::group::harness::{group, has, leader, logging, until, write};

const WRITERS: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_proposal_is_applied_once_although_the_leader_fails() {
    logging();
    let mut nodes = group(3).await;
    let members: Vec<_> = nodes[0].cluster.view().members.values().cloned().collect();
    for member in members {
        let announcement = Box::new(Announcement { feature_level: FEATURE_LEVEL, ..member.announced });
        let announce = MemberCommand::Announce { id: member.id, announcement };
        nodes[0].cluster.propose(Command::Member(announce)).await.unwrap();
    }
    until("the level rises", || nodes.iter().all(|node| node.cluster.view().feature_level == FEATURE_LEVEL)).await;
    let mut former = nodes.remove(leader(&nodes).await);

    let written = Arc::new(AtomicUsize::new(0));
    let is_over = Arc::new(AtomicBool::new(false));
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let cluster = Arc::clone(&nodes[writer % 2].cluster);
        let written = Arc::clone(&written);
        let is_over = Arc::clone(&is_over);
        writers.spawn(async move {
            for number in (0..u32::MAX).take_while(|_| !is_over.load(Ordering::SeqCst)) {
                // A second application would be refused, because the project exists.
                let name = format!("p{writer}-{number}");
                cluster.propose(write(&name)).await.unwrap();
                assert!(has(&cluster, &name));
                written.fetch_add(1, Ordering::SeqCst);
            }
        });
    }
    until("all are writing", || written.load(Ordering::SeqCst) >= 2 * WRITERS).await;
    former.stop().await;
    leader(&nodes).await;
    is_over.store(true, Ordering::SeqCst);
    writers.join_all().await;
    let view = nodes[0].cluster.linearizable().await.unwrap();
    assert_eq!(view.projects.len(), written.load(Ordering::SeqCst) + 1, "with the default project");
}
