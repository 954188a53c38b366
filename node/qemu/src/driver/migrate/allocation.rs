//! Host memory that a migration allocates.
//!
//! QEMU reads every page of a VM that it sends or receives, and reading a page of shared memory allocates it. So the VM then
//! occupies its full size, even if it never used its memory or has returned it. The scheduler reserves that size, but a member
//! can be overcommitted. A migration is refused there, rather than left to the OOM killer.

use std::sync::{Arc, Weak};

use basalt_driver::Error;
use basalt_model::InstanceId;
use basalt_runtime::{fs, host_info};
use parking_lot::Mutex;

use crate::driver::QemuDriver;
use crate::hardware::Devices;

/// The shared memory of a QEMU that is being allocated.
#[derive(Debug)]
pub(super) struct Allocation {
    pid: u32,
    /// In bytes.
    size: u64,
}

impl Allocation {
    /// Returns the bytes that are not allocated yet.
    fn unallocated_bytes(&self) -> u64 {
        // A process that has ended allocates nothing.
        let Ok(status) = fs::read_to_string(format!("/proc/{}/status", self.pid)) else { return 0 };
        let resident = status.lines().find_map(|line| line.strip_prefix("RssShmem:")?.split_whitespace().next());
        let kibibytes: u64 = resident.and_then(|number| number.parse().ok()).unwrap_or(0);
        self.size.saturating_sub(kibibytes << 10)
    }
}

/// The allocations of the migrations in progress.
#[derive(Debug, Default)]
pub(in crate::driver) struct Allocations(Mutex<Vec<Weak<Allocation>>>);

impl Allocations {
    /// Counts an allocation until the result is dropped. `available` returns the bytes that the host can provide.
    ///
    /// # Errors
    /// The host lacks the memory for this allocation in addition to the others.
    fn reserve(&self, requested: Allocation, available: impl FnOnce() -> u64) -> Result<Arc<Allocation>, Error> {
        let mut in_progress = self.0.lock();
        in_progress.retain(|allocation| allocation.strong_count() > 0);
        let reserved: u64 =
            in_progress.iter().filter_map(Weak::upgrade).map(|allocation| allocation.unallocated_bytes()).sum();
        let needed = requested.unallocated_bytes();
        // Last, so that pages which the others allocate meanwhile count twice, rather than not at all.
        let free = available().saturating_sub(reserved);
        if needed > free {
            return Err(Error::Host(format!(
                "not enough memory: transferring the VM's shared memory allocates {} MiB more on a member that has {} MiB \
                 available. Free memory on the source or the target, or stop the VM first",
                needed >> 20,
                free >> 20
            )));
        }
        let allocation = Arc::new(requested);
        in_progress.push(Arc::downgrade(&allocation));
        Ok(allocation)
    }
}

impl QemuDriver {
    /// Reserves the host memory that sending or receiving a VM allocates, until the result is dropped.
    pub(super) async fn reserve_memory(&self, id: InstanceId) -> Result<Option<Arc<Allocation>>, Error> {
        let pid = self.require_running(id).await?.pid;
        let record = self.host.read_vm_record(id)?;
        // Huge pages are set aside beforehand, and private memory stays free when it is read.
        if record.huge_pages || !record.devices.as_ref().is_some_and(Devices::shares_memory) {
            return Ok(None);
        }
        let available =
            || host_info::meminfo("MemAvailable").map_or(u64::MAX, |free| free + host_info::zfs_cache_bytes());
        self.host.migration_allocations.reserve(Allocation { pid, size: record.memory }, available).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn concurrent_migrations_share_the_available_memory() {
        let allocations = Allocations::default();
        let reserve = |size: u64| allocations.reserve(Allocation { pid: std::process::id(), size }, || 5 * GIB);
        let first = reserve(3 * GIB).unwrap();
        let refusal = reserve(3 * GIB).unwrap_err().to_string();
        assert!(refusal.contains("allocates 3072 MiB more on a member that has 2048 MiB"), "{refusal}");
        let _second = reserve(GIB).unwrap();
        drop(first);
        reserve(3 * GIB).unwrap();
    }
}
