//! The state of the devices of a file system, as sysfs shows it.

use std::fs::{self, File};
use std::path::Path;

use uuid::Uuid;

use crate::btrfs_kernel::call;

/// Describes the faulty devices of the file system that holds `directory`. Returns `None` if there are none, or if the
/// file system is not Btrfs.
pub fn describe_faults(directory: &Path) -> Option<String> {
    let id = Uuid::from_bytes(call::filesystem_id(File::open(directory).ok()?).ok()?);
    describe_faults_in(Path::new(&format!("/sys/fs/btrfs/{id}/devinfo")))
}

fn describe_faults_in(devinfo: &Path) -> Option<String> {
    let mut devices: Vec<_> = fs::read_dir(devinfo).ok()?.flatten().map(|entry| entry.path()).collect();
    devices.sort();
    let describe_fault = |device: &Path| {
        let id = device.file_name()?.to_string_lossy();
        let read_attribute = |name: &str| fs::read_to_string(device.join(name)).unwrap_or_default();
        if read_attribute("missing").trim() == "1" {
            return Some(format!("Btrfs device {id} is missing: replace it with `btrfs replace`"));
        }
        // A disk that fails while mounted is never marked as missing, so check its error counters. They are not
        // reported for a file system with a single disk, because users then get the I/O errors themselves.
        let counts = read_attribute("error_stats");
        let error_count: u64 = counts.split_whitespace().filter_map(|word| word.parse::<u64>().ok()).sum();
        (error_count > 0 && devices.len() > 1).then(|| {
            format!(
                "Btrfs device {id} has had errors: replace it, or run `btrfs scrub` and `btrfs device stats --reset`"
            )
        })
    };
    let faults: Vec<String> = devices.iter().filter_map(|device| describe_fault(device)).collect();
    (!faults.is_empty()).then(|| faults.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_failing_devices_of_a_mirror_are_named() {
        let devinfo = tempfile::tempdir().unwrap();
        let set = |id: &str, missing: u8, errors: u8| {
            let device = devinfo.path().join(id);
            fs::create_dir_all(&device).unwrap();
            fs::write(device.join("missing"), format!("{missing}\n")).unwrap();
            fs::write(device.join("error_stats"), format!("write_errs {errors}\nread_errs 0\n")).unwrap();
            describe_faults_in(devinfo.path()).unwrap_or_default()
        };
        assert_eq!([set("1", 0, 7), set("1", 0, 0), set("2", 0, 0)], ["", "", ""]);
        assert!(set("2", 0, 7).starts_with("Btrfs device 2 has had errors"));
        assert!(set("2", 1, 7).starts_with("Btrfs device 2 is missing"));
        assert_eq!(describe_faults(Path::new("/proc")), None);
    }
}
