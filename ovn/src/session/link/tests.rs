use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};

use super::*;
use crate::session::{Counters, SessionOptions, Status};
use crate::tables::MonitorTable;

fn shared(options: SessionOptions) -> Arc<Shared> {
    Arc::new(Shared {
        options,
        feeds: Mutex::default(),
        next_feed_id: AtomicU64::new(1),
        feed_added: Notify::new(),
        status: watch::channel(Status::Down { why: String::new() }).0,
        counters: Counters::default(),
        newest_log_index: Mutex::default(),
    })
}

fn options(leader_only: bool) -> SessionOptions {
    SessionOptions {
        leader_only,
        required_columns: vec![("T".into(), vec!["name".into()])],
        ..SessionOptions::new("D")
    }
}

/// The messages that the link wants to send.
fn sent(link: &mut Link) -> Vec<Value> {
    let out = link.output.split();
    link.record_written(out.len());
    serde_json::Deserializer::from_slice(&out).into_iter().map(Result::unwrap).collect()
}

fn receive(link: &mut Link, message: &Value) -> Result<(), String> {
    link.receive(Message::parse(&Bytes::from(message.to_string())).unwrap())
}

fn schema(columns: &Value) -> Value {
    json!({"id": 1, "error": null, "result": {"name": "D", "version": "1", "tables": {"T": {"columns": columns}}}})
}

fn server(connected: bool, leader: bool) -> Value {
    let new = json!({"name": "D", "model": "clustered", "connected": connected, "leader": leader});
    json!({"Database": {Uuid::from_u128(1).to_string(): {"new": new}}})
}

fn connected(shared: &Arc<Shared>) -> Link {
    let mut link = Link::new(Arc::clone(shared), 1);
    receive(&mut link, &schema(&json!({"name": {"type": "string"}}))).unwrap();
    assert!(!link.is_serving());
    receive(&mut link, &json!({"id": 2, "error": null, "result": server(true, true)})).unwrap();
    assert!(link.is_serving() && link.has_capacity());
    link
}

fn call(body: &str, link_number: Option<u64>) -> (Request, oneshot::Receiver<Outcome>) {
    let (reply, answer) = oneshot::channel();
    let state = super::super::call::RequestState::new();
    (Request { body: body.as_bytes().to_vec(), link_number, state, reply }, answer)
}

#[test]
fn unsuitable_servers_are_dropped() {
    let handshake = |schema_answer: &Value, server_answer: &Value| {
        let mut link = Link::new(shared(options(true)), 1);
        receive(&mut link, schema_answer)?;
        receive(&mut link, server_answer)?;
        assert!(link.is_serving());
        Ok::<_, String>(())
    };
    let good = schema(&json!({"name": {"type": "string"}}));
    let answer = |server| json!({"id": 2, "error": null, "result": server});
    assert_eq!(handshake(&good, &answer(server(true, true))), Ok(()));
    assert_eq!(handshake(&good, &json!({"id": 2, "result": null, "error": "unknown database"})), Ok(()));
    assert!(handshake(&good, &answer(server(true, false))).unwrap_err().contains("leader"));
    assert!(handshake(&good, &answer(server(false, true))).unwrap_err().contains("lost the connection to its cluster"));
    assert!(handshake(&schema(&json!({})), &answer(server(true, true))).unwrap_err().contains("is missing T.name"));
    let none = json!({"id": 1, "result": null, "error": {"error": "unknown database", "details": "D"}});
    assert!(handshake(&none, &answer(server(true, true))).unwrap_err().contains("unknown database"));
}

#[test]
fn lost_leadership_ends_the_link() {
    let mut link = connected(&shared(options(true)));
    let lost = json!({"id": null, "method": "update", "params": [0, server(true, false)]});
    assert!(receive(&mut link, &lost).unwrap_err().contains("leader"));
    let mut link = connected(&shared(options(false)));
    receive(&mut link, &lost).unwrap();
}

#[test]
fn no_server_shows_older_data_than_the_one_before() {
    let shared = shared(options(false));
    let at = |cluster: u128, index: i64| {
        let mut server = server(true, true);
        let row = &mut server["Database"][Uuid::from_u128(1).to_string()]["new"];
        row["cid"] = json!(["uuid", Uuid::from_u128(cluster)]);
        row["index"] = json!(index);
        server
    };
    let connect = |server: Value| {
        let mut link = Link::new(Arc::clone(&shared), 1);
        receive(&mut link, &schema(&json!({"name": {"type": "string"}})))?;
        receive(&mut link, &json!({"id": 2, "error": null, "result": server})).map(|()| link)
    };
    let mut link = connect(at(7, 5)).unwrap();
    receive(&mut link, &json!({"id": null, "method": "update", "params": [0, at(7, 9)]})).unwrap();
    let why = connect(at(7, 8)).err().unwrap();
    assert!(why.contains("older (entry 8)") && why.contains("(entry 9)"), "{why}");
    connect(at(7, 9)).unwrap();
    connect(at(8, 1)).unwrap();
    // A standalone server has no such log.
    connect(server(true, true)).unwrap();
}

#[test]
fn echoes_are_answered() {
    let mut link = connected(&shared(options(false)));
    sent(&mut link);
    receive(&mut link, &json!({"id": "echo", "method": "echo", "params": [1, "x"]})).unwrap();
    receive(&mut link, &json!({"id": 5, "method": "steal_all", "params": []})).unwrap();
    let answers = sent(&mut link);
    assert_eq!(answers[0], json!({"id": "echo", "error": null, "result": [1, "x"]}));
    assert_eq!(answers[1], json!({"id": 5, "error": "unknown method", "result": null}));
    assert!(receive(&mut link, &json!({"id": 99, "error": null, "result": {}})).is_err());
}

#[test]
fn partially_written_requests_count_as_not_sent() {
    let mut link = connected(&shared(options(false)));
    sent(&mut link);
    let (first, mut one) = call("\"a\":1}", None);
    let (second, mut two) = call("\"b\":2}", Some(1));
    let (other, mut three) = call("\"c\":3}", Some(2));
    link.push(first);
    let all = link.output.len();
    link.push(second);
    link.push(other);
    assert!(matches!(three.try_recv(), Ok(Outcome::NotSent(_))), "it was meant for another link");
    link.record_written(all + 3);
    link.close("gone");
    assert!(matches!(one.try_recv(), Ok(Outcome::Lost(why)) if why == "gone"));
    assert!(matches!(two.try_recv(), Ok(Outcome::NotSent(why)) if why == "gone"));
}

#[test]
fn feeds_fall_back_to_older_methods() {
    let shared = shared(options(false));
    let feed = Arc::new(Feed::new(1, vec![MonitorTable::new("T", &[])]));
    shared.feeds.lock().insert(1, Arc::downgrade(&feed));
    let mut link = connected(&shared);
    let unknown = |id: &Value| json!({"id": id, "result": null, "error": "unknown method"});
    let mut asked = sent(&mut link).pop().unwrap();
    for method in ["monitor_cond_since", "monitor_cond", "monitor"] {
        assert_eq!(asked["method"], method);
        assert_eq!(asked["params"][2], json!({"T": [{"columns": ["name"]}]}));
        if method != "monitor" {
            receive(&mut link, &unknown(&asked["id"])).unwrap();
            asked = sent(&mut link).pop().unwrap();
        }
    }
    let row = Uuid::from_u128(9);
    receive(
        &mut link,
        &json!({"id": asked["id"], "error": null, "result": {"T": {row.to_string(): {"new": {"name": "a"}}}}}),
    )
    .unwrap();
    let change = json!({"T": {row.to_string(): {"old": {"name": "a"}, "new": {"name": "b"}}}});
    receive(&mut link, &json!({"id": null, "method": "update", "params": [1, change]})).unwrap();
    drop(feed);
    receive(&mut link, &json!({"id": null, "method": "update", "params": [1, change]})).unwrap();
    assert_eq!(sent(&mut link).pop().unwrap()["method"], "monitor_cancel");
    receive(&mut link, &json!({"id": null, "method": "update", "params": [1, change]})).unwrap();
    assert!(sent(&mut link).is_empty());
}
