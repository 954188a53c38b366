use super::*;
use crate::device::testing::{Driver, Host, QUEUE_SIZE, queue_structure_addresses};

const PACKET: [u8; 72] = [9; 72];

/// Whether a packet gets out.
fn transmits(host: &Host, driver: &mut Driver) -> bool {
    driver.ask(TRANSMIT_QUEUE, &PACKET, 0).unwrap().unwrap();
    host.tap_host_end.recv(&mut [0; 100]).is_ok_and(|length| length == PACKET.len())
}

fn config(driver: &Driver) -> [u8; 7] {
    let mut bytes = [0; 7];
    driver.function.read(0x200, &mut bytes);
    bytes
}

#[test]
fn packets_wait_for_space_and_one_that_is_too_large_is_dropped() {
    let host = Host::new().unwrap();
    let mut driver = Driver::new(host.network_device(2).unwrap()).unwrap();
    assert!(transmits(&host, &mut driver));
    host.tap_host_end.send(&[8; 200]).and(host.tap_host_end.send(&PACKET)).unwrap();
    assert_eq!(driver.process_queues().unwrap().poll_fds, [], "the tap would wake it all the time");
    let address = driver.offer(RECEIVE_QUEUE, &[], 100).unwrap();
    assert_eq!(driver.process_queues().unwrap().poll_fds.len(), 1);
    driver.process_queues().unwrap();
    let received: [u8; 16] = vm_memory::Bytes::read_obj(driver.memory, vm_memory::GuestAddress(address)).unwrap();
    assert_eq!((driver.finished_count(RECEIVE_QUEUE), &received[9..13]), (1, &[9, 1, 0, 9][..]));
    assert!(driver.ask(TRANSMIT_QUEUE, &[0; 11], 0).is_err());
}

#[test]
fn a_copy_has_no_link_until_its_driver_has_read_its_own_address() {
    let host = Host::new().unwrap();
    let mut driver =
        Driver::new(host.network_device(2).unwrap()).unwrap().moved_to(host.network_device(2).unwrap()).unwrap();
    assert!(transmits(&host, &mut driver));
    // Also if it is saved once more before that.
    let mut driver =
        driver.moved_to(host.network_device(4).unwrap()).unwrap().moved_to(host.network_device(4).unwrap()).unwrap();
    assert_eq!((transmits(&host, &mut driver), config(&driver)), (false, [4, 4, 4, 4, 4, 4, 0]));
    driver.set_up(QUEUE_SIZE, queue_structure_addresses).unwrap();
    assert_eq!((transmits(&host, &mut driver), config(&driver)), (true, [4, 4, 4, 4, 4, 4, 1]));
}
