//! Check for sizes that lack a unit. A plain number means bytes, but a user who writes `limits.memory=512` does not
//! intend 512 bytes.

use super::check::Check;
use super::{Config, Entry, InvalidKey, find, pool, volume};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Refuses numbers without a unit that are too small to be meant as bytes. `table` defines the object's configuration
/// keys. The replicated state machine does not make this check when it applies a command, because earlier releases have
/// stored such values.
pub fn check_units(table: &'static [Entry], config: &Config) -> Result<(), Vec<InvalidKey>> {
    let mut invalid_keys = Vec::new();
    for (key, value) in config {
        let Some(minimum) = find(table, key).and_then(smallest_without_unit) else { continue };
        if value.parse::<u64>().is_ok_and(|bytes| (1..minimum).contains(&bytes)) {
            let why = format!("{value} without a unit means {value} bytes: add a unit, as in {value}MiB or {value}GiB");
            invalid_keys.push(InvalidKey { key: key.clone(), why });
        }
    }
    if invalid_keys.is_empty() { Ok(()) } else { Err(invalid_keys) }
}

/// Returns the smallest number of bytes that is accepted without a unit, or `None` if the key has no such minimum.
fn smallest_without_unit(entry: &Entry) -> Option<u64> {
    if [volume::ZFS_BLOCKSIZE.name(), pool::VOLUME_ZFS_BLOCKSIZE.name()].contains(&entry.name) {
        return None;
    }
    // A plain number is in KiB here, as for rsync.
    if entry.name == pool::RSYNC_BWLIMIT.name() {
        return None;
    }
    // `check` is the format of the key's values. A disk rate is in bytes or operations per second.
    if entry.check == Check::DiskRate {
        return Some(4 * KIB);
    }
    matches!(entry.check, Check::Size | Check::Memory).then_some(MIB)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{cluster, disk, instance, project};

    #[test]
    fn small_numbers_need_a_unit() {
        for (table, key, value, is_accepted) in [
            (cluster::TABLE, "audit.size", "512", false),
            (cluster::TABLE, "audit.size", "512MiB", true),
            (instance::TABLE, "limits.memory", "2048", false),
            (instance::TABLE, "limits.memory", "2147483648", true),
            (instance::TABLE, "limits.memory", "50%", true),
            (instance::TABLE, "limits.cpu", "2", true),
            (project::TABLE, "limits.disk.pool.fast", "100", false),
            (project::TABLE, "limits.disk", "0", true),
            (disk::TABLE, "size", "10", false),
            (disk::TABLE, "limits.read", "500", false),
            (disk::TABLE, "limits.read", "500iops", true),
            (pool::TABLE, "rsync.bwlimit", "500", true),
            (volume::TABLE, "zfs.blocksize", "8192", true),
        ] {
            let config = Config::from([(key.to_owned(), value.to_owned())]);
            assert_eq!(check_units(table, &config).is_ok(), is_accepted, "{key}={value}");
        }
    }
}
