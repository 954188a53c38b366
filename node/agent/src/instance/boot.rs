//! The host's latest boot, and the instances that only `boot.autostart` starts after it: they have never run, or their
//! last start had failed. They have no ended guest by which the agent could notice them.
//!
//! An agent that starts again must neither take that for a boot nor forget what is left to start. So it keeps the list
//! in a file, with the ID of the boot.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use basalt_model::InstanceId;
use basalt_runtime::fs;
use serde::{Deserialize, Serialize};

/// Instances, each with its latest request when the agent first ran after the boot. A newer one says what its user has
/// wanted since.
pub(super) type Down = BTreeMap<InstanceId, u64>;

/// A boot of the host.
#[derive(Debug, Clone)]
pub struct HostBoot {
    /// Each boot has another one.
    pub id: String,
    /// Where the agent keeps its list.
    pub file: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
struct Found {
    boot: String,
    down: Down,
}

impl HostBoot {
    /// Returns the list of this boot. If the agent has not run since the boot, these are the ones that are down `now`.
    pub(super) fn down(&self, now: Down) -> Down {
        let known = fs::read(&self.file).ok().and_then(|text| serde_json::from_slice::<Found>(&text).ok());
        let down = match known {
            Some(found) if found.boot == self.id => return found.down,
            Some(_) => now,
            // Only an earlier release has run here: perhaps since the boot.
            None => Down::new(),
        };
        let found = Found { boot: self.id.clone(), down };
        match self.write(&found) {
            Ok(()) => found.down,
            Err(error) => {
                // The next agent would start them again, also those that were stopped meanwhile.
                tracing::warn!(%error, file = %self.file.display(), "cannot record the host's boot");
                Down::new()
            }
        }
    }

    fn write(&self, found: &Found) -> io::Result<()> {
        basalt_runtime::replace_file(&self.file, &serde_json::to_vec(found)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_boot_makes_a_new_list() {
        let directory = tempfile::tempdir().unwrap();
        let boot = |id: &str| HostBoot { id: id.into(), file: directory.path().join("boot.json") };
        let one = Down::from([("11111111-1111-4111-8111-111111111111".parse().unwrap(), 3)]);
        assert_eq!(boot("a").down(one.clone()), Down::new(), "an earlier release may have run since the boot");
        assert_eq!(boot("a").down(one.clone()), Down::new());
        assert_eq!(boot("b").down(one.clone()), one);
        assert_eq!(boot("b").down(Down::new()), one, "the agent has started again");
        assert_eq!(boot("c").down(Down::new()), Down::new());
        let nowhere = HostBoot { file: directory.path().join("no/such"), ..boot("d") };
        assert_eq!(nowhere.down(one), Down::new());
    }
}
