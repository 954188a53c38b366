//! The memory of a running VM.
//!
//! ```text
//!   limits.memory   less than at its start   the guest gives back the difference (balloon)
//!                   more                     it takes the difference from another device: see `hardware::headroom`
//! ```
//! Kernels may leave new memory unused until instructed to use it, and a reboot resets that. They should use it only
//! for movable data, so that they can return it.

use std::time::{Duration, Instant};

use basalt_driver::{Error, GuestSpec};
use basalt_model::InstanceId;
use basalt_runtime::Backoff;

use crate::driver::{CONNECT_TIMEOUT, Host, QemuDriver, qmp_error};
use crate::hardware::{self, Headroom, MORE_MEMORY};
use crate::qmp::{Balloon, MemoryDeviceData, Qmp, QmpError, QomSet, QueryBalloon, QueryMemoryDevices};

const LIMIT: &str = "apply limits.memory";
/// How long a guest may go without taking or returning any, and how often that is checked.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delays between attempts to reach the agent of a guest that reboots.
const RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_secs(30);
/// Makes the kernel use the memory that it has, and that it will get.
const USE: &str = "cd /sys/devices/system/memory && echo online_movable >auto_online_blocks || exit
for state in memory*/state; do
    if grep -q offline \"$state\"; then echo online_movable >\"$state\"; fi
done
true";

/// What a running guest should have, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Shares {
    /// Of the memory that it started with.
    own: u64,
    /// Besides that.
    more: u64,
}

impl Shares {
    fn of(wanted: u64, at_start: u64, headroom: Option<Headroom>) -> Self {
        let own = wanted.min(at_start);
        Shares { own, more: headroom.map_or(0, |headroom| headroom.grants(wanted - own)) }
    }

    fn sum(self) -> u64 {
        self.own + self.more
    }

    /// Whether a guest that has `found` bytes has the requested amount. Guests take and return whole blocks, and not
    /// always the last one.
    fn is_reached(self, found: u64) -> bool {
        found.abs_diff(self.sum()) <= self.sum() / 100
    }
}

/// A running guest that was asked to take memory, or to return some.
#[derive(Debug)]
pub(in crate::driver) struct Resizing {
    shares: Shares,
    /// Why it gets the rest only at its next start.
    late: Option<String>,
}

impl QemuDriver {
    /// Asks a running guest to have as much memory as its limit says, as far as it can.
    pub(in crate::driver) async fn limit_memory(&self, guest: &GuestSpec) -> Result<Resizing, Error> {
        let id = guest.id;
        let wanted = hardware::memory(guest);
        let record = self.host.vm_record(id)?;
        let headroom = record.devices.as_ref().and_then(|devices| devices.headroom);
        let mut shares = Shares::of(wanted, record.memory, headroom);
        let asked = async {
            let mut qmp = self.qmp(id).await?;
            qmp.run(&Balloon { value: shares.own }).await?;
            more_memory(&mut qmp).await
        };
        let device = asked.await.map_err(qmp_error(id, LIMIT))?;
        let mut why = "";
        let mut until = "at";
        if let Some(device) = device {
            // Otherwise it would keep the new memory for nothing, and Linux even refuses most of it.
            if shares.more > device.size && self.host.run_in_guest(id, USE, &[]).await != Some(0) {
                shares.more = device.size;
                // This is repeated, and may succeed once the guest has booted.
                (why, until) = ("its agent is not responding: ", "soon, or at");
            }
            if shares.more != device.requested_size {
                let path = format!("/machine/peripheral/{MORE_MEMORY}");
                let set = QomSet { path, property: "requested-size", value: shares.more.into() };
                let asked = async { self.qmp(id).await?.run(&set).await };
                asked.await.map_err(qmp_error(id, LIMIT))?;
            }
        }
        let late = (!shares.is_reached(wanted))
            .then(|| format!("{why}the VM gets {} MiB {until} its next start", wanted >> 20));
        Ok(Resizing { shares, late })
    }

    /// Waits until the guest has followed.
    ///
    /// # Errors
    /// It does not, or has another amount until its next start.
    pub(in crate::driver) async fn resized(&self, id: InstanceId, asked: Resizing) -> Result<(), Error> {
        let Resizing { shares, late } = asked;
        let failed = |detail: String| Error::Step { id, doing: LIMIT, detail, source: None };
        let mut last = 0;
        let mut since = Instant::now();
        loop {
            let looked = async { memory_size(&mut self.qmp(id).await?).await };
            let found = looked.await.map_err(qmp_error(id, LIMIT))?;
            if shares.is_reached(found) {
                return late.map_or(Ok(()), |late| Err(failed(late)));
            }
            if found != last {
                (last, since) = (found, Instant::now());
            }
            if since.elapsed() > TIMEOUT {
                return Err(failed(stuck(found, shares).to_owned()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn stuck(found: u64, wanted: Shares) -> &'static str {
    if found > wanted.sum() {
        "the guest does not give memory back: it may need it, or have no balloon driver. The limit applies in full \
             at its next start"
    } else {
        "the guest does not take all of it: the virtio_mem driver may be missing. The full amount is available \
         at its next start"
    }
}

/// The device from which a guest takes more memory, if it has one.
async fn more_memory(qmp: &mut Qmp) -> Result<Option<MemoryDeviceData>, QmpError> {
    let mut found = qmp.run(&QueryMemoryDevices {}).await?.into_iter().map(|device| device.data);
    Ok(found.find(|device| device.id.as_deref() == Some(MORE_MEMORY)))
}

/// How much memory a guest has, in bytes.
pub(in crate::driver) async fn memory_size(qmp: &mut Qmp) -> Result<u64, QmpError> {
    let own = qmp.run(&QueryBalloon {}).await?.actual;
    Ok(own + more_memory(qmp).await?.map_or(0, |device| device.size))
}

/// Whether a guest has more memory than it was started with, or is about to take some.
pub(in crate::driver) async fn has_grown(qmp: &mut Qmp) -> Result<bool, QmpError> {
    Ok(more_memory(qmp).await?.is_some_and(|device| device.size.max(device.requested_size) > 0))
}

/// Makes a guest use its additional memory, once its agent answers. Without any, does nothing.
pub(in crate::driver) async fn use_memory(host: &Host, id: InstanceId) {
    let asked =
        async { more_memory(&mut Qmp::connect(&host.directory(id).file("qmp.sock"), CONNECT_TIMEOUT).await?).await };
    if !matches!(asked.await, Ok(Some(device)) if device.requested_size > 0) {
        return;
    }
    let mut backoff = Backoff::new(RETRY, MAX_RETRY);
    while host.run_in_guest(id, USE, &[]).await != Some(0) {
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_guest_keeps_its_own_memory_and_takes_the_rest() {
        let headroom = Some(Headroom { processors: 1, memory: 3072 * MIB });
        let of = |wanted: u64, headroom| {
            let Shares { own, more } = Shares::of(wanted * MIB, 1024 * MIB, headroom);
            (own / MIB, more / MIB)
        };
        assert_eq!([of(512, headroom), of(1024, headroom), of(2048, headroom)], [(512, 0), (1024, 0), (1024, 1024)]);
        assert_eq!([of(9000, headroom), of(2048, None)], [(1024, 3072), (1024, 0)]);
    }

    #[test]
    fn what_does_not_happen_is_reported() {
        let shares = Shares { own: 1024 * MIB, more: 1024 * MIB };
        assert!(shares.is_reached(2040 * MIB) && shares.is_reached(2050 * MIB));
        assert!(!shares.is_reached(1024 * MIB) && !shares.is_reached(3072 * MIB));
        assert!(stuck(1024 * MIB, shares).contains("does not take all of it"));
        assert!(stuck(3072 * MIB, shares).contains("does not give memory back"));
    }
}
