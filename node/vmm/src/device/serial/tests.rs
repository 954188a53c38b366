use super::*;
use crate::device::testing::SentInterrupts;

fn port(directory: &Path) -> (Serial, UnixStream) {
    let listener = UnixListener::bind(directory.join("console.sock")).unwrap();
    listener.set_nonblocking(true).unwrap();
    let serial = Serial::new(directory, listener, Arc::new(SentInterrupts::default())).unwrap();
    serial.resume();
    (serial, UnixStream::connect(directory.join("console.sock")).unwrap())
}

#[test]
fn a_client_and_the_guest_hear_each_other() {
    let directory = tempfile::tempdir().unwrap();
    let (serial, mut client) = port(directory.path());
    let typed: Vec<u8> = (0..200).collect();
    client.write_all(&typed).unwrap();
    serial.write(0, b'$');
    let read = |_| {
        serial.transfer_io();
        serial.read(0)
    };
    assert_eq!((0..200).map(read).collect::<Vec<_>>(), typed, "it is more than the FIFO holds");
    let mut shown = [0];
    client.read_exact(&mut shown).unwrap();
    assert_eq!((&shown, std::fs::read(directory.path().join("console.log")).unwrap()), (b"$", b"$".to_vec()));
}

#[test]
fn a_guest_that_prints_without_end_fills_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (serial, _client_that_reads_nothing) = port(directory.path());
    for round in 0..16 {
        lock(&serial.port).writer_mut().write_all(&vec![round; MAX_PENDING_BYTES - 1]).unwrap();
        (0..100).for_each(|_| serial.write(0, round));
        assert_eq!(lock(&serial.port).writer().bytes.len(), MAX_PENDING_BYTES);
        serial.transfer_io();
        assert!(lock(&serial.sinks).client.as_ref().unwrap().1.len() <= MAX_PENDING_BYTES);
    }
    let [old, new] = ["console.old", "console.log"].map(|name| std::fs::read(directory.path().join(name)).unwrap());
    assert_eq!((old.len(), old[0], new.len(), new[0]), (5 * MAX_PENDING_BYTES, 10, MAX_PENDING_BYTES, 15));
}
