//! Tests with a cluster of three servers.

use std::time::Instant;

use basalt_ovn::session::{Session, Status};
use basalt_ovn::tables::MonitorTable;

use crate::ovsdb_live::bed::{NB, SECOND, Server, insert, names, options, port, run, session, wait};
use crate::require;

async fn three() -> Vec<Server> {
    let raft: Vec<String> = (0..3).map(|_| format!("tcp:127.0.0.1:{}", port())).collect();
    let mut servers = Vec::new();
    for own in &raft {
        let make = |db: &str| {
            if own == &raft[0] {
                drop(run("ovsdb-tool", &["create-cluster", db, NB, own]))
            } else {
                drop(run("ovsdb-tool", &["join-cluster", db, "OVN_Northbound", own, &raft[0]]))
            }
        };
        servers.push(Server::with_database(&[], make).started().await);
    }
    for server in &servers {
        wait("the server has joined", || status(server).contains("Status: cluster member")).await;
    }
    servers
}

fn status(server: &Server) -> String {
    server.ctl(&["cluster/status", "OVN_Northbound"])
}

fn is_leader(server: &Server) -> bool {
    status(server).contains("Role: leader")
}

fn remote_of(session: &Session) -> String {
    match &*session.status().borrow() {
        Status::Up { remote, .. } => remote.to_string(),
        Status::Down { why } => panic!("{why}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_leader_is_used_and_followed() {
    require!("ovsdb-server", "ovs-appctl", NB);
    let mut servers = three().await;
    // The leader is last, so the client has to skip the others.
    servers.sort_by_key(is_leader);
    let remotes: Vec<_> = servers.iter().map(Server::remote).collect();
    let mut wanted = options();
    wanted.leader_only = true;
    wanted.request_timeout = 20 * SECOND;
    let leader_session = session(remotes.clone(), wanted);
    let any_session = session(remotes[..1].to_vec(), options());
    let mut monitor = leader_session.monitor(vec![MonitorTable::new("Logical_Switch", &["name"])]);
    leader_session.transact(vec![insert("a")]).await.unwrap();
    assert_eq!(remote_of(&leader_session), servers[2].socket());
    any_session.transact(vec![insert("b")]).await.unwrap();
    assert_eq!(remote_of(&any_session), servers[0].socket());
    wait("the change made through a follower arrives", || {
        monitor.snapshot().is_some_and(|t| t.table("Logical_Switch").len() == 2)
    })
    .await;

    // The leader is killed; another one takes over.
    let link_number = monitor.snapshot().unwrap().link_number();
    let servers_id = status(&servers[2]);
    assert!(servers_id.contains("Role: leader"));
    let began = Instant::now();
    servers[2].kill();
    let tables =
        monitor.wait_for(30 * SECOND, |t| (t.link_number() > link_number).then(|| t.clone())).await.unwrap().unwrap();
    eprintln!("connected to the new leader {:?} after the old one was killed", began.elapsed());
    assert_eq!(tables.table("Logical_Switch").len(), 2);
    let leader = servers[..2].iter().find(|s| is_leader(s)).unwrap();
    assert_eq!(remote_of(&leader_session), leader.socket());
    let counts = leader_session.traffic_counts();
    assert_eq!((counts.full_loads, counts.resumed_loads), (1, 1), "the new leader resumes the monitor");
    leader_session.transact(vec![insert("c")]).await.unwrap();
    assert_eq!(names(leader), ["a", "b", "c"]);

    // Without a majority there is no leader, and nothing is sent.
    servers[0].kill();
    let mut wanted = options();
    (wanted.leader_only, wanted.request_timeout) = (true, 2 * SECOND);
    wait("the last server notices that it has no majority", || !is_leader(&servers[1])).await;
    let error = session(remotes, wanted).transact(vec![insert("d")]).await.unwrap_err().to_string();
    assert!(
        error.contains("not sent")
            && (error.contains("leader") || error.contains("lost the connection to its cluster")),
        "{error}"
    );
}
