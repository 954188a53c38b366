//! Cut connections, and servers that are killed or hang: the reported outcome of each request must be true.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use basalt_ovn::Error;
use basalt_ovn::ovsdb::op::Operation;
use basalt_ovn::tables::{MonitorTable, Tables};
use nix::sys::signal::Signal;

use crate::ovsdb_live::bed::{NB, Proxy, SECOND, Server, insert, names, options, run, session, wait};
use crate::require;

fn clustered(db: &str) {
    run("ovsdb-tool", &["create-cluster", db, NB, &format!("tcp:127.0.0.1:{}", crate::ovsdb_live::bed::port())]);
}

/// Inserts rows while the server is killed. A successful insertion must be there once, one not sent must be missing,
/// and an unknown one may be either.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcomes_are_true_when_the_server_is_killed() {
    require!("ovsdb-server", NB);
    let mut server = Server::standalone(NB).started().await;
    let mut wanted = options();
    wanted.request_timeout = 3 * SECOND;
    let session = session(vec![server.remote()], wanted);
    let mut done: BTreeMap<String, Result<(), Error>> = BTreeMap::new();
    for round in 0..4 {
        session.wait_until_connected(10 * SECOND).await.unwrap();
        // A request that is queued when the server is killed is sent over the next link.
        let stop = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = (0..8)
            .map(|writer| {
                let session = session.clone();
                let stop = Arc::clone(&stop);
                basalt_runtime::spawn("writer", async move {
                    let mut all = Vec::new();
                    for number in 0..10_000 {
                        let name = format!("{round}-{writer}-{number}");
                        let result = session.transact(vec![insert(&name)]).await.map(drop);
                        let failed = result.is_err();
                        all.push((name, result));
                        if failed || stop.load(Ordering::Relaxed) {
                            break;
                        }
                    }
                    all
                })
            })
            .collect();
        tokio::time::sleep(Duration::from_millis(300)).await;
        server.kill();
        tokio::time::sleep(Duration::from_millis(100)).await;
        server.start().await;
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            done.extend(writer.join().await.unwrap());
        }
    }
    let names = names(&server);
    let there = |name: &String| names.iter().filter(|n| *n == name).count();
    let mut kinds = [0; 3];
    for (name, result) in &done {
        match result {
            Ok(()) => assert_eq!(there(name), 1, "{name}"),
            Err(error @ Error::NotSent { .. }) => {
                kinds[0] += 1;
                assert_eq!(there(name), 0, "{name}: {error}");
            }
            Err(Error::OutcomeUnknown { .. }) => {
                kinds[1] += 1;
                assert!(there(name) <= 1, "{name}");
            }
            Err(error) => panic!("{error}"),
        }
        kinds[2] += 1;
    }
    eprintln!("{} requests: {} not sent, {} with unknown outcome", kinds[2], kinds[0], kinds[1]);
    assert!(kinds[1] > 0, "no request was in flight when the server was killed");
    assert!(names.iter().all(|name| done.contains_key(name)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_server_is_dropped() {
    require!("ovsdb-server", NB);
    let hangs = Server::standalone(NB).started().await;
    let other = Server::standalone(NB).started().await;
    let mut wanted = options();
    (wanted.probe_interval, wanted.connect_timeout) = (SECOND / 2, SECOND);
    let session = session(vec![hangs.remote(), other.remote()], wanted);
    session.wait_until_connected(5 * SECOND).await.unwrap();
    hangs.signal(Signal::SIGSTOP);
    let began = Instant::now();
    let error = session.transact(vec![insert("x")]).await.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown { .. }) && error.to_string().contains("no data"), "{error}");
    assert!(began.elapsed() < 3 * SECOND);
    // The next remote is used.
    session.transact(vec![insert("y")]).await.unwrap();
    assert_eq!(names(&other), ["y"]);
    hangs.signal(Signal::SIGCONT);
    wait("the request that was sent is executed", || names(&hangs) == ["x"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remotes_take_turns() {
    require!("ovsdb-server", NB);
    let mut one = Server::standalone(NB).started().await;
    let mut two = Server::standalone(NB).started().await;
    let unreachable = "unix:/nonexistent/sock".parse().unwrap();
    let session = session(vec![unreachable, one.remote(), two.remote()], options());
    session.transact(vec![insert("a")]).await.unwrap();
    one.kill();
    // The request may hit the link while it is being lost; then it was not sent, or its outcome is unknown.
    if session.transact(vec![insert("b")]).await.is_err() {
        session.transact(vec![insert("b")]).await.unwrap();
    }
    assert_eq!(names(&two), ["b"]);
    two.kill();
    let mut wanted = options();
    wanted.request_timeout = SECOND;
    let alone = crate::ovsdb_live::bed::session(vec![one.remote()], wanted);
    let error = alone.transact(vec![insert("c")]).await.unwrap_err();
    assert!(matches!(&error, Error::NotSent { .. }), "{error}");
    assert!(error.to_string().contains(&one.socket()) && error.to_string().contains("refused"), "{error}");
    one.start().await;
    session.transact(vec![insert("d")]).await.unwrap();
    assert_eq!(names(&one), ["a", "d"]);
}

const ROWS: usize = 10_000;

async fn fill(session: &basalt_ovn::session::Session) {
    for first in (0..ROWS).step_by(1000) {
        session.transact((first..first + 1000).map(|n| insert(&format!("switch-{n:05}"))).collect()).await.unwrap();
    }
}

/// After a lost connection, and after a restart of the server, only the changes are read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reconnect_reads_only_what_changed() {
    require!("ovsdb-server", NB);
    let mut server = Server::with_database(&[], clustered).started().await;
    let direct = session(vec![server.remote()], options());
    fill(&direct).await;
    let proxy = Proxy::new(&server, &[]);
    let through = session(vec![proxy.remote()], options());
    let mut monitor = through.monitor(vec![MonitorTable::new("Logical_Switch", &[])]);
    assert_eq!(monitor.wait_until_loaded(20 * SECOND).await.unwrap().table("Logical_Switch").len(), ROWS);
    let dump = through.traffic_counts();
    assert_eq!((dump.full_loads, dump.resumed_loads), (1, 0));

    let find = |tables: &Tables| tables.find("Logical_Switch", "name", &"switch-00007".into()).map(|(id, _)| id);
    let known = find(&monitor.snapshot().unwrap()).unwrap();
    let mut resumed = 0;
    for restart in [false, true] {
        let before = through.traffic_counts();
        let link_number = monitor.snapshot().unwrap().link_number();
        proxy.cut();
        let name = format!("new-{restart}");
        direct.transact(vec![insert(&name)]).await.unwrap();
        let renamed = [("name".into(), format!("renamed-{restart}").into())].into();
        let renamed = Operation::update("Logical_Switch", known, renamed);
        direct.transact(vec![renamed]).await.unwrap();
        assert!(monitor.current_tables().is_none() || monitor.snapshot().unwrap().link_number() == link_number);
        if restart {
            server.kill();
            server.start().await;
        }
        proxy.restore();
        let found = monitor
            .wait_for(10 * SECOND, |tables| (tables.link_number() > link_number).then(|| tables.clone()))
            .await
            .unwrap()
            .unwrap();
        resumed += 1;
        assert_eq!(found.table("Logical_Switch").len(), ROWS + resumed);
        assert!(found.find("Logical_Switch", "name", &name.as_str().into()).is_some());
        assert_eq!(found.row("Logical_Switch", known).unwrap()["name"], format!("renamed-{restart}").into());
        let after = through.traffic_counts();
        assert_eq!((after.full_loads, after.resumed_loads), (1, resumed as u64));
        let read = after.received_bytes - before.received_bytes;
        let full = dump.received_bytes;
        eprintln!("restart {restart}: {read} bytes read after the reconnect, {full} at first");
        assert!(read * 40 < full, "{read} of {full}");
    }
    // A transaction that was planned from an earlier link's tables is not sent over a later one.
    let error = through.transact_on_link(1, vec![insert("stale")]).await.unwrap_err();
    assert!(matches!(error, Error::NotSent { .. }), "{error}");
}

/// A standalone server keeps no history, so everything is read again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_history_causes_a_full_reload() {
    require!("ovsdb-server", NB);
    let mut server = Server::standalone(NB).started().await;
    let session = session(vec![server.remote()], options());
    session.transact(vec![insert("a")]).await.unwrap();
    let mut monitor = session.monitor(vec![MonitorTable::new("Logical_Switch", &["name"])]);
    let first = monitor.wait_until_loaded(5 * SECOND).await.unwrap();
    server.kill();
    run(
        "ovsdb-tool",
        &[
            "transact",
            server.path("db").to_str().unwrap(),
            &format!(
                "[\"OVN_Northbound\",{}]",
                r#"{"op":"delete","table":"Logical_Switch","where":[]},{"op":"insert","table":"Logical_Switch","row":{"name":"b"}}"#
            ),
        ],
    );
    server.start().await;
    let link_number = first.link_number();
    let later =
        monitor.wait_for(5 * SECOND, |t| (t.link_number() > link_number).then(|| t.clone())).await.unwrap().unwrap();
    assert_eq!(later.table("Logical_Switch").len(), 1);
    assert!(later.find("Logical_Switch", "name", &"b".into()).is_some());
    assert_eq!(first.table("Logical_Switch").len(), 1, "an earlier snapshot does not change");
    assert_eq!(session.traffic_counts().full_loads, 2);
}

/// A link is dropped, with bounded memory, if the server sends an endless message or invalid JSON.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_messages_end_the_link() {
    use tokio::io::AsyncWriteExt;
    for (data, message) in
        [("{\"id\":1,\"result\":\"", "more than"), ("HTTP/1.1 400", "not a JSON object"), ("{}", "not a message")]
    {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sock");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let server = basalt_runtime::spawn("invalid server", async move {
            loop {
                let (mut client, _) = listener.accept().await.unwrap();
                let _ = client.write_all(data.as_bytes()).await;
                while client.write_all(&[b'a'; 1 << 16]).await.is_ok() {}
            }
        });
        let mut wanted = options();
        (wanted.max_message_bytes, wanted.request_timeout) = (1 << 20, SECOND);
        let session = session(vec![format!("unix:{}", path.display()).parse().unwrap()], wanted);
        let error = session.transact(vec![insert("x")]).await.unwrap_err();
        assert!(matches!(error, Error::NotSent { .. }) && error.to_string().contains(message), "{error}");
        drop(server);
    }
}
