//! Checks that the host has enough free memory for the guest pages that a migration allocates.
//!
//! QEMU reads every page of a VM that it sends or receives, and reading a page of shared memory allocates it. So the VM
//! then occupies its full size, even if the guest never used its memory or has returned it to the host. The scheduler
//! reserves that size, but a member can be overcommitted. On such a member the migration is refused, so that it does
//! not trigger the OOM killer.

use std::sync::{Arc, Weak};

use basalt_driver::Error;
use basalt_model::InstanceId;
use basalt_runtime::{fs, host_info};
use parking_lot::Mutex;

use crate::driver::QemuDriver;
use crate::hardware::Devices;

/// The shared memory of a QEMU process, which a migration in progress allocates.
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
        let resident_field = status.lines().find_map(|line| line.strip_prefix("RssShmem:")?.split_whitespace().next());
        let resident_kib: u64 = resident_field.and_then(|number| number.parse().ok()).unwrap_or(0);
        self.size.saturating_sub(resident_kib << 10)
    }
}

/// The allocations of the migrations in progress.
#[derive(Debug, Default)]
pub(in crate::driver) struct Allocations(Mutex<Vec<Weak<Allocation>>>);

impl Allocations {
    /// Counts an allocation until the result is dropped. `available_bytes` returns the bytes that the host can provide.
    ///
    /// # Errors
    /// The host lacks the memory for this allocation in addition to the others.
    fn reserve(
        &self,
        new_allocation: Allocation,
        available_bytes: impl FnOnce() -> u64,
    ) -> Result<Arc<Allocation>, Error> {
        let mut allocations = self.0.lock();
        allocations.retain(|allocation| allocation.strong_count() > 0);
        let reserved_bytes: u64 =
            allocations.iter().filter_map(Weak::upgrade).map(|allocation| allocation.unallocated_bytes()).sum();
        let needed_bytes = new_allocation.unallocated_bytes();
        // Read the free memory last, so that pages which other migrations allocate meanwhile count twice, rather than
        // not at all.
        let free_bytes = available_bytes().saturating_sub(reserved_bytes);
        if needed_bytes > free_bytes {
            return Err(Error::Host(format!(
                "not enough memory: transferring the VM's shared memory allocates {} MiB more on a member that has {} MiB \
                 available. Free memory on the source or the target, or stop the VM first",
                needed_bytes >> 20,
                free_bytes >> 20
            )));
        }
        let allocation = Arc::new(new_allocation);
        allocations.push(Arc::downgrade(&allocation));
        Ok(allocation)
    }
}

impl QemuDriver {
    /// Reserves the host memory that sending or receiving a VM allocates, until the result is dropped.
    pub(super) async fn reserve_memory(&self, id: InstanceId) -> Result<Option<Arc<Allocation>>, Error> {
        let pid = self.require_running(id).await?.pid;
        let record = self.host.read_vm_record(id)?;
        // Huge pages are preallocated, and reading private memory does not allocate it.
        if record.huge_pages || !record.devices.as_ref().is_some_and(Devices::shares_memory) {
            return Ok(None);
        }
        let available_bytes = || {
            host_info::meminfo("MemAvailable").map_or(u64::MAX, |free_bytes| free_bytes + host_info::zfs_cache_bytes())
        };
        self.host
            .migration_allocations
            .reserve(Allocation { pid, size: record.boot_memory_bytes }, available_bytes)
            .map(Some)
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
