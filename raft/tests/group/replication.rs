//! How entries and heartbeats reach the members: frames and learners.

use std::time::Duration;

use basalt_model::{Cluster, ProposeError};
use basalt_raft::tls;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::group::harness::*;
use crate::group::{restore, segments};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_reads_what_others_wrote_and_gets_the_last_of_many_commits() {
    logging();
    let nodes = group(4).await;
    let leading = &nodes[leader(&nodes).await].cluster;
    let learner = leading.raft_status().learners[0];
    let learner = &nodes.iter().find(|node| node.id() == learner.0).unwrap().cluster;
    for i in 0..40 {
        write_with_retry(leading, &format!("p{i}")).await;
        if i % 4 == 0 {
            learner.linearizable().await.unwrap();
            assert!(has(learner, &format!("p{i}")));
        }
    }
    until("the learner has the last", || has(learner, "p39")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_alone_misses_the_leader_does_not_depose_it() {
    logging();
    let mut nodes = group(3).await;
    let leading = leader(&nodes).await;
    let term = nodes[leading].cluster.raft_status().term;
    let deaf = &mut nodes[(leading + 1) % 3];
    deaf.stop_listening().await;
    // By then its campaign slot has passed, and the engine's own timer has fired too.
    let campaigned =
        || deaf.cluster.raft_status().since_leader_contact.is_some_and(|age| age > Duration::from_millis(1500));
    until("it has campaigned", campaigned).await;
    assert!(nodes.iter().all(|node| node.cluster.raft_status().term == term));
}

/// Sends `bytes` on a connection for frames, with the certificate of `from`; returns all that comes back.
async fn exchange(from: &Node, to: &Node, bytes: &[u8]) -> String {
    let mut config = ClientConfig::clone(&tls::client_config(&from.cluster.identity().unwrap()).unwrap());
    config.alpn_protocols = vec![tls::FRAMES_PROTOCOL.to_vec()];
    let name = basalt_raft::pki::node_server_name(basalt_model::NodeId(to.id()));
    let tcp = tokio::net::TcpStream::connect(to.address).await.unwrap();
    let mut stream = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config)).connect(name, tcp).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_that_are_forged_or_malformed_are_refused() {
    logging();
    let nodes = group(3).await;
    // Fields 1 and 2 of a message are its sender and its receiver.
    let cases: [(&[u8], &str); 5] = [
        (&[0, 0, 0, 4, 8, 1, 16, 2], "the certificate does not belong to member 1"),
        (&[0, 0, 0, 4, 8, 3, 16, 1], "this is member 2, not 1"),
        (&[0, 0, 0, 4, 8, 3, 16, 2], "a message cannot be read"),
        (&[0, 0, 0, 1, 255], "a message cannot be read"),
        (&[255, 255, 255, 255], "frame size too big"),
    ];
    for (bytes, refusal) in cases {
        let answer = exchange(&nodes[2], &nodes[1], bytes).await;
        assert!(answer.contains(refusal), "{answer:?}");
    }
    write_with_retry(&nodes[1].cluster, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_that_are_committed_together_get_their_own_answers() {
    logging();
    let nodes = group(3).await;
    let leading = &nodes[leader(&nodes).await].cluster;
    // More than the queue holds. Each project is asked for twice, and only one of the two can get it.
    let proposals = (0..300).map(|i| leading.propose(write(&format!("p{}", i / 2))));
    let answers = futures_util::future::join_all(proposals).await;
    let refused = |answer: &&Result<_, _>| matches!(answer, Err(ProposeError::Rejected(_)));
    for pair in answers.chunks(2) {
        assert!(pair.iter().any(Result::is_ok) && pair.iter().filter(refused).count() == 1, "{pair:?}");
    }
}

/// The engine composes a message before its pause of 200 ms after a failure, so the first message that a member gets may
/// name an old commit index. The members here return around the end of that pause.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_returns_is_stale_until_it_has_what_it_missed() {
    logging();
    let mut nodes = group(3).await;
    for away in (100..220).step_by(10) {
        let mut member = nodes.remove((leader(&nodes).await + 1) % 3);
        member.stop().await;
        let name = format!("missed{away}");
        for name in [format!("{name}-first"), name.clone()] {
            write_with_retry(&nodes[0].cluster, &name).await;
        }
        tokio::time::sleep(Duration::from_millis(away)).await;
        let member = member.restart().await;
        let current = async {
            while member.cluster.raft_status().is_view_stale {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, current).await.unwrap();
        assert!(has(&member.cluster, &name), "{name}");
        nodes.push(member);
    }
}

/// A leader sends an entry while it writes it, so a kill can leave the entry only in the logs of the others. In its old
/// term it would give another command the same log id, which the others would take for the one that they have.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_agree_after_the_leader_was_killed_before_it_wrote_an_entry() {
    logging();
    let mut nodes = group(3).await;
    let leading = leader(&nodes).await;
    nodes.swap(0, leading);
    write_with_retry(&nodes[0].cluster, "before").await;
    let log = nodes[0].dir.path().join("raft");
    let written = segments(&log);
    write_with_retry(&nodes[0].cluster, "unwritten").await;
    until("all have it", || nodes.iter().all(|node| has(&node.cluster, "unwritten"))).await;
    for node in nodes.iter_mut().rev() {
        node.stop().await;
    }
    restore(&log, &written);

    let mut restarted = Vec::new();
    for node in nodes {
        restarted.push(node.restart().await);
    }
    write_with_retry(&restarted[0].cluster, "after").await;
    for node in &restarted {
        node.cluster.linearizable().await.unwrap();
        let found = ["before", "unwritten", "after"].map(|name| has(&node.cluster, name));
        assert_eq!(found, [true; 3], "member {}", node.id());
    }
}
