use std::os::unix::fs::MetadataExt;

use super::*;
use crate::device::testing::{DISK_BYTES, Driver, Host};
use crate::protocol::{self, Limits};

fn request(kind: u64, sector: u64, data: &[u8]) -> Vec<u8> {
    [&kind.to_le_bytes()[..], &sector.to_le_bytes(), data].concat()
}

fn disk() -> (Host, Driver) {
    let host = Host::new().unwrap();
    let driver = Driver::new(host.device(0).unwrap()).unwrap();
    (host, driver)
}

fn write(driver: &mut Driver, sector: u64) -> Option<Vec<u8>> {
    driver.ask(0, &request(REQUEST_WRITE, sector, &[7; 512]), 1).unwrap()
}

#[test]
fn a_guest_reads_what_it_has_written_and_stays_within_its_disk() {
    let (host, mut driver) = disk();
    assert_eq!(write(&mut driver, 3), Some(vec![STATUS_OK]));
    assert_eq!(
        driver.ask(0, &request(REQUEST_READ, 3, &[]), 513).unwrap(),
        Some([&[7; 512][..], &[STATUS_OK]].concat())
    );
    assert!(driver.ask(0, &request(REQUEST_GET_ID, 0, &[]), 21).unwrap().unwrap().starts_with(b"incus_data\0"));
    for sector in [DISK_BYTES / SECTOR_BYTES, u64::MAX, 1 << 55] {
        assert_eq!(write(&mut driver, sector), Some(vec![STATUS_FAILED]));
    }
    assert_eq!(driver.ask(0, &request(99, 0, &[]), 1).unwrap(), Some(vec![STATUS_UNSUPPORTED]));
    assert_eq!((host.disk.file().metadata().unwrap().len(), host.disk.counters().bytes), (DISK_BYTES, [512; 2]));
    assert!(driver.ask(0, &[0; 15], 1).is_err());
}

#[test]
fn what_a_guest_discards_becomes_a_hole() {
    let (host, mut driver) = disk();
    let allocated = || host.disk.file().metadata().unwrap().blocks();
    write(&mut driver, 0);
    let before = allocated();
    write(&mut driver, 128);
    assert!(allocated() > before);
    assert_eq!(driver.ask(0, &request(REQUEST_DISCARD, 0, &request(128, 128, &[])), 1).unwrap(), Some(vec![STATUS_OK]));
    assert_eq!(allocated(), before);
    let mut first_byte = |sector| driver.ask(0, &request(REQUEST_READ, sector, &[]), 513).unwrap().unwrap()[0];
    assert_eq!([first_byte(0), first_byte(128)], [7, 0]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "this crate has no command runner")]
fn a_block_device_gets_discards() {
    let missing = (!std::path::Path::new("/dev/loop-control").exists()).then(|| "there is no /dev/loop-control".into());
    basalt_facility::require!(missing.or_else(basalt_facility::missing_root));
    let losetup = |arguments: &[&str]| {
        let output = std::process::Command::new("losetup").args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), vec![7; 1 << 20]).unwrap();
    let device = losetup(&["--find", "--show", file.path().to_str().unwrap()]);
    let name = "data".to_owned();
    let path = device.clone().into();
    let limits = Limits::default();
    let disk =
        Disk::open(&protocol::Disk { name, serial: String::new(), path, readonly: false, shared: false, limits });
    // This takes effect when the disk is closed.
    losetup(&["--detach", &device]);
    // A loop device frees the space for a request to write zeros, too, but counts that as a write.
    let discarded_sectors = || {
        let counters = std::fs::read_to_string(device.replace("/dev/", "/sys/block/") + "/stat").unwrap();
        counters.split_whitespace().nth(13).unwrap().parse::<u64>().unwrap()
    };
    let mut driver = Driver::new(Box::new(Block::new(Arc::new(disk.unwrap())))).unwrap();
    let before = discarded_sectors();
    assert_eq!(driver.ask(0, &request(REQUEST_DISCARD, 0, &request(128, 256, &[])), 1).unwrap(), Some(vec![STATUS_OK]));
    assert_eq!(discarded_sectors() - before, 256);
    let content = std::fs::read(file.path()).unwrap();
    assert_eq!([127, 128, 383, 384].map(|sector| content[sector * 512]), [7, 0, 0, 7]);
}

#[test]
fn a_disk_that_shrinks_stops_its_guest() {
    let (host, mut driver) = disk();
    host.disk.file().set_len(2 * DISK_BYTES).unwrap();
    assert!(host.disk.update_limits_and_size(Limits::default()).unwrap());
    assert_eq!(write(&mut driver, DISK_BYTES / SECTOR_BYTES), Some(vec![STATUS_OK]));
    host.disk.file().set_len(DISK_BYTES).unwrap();
    assert!(!host.disk.update_limits_and_size(Limits::default()).unwrap());
    let error = driver.ask(0, &request(REQUEST_WRITE, DISK_BYTES / SECTOR_BYTES, &[7; 512]), 1).unwrap_err();
    assert!(format!("{error:#}").ends_with("data has shrunk from 2097152 to 1048576 bytes"), "{error:#}");
    assert_eq!(host.disk.file().metadata().unwrap().len(), DISK_BYTES);
}

#[test]
fn a_disk_has_one_writer_and_none_if_it_is_read_only() {
    let host = Host::new().unwrap();
    let open = |readonly| {
        let name = "data".to_owned();
        let path = host.directory.path().join("disk");
        let limits = Limits::default();
        Disk::open(&protocol::Disk { name, serial: String::new(), path, readonly, shared: false, limits })
    };
    assert_eq!(format!("{:#}", open(false).err().unwrap()), "disk data: another machine uses it");
    let mut driver = Driver::new(Box::new(Block::new(Arc::new(open(true).unwrap())))).unwrap();
    assert_eq!(write(&mut driver, 0), Some(vec![STATUS_FAILED]));
    assert_eq!(std::fs::read(host.directory.path().join("disk")).unwrap()[0], 0);
}

#[test]
fn a_request_beyond_the_limits_waits_until_they_are_raised() {
    let (host, mut driver) = disk();
    host.disk
        .update_limits_and_size(Limits { bytes_per_second: [None, Some(1)], requests_per_second: [None; 2] })
        .unwrap();
    assert_eq!([write(&mut driver, 0), write(&mut driver, 1)], [Some(vec![STATUS_OK]), None]);
    assert_eq!(driver.process_queues().unwrap().timeout, Some(Duration::from_secs(1)));
    host.disk.update_limits_and_size(Limits::default()).unwrap();
    driver.process_queues().unwrap();
    assert_eq!(driver.finished_count(0), 2);
}

#[test]
fn each_change_is_reported_once() {
    let (host, mut driver) = disk();
    write(&mut driver, 1500);
    assert!(host.disk.take_changes(0).is_err());
    host.disk.start_tracking().unwrap();
    for sector in [0, 128, 1024] {
        write(&mut driver, sector);
    }
    assert_eq!(driver.ask(0, &request(REQUEST_DISCARD, 0, &request(1920, 8, &[])), 1).unwrap(), Some(vec![STATUS_OK]));
    assert_eq!(host.disk.take_changes(256 << 10).unwrap(), [(512 << 10, 64 << 10), (960 << 10, 64 << 10)]);
    assert_eq!([0, 0].map(|from| host.disk.take_changes(from).unwrap()), [vec![(0, 128 << 10)], vec![]]);
}
