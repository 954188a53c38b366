//! Measures the resource use of a VM on the host, without its guest agent.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use basalt_driver::host::step_error;
use basalt_driver::{DiskUsage, Error, GuestSpec, Link, Usage};
use basalt_model::InstanceId;
use basalt_vm::process::steal_time_ns;

use super::QemuDriver;
use super::limits::query_memory_size;
use super::vm_record::VmRecord;
use crate::hardware::{Device, Devices};
use crate::qmp::{BlockStats, Qmp, QmpError, QueryBlockstats};

/// How long to wait for QEMU, which serves one client at a time.
const QEMU_TIMEOUT: Duration = Duration::from_secs(1);

impl QemuDriver {
    pub(super) async fn guest_usage(&self, id: InstanceId) -> Result<Usage, Error> {
        let process = self.require_running(id).await?;
        let record = self.host.read_vm_record(id)?;
        let query = async {
            let mut qmp = Qmp::connect(&self.directory(id).file("qmp.sock"), QEMU_TIMEOUT).await?;
            Ok::<_, QmpError>((query_memory_size(&mut qmp).await?, qmp.run(&QueryBlockstats {}).await?))
        };
        // If QEMU is busy, this sample reports the memory size at boot and has no disk counters.
        let (memory_total, stats) = query.await.unwrap_or((record.boot_memory_bytes, Vec::new()));
        Ok(Usage {
            memory_total,
            cpu_count: record.vcpu_count,
            // The processes in the control group are QEMU's, not the guest's.
            process_count: 0,
            steal_ns: steal_time_ns(Path::new(&format!("/proc/{}/task", process.pid))),
            disks: record.devices.map(|devices| usage_by_disk(&devices, &stats)).unwrap_or_default(),
            ..self.cgroup(id).usage()
        })
    }

    /// Stores in the record of a running VM whether its guest agent must not be queried for metrics.
    pub(super) fn record_skips_agent_metrics(&self, guest: &GuestSpec) -> Result<(), Error> {
        let skips_agent_metrics = guest.vm()?.skips_agent_metrics;
        let record = VmRecord { skips_agent_metrics, ..self.host.read_vm_record(guest.id)? };
        record.write(&self.directory(guest.id)).map_err(step_error(guest.id, "write the record"))
    }

    /// The interfaces of a VM, as the host sees them: without addresses.
    pub(super) fn host_links(&self, id: InstanceId) -> Vec<Link> {
        let devices = self.host.read_vm_record(id).ok().and_then(|record| record.devices);
        devices
            .iter()
            .flat_map(Devices::interfaces)
            .map(|interface| interface.tap().guest_link(&interface.name, interface.mac))
            .collect()
    }
}

/// Returns the I/O counters of each disk, by its name in the instance's configuration.
fn usage_by_disk(devices: &Devices, stats: &[BlockStats]) -> BTreeMap<String, DiskUsage> {
    let disks = devices.plugged.iter().filter_map(|plugged| {
        let Device::Drive(drive) = &plugged.device else { return None };
        let id = plugged.id();
        // `qdev` is the name or path of the device that has the disk. The path of a virtio-blk disk lies below that of
        // its device.
        let disk_stats = stats.iter().find(|entry| entry.qdev.split('/').any(|part| part == id))?;
        let counters = &disk_stats.stats;
        let disk_usage = DiskUsage {
            read_bytes: counters.rd_bytes,
            reads: counters.rd_operations,
            written_bytes: counters.wr_bytes,
            writes: counters.wr_operations,
        };
        Some((drive.name.clone(), disk_usage))
    });
    disks.collect()
}

#[cfg(test)]
mod tests {
    use basalt_driver::Medium;
    use basalt_model::device::{DiskIo, DiskLimits};

    use super::*;
    use crate::hardware::Drive;

    #[test]
    fn block_statistics_are_matched_to_disks() {
        let name = "data".to_owned();
        let medium = Medium::Disk;
        let limits = DiskLimits::default();
        let io = DiskIo::default();
        let path = "/x".into();
        let drive = Drive {
            name,
            path,
            readonly: false,
            is_block_device: true,
            uses_direct_io: true,
            size: 1,
            medium,
            limits,
            io,
        };
        let devices = Devices::at_start(vec![Device::Drive(drive)]);
        for qdev in ["dev-incus_data", "/machine/peripheral/dev-incus_data/virtio-backend"] {
            let stats = format!(
                r#"[{{"device":"","node-name":"code","stats":{{}}}},{{"qdev":"{qdev}","stats":{{"rd_bytes":1,
                    "wr_bytes":2,"rd_operations":3,"wr_operations":4,"flush_operations":5}}}}]"#
            );
            let found = usage_by_disk(&devices, &serde_json::from_str::<Vec<BlockStats>>(&stats).unwrap());
            let used = DiskUsage { read_bytes: 1, reads: 3, written_bytes: 2, writes: 4 };
            assert_eq!(found, [("data".to_owned(), used)].into());
        }
    }
}
