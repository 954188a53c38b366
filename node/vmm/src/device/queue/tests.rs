use proptest::prelude::*;

use super::*;
use crate::device::testing::{
    self, Driver, FIRST_BUFFER_ADDRESS, Host, MEMORY_BYTES, NEXT, QUEUE_SIZE, WRITE, queue_structure_addresses,
};

const INDIRECT: u16 = 4;
/// For each type of device, a queue that it always takes from.
const QUEUES: [usize; 7] = [0, 1, 1, 0, 3, 0, 0];

fn reported(error: anyhow::Error) -> String {
    format!("{error:#}")
}

#[test]
fn every_device_stops_its_guest_for_a_chain_that_is_invalid() {
    let host = Host::new().unwrap();
    for (kind, queue) in (0..).zip(QUEUES) {
        let [table, available, used] = queue_structure_addresses(queue);
        for (chain, why) in [
            (vec![(FIRST_BUFFER_ADDRESS, 64, NEXT, 0)], "loops"),
            (vec![(FIRST_BUFFER_ADDRESS, 64, NEXT, 1), (FIRST_BUFFER_ADDRESS, 64, NEXT, 0)], "loops"),
            (vec![(FIRST_BUFFER_ADDRESS, 64, NEXT, 999)], "leaves its table"),
            (vec![(table, 16, INDIRECT, 0)], "loops"),
            (vec![(MEMORY_BYTES, 16, INDIRECT, 0)], "leaves its table"),
            (vec![(MEMORY_BYTES - 1, 64, 0, 0)], "outside of the memory"),
            (vec![(u64::MAX, 64, WRITE, 0)], "outside of the memory"),
            (vec![(FIRST_BUFFER_ADDRESS, u32::MAX, WRITE, 0)], "outside of the memory"),
            (vec![(table - 1, 2, WRITE, 0)], "overlaps its own queue"),
            (vec![(available, 1, WRITE, 0)], "overlaps its own queue"),
            (vec![(used + 8, 1, WRITE, 0)], "overlaps its own queue"),
            (
                vec![(FIRST_BUFFER_ADDRESS, 64, WRITE | NEXT, 1), (FIRST_BUFFER_ADDRESS, 64, 0, 0)],
                "follows one to write",
            ),
        ] {
            let mut driver = Driver::new(host.device(kind).unwrap()).unwrap();
            driver.offer_raw(queue, &chain).unwrap();
            let error = reported(driver.process_queues().unwrap_err());
            assert!(error.starts_with("the guest was stopped at its ") && error.contains(why), "{chain:x?}: {error}");
        }
        let driver = Driver::new(host.device(kind).unwrap()).unwrap();
        driver.memory.write_obj(QUEUE_SIZE + 1, GuestAddress(available + 2)).unwrap();
        assert!(
            reported(driver.process_queues().unwrap_err()).contains("the queue is invalid"),
            "it has more than fit"
        );
    }
}

#[test]
fn every_device_stops_its_guest_for_a_queue_that_is_invalid() {
    let host = Host::new().unwrap();
    for kind in 0..7 {
        let mut driver = Driver::without_setup(host.device(kind).unwrap()).unwrap();
        for size in [0, 3, 512, u16::MAX] {
            assert!(
                reported(driver.set_up(size, queue_structure_addresses).unwrap_err())
                    .contains("not a power of two up to"),
                "{size}"
            );
        }
        for places in [[0x1001, 0x2000, 0x3000], [0x1000, MEMORY_BYTES - 2, 0x3000], [0x1000, 0x2000, u64::MAX - 3]] {
            let error = reported(driver.set_up(QUEUE_SIZE, |_| places).unwrap_err());
            assert!(error.ends_with("is not aligned, or is outside of the memory"), "{error}");
        }
    }
}

#[test]
fn buffers_may_overlap_each_other_and_an_interrupt_waits_while_it_is_masked() {
    let mut driver = Driver::new(Host::new().unwrap().device(6).unwrap()).unwrap();
    driver.function.write(0x200c, &[1]).unwrap();
    driver
        .offer_raw(0, &[(FIRST_BUFFER_ADDRESS, 64, WRITE | NEXT, 1), (FIRST_BUFFER_ADDRESS + 32, 64, WRITE, 0)])
        .unwrap();
    driver.process_queues().unwrap();
    assert_eq!((driver.finished_count(0), driver.sent_interrupts.0.lock().unwrap().len()), (1, 0));
    let driver = driver.moved_to(Host::new().unwrap().device(6).unwrap()).unwrap();
    driver.function.write(0x200c, &[0]).unwrap();
    assert_eq!(*driver.sent_interrupts.0.lock().unwrap(), [0]);
}

#[test]
fn a_halted_device_leaves_the_memory_alone() {
    let mut driver = Driver::new(Host::new().unwrap().device(6).unwrap()).unwrap();
    let first = driver.ask(0, &[], 32).unwrap().unwrap();
    assert_ne!(driver.ask(0, &[], 32).unwrap().unwrap(), first, "they are random");
    driver.function.halt();
    assert_eq!(driver.ask(0, &[], 32).unwrap(), None);
    driver.function.resume();
    driver.process_queues().unwrap();
    assert_eq!(driver.finished_count(0), 3);
}

#[test]
fn a_balloon_gives_only_pages_of_the_guest_back() {
    let mut driver = Driver::new(Host::new().unwrap().device(5).unwrap()).unwrap();
    driver.memory.write_obj(7u8, GuestAddress(0xf000)).unwrap();
    driver.ask(0, &15u32.to_le_bytes(), 0).unwrap().unwrap();
    assert_eq!(driver.memory.read_obj::<u8>(GuestAddress(0xf000)).unwrap(), 0);
    assert!(
        reported(driver.ask(0, &512u32.to_le_bytes(), 0).unwrap_err()).contains("0x200000 is not a page of the memory")
    );
}

proptest! {
    /// Small numbers reach further into the devices than others.
    #[test]
    fn no_input_makes_a_device_panic(input in prop::collection::vec(prop_oneof![any::<u8>(), 0..4u8, Just(0)], 0..2000)) {
        for kind in 0..7 {
            testing::fuzz(&[&[kind], &input[..]].concat());
        }
    }
}
