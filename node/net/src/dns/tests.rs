use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::network::zone::content::ObservedAddresses;
use basalt_model::network::zone::entry::Entry;
use basalt_model::network::zone::{Record, Zone};
use basalt_model::{ClusterState, Generation, ProjectName, RecordName, StateView, Version, ZoneName};
use basalt_runtime::Shutdown;
use domain::base::iana::{Opcode, OptRcode, Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::tsig::Time48;
use domain::rdata::{AllRecordData, Soa};
use domain::tsig::{Algorithm, ClientSequence, Key};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

// Not `reply`, which would hide a panic.
use super::answer::{Reply, Transport, build_reply as reply};
use super::{Serials, ZoneSet, serve};

const PEER: &str = "192.0.2.1";
const STRANGER: &str = "192.0.2.2";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A zone with one peer by address, one by key and one by both, and this many records.
fn state(records: usize) -> ClusterState {
    let mut state = ClusterState::default();
    let mut zone = Zone::new(ZoneName::new("lab.example").unwrap(), ProjectName::default_project());
    let keys = [
        ("peers.home.address", PEER),
        ("peers.key.key", "c2VjcmV0"),
        ("peers.both.address", "192.0.2.3"),
        ("peers.both.key", "b3RoZXI="),
        ("dns.nameservers", "ns1.example.org"),
    ];
    zone.config = keys.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    for number in 0..records {
        let name = RecordName::new(format!("r{number}")).unwrap();
        let entries = [("A", "192.0.2.9"), ("TXT", "some text that takes room"), ("MX", "10 mail")];
        let entries = entries.map(|(kind, value)| Entry { kind: kind.into(), ttl: 60, value: value.into() }).into();
        let description = String::new();
        let config = BTreeMap::new();
        let generation = Generation(1);
        zone.records.insert(name.clone(), Record { name, description, config, entries, generation });
    }
    state.zones.insert(zone.name.clone(), zone);
    state
}

fn view(state: &ClusterState, version: u64) -> StateView {
    StateView::new(Version(version), Arc::new(state.clone()))
}

fn zones(records: usize) -> ZoneSet {
    ZoneSet::build_at(&view(&state(records), 1), &ObservedAddresses::new(), &mut Serials::default(), 7)
}

fn key(name: &str, secret: &[u8]) -> Key {
    Key::new(Algorithm::Sha256, secret, name.parse().unwrap(), None, None).unwrap()
}

fn question(zone: &str, kind: Rtype) -> Vec<u8> {
    let mut message = MessageBuilder::new_vec();
    message.header_mut().set_id(4711);
    let mut question = message.question();
    question.push((Name::vec_from_str(zone).unwrap(), kind)).unwrap();
    question.finish()
}

fn signed(zone: &str, kind: Rtype, key: Key, at: Time48) -> (Vec<u8>, ClientSequence<Key>) {
    let mut question = MessageBuilder::new_vec().question();
    question.push((Name::vec_from_str(zone).unwrap(), kind)).unwrap();
    let mut message = question.additional();
    let sequence = ClientSequence::request(key, &mut message, at).unwrap();
    (message.finish(), sequence)
}

fn message(reply: Reply) -> Message<Vec<u8>> {
    match reply {
        Reply::Message(bytes) => Message::from_octets(bytes).unwrap(),
        Reply::Drop => panic!("no reply"),
        Reply::Transfer(_) => panic!("unexpected zone transfer"),
    }
}

fn transfer(reply: Reply) -> Vec<Message<Vec<u8>>> {
    let Reply::Transfer(mut transfer) = reply else { panic!("expected a zone transfer: {:?}", message(reply)) };
    let messages = std::iter::from_fn(|| transfer.next());
    messages.map(|bytes| Message::from_octets(bytes.unwrap()).unwrap()).collect()
}

fn types(messages: &[Message<Vec<u8>>]) -> Vec<Rtype> {
    let answers = messages.iter().flat_map(|m| m.answer().unwrap().map(|record| record.unwrap().rtype()));
    answers.collect()
}

fn serial(message: &Message<Vec<u8>>) -> u32 {
    let mut soas = message.answer().unwrap().limit_to::<Soa<_>>();
    soas.next().unwrap().unwrap().data().serial().into_int()
}

#[test]
fn a_peer_address_may_transfer_its_zone() {
    let zones = zones(3);
    for (from, zone, kind, transport) in [
        (STRANGER, "lab.example", Rtype::AXFR, Transport::Tcp),
        (STRANGER, "lab.example", Rtype::SOA, Transport::Udp),
        ("192.0.2.3", "lab.example", Rtype::AXFR, Transport::Tcp),
        (PEER, "nonesuch.example", Rtype::AXFR, Transport::Tcp),
        (PEER, "r1.lab.example", Rtype::A, Transport::Udp),
        (PEER, "lab.example", Rtype::NS, Transport::Tcp),
        (PEER, "lab.example", Rtype::AXFR, Transport::Udp),
    ] {
        let answer = message(reply(&zones, &question(zone, kind), ip(from), transport));
        assert_eq!((answer.header().rcode(), answer.header().id()), (Rcode::REFUSED, 4711), "{from} {zone} {kind}");
        assert_eq!(answer.header_counts().ancount(), 0);
    }
    let soa = message(reply(&zones, &question("LAB.example", Rtype::SOA), ip(PEER), Transport::Udp));
    assert!(soa.header().aa() && soa.header().qr() && serial(&soa) == 7);
    // As a dual-stack socket reports it.
    let mapped: IpAddr = "::ffff:192.0.2.1".parse().unwrap();
    for kind in [Rtype::AXFR, Rtype::IXFR] {
        let all = transfer(reply(&zones, &question("lab.example", kind), mapped, Transport::Tcp));
        let found = types(&all);
        assert_eq!((found.len(), found[0], found[1], found[11]), (12, Rtype::SOA, Rtype::NS, Rtype::SOA));
    }
}

#[test]
fn a_peer_key_may_transfer_its_zone() {
    let zones = zones(2000);
    let (request, mut sequence) = signed("lab.example", Rtype::AXFR, key("lab.example_key", b"secret"), Time48::now());
    let messages = transfer(reply(&zones, &request, ip(STRANGER), Transport::Tcp));
    assert!(messages.len() > 2, "a zone of this size needs several messages");
    assert_eq!(types(&messages).len(), 2000 * 3 + 1 + 2);
    for mut message in messages {
        assert!(message.as_slice().len() <= usize::from(u16::MAX));
        sequence.answer(&mut message, Time48::now()).unwrap();
    }
    sequence.done().unwrap();
    // SOA replies are signed as well.
    let (request, mut sequence) = signed("lab.example", Rtype::SOA, key("lab.example_key", b"secret"), Time48::now());
    let mut soa = message(reply(&zones, &request, ip(STRANGER), Transport::Udp));
    sequence.answer(&mut soa, Time48::now()).unwrap();
    assert_eq!(serial(&soa), 7);
}

#[test]
fn invalid_signatures_are_refused() {
    let zones = zones(1);
    let old = Time48::from_u64(1_000_000);
    for (name, secret, from, at) in [
        ("lab.example_key", b"guess!", PEER, Time48::now()),
        ("lab.example_nobody", b"secret", PEER, Time48::now()),
        ("lab.example_key", b"secret", STRANGER, old),
    ] {
        let (request, _) = signed("lab.example", Rtype::AXFR, key(name, secret), at);
        let answer = message(reply(&zones, &request, ip(from), Transport::Tcp));
        assert_eq!(answer.header().rcode(), Rcode::NOTAUTH, "{name}");
        assert_eq!(answer.header_counts().ancount(), 0);
    }
    // A peer with both address and key needs both to match.
    let both = || key("lab.example_both", b"other");
    let (request, _) = signed("lab.example", Rtype::AXFR, both(), Time48::now());
    let answer = message(reply(&zones, &request, ip(STRANGER), Transport::Tcp));
    assert_eq!(answer.header().rcode(), Rcode::REFUSED);
    let (request, _) = signed("lab.example", Rtype::AXFR, both(), Time48::now());
    assert_eq!(transfer(reply(&zones, &request, ip("192.0.2.3"), Transport::Tcp)).len(), 1);
}

#[test]
fn records_can_be_read_back() {
    let mut state = state(0);
    let mut zone = state.zones.values().next().unwrap().clone();
    let values = [
        ("A", "192.0.2.9"),
        ("AAAA", "2001:db8::9"),
        ("CAA", "0 issue \"ca.example\""),
        ("MX", "10 mail"),
        ("SRV", "1 2 3 ."),
        ("SSHFP", "4 2 0aff"),
        ("TLSA", "3 1 1 0aff"),
        ("TXT", "\"one two\" three"),
    ];
    let entries = values.map(|(kind, value)| Entry { kind: kind.into(), ttl: 60, value: value.into() }).into();
    let name = RecordName::new("@").unwrap();
    let description = String::new();
    let config = BTreeMap::new();
    let generation = Generation(1);
    zone.records.insert(name.clone(), Record { name, description, config, entries, generation });
    state.zones.insert(zone.name.clone(), zone);
    let zones = ZoneSet::build(&view(&state, 7), &ObservedAddresses::new(), &mut Serials::default());
    let all = transfer(reply(&zones, &question("lab.example", Rtype::AXFR), ip(PEER), Transport::Tcp));
    let records = all[0].answer().unwrap().limit_to::<AllRecordData<_, _>>();
    let shown: Vec<String> = records.map(|record| record.unwrap().data().to_string()).collect();
    for wanted in [
        "192.0.2.9",
        "2001:db8::9",
        "10 mail.lab.example",
        "1 2 3 .",
        "4 2 ( 0AFF )",
        "3 1 1 ( 0AFF )",
        r#"0 issue "ca.example""#,
        "ns1.example.org",
    ] {
        let same = |text: &String| text.trim_end_matches('.') == wanted.trim_end_matches('.');
        assert!(shown.iter().any(same), "{wanted}: {shown:?}");
    }
    assert!(shown.iter().any(|text| text.contains("one two") && text.contains("three")), "{shown:?}");
}

#[test]
fn serials_grow_with_zone_changes() {
    let at = |serials: &mut Serials, records: usize, now: u64| {
        let zones = ZoneSet::build_at(&view(&state(records), 1), &ObservedAddresses::new(), serials, now);
        serial(&message(reply(&zones, &question("lab.example", Rtype::SOA), ip(PEER), Transport::Udp)))
    };
    let mut serials = Serials::default();
    assert_eq!(at(&mut serials, 1, 10), 10);
    assert_eq!(at(&mut serials, 1, 20), 10, "the zone has not changed");
    assert_eq!(at(&mut serials, 2, 30), 30);
    assert_eq!(at(&mut serials, 1, 30), 31, "two changes in a second");
    assert_eq!(at(&mut serials, 2, 5), 32, "the clock was set back");
    assert_eq!(at(&mut Serials::default(), 2, 40), 40, "the member was restarted");
    let mut old = Serials::default();
    assert_eq!(at(&mut old, 1, (1 << 32) - 1), u32::MAX);
    assert_eq!(at(&mut old, 2, (1 << 32) + 5), 5, "serials wrap around");
}

#[test]
fn a_request_with_edns_gets_it_back() {
    let zones = zones(500);
    let ask = |zone: &str, kind: Rtype, version: u8| {
        let mut question = MessageBuilder::new_vec().question();
        question.push((Name::vec_from_str(zone).unwrap(), kind)).unwrap();
        let mut message = question.additional();
        message
            .opt(|opt| {
                opt.set_udp_payload_size(4096);
                opt.set_version(version);
                Ok(())
            })
            .unwrap();
        message.finish()
    };
    let size = |message: &Message<Vec<u8>>| message.opt().map(|opt| opt.udp_payload_size());
    for (zone, wanted) in [("lab.example", Rcode::NOERROR), ("other.example", Rcode::REFUSED)] {
        let answer = message(reply(&zones, &ask(zone, Rtype::SOA, 0), ip(PEER), Transport::Udp));
        assert_eq!((answer.header().rcode(), size(&answer)), (wanted, Some(1232)), "{zone}");
        let plain = message(reply(&zones, &question(zone, Rtype::SOA), ip(PEER), Transport::Udp));
        assert_eq!(size(&plain), None, "{zone}");
    }
    let newer = message(reply(&zones, &ask("lab.example", Rtype::SOA, 1), ip(PEER), Transport::Udp));
    assert_eq!(newer.opt().unwrap().rcode(newer.header()), OptRcode::BADVERS);
    assert_eq!((newer.opt().unwrap().version(), newer.header_counts().ancount()), (0, 0));
    let all = transfer(reply(&zones, &ask("lab.example", Rtype::AXFR, 0), ip(PEER), Transport::Tcp));
    let sizes: Vec<_> = all.iter().map(size).collect();
    assert!(sizes.len() > 1 && sizes[0] == Some(1232) && sizes[1..].iter().all(Option::is_none), "{sizes:?}");
}

/// Malformed packets never cause a panic, and never get a non-peer a record.
#[test]
fn garbage_is_dropped_or_refused() {
    let zones = zones(3);
    let good = question("lab.example", Rtype::AXFR);
    // Even a valid key is not enough from the wrong address.
    let (signed, _) = signed("lab.example", Rtype::AXFR, key("lab.example_both", b"other"), Time48::now());
    let mut packets: Vec<Vec<u8>> = Vec::new();
    for whole in [&good, &signed] {
        packets.extend((0..whole.len()).map(|length| whole[..length].to_vec()));
        for at in 0..whole.len() {
            packets.extend([0, 1, 0x0c, 0x7f, 0x80, 0xc0, 0xff].map(|byte| {
                let mut packet = whole.clone();
                packet[at] = byte;
                packet
            }));
        }
    }
    // Two signatures, and a signature that is not the last record.
    let record = &signed[good.len()..];
    for more in [record, &[0, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0]] {
        let mut packet = [&signed[..], more].concat();
        packet[11] = 2;
        packets.push(packet);
    }
    let mut notify = MessageBuilder::new_vec();
    notify.header_mut().set_opcode(Opcode::NOTIFY);
    packets.push(notify.finish());
    packets.push([vec![0; 4], vec![0xff; 4092]].concat());
    for packet in packets {
        for transport in [Transport::Udp, Transport::Tcp] {
            match reply(&zones, &packet, ip(STRANGER), transport) {
                Reply::Drop => {}
                Reply::Message(answer) => {
                    assert_eq!(Message::from_octets(&answer[..]).unwrap().header_counts().ancount(), 0);
                    // The name may have been a compression pointer; expanding it adds no more than this.
                    assert!(answer.len() <= packet.len() + 255, "the reply amplifies the request: {packet:?}");
                }
                Reply::Transfer(_) => panic!("{packet:?}"),
            }
        }
    }
    // Replies must not be answered, or two servers could loop forever.
    let mut answer = good;
    answer[2] |= 0x80;
    assert!(matches!(reply(&zones, &answer, ip(PEER), Transport::Udp), Reply::Drop));
}

async fn ask(stream: &mut tokio::net::TcpStream, request: &[u8]) -> std::io::Result<Message<Vec<u8>>> {
    stream.write_u16(request.len() as u16).await?;
    stream.write_all(request).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    Ok(Message::from_octets(answer).unwrap())
}

#[tokio::test]
#[allow(clippy::disallowed_methods)] // no supervisor in a test
async fn connections_are_limited_and_served_until_shutdown() {
    // A port that was free a moment ago.
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut state = state(3);
    let mut zone = state.zones.values().next().unwrap().clone();
    zone.config.insert("peers.home.address".into(), "127.0.0.1".into());
    state.zones.insert(zone.name.clone(), zone);
    let write = |state: &ClusterState| {
        Arc::new(ZoneSet::build(&view(state, 7), &ObservedAddresses::new(), &mut Serials::default()))
    };
    let (sender, zones) = watch::channel(write(&state));
    let shutdown = Shutdown::new();
    let server = tokio::spawn(serve(address, zones, shutdown.clone()));
    let connect = async || {
        let listens = async {
            loop {
                match tokio::net::TcpStream::connect(address).await {
                    Ok(stream) => return stream,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(10), listens).await.expect("the server listens")
    };
    let request = question("lab.example", Rtype::AXFR);
    // Slots of disconnected clients are freed soon, but not at once.
    let served = async || loop {
        let mut stream = connect().await;
        if let Ok(answer) = ask(&mut stream, &request).await {
            return (stream, answer);
        }
    };
    let (mut held, answer) = served().await;
    assert_eq!(types(&[answer]).len(), 12);
    // An oversized request length, and a malformed request: both clients are disconnected.
    let mut large = connect().await;
    large.write_all(&[0xff, 0xff, 0, 0]).await.unwrap();
    assert!(large.read_u16().await.is_err());
    let mut short = connect().await;
    short.write_all(&[0, 3, 1, 2, 3]).await.unwrap();
    assert!(short.read_u16().await.is_err());
    // The limit for one address is enforced, and a freed slot can be reused.
    let mut connections = Vec::new();
    for _ in 0..7 {
        connections.push(tokio::time::timeout(Duration::from_secs(10), served()).await.unwrap());
    }
    assert!(ask(&mut connect().await, &request).await.is_err(), "the ninth connection is refused");
    assert!(ask(&mut held, &request).await.is_ok(), "existing connections are still served");
    connections.pop();
    tokio::time::timeout(Duration::from_secs(10), served()).await.unwrap();
    // Connected clients see changes.
    let none = ClusterState::default();
    sender.send_replace(write(&none));
    assert_eq!(ask(&mut held, &request).await.unwrap().header().rcode(), Rcode::REFUSED);
    shutdown.cancel();
    server.await.unwrap().unwrap();
}
