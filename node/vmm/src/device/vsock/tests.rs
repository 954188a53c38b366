use super::packet::{RECEIVES_NO_MORE, SENDS_NO_MORE, WINDOW_BYTES};
use super::*;
use crate::device::testing::{Driver, Host};
use crate::device::virtio::little_endian_number;

const AGENT: Ports = Ports { host: FIRST_HOST_SIDE_PORT + 1, guest: 8443 };

/// Sends a packet from a guest whose buffer has this size, and has been read this far.
fn send(driver: &mut Driver, ports: Ports, operation: Operation, size: u32, read: u32, payload: &[u8]) {
    let words = [ports.guest, ports.host, payload.len() as u32, 1 | (operation as u32) << 16, 0, size, read];
    let header =
        [GUEST_CID, 2].into_iter().flat_map(u64::to_le_bytes).chain(words.into_iter().flat_map(u32::to_le_bytes));
    driver.ask(FROM_GUEST_QUEUE, &header.chain(payload.iter().copied()).collect::<Vec<_>>(), 0).unwrap().unwrap();
}

/// The operation, the flags and the payload of the next packet for the guest, which must be there.
fn receive(driver: &mut Driver) -> (u64, u32, Vec<u8>) {
    let packet = driver.ask(TO_GUEST_QUEUE, &[], 4096).unwrap().unwrap();
    (
        little_endian_number(&packet[30..32]),
        little_endian_number(&packet[32..36]) as u32,
        packet[HEADER_BYTES..].to_vec(),
    )
}

fn read(client: &mut UnixStream) -> String {
    let mut bytes = [0; 100];
    let count = client.read(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..count]).into_owned()
}

fn connected() -> (Host, Driver, UnixStream) {
    let host = Host::new().unwrap();
    let mut driver = Driver::new(host.vsock().unwrap()).unwrap();
    let mut client = host.vsock_client(8443).unwrap();
    assert_eq!(receive(&mut driver).0, Operation::Request as u64);
    send(&mut driver, AGENT, Operation::Response, 4, 0, &[]);
    assert_eq!(read(&mut client), format!("OK {}\n", AGENT.host));
    (host, driver, client)
}

#[test]
fn the_guest_gets_what_it_has_space_for_and_then_the_end() {
    let (_host, mut driver, mut client) = connected();
    send(&mut driver, AGENT, Operation::Data, 4, 0, b"hello");
    assert_eq!(read(&mut client), "hello");
    client.write_all(b"answer").unwrap();
    drop(client);
    assert_eq!(receive(&mut driver).2, b"answ");
    send(&mut driver, AGENT, Operation::CreditUpdate, 4, 4, &[]);
    assert_eq!(receive(&mut driver).2, b"er");
    assert_eq!(receive(&mut driver), (Operation::Shutdown as u64, RECEIVES_NO_MORE | SENDS_NO_MORE, vec![]));
    assert_eq!(driver.process_queues().unwrap().poll_fds.len(), 1, "only the listener is left");
}

#[test]
fn a_guest_that_ignores_its_credit_loses_the_connection() {
    let (_host, mut driver, _client) = connected();
    // The socket takes some, too.
    for _ in 0..4 * WINDOW_BYTES as usize / MAX_PAYLOAD {
        send(&mut driver, AGENT, Operation::Data, 4, 0, &[1; MAX_PAYLOAD]);
    }
    let mut packets = std::iter::repeat_with(|| receive(&mut driver).0);
    assert_eq!(packets.find(|operation| *operation != Operation::CreditUpdate as u64), Some(Operation::Reset as u64));
}

#[test]
fn the_guest_reaches_only_ports_that_listen_and_cannot_lock_the_host_out() {
    let (host, mut driver, _client) = connected();
    let listener = UnixListener::bind(host.directory.path().join("guest_8445")).unwrap();
    let mut call = |host, guest| {
        send(&mut driver, Ports { host, guest }, Operation::Request, 4, 0, &[]);
        receive(&mut driver).0 == Operation::Response as u64
    };
    assert!(!call(8446, 1));
    let held: Vec<_> = (0..).take_while(|port| call(8445, *port)).map(|_| listener.accept().unwrap()).collect();
    assert_eq!(held.len(), MAX_CONNECTIONS);
    let _second = host.vsock_client(8443).unwrap();
    assert_eq!(receive(&mut driver).0, Operation::Request as u64);
}

#[test]
fn connections_end_with_a_move_and_none_waits_for_a_driver() {
    let (host, driver, _client) = connected();
    let mut driver = driver.moved_to(host.vsock().unwrap()).unwrap();
    assert_eq!(receive(&mut driver).0, Operation::Reset as u64);
    driver.function.reset();
    let mut client = host.vsock_client(8443).unwrap();
    driver.process_queues().unwrap();
    assert!(!client.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
}
