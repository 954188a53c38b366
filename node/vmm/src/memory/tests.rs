use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use super::*;

const SIZE: u64 = 8 << 20;

fn filled() -> &'static Memory {
    let memory = reserve(SIZE).unwrap();
    for offset in [0, 63 * PAGE_BYTES, 64 * PAGE_BYTES, SIZE - 1] {
        memory.write_obj(7u8, guest_address(offset)).unwrap();
    }
    memory
}

fn content(memory: &Memory) -> Vec<u8> {
    let mut bytes = vec![0; SIZE as usize];
    memory.read_slice(&mut bytes, guest_address(0)).unwrap();
    bytes
}

#[test]
fn guests_from_one_file_keep_their_changes_to_themselves() {
    let source = filled();
    let saved = tempfile::tempfile().unwrap();
    assert!(
        file::write(source, b"state", &tempfile::tempfile().unwrap(), Some(3 * PAGE_BYTES))
            .unwrap_err()
            .is::<file::OverLimitError>()
    );
    file::write(source, b"state", &saved, Some(5 * PAGE_BYTES)).unwrap();
    assert!(saved.metadata().unwrap().blocks() * 512 < SIZE / 2, "zeros take no room");
    for _ in 0..2 {
        let copy = reserve(SIZE).unwrap();
        assert_eq!(file::map(copy, &saved).unwrap(), b"state");
        assert!(content(copy) == content(source));
        copy.write_slice(&[9; 3 * PAGE_BYTES as usize], guest_address(0)).unwrap();
    }
    assert!(file::map(reserve(2 * SIZE).unwrap(), &saved).is_err());
}

#[test]
fn later_rounds_bring_what_has_changed_also_to_zero() {
    let source = filled();
    let target = reserve(SIZE).unwrap();
    let (near, far) = UnixStream::pair().unwrap();
    std::thread::scope(|scope| {
        let accept = |state: &[u8]| if state == b"state" { Ok(()) } else { anyhow::bail!("another state") };
        let received = scope.spawn(move || stream::receive(target, far, accept));
        PageBitmap::take_written_by_devices(source);
        assert_eq!(stream::send(source, None, &near).unwrap(), 4 * PAGE_BYTES);
        source.write_obj(0u8, guest_address(0)).and(source.write_obj(8u8, guest_address(5 << 20))).unwrap();
        assert_eq!(
            stream::send(source, Some(&PageBitmap::take_written_by_devices(source)), &near).unwrap(),
            2 * PAGE_BYTES
        );
        stream::send_state_and_await_ack(b"state", &near).and(received.join().unwrap()).unwrap();
    });
    assert!(content(target) == content(source));
}

#[test]
fn a_stream_stays_within_the_memory() {
    for (offset, length, why) in
        [(SIZE - 1, 2, "outside"), (u64::MAX - 1, 2, "outside"), (0, u32::MAX, "too long"), (0, 9, "has ended")]
    {
        let frame = [&offset.to_le_bytes()[..], &length.to_le_bytes(), &[1, 2]].concat();
        let error = stream::receive(reserve(SIZE).unwrap(), std::io::Cursor::new(frame), |_| Ok(())).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[test]
fn memory_goes_on_after_the_addresses_of_devices() {
    let memory = reserve(MMIO_START + (1 << 20)).unwrap();
    memory.write_obj(7u8, GuestAddress(HIGH_MEMORY + PAGE_BYTES)).unwrap();
    let mut runs = Vec::new();
    let take = |offset, bytes: &[u8]| {
        runs.push((offset, bytes[0]));
        Ok(())
    };
    for_each_page_run(memory, Some(&PageBitmap::take_written_by_devices(memory)), take).unwrap();
    assert_eq!(runs, [(MMIO_START + PAGE_BYTES, 7)]);
}
