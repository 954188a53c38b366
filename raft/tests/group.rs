//! Members of one group in one process: real logs, real TLS on loopback.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, unreachable_pub)]

pub(crate) mod harness;
mod leader_change;
mod replication;
mod spare;
mod stalls;

use std::time::{Duration, Instant};

use basalt_model::command::{Init, MemberCommand, ProjectCommand};
use basalt_model::member::Health;
use basalt_model::{Cluster, Command, NodeId, ProjectName, ProposeError, Rejected};
use basalt_raft::transport::PeerCertificate;
use basalt_raft::{NodeIdentity, Options, RaftCluster, pki};
use harness::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fresh_host_says_that_it_is_not_initialised() {
    let node = Node::fresh().await;
    assert!(!node.cluster.view().is_initialised());
    let refused = node.cluster.propose(write("a")).await.unwrap_err();
    assert!(matches!(&refused, ProposeError::NoLeader(why) if why.contains("not initialised")), "{refused}");
    assert!(node.cluster.linearizable().await.is_err());
    assert!(node.cluster.identity().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_keeps_acknowledged_writes() {
    logging();
    let node = bootstrapped().await;
    assert!(node.cluster.view().is_initialised());
    for i in 0..20 {
        let applied = node.cluster.propose(write(&format!("p{i}"))).await.unwrap();
        assert!(has(&node.cluster, &format!("p{i}")));
        assert!(node.cluster.view().version >= applied.version);
    }
    let refused = node.cluster.propose(write("p0")).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Rejected(_)), "{refused}");
    let before = node.cluster.view();
    let node = node.restart().await;
    let after = node.cluster.linearizable().await.unwrap();
    assert_eq!(*before, *after);
}

/// A peer that closes connections immediately, like a host whose agent is just starting, must not be called in a tight
/// loop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_closes_connections_is_called_with_pauses() {
    const WINDOW: Duration = Duration::from_secs(2);
    logging();
    let mut nodes = group(3).await;
    let leading = leader(&nodes).await;
    let mut gone = nodes.remove(if leading == 0 { 1 } else { 0 });
    gone.stop().await;
    let listener = tokio::net::TcpListener::bind(gone.address).await.unwrap();
    write_with_retry(&nodes[0].cluster, "without").await;
    let mut calls = 0;
    let count = async {
        loop {
            drop(listener.accept().await.unwrap());
            calls += 1;
        }
    };
    let _: Result<(), _> = tokio::time::timeout(WINDOW, count).await;
    // Heartbeats and entries use separate connections; each waits before it retries.
    assert!((1..200).contains(&calls), "{calls} calls in {WINDOW:?}");
    drop(listener);
    let gone = gone.restart().await;
    until("it has caught up", || has(&gone.cluster, "without")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_accept_writes_anywhere_and_survive_a_lost_leader() {
    logging();
    let mut nodes = group(3).await;
    for (i, node) in nodes.iter().enumerate() {
        node.cluster.propose(write(&format!("via{i}"))).await.unwrap();
        assert!(has(&node.cluster, &format!("via{i}")), "the member that proposed shows it at once");
    }
    let read = nodes[1].cluster.linearizable().await.unwrap();
    assert!(read.projects.len() >= 4);

    let lost = leader(&nodes).await;
    let mut gone = nodes.remove(lost);
    let began = Instant::now();
    gone.stop().await;
    write_with_retry(&nodes[0].cluster, "after").await;
    println!("leader stopped to next commit: {:?}", began.elapsed());
    write_with_retry(&nodes[1].cluster, "after2").await;
    until("both have both", || nodes.iter().all(|n| has(&n.cluster, "after") && has(&n.cluster, "after2"))).await;

    nodes.push(gone.restart().await);
    until("the lost one has it too", || nodes.iter().all(|n| has(&n.cluster, "after2"))).await;

    // All members stop at once, as after a power failure.
    for node in &mut nodes {
        node.stop().await;
    }
    let mut again = Vec::new();
    for node in nodes {
        again.push(node.restart().await);
    }
    write_with_retry(&again[0].cluster, "last").await;
    until("all have all", || again.iter().all(|n| has(&n.cluster, "last"))).await;
    let views: Vec<_> = again.iter().map(|n| n.cluster.view()).collect();
    assert!(*views[0] == *views[1] && *views[1] == *views[2]);
    for node in &mut again {
        node.stop().await;
    }
}

async fn set_health(cluster: &RaftCluster, id: u64, health: Health) {
    let set = Command::Member(MemberCommand::SetHealth { id: NodeId(id), health });
    cluster.propose(set).await.unwrap();
}

async fn remove(cluster: &RaftCluster, id: u64) {
    cluster.propose(Command::Member(MemberCommand::Remove { id: NodeId(id), force: true })).await.unwrap();
}

fn voters(node: &Node) -> Vec<u64> {
    node.cluster.raft_status().voters.iter().map(|id| id.0).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_voter_is_replaced_and_a_removed_one_is_notified() {
    logging();
    let mut nodes = group(4).await;
    let learner = nodes.iter().position(|n| !voters(&nodes[0]).contains(&n.id())).unwrap();
    let learner_id = nodes[learner].id();
    let lost = nodes
        .iter()
        .position(|n| n.id() != learner_id && !n.cluster.subscribe_leadership().borrow().is_local_leader)
        .unwrap();
    let mut gone = nodes.remove(lost);
    let gone_id = gone.id();
    gone.stop().await;
    set_health(&nodes[0].cluster, gone_id, Health::Offline { since: now() }).await;
    until("the learner votes", || {
        nodes.iter().all(|n| voters(n).contains(&learner_id) && !voters(n).contains(&gone_id))
    })
    .await;

    remove(&nodes[0].cluster, gone_id).await;
    until("it left the group", || {
        nodes.iter().all(|n| {
            let standing = n.cluster.raft_status();
            standing.voters.len() == 3 && standing.learners.is_empty()
        })
    })
    .await;
    let term = nodes[0].cluster.raft_status().term;

    // It returns without knowing of its removal, and must not disturb the others.
    let back = gone.restart().await;
    let refused = back.cluster.propose(write("ghost")).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NoLeader(_) | ProposeError::Unknown(_)), "{refused}");
    write_with_retry(&nodes[0].cluster, "still").await;
    assert_eq!(nodes[0].cluster.raft_status().term, term, "no election was forced");
    assert!(!has(&nodes[0].cluster, "ghost"));
    assert!(back.cluster.raft_status().is_view_stale);
    until("it was notified", || *back.cluster.subscribe_removed().borrow()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_voters_can_shut_down_if_a_learner_stands_by() {
    logging();
    let mut nodes = group(4).await;
    let mut first = nodes.remove(leader(&nodes).await);
    // On a busy host, a notice can be late. Repeating it changes nothing else.
    let has_vote = |nodes: &[Node], id: u64| nodes.iter().any(|n| voters(n).len() != 3 || voters(n).contains(&id));
    let began = Instant::now();
    while has_vote(&nodes, first.id()) {
        assert!(began.elapsed() < TIMEOUT, "the vote was not handed over");
        tokio::join!(first.cluster.announce_shutdown(), first.cluster.transfer_leadership());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    first.stop().await;
    let mut second = nodes.remove(0);
    second.cluster.announce_shutdown().await;
    second.stop().await;
    write_with_retry(&nodes[0].cluster, "after").await;
    assert_eq!(voters(&nodes[0]).len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_leader_transfers_leadership_and_leaves() {
    logging();
    let nodes = group(3).await;
    let old = leader(&nodes).await;
    let id = nodes[leader(&nodes).await].id();
    let other = &nodes[(old + 1) % 3];
    remove(&other.cluster, id).await;
    until("the others continue without it", || {
        let standing = other.cluster.raft_status();
        !standing.voters.contains(&NodeId(id))
            && !standing.learners.contains(&NodeId(id))
            && standing.leader.is_some_and(|l| l != NodeId(id))
    })
    .await;
    write_with_retry(&other.cluster, "without").await;
    until("it knows", || *nodes[old].cluster.subscribe_removed().borrow()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lags_gets_a_snapshot() {
    logging();
    let mut nodes = vec![bootstrapped().await];
    for _ in 0..2 {
        let node = join(&nodes[0].cluster).await;
        nodes.push(node);
    }
    until("three vote", || nodes.iter().all(|n| voters(n).len() == 3)).await;
    let mut lagging = nodes.remove(2);
    lagging.stop().await;
    for i in 0..200 {
        write_with_retry(&nodes[0].cluster, &format!("p{i}")).await;
    }
    until("the log was cut", || nodes[0].metric("basalt_raft_log_entries") < 100.0).await;
    nodes.push(lagging.restart().await);
    until("it has caught up", || has(&nodes[2].cluster, "p199")).await;
    assert!(nodes[2].dir.path().join("raft/snapshot").exists());
    until("and is the same", || *nodes[2].cluster.view() == *nodes[0].cluster.view()).await;
    // The snapshot and the rest of the log are enough after a restart.
    let again = nodes.remove(0).restart().await;
    until("restarted from its snapshot", || has(&again.cluster, "p0") && has(&again.cluster, "p199")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_writes_a_snapshot_when_the_feature_level_rises() {
    let mut nodes = group(2).await;
    let has_snapshot = |node: &Node| node.dir.path().join("raft/snapshot").exists();
    assert!(!nodes.iter().any(has_snapshot));
    // The leader raises the level once all members have announced it.
    let level = basalt_model::level::FEATURE_LEVEL;
    for member in nodes[0].cluster.linearizable().await.unwrap().members.values() {
        let mut announcement = Box::new(member.announced.clone());
        announcement.feature_level = level;
        let announce = MemberCommand::Announce { id: member.id, announcement };
        nodes[0].cluster.propose(Command::Member(announce)).await.unwrap();
    }
    until("both have a snapshot", || nodes.iter().all(has_snapshot)).await;
    let again = nodes.remove(1).restart().await;
    assert_eq!(again.cluster.view().feature_level, level);
}

fn size_of_directory(dir: &std::path::Path) -> u64 {
    std::fs::read_dir(dir).unwrap().map(|item| item.unwrap().metadata().map_or(0, |found| found.len())).sum()
}

/// Few, but large changes, while one member is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_size_of_the_log_is_limited_in_bytes() {
    const CHANGE: usize = 900_000;
    logging();
    let mut nodes = vec![bootstrapped().await];
    let down = join(&nodes[0].cluster).await;
    nodes.push(down);
    let first = nodes.remove(0);
    until("the other one follows", || first.cluster.raft_status().learners.len() == 1).await;
    nodes[0].stop().await;
    first.cluster.propose(write("p")).await.unwrap();
    let update = |i: usize| ProjectCommand::Update {
        name: ProjectName::new("p").unwrap(),
        expected_generation: None,
        description: format!("{}{i:03}", "x".repeat(CHANGE)),
        config: Default::default(),
    };
    for i in 0..50 {
        first.cluster.propose(Command::Project(update(i))).await.unwrap();
    }
    until("the log is cut", || size_of_directory(&first.dir.path().join("raft")) < 20 << 20).await;
    assert!(first.metric("basalt_raft_log_entries") < 25.0);
    let back = nodes.remove(0).restart().await;
    until("the other one gets a snapshot", || *back.cluster.view() == *first.cluster.view()).await;
    let first = first.restart().await;
    assert!(first.cluster.linearizable().await.unwrap().projects.values().any(|p| p.description.ends_with("049")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_is_too_large_is_refused_with_the_limit() {
    let node = bootstrapped().await;
    let mut command = write("p");
    if let Command::Project(ProjectCommand::Add(project)) = &mut command {
        project.description = "x".repeat(1 << 20);
    }
    let refused = node.cluster.propose(command).await.unwrap_err();
    assert!(matches!(&refused, ProposeError::Rejected(Rejected::Invalid { .. })), "{refused}");
    assert!(refused.to_string().ends_with("the limit is 1 MiB (1048576 bytes)"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_refuses_writes_and_stays_readable() {
    logging();
    let mut nodes = group(3).await;
    let keep = leader(&nodes).await;
    let mut alone = nodes.remove(keep);
    for node in &mut nodes {
        node.stop().await;
    }
    let refused = alone.cluster.propose(write("lost")).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NoLeader(_) | ProposeError::Unknown(_)), "{refused}");
    let refused = alone.cluster.propose(write("lost2")).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NoLeader(_)), "{refused}");
    assert!(alone.cluster.linearizable().await.is_err());
    assert!(alone.cluster.raft_status().is_view_stale);
    assert!(
        !alone.cluster.subscribe_leadership().borrow().is_local_leader,
        "a member without a quorum does not act as leader"
    );
    assert!(alone.cluster.view().is_initialised());
    alone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_and_mismatched_certificates_are_refused() {
    logging();
    let nodes = group(3).await;
    // The handshake refuses certificates of another cluster (`pki` tests that). A certificate of our own CA that
    // belongs to another member than the one it claims to be passes the handshake, but no further.
    let victim = &nodes[1];
    let view = victim.cluster.view();
    let forged = identity(&view.secrets, view.cluster_id, 2);
    let mut fake = Node::fresh().await;
    fake.cluster.start_member(NodeIdentity { ..forged }).await.unwrap();
    fake.listen().await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!fake.cluster.view().is_initialised());
    let service = victim.cluster.service();
    let foreign = pki::fingerprint(&fake.cluster.identity().unwrap().certificate).unwrap();
    for extension in [None, Some(PeerCertificate(foreign))] {
        let status = call(service.clone(), "Vote", 1, extension).await;
        assert!(["7", "16"].contains(&status.as_str()), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_refused_at_start_with_advice() {
    let mut node = bootstrapped().await;
    for i in 0..10 {
        write_with_retry(&node.cluster, &format!("p{i}")).await;
    }
    node.stop().await;
    let log = node.dir.path().join("raft/log-0000000000000001");
    let dir = std::sync::Arc::clone(&node.dir);
    drop(node);
    let whole = std::fs::read(&log).unwrap();
    let mut bad = whole.clone();
    // The first command, which initialises the cluster.
    bad[600] ^= 1;
    std::fs::write(&log, &bad).unwrap();
    let error = refused(dir.path()).await;
    assert!(error.contains("damaged") && error.contains("start over"), "{error}");
    assert!(RaftCluster::recover_log(&options(dir.path())).is_err());
    std::fs::remove_file(&log).unwrap();
    let error = refused(dir.path()).await;
    assert!(error.contains("the log is missing"), "{error}");
    std::fs::write(&log, &whole).unwrap();
    let cluster = reopen(dir.path()).await;
    until("the good log is served", || has(&cluster, "p9")).await;
    let twice = open(options(dir.path())).await;
    assert!(matches!(twice, Err(basalt_raft::Error::InUse(_))));
    cluster.shutdown().await;
}

async fn refused(dir: &std::path::Path) -> String {
    refused_with(&options(dir)).await
}

async fn refused_with(options: &Options) -> String {
    let began = Instant::now();
    loop {
        match open(options.clone()).await {
            Err(basalt_raft::Error::InUse(_)) if began.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => return error.to_string(),
            Ok(_) => panic!("a damaged log was served"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request() {
    logging();
    let nodes = group(3).await;
    let old = leader(&nodes).await;
    let began = Instant::now();
    nodes[old].cluster.transfer_leadership().await;
    until("it has stepped down", || !nodes[old].cluster.subscribe_leadership().borrow().is_local_leader).await;
    write_with_retry(&nodes[(old + 1) % 3].cluster, "after").await;
    println!("transfer to next commit: {:?}", began.elapsed());
    assert!(began.elapsed() < Duration::from_secs(5));
}

/// An agent that stops closes its ports first, so no message of the successor reaches it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_closed_port_does_not_wait_out_the_transfer() {
    const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
    logging();
    let mut nodes = group(3).await;
    let mut old = nodes.remove(leader(&nodes).await);
    old.stop_listening().await;
    let left = tokio::time::timeout(TRANSFER_TIMEOUT - Duration::from_millis(100), old.cluster.transfer_leadership());
    left.await.expect("the transfer ends before its timeout");
    write_with_retry(&nodes[0].cluster, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_bootstrap_leaves_a_fresh_host() {
    let node = Node::fresh().await;
    let cluster_id = uuid::Uuid::new_v4();
    let secrets = pki::make_secrets(cluster_id, &[]).unwrap();
    let made = identity(&secrets, cluster_id, 1);
    let mut wrong = member(1, &made.certificate, node.address);
    wrong.id = NodeId(5);
    let init = Init { cluster_id, secrets: secrets.clone(), member: wrong, at: now() };
    node.cluster.bootstrap(init, made.clone()).await.unwrap_err();
    assert!(node.cluster.identity().is_none() && !node.cluster.view().is_initialised());
    let member = member(1, &made.certificate, node.address);
    let init = Init { cluster_id, secrets, member, at: now() };
    node.cluster.bootstrap(init.clone(), made.clone()).await.unwrap();
    assert!(node.cluster.view().is_initialised());
    let again = node.cluster.bootstrap(init, made).await.unwrap_err();
    assert!(matches!(again, basalt_raft::Error::AlreadyMember(id) if id == cluster_id));
}

/// Removes members one after the other, as `cluster remove` does; each program stops as soon as it learns of its
/// removal.
async fn shrink(mut nodes: Vec<Node>, leader_first: bool) {
    while nodes.len() > 1 {
        let leads = leader(&nodes).await;
        let removed = if leader_first { leads } else { (leads + 1) % nodes.len() };
        let asked = (removed + 1) % nodes.len();
        remove(&nodes[asked].cluster, nodes[removed].id()).await;
        let mut gone = nodes.remove(removed);
        until("it is notified", || *gone.cluster.subscribe_removed().borrow()).await;
        gone.stop().await;
        // No pause: the next removal may come while the group still adapts to this one.
    }
    write_with_retry(&nodes[0].cluster, "alone").await;
    let last = nodes.remove(0).restart().await;
    write_with_retry(&last.cluster, "restarted").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_removal_leaves_a_quorum() {
    logging();
    for (size, leader_first) in [(2, true), (2, false), (3, true), (3, false), (4, true)] {
        println!("{size} members, the leader first: {leader_first}");
        shrink(group(size).await, leader_first).await;
    }
}

/// The only member that could take over the vote is offline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_break_the_quorum_is_refused() {
    logging();
    let mut nodes = group(2).await;
    nodes[1].stop().await;
    let remove = MemberCommand::Remove { id: NodeId(1), force: true };
    let refused = nodes[0].cluster.propose(Command::Member(remove)).await.unwrap_err();
    assert!(refused.to_string().contains("could take over its vote"), "{refused}");
    write_with_retry(&nodes[0].cluster, "still").await;
    let back = nodes.remove(1).restart().await;
    until("nothing has changed", || has(&back.cluster, "still")).await;
}

/// `basaltd --recover-log` on the only member, with damage in various places.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_member_recovers_to_the_last_good_entry() {
    const ALL: usize = 90;
    logging();
    let mut node = bootstrapped().await;
    node.stop().await;
    let dir = std::sync::Arc::clone(&node.dir);
    drop(node);
    // No snapshot: the log alone holds everything.
    let options = Options { snapshot_entries: 100_000, ..options(dir.path()) };
    let cluster = reopen_with(&options).await;
    for i in 0..ALL {
        cluster.propose(large(&format!("p{i}"))).await.unwrap();
    }
    cluster.shutdown().await;
    drop(cluster);
    let segments = segments(&options.raft_dir);
    assert!(segments.len() > 2, "{} segments", segments.len());
    // In the last project of a segment.
    let end = |segment: usize| segments[segment].1.windows(8).rposition(|text| text == b"xxxxxxxx").unwrap();
    let last = segments.len() - 1;
    for (segment, at) in [(0, 500_000), (0, end(0)), (1, 10), (1, 100), (last, end(last))] {
        restore(&options.raft_dir, &segments);
        let (path, mut bytes) = segments[segment].clone();
        bytes[at] ^= 0x40;
        std::fs::write(&path, &bytes).unwrap();
        let error = refused_with(&options).await;
        let done = RaftCluster::recover_log(&options).unwrap_or_else(|e| panic!("{segment} at {at}: {e}"));
        let named = format!("good up to entry {},", done.last_index);
        assert!(error.contains(&named) && error.contains("basaltd --recover-log"), "{error}");
        assert_eq!(
            std::fs::read(done.backup_directory.join(path.file_name().unwrap())).unwrap(),
            bytes,
            "it is kept as it was"
        );
        let again = RaftCluster::recover_log(&options).unwrap_err();
        assert!(matches!(again, basalt_raft::Error::NotRecovered(_)), "{again}");

        let cluster = reopen_with(&options).await;
        write_with_retry(&cluster, "after").await;
        let kept = (0..ALL).take_while(|i| has(&cluster, &format!("p{i}"))).count();
        println!("segment {segment} at {at}: {kept} of {ALL} projects are left. {done}");
        assert!(
            kept < ALL && (kept..ALL).all(|i| !has(&cluster, &format!("p{i}"))),
            "everything up to one project, and nothing after it"
        );
        assert!(segment == 0 || kept > 30, "{kept} are left");
        cluster.shutdown().await;
        drop(cluster);
        let cluster = reopen_with(&options).await;
        until("it exists after a restart", || has(&cluster, "after")).await;
        cluster.shutdown().await;
    }
    // Without the beginning of the log and without a snapshot, the members of the group are unknown.
    restore(&options.raft_dir, &segments);
    std::fs::remove_file(&segments[0].0).unwrap();
    assert!(matches!(RaftCluster::recover_log(&options), Err(basalt_raft::Error::NotRecovered(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_other_members_have_is_not_truncated() {
    let mut nodes = group(3).await;
    for node in &mut nodes {
        node.stop().await;
    }
    let dir = std::sync::Arc::clone(&nodes[0].dir);
    drop(nodes);
    let segments = segments(&dir.path().join("raft"));
    let (path, mut bytes) = segments[0].clone();
    bytes[600] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let error = refused(dir.path()).await;
    assert!(error.contains("join again with a new token"), "{error}");
    let error = RaftCluster::recover_log(&options(dir.path())).unwrap_err().to_string();
    assert!(error.contains("other members may have a copy"), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), bytes);
}

/// A command so large that about fifty of them fill a segment.
fn large(name: &str) -> Command {
    let mut command = write(name);
    if let Command::Project(ProjectCommand::Add(project)) = &mut command {
        project.description = "x".repeat(30_000);
    }
    command
}

type Segment = (std::path::PathBuf, Vec<u8>);

fn segments(dir: &std::path::Path) -> Vec<Segment> {
    let all = std::fs::read_dir(dir).unwrap().map(|item| item.unwrap().path());
    let logs = all.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("log-"));
    let mut segments: Vec<Segment> = logs.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect();
    segments.sort_unstable();
    segments
}

fn restore(dir: &std::path::Path, whole: &[Segment]) {
    for (path, _) in segments(dir) {
        std::fs::remove_file(path).unwrap();
    }
    for (path, bytes) in whole {
        std::fs::write(path, bytes).unwrap();
    }
}
