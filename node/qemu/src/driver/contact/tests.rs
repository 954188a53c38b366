use std::cell::Cell;

use basalt_driver::Error;
use basalt_driver::host::cgroup::Layout;
use basalt_runtime::ScriptedRunner;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;

use super::*;
use crate::driver::pause::AgentCalls;

/// Nobody waits for that long.
const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(200);

/// What the vsock program does with a connection.
enum Answer {
    Accepted,
    /// It passes on the guest's refusal.
    Refused,
    /// It closes the connection unread.
    NoDriver,
    None,
}

/// What has happened to the guest so far.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    /// Reads of the agent's serial port.
    reads: u32,
    probes: u32,
    /// Devices that were plugged in.
    added: u32,
}

/// A fake QEMU. `has_written` indicates whether the agent has written to its serial port.
async fn engine(listener: UnixListener, counts: &Cell<Counts>, has_written: fn(Counts) -> bool) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut stream = BufReader::new(stream);
        stream.write_all(b"{\"QMP\": {}}\r\n").await.unwrap();
        let mut line = String::new();
        while stream.read_line(&mut line).await.is_ok_and(|read| read > 0) {
            let message: Value = serde_json::from_str(&line).unwrap();
            let now = counts.get();
            let answer = match message["execute"].as_str() {
                Some("query-status") => json!({ "status": "running" }),
                Some("ringbuf-read") if message["arguments"]["device"] == "lxd" => {
                    counts.set(Counts { reads: now.reads + 1, ..now });
                    json!(if has_written(now) { "STARTED\n" } else { "" })
                }
                Some("ringbuf-read") => json!(""),
                Some("device_add") => {
                    counts.set(Counts { added: now.added + 1, ..now });
                    json!({})
                }
                _ => json!({}),
            };
            stream.write_all(format!("{}\r\n", json!({ "return": answer })).as_bytes()).await.unwrap();
            line.clear();
        }
    }
}

/// Looks for contact with a guest that behaves as `has_written` and `answer` say.
async fn found(
    device: VsockState,
    time_limit: Duration,
    has_written: fn(Counts) -> bool,
    answer: fn(Counts) -> Answer,
) -> Counts {
    let root = tempfile::tempdir().unwrap();
    let host = Host {
        engine_directory: root.path().to_owned(),
        cgroup_prefix: "test".into(),
        runner: Arc::new(ScriptedRunner::new()),
        cgroup_layout: Layout::default(),
        pending_contacts: PendingContacts::default(),
        agent_calls: AgentCalls::default(),
        migration_events: tokio::sync::Notify::new(),
        migration_allocations: crate::driver::Allocations::default(),
    };
    let id: InstanceId = "00000000-0000-4000-8000-000000000001".parse().unwrap();
    let directory = host.directory(id);
    std::fs::create_dir_all(directory.file("vsock")).unwrap();
    let qmp = UnixListener::bind(directory.file("qmp.sock")).unwrap();
    let guest = UnixListener::bind(vsock::guest_socket(directory.path())).unwrap();
    let is_reserved = || matches!(host.guest_agent(id), Err(Error::NoAgent { .. }));
    let counts = Cell::new(Counts::default());
    let program = async {
        let mut unanswered = Vec::new();
        while let Ok((mut stream, _)) = guest.accept().await {
            let now = counts.get();
            assert!(now.probes < 10, "no contact: {now:?}");
            assert_eq!(is_reserved(), device != VsockState::Unknown || now.probes > 0);
            counts.set(Counts { probes: now.probes + 1, ..now });
            match answer(now) {
                Answer::Accepted => {
                    stream.read_exact(&mut [0; 13]).await.unwrap();
                    stream.write_all(b"OK 1\n").await.unwrap();
                }
                Answer::Refused => assert!(stream.read_exact(&mut [0; 13]).await.is_ok()),
                Answer::NoDriver => {}
                Answer::None => unanswered.push(stream),
            }
        }
    };
    tokio::select! {
        () = establish_contact(&host, id, device, time_limit) => {}
        () = engine(qmp, &counts, has_written) => panic!("QEMU has ended"),
        () = program => panic!("the program has ended"),
    }
    assert!(!is_reserved());
    let has_read_text = (0..counts.get().reads).any(|reads| has_written(Counts { reads, ..counts.get() }));
    assert_eq!(
        directory.file(agent_status::AGENT_STARTED_FILE).exists(),
        has_read_text,
        "a reboot must still find out"
    );
    counts.get()
}

#[test]
fn a_guest_is_reserved_for_the_latest_task() {
    let pending_contacts = PendingContacts::default();
    let id = "00000000-0000-4000-8000-000000000001".parse().unwrap();
    let first = pending_contacts.add(id);
    let second = pending_contacts.add(id);
    drop(first);
    assert!(pending_contacts.contains(id));
    drop(second);
    assert!(!pending_contacts.contains(id));
}

#[tokio::test]
async fn nobody_connects_before_the_agent_has_started() {
    let done = found(VsockState::New, LONG, |now| now.reads == 2, |_| Answer::Accepted).await;
    assert_eq!((done.reads, done.probes, done.added), (3, 1, 0));
}

#[tokio::test]
async fn what_the_agent_wrote_before_a_new_device_does_not_count() {
    let done = found(VsockState::Dead, LONG, |now| now.reads != 1, |_| Answer::Accepted).await;
    assert_eq!((done.reads, done.probes, done.added), (3, 1, 1));
}

#[tokio::test]
async fn an_agent_that_never_writes_is_found_later() {
    let done = found(VsockState::New, SHORT, |_| false, |_| Answer::Accepted).await;
    assert!(done.reads > 0 && done.probes > 0, "{done:?}");
}

#[tokio::test]
async fn a_guest_keeps_its_device_while_it_boots() {
    let boots = |now: Counts| if now.probes < 2 { Answer::NoDriver } else { Answer::Accepted };
    assert_eq!(found(VsockState::New, LONG, |_| true, boots).await.added, 0);
}

#[tokio::test]
async fn an_adopted_guest_is_in_contact_at_once() {
    let done = found(VsockState::Unknown, LONG, |_| false, |_| Answer::Accepted).await;
    assert_eq!((done.reads, done.added), (0, 0));
}

#[tokio::test]
async fn a_guest_keeps_its_device_while_its_agent_restarts() {
    let restarts = |now: Counts| if now.probes < 4 { Answer::Refused } else { Answer::Accepted };
    let (new, adopted) = tokio::join!(
        found(VsockState::New, LONG, |_| true, restarts),
        found(VsockState::Unknown, LONG, |_| true, restarts)
    );
    assert_eq!((new.added, adopted.added), (0, 0));
}

#[tokio::test]
async fn a_device_that_the_guest_has_missed_is_replaced() {
    let missed = |now: Counts| if now.added == 0 { Answer::NoDriver } else { Answer::Accepted };
    assert_eq!(found(VsockState::New, LONG, |_| true, missed).await.added, 1);
}

#[tokio::test]
async fn a_dead_device_is_replaced() {
    let lacks = |now: Counts| if now.added == 0 { Answer::NoDriver } else { Answer::Accepted };
    let done = found(VsockState::Unknown, LONG, |_| true, lacks).await;
    assert_eq!((done.probes, done.added), (2, 1));
    // On a busy host, the next one may seem dead, too.
    let died = |now: Counts| if now.added == 0 { Answer::None } else { Answer::Accepted };
    assert!(found(VsockState::New, SHORT, |_| true, died).await.added > 0);
}
