//! Any records, in blocks with valid checksums, as the changes to a small tree: the format of transfers and backups.

#![no_main]

use std::sync::LazyLock;

use basalt_storage::{Attached, Progress, Root, delta};
use tokio::runtime::Runtime;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

libfuzzer_sys::fuzz_target!(|records: &[u8]| {
    let mut stream = b"basalt\x01\0".to_vec();
    for (number, payload) in (0u64..).zip(records.chunks(100).chain([&[][..]])) {
        let length = (payload.len() as u32).to_le_bytes();
        let sum = crc32fast::hash(&[&number.to_le_bytes()[..], &length, payload].concat());
        stream.extend([&length, &sum.to_le_bytes(), payload].concat());
    }
    let directory = tempfile::tempdir().unwrap();
    let volume = directory.path().join("volume");
    std::fs::create_dir_all(volume.join("d")).unwrap();
    std::fs::write(volume.join("f"), "before").unwrap();
    std::os::unix::fs::symlink("..", volume.join("l")).unwrap();
    let into = Attached::Directory(Root { path: volume.join("rootfs"), supports_idmap_mounts: false });
    let _ = RUNTIME.block_on(delta::receive_changes("pool", &into, &mut stream.as_slice(), &Progress::new()));
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "an entry was created outside the volume");
});
