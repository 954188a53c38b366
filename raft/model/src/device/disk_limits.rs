//! I/O rate limits of a disk device, whether it is a root disk, a storage volume or a path of the host.

use basalt_schema::keys::disk::{LIMITS_MAX, LIMITS_READ, LIMITS_WRITE, TYPE};
use basalt_schema::limit::DiskRate;
use serde::{Deserialize, Serialize};

use super::Properties;

/// Read and write limits of a disk, per second. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskLimits {
    pub read_bytes: Option<u64>,
    /// Number of read requests.
    #[serde(rename = "reads")]
    pub read_requests: Option<u64>,
    pub written_bytes: Option<u64>,
    /// Number of write requests.
    #[serde(rename = "writes")]
    pub write_requests: Option<u64>,
}

impl DiskLimits {
    /// Reads the limits of a device. Only disks have any.
    pub fn of(device_config: &Properties) -> Self {
        // `TYPE` accepts only the value `disk`, so it yields `None` for any other device.
        if TYPE.of(device_config).is_none() {
            return DiskLimits::default();
        }
        // `limits.max` sets both limits, and takes precedence over `limits.read` and `limits.write`.
        let max_rate = LIMITS_MAX.of(device_config);
        let (read_bytes, reads) = split_by_unit(max_rate.or(LIMITS_READ.of(device_config)));
        let (written_bytes, writes) = split_by_unit(max_rate.or(LIMITS_WRITE.of(device_config)));
        DiskLimits { read_bytes, read_requests: reads, written_bytes, write_requests: writes }
    }

    /// Whether there is no limit at all.
    pub fn is_unlimited(&self) -> bool {
        *self == DiskLimits::default()
    }
}

/// Returns a rate as bytes per second and requests per second. At most one of them is set.
fn split_by_unit(rate: Option<DiskRate>) -> (Option<u64>, Option<u64>) {
    match rate {
        Some(DiskRate::Bytes(bytes)) => (Some(bytes), None),
        Some(DiskRate::Requests(count)) => (None, Some(count)),
        None => (None, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::tests::map;

    #[test]
    fn limits_max_overrides_the_read_and_write_limits() {
        let read = |pairs: &[(&str, &str)]| DiskLimits::of(&map(&[&[("type", "disk")][..], pairs].concat()));
        let slow = Some(1_000_000);
        let none = DiskLimits::default();
        let separate_limits = [("limits.read", "1MB"), ("limits.write", "500iops")];
        assert_eq!(read(&separate_limits), DiskLimits { read_bytes: slow, write_requests: Some(500), ..none });
        let both = DiskLimits { read_bytes: slow, written_bytes: slow, ..none };
        assert_eq!(read(&[&separate_limits[..], &[("limits.max", "1MB")]].concat()), both);
        assert!(read(&[]).is_unlimited());
        assert!(
            DiskLimits::of(&map(&[("type", "nic"), ("limits.max", "8192")])).is_unlimited(),
            "bits, of an interface"
        );
    }
}
