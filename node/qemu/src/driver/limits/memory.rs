//! Resizes the memory of a running VM. Its boot memory is the amount with which it was started.
//!
//! ```text
//!   limits.memory below the boot memory   the guest returns the difference through the balloon
//!   limits.memory above the boot memory   the guest takes the difference from virtio-mem
//! ```
//! The headroom is the most that virtio-mem can add: see `hardware::headroom`.
//!
//! A guest kernel may leave new memory offline until it is told to online it, and a reboot of the guest resets that
//! setting (`auto_online_blocks`). The memory is onlined as movable, so that the guest can return it.

use std::time::{Duration, Instant};

use basalt_driver::{Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_runtime::Backoff;

use crate::driver::{CONNECT_TIMEOUT, Host, QemuDriver, qmp_error};
use crate::hardware::{self, Headroom, VIRTIO_MEM_ID};
use crate::qmp::{Balloon, MemoryDeviceData, Qmp, QmpError, QomSet, QueryBalloon, QueryMemoryDevices};

/// The name of this step in error messages.
const STEP: &str = "apply limits.memory";
/// Time limit for a resize that makes no progress, and the interval at which progress is checked.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delays between attempts to reach the guest agent of a VM that reboots.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Script that onlines all memory blocks of the guest, including future ones.
const ONLINE_SCRIPT: &str = "cd /sys/devices/system/memory && echo online_movable >auto_online_blocks || exit
for state in memory*/state; do
    if grep -q offline \"$state\"; then echo online_movable >\"$state\"; fi
done
true";

/// The target memory size of a running guest, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MemoryTarget {
    /// The part of the boot memory that the balloon leaves to the guest.
    boot_bytes: u64,
    /// The memory from the virtio-mem device.
    hotplugged_bytes: u64,
}

impl MemoryTarget {
    fn for_limit(limit_bytes: u64, boot_bytes: u64, headroom: Option<Headroom>) -> Self {
        let boot = limit_bytes.min(boot_bytes);
        MemoryTarget {
            boot_bytes: boot,
            hotplugged_bytes: headroom.map_or(0, |headroom| headroom.grantable_bytes(limit_bytes - boot)),
        }
    }

    fn total(self) -> u64 {
        self.boot_bytes + self.hotplugged_bytes
    }

    /// Whether a guest with `actual_bytes` has the requested amount. A difference of 1% is tolerated, because guests
    /// take and return memory in whole blocks, and may stop a block short of the requested size.
    fn is_reached(self, actual_bytes: u64) -> bool {
        actual_bytes.abs_diff(self.total()) <= self.total() / 100
    }
}

/// A memory resize that a running guest was asked to perform.
#[derive(Debug)]
pub(in crate::driver) struct PendingResize {
    target: MemoryTarget,
    /// Message for the user if the full size takes effect only at the next start.
    deferral_message: Option<String>,
}

impl QemuDriver {
    /// Asks a running guest to resize its memory to its limit, as far as its headroom allows.
    pub(in crate::driver) async fn request_memory_resize(&self, guest: &GuestSpec) -> Result<PendingResize, Error> {
        let id = guest.id;
        // The new limit is the memory with which the guest would boot under its current specification.
        let limit_bytes = hardware::boot_memory_bytes(guest);
        let record = self.host.read_vm_record(id)?;
        let headroom = record.devices.as_ref().and_then(|devices| devices.headroom);
        let mut target = MemoryTarget::for_limit(limit_bytes, record.boot_memory_bytes, headroom);
        let request = async {
            let mut qmp = self.connect_qmp(id).await?;
            qmp.run(&Balloon { value: target.boot_bytes }).await?;
            find_virtio_mem(&mut qmp).await
        };
        let device = request.await.map_err(qmp_error(id, STEP))?;
        let mut reason_prefix = "";
        let mut time_phrase = "at";
        if let Some(device) = device {
            // Without onlining, the new memory would stay unused, and Linux even refuses most of it. If the script
            // does not exit with 0, the guest therefore keeps its current size.
            if target.hotplugged_bytes > device.size && self.host.run_in_guest(id, ONLINE_SCRIPT, &[]).await != Some(0)
            {
                target.hotplugged_bytes = device.size;
                // The change is retried, and may succeed once the guest has booted.
                reason_prefix = "its agent is not responding: ";
                time_phrase = "soon, or at";
            }
            if target.hotplugged_bytes != device.requested_size {
                let path = format!("/machine/peripheral/{VIRTIO_MEM_ID}");
                let set_requested_size =
                    QomSet { path, property: "requested-size", value: target.hotplugged_bytes.into() };
                let request = async { self.connect_qmp(id).await?.run(&set_requested_size).await };
                request.await.map_err(qmp_error(id, STEP))?;
            }
        }
        let deferral_message = (!target.is_reached(limit_bytes))
            .then(|| format!("{reason_prefix}the VM gets {} MiB {time_phrase} its next start", limit_bytes >> 20));
        Ok(PendingResize { target, deferral_message })
    }

    /// Waits until the guest has reached the requested size.
    ///
    /// # Errors
    /// The guest makes no progress, or gets the full size only at its next start.
    pub(in crate::driver) async fn wait_for_memory_resize(
        &self,
        id: InstanceId,
        pending: PendingResize,
    ) -> Result<(), Error> {
        let PendingResize { target, deferral_message } = pending;
        let deferred_error = |detail: String| Error::DeferredToNextStart { id, action: STEP, detail };
        let mut last_bytes = 0;
        let mut last_progress_at = Instant::now();
        loop {
            let query = async { query_memory_size(&mut self.connect_qmp(id).await?).await };
            let actual_bytes = query.await.map_err(qmp_error(id, STEP))?;
            if target.is_reached(actual_bytes) {
                return deferral_message.map_or(Ok(()), |message| Err(deferred_error(message)));
            }
            if actual_bytes != last_bytes {
                last_bytes = actual_bytes;
                last_progress_at = Instant::now();
            }
            if last_progress_at.elapsed() > STALL_TIMEOUT {
                return Err(deferred_error(stall_reason(actual_bytes, target).to_owned()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn stall_reason(actual_bytes: u64, target: MemoryTarget) -> &'static str {
    if actual_bytes > target.total() {
        "the guest does not give memory back: it may need it, or have no balloon driver. The limit applies in full \
             at its next start"
    } else {
        "the guest does not take all of it: the virtio_mem driver may be missing. The full amount is available \
         at its next start"
    }
}

/// Returns the guest's virtio-mem device, if it has one.
async fn find_virtio_mem(qmp: &mut Qmp) -> Result<Option<MemoryDeviceData>, QmpError> {
    let mut devices = qmp.run(&QueryMemoryDevices {}).await?.into_iter().map(|device| device.data);
    Ok(devices.find(|device| device.id.as_deref() == Some(VIRTIO_MEM_ID)))
}

/// How much memory a guest has, in bytes.
pub(in crate::driver) async fn query_memory_size(qmp: &mut Qmp) -> Result<u64, QmpError> {
    let boot_bytes = qmp.run(&QueryBalloon {}).await?.actual;
    Ok(boot_bytes + find_virtio_mem(qmp).await?.map_or(0, |device| device.size))
}

/// Whether a guest has more memory than it was started with, or is about to take some.
pub(in crate::driver) async fn has_grown(qmp: &mut Qmp) -> Result<bool, QmpError> {
    Ok(find_virtio_mem(qmp).await?.is_some_and(|device| device.size.max(device.requested_size) > 0))
}

/// Onlines the hot-plugged memory of a guest, retrying until its guest agent answers. Does nothing if there is none.
pub(in crate::driver) async fn online_hotplugged_memory(host: &Host, id: InstanceId) {
    let query = async {
        find_virtio_mem(&mut Qmp::connect(&host.directory(id).file("qmp.sock"), CONNECT_TIMEOUT).await?).await
    };
    if !matches!(query.await, Ok(Some(device)) if device.requested_size > 0) {
        return;
    }
    let mut backoff = Backoff::new(RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    while host.run_in_guest(id, ONLINE_SCRIPT, &[]).await != Some(0) {
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn memory_beyond_the_boot_memory_is_hotplugged_up_to_the_headroom() {
        let headroom = Some(Headroom { max_vcpu_count: 1, max_hotplug_bytes: 3072 * MIB });
        let split_mib = |limit_mib: u64, headroom| {
            let MemoryTarget { boot_bytes: boot, hotplugged_bytes: hotplugged } =
                MemoryTarget::for_limit(limit_mib * MIB, 1024 * MIB, headroom);
            (boot / MIB, hotplugged / MIB)
        };
        assert_eq!(
            [split_mib(512, headroom), split_mib(1024, headroom), split_mib(2048, headroom)],
            [(512, 0), (1024, 0), (1024, 1024)]
        );
        assert_eq!([split_mib(9000, headroom), split_mib(2048, None)], [(1024, 3072), (1024, 0)]);
    }

    #[test]
    fn an_incomplete_resize_is_detected_and_explained() {
        let target = MemoryTarget { boot_bytes: 1024 * MIB, hotplugged_bytes: 1024 * MIB };
        assert!(target.is_reached(2040 * MIB) && target.is_reached(2050 * MIB));
        assert!(!target.is_reached(1024 * MIB) && !target.is_reached(3072 * MIB));
        assert!(stall_reason(1024 * MIB, target).contains("does not take all of it"));
        assert!(stall_reason(3072 * MIB, target).contains("does not give memory back"));
    }
}
