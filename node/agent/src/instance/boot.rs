//! Records the host's latest boot, and the instances that start after it only because of `boot.autostart`: those that
//! have never run or whose last start failed. For other instances, the agent detects a boot from the engine's record of
//! the guest's last run, which these instances lack.
//!
//! A restarted agent must neither mistake its restart for a boot nor forget the pending starts. So it keeps the list in
//! a file, with the boot ID.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use basalt_model::InstanceId;
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};

/// The instances that were stopped when the agent first ran after the boot, each with the number of its latest start or
/// stop request at that time. A newer request overrides the autostart.
pub(super) type StoppedAtBoot = BTreeMap<InstanceId, u64>;

/// A boot of the host.
#[derive(Debug, Clone)]
pub struct HostBoot {
    /// Unique ID of the boot.
    pub id: String,
    /// File that stores the list of instances.
    pub record_path: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
struct BootRecord {
    /// The ID of the boot.
    #[serde(rename = "boot")]
    boot_id: String,
    /// The instances that were stopped when the agent first ran after that boot.
    #[serde(rename = "down")]
    stopped_instances: StoppedAtBoot,
}

impl HostBoot {
    /// Returns the list recorded for this boot. The agent's first run since the boot records and returns
    /// `currently_stopped`, unless no earlier boot was recorded or the record cannot be written: the list is then
    /// empty.
    pub(super) fn load_or_record_stopped(&self, currently_stopped: StoppedAtBoot) -> StoppedAtBoot {
        let stored_record =
            fs::read(&self.record_path).ok().and_then(|text| serde_json::from_slice::<BootRecord>(&text).ok());
        let stopped_instances = match stored_record {
            Some(record) if record.boot_id == self.id => return record.stopped_instances,
            Some(_) => currently_stopped,
            // Earlier releases write no record. The agent of such a release may already have run since this boot, so
            // this start of the agent must not count as a boot.
            None => StoppedAtBoot::new(),
        };
        let record = BootRecord { boot_id: self.id.clone(), stopped_instances };
        match self.write(&record) {
            Ok(()) => record.stopped_instances,
            Err(error) => {
                // Start none of the instances. Without the record, each restart of the agent would start them again,
                // even if users have stopped them.
                tracing::warn!(%error, file = %self.record_path.display(), "cannot record the host's boot");
                StoppedAtBoot::new()
            }
        }
    }

    fn write(&self, record: &BootRecord) -> io::Result<()> {
        basalt_runtime::replace_file(&self.record_path, &serde_json::to_vec(record)?, 0o644)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_boot_makes_a_new_list() {
        let directory = tempfile::tempdir().unwrap();
        let boot = |id: &str| HostBoot { id: id.into(), record_path: directory.path().join("boot.json") };
        let stopped = StoppedAtBoot::from([("11111111-1111-4111-8111-111111111111".parse().unwrap(), 3)]);
        assert_eq!(
            boot("a").load_or_record_stopped(stopped.clone()),
            StoppedAtBoot::new(),
            "an earlier release may have run since the boot"
        );
        assert_eq!(boot("a").load_or_record_stopped(stopped.clone()), StoppedAtBoot::new());
        assert_eq!(boot("b").load_or_record_stopped(stopped.clone()), stopped);
        assert_eq!(boot("b").load_or_record_stopped(StoppedAtBoot::new()), stopped, "the agent has started again");
        assert_eq!(boot("c").load_or_record_stopped(StoppedAtBoot::new()), StoppedAtBoot::new());
        let unwritable = HostBoot { record_path: directory.path().join("no/such"), ..boot("d") };
        assert_eq!(unwritable.load_or_record_stopped(stopped), StoppedAtBoot::new());
    }
}
