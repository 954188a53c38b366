//! Measures how long guests are down when they are moved. The result is reported as a metric, and stored to estimate
//! the downtime of the next move.
//!
//! ```text
//!  source stops the guest -- stopped_at --> last changes are fetched -- copied_at --> guest is started -- guest runs
//! ```
//! Ordinary stops and starts of a container take as long as those of a move, so they are recorded, too. The durations
//! are stored in one file per guest, because guests outlive the agent. Losing the file only makes the next estimate
//! unknown.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basalt_model::InstanceId;
use basalt_model::instance::{Instance, Kind};
use basalt_pools::Pools;
use basalt_port::Downtime;
use basalt_runtime::{block_in_place, fs};

use crate::context::Context;
use crate::state::{Downtimes, Timeline};

/// Length of each file in bytes. It is enough for the largest possible values.
const FILE_LENGTH: usize = 128;

impl Timeline {
    /// Returns the phases of a downtime that ends `now`. `boot_started_at` is when the guest began to start, and `None`
    /// for a guest that was only paused.
    fn to_downtime(self, boot_started_at: Option<Instant>, now: Instant) -> Downtime {
        let stopped_at = self.stopped_at.unwrap_or(self.started_at);
        let copied_at = self.copied_at.unwrap_or(now);
        Downtime {
            stop_ms: Some(millis(stopped_at.duration_since(self.started_at))),
            final_transfer_ms: Some(millis(copied_at.duration_since(stopped_at))),
            start_ms: Some(boot_started_at.map_or(0, |boot_started_at| millis(now.duration_since(boot_started_at)))),
        }
    }
}

// `Downtimes` holds the timeline of each guest that is being moved to this member.
impl Downtimes {
    /// Records that the source is about to stop or pause the guest.
    pub(super) fn begin(&self, id: InstanceId) {
        self.0.lock().insert(id, Timeline { started_at: Instant::now(), stopped_at: None, copied_at: None });
    }

    /// Records that the source has stopped the guest.
    pub(super) fn record_guest_stopped(&self, id: InstanceId) {
        if let Some(timeline) = self.0.lock().get_mut(&id) {
            timeline.stopped_at = Some(Instant::now());
        }
    }

    /// Records that the guest's last changes have arrived.
    pub(super) fn record_changes_copied(&self, id: InstanceId) {
        if let Some(timeline) = self.0.lock().get_mut(&id) {
            timeline.copied_at = Some(Instant::now());
        }
    }

    /// Discards the measurement, because the move has failed or the guest had stopped by itself.
    pub(super) fn forget(&self, id: InstanceId) {
        self.0.lock().remove(&id);
    }

    /// Whether a guest that has just been moved here is still down.
    pub fn is_down(&self, id: InstanceId) -> bool {
        self.0.lock().contains_key(&id)
    }

    /// Records that the guest is running: after a start that began at `boot_started_at`, or because it has resumed.
    pub fn end(&self, ctx: &Context, instance: &Instance, boot_started_at: Option<Instant>) {
        let timeline = self.0.lock().remove(&instance.id);
        let id = instance.id;
        let pools = &ctx.pools;
        if let Some(timeline) = timeline {
            ctx.metrics.move_downtime.observe(timeline.started_at.elapsed().as_secs_f64());
        }
        let is_container = instance.spec.kind == Kind::Container;
        match (timeline, boot_started_at) {
            // `stopped_at` is set only if the guest was stopped instead of paused. The downtime of a VM that this move
            // has restarted is not stored, because it would be no estimate for a later live migration.
            (Some(timeline), _) if is_container || timeline.stopped_at.is_none() => {
                update(pools, id, |downtime| *downtime = timeline.to_downtime(boot_started_at, Instant::now()));
            }
            (None, Some(boot_started_at)) if is_container => {
                update(pools, id, |downtime| downtime.start_ms = Some(millis(boot_started_at.elapsed())));
            }
            (Some(_) | None, _) => {}
        }
    }
}

/// Records how long a container took to shut down on this member.
pub fn record_stop_time(pools: &Pools, instance: &Instance, duration: Duration) {
    if instance.spec.kind == Kind::Container {
        update(pools, instance.id, |downtime| downtime.stop_ms = Some(millis(duration)));
    }
}

/// Returns the recorded durations of a guest.
pub fn load(pools: &Pools, id: InstanceId) -> Downtime {
    let text = fs::read(directory(pools).join(id.to_string())).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Removes the record of a guest that has left this member.
pub fn remove(pools: &Pools, id: InstanceId) {
    // The file may not exist.
    let _ = fs::remove_file(directory(pools).join(id.to_string()));
}

fn update(pools: &Pools, id: InstanceId, change: impl FnOnce(&mut Downtime)) {
    let result = block_in_place(|| {
        let mut downtime = load(pools, id);
        change(&mut downtime);
        let directory = directory(pools);
        fs::create_dir_all(&directory)?;
        overwrite(&directory.join(id.to_string()), serde_json::to_vec(&downtime)?)
    });
    if let Err(error) = result {
        tracing::debug!(instance = %id, %error, "cannot record its stop and start times");
    }
}

/// Overwrites the file in place, padded with spaces to a fixed length. Truncating the file would wait until its
/// previous content has been written to disk, and would make ext4 flush the new content at once. Both would delay the
/// start of a guest.
fn overwrite(file: &Path, mut text: Vec<u8>) -> io::Result<()> {
    block_in_place(|| {
        text.resize(text.len().max(FILE_LENGTH), b' ');
        File::options().write(true).create(true).truncate(false).open(file)?.write_all(&text)
    })
}

fn directory(pools: &Pools) -> PathBuf {
    pools.host().state_dir.join("downtimes")
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_text_replaces_the_longest() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for ms in [Some(u64::MAX), None] {
            let known = Downtime { stop_ms: ms, final_transfer_ms: ms, start_ms: ms };
            overwrite(file.path(), serde_json::to_vec(&known).unwrap()).unwrap();
            assert_eq!(serde_json::from_slice::<Downtime>(&std::fs::read(file.path()).unwrap()).unwrap(), known);
        }
    }

    #[test]
    fn a_restart_has_three_phases_and_a_pause_only_the_transfer() {
        let begun = Instant::now();
        let at = |ms: u64| begun + Duration::from_millis(ms);
        let parts = |stop_ms, changes_ms, start_ms| Downtime {
            stop_ms: Some(stop_ms),
            final_transfer_ms: Some(changes_ms),
            start_ms: Some(start_ms),
        };
        let restarted = Timeline { started_at: begun, stopped_at: Some(at(700)), copied_at: Some(at(1000)) };
        // The start begins only at 5000 ms, as after a failed first attempt. The time in between belongs to no phase.
        assert_eq!(restarted.to_downtime(Some(at(5000)), at(5200)), parts(700, 300, 200));
        let paused = Timeline { started_at: begun, stopped_at: None, copied_at: None };
        assert_eq!(paused.to_downtime(None, at(80)), parts(0, 80, 0));
    }
}
