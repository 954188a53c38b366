//! Applies configuration changes to a running microVM. Its processors and its set of devices cannot change until it
//! stops.

use std::io;
use std::time::{Duration, Instant};

use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::host::cgroup::live_settings;
use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec, Limits};
use basalt_model::InstanceId;
use basalt_model::keys::instance::{LIMITS_CPU, LIMITS_MEMORY};
use basalt_vm::agent::{GuestApiSettings, Keys, read_guest_api_access, write_access};
use basalt_vmm::protocol::{Request, Stage};

use super::MicroDriver;
use super::host::VmRecord;
use crate::hardware::Hardware;

/// A balloon request fails if the guest does not release `MIN_BALLOON_PROGRESS` bytes within this time.
const BALLOON_TIMEOUT: Duration = Duration::from_secs(8);
const MIN_BALLOON_PROGRESS: u64 = 8 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Limits of the monitor's process, as opposed to those of the VM.
pub(super) fn monitor_process_limits(guest: &GuestSpec) -> Limits {
    Limits {
        memory_bytes: None,
        processes: None,
        no_swap: false,
        hugepages: Default::default(),
        ..guest.limits.clone()
    }
}

fn change_error(id: InstanceId, detail: String) -> Error {
    Error::StepFailed { id, action: LIVE_UPDATE_STEP, detail, source: None }
}

impl MicroDriver {
    /// Applies the changes that are possible while the guest runs. The failure of one change does not prevent the
    /// others. Returns an error for each change that was not applied.
    pub(super) async fn change_guest(&self, guest: &GuestSpec) -> Result<Vec<Error>, Error> {
        let id = guest.id;
        let vm = guest.vm()?;
        let record = VmRecord { skips_agent_metrics: vm.skips_agent_metrics, ..self.host.read_record(id)? };
        self.host.write_record(id, &record)?;
        let cgroup = self.host.cgroup(id);
        let mut errors: Vec<Error> =
            match live_settings(&monitor_process_limits(guest), &self.host.cgroup_layout, &cgroup.all_cpus()) {
                Ok(settings) => cgroup
                    .apply_each(&settings)
                    .into_iter()
                    .map(|(_setting, reason)| step_error(id, LIVE_UPDATE_STEP)(reason))
                    .collect(),
                Err(error) => vec![Error::Host(error.to_string())],
            };
        if let Err(error) = self.update_guest_api_access(guest, &record).await {
            tracing::warn!(instance = %id, %error, "the guest API change takes effect when the guest agent starts");
        }
        match self.check_and_build_hardware(guest).await {
            Ok(desired_hardware) => errors.extend(self.change_hardware(id, &record.hardware, &desired_hardware).await),
            // The instance has been reconfigured as an ordinary VM, and its next start will use QEMU. A setting that
            // microVMs do not support therefore fails only this live update, and does not prevent that start.
            Err(error) if vm.microvm.is_none() => errors.push(change_error(id, error.user_message())),
            Err(error) => errors.push(error),
        }
        Ok(errors)
    }

    async fn change_hardware(
        &self,
        id: InstanceId,
        current_hardware: &Hardware,
        desired_hardware: &Hardware,
    ) -> Vec<Error> {
        let (removed_devices, changed_devices): (Vec<&str>, _) = current_hardware
            .changed_devices(desired_hardware)
            .into_iter()
            .partition(|name| current_hardware.would_remove_device(name, desired_hardware));
        let mut deferred_changes: Vec<String> =
            changed_devices.into_iter().map(|name| format!("device {name}")).collect();
        deferred_changes
            .extend((desired_hardware.vcpu_count != current_hardware.vcpu_count).then(|| LIMITS_CPU.to_string()));
        deferred_changes.extend(
            (desired_hardware.memory_bytes > current_hardware.memory_bytes)
                .then(|| format!("{LIMITS_MEMORY} above {} MiB", current_hardware.memory_bytes >> 20)),
        );
        let deferred_error = |subject| {
            let detail = format!("{subject}: a microVM applies this at its next start");
            Error::DeferredToNextStart { id, action: LIVE_UPDATE_STEP, detail }
        };
        let mut errors: Vec<Error> = deferred_changes.into_iter().map(deferred_error).collect();
        // A removal cannot be deferred: the volume would count as unused, and could be deleted while the guest uses it.
        let cannot_remove_error =
            |name| change_error(id, format!("device {name}: a microVM cannot lose it while it runs: stop it first"));
        errors.extend(removed_devices.into_iter().map(cannot_remove_error));
        for disk in desired_hardware
            .disks
            .iter()
            .filter(|disk| current_hardware.disks.iter().any(|current_disk| current_disk.name == disk.name))
        {
            let update = Request::UpdateDisk { name: disk.name.clone(), limits: disk.limits };
            errors.extend(self.host.monitor(id).execute(LIVE_UPDATE_STEP, update).await.err());
        }
        errors
            .extend(self.balloon_to(id, desired_hardware.memory_bytes.min(current_hardware.memory_bytes)).await.err());
        errors
    }

    /// Sets the balloon so that the guest has `target_bytes` of memory, and waits until the guest has released any
    /// excess.
    async fn balloon_to(&self, id: InstanceId, target_bytes: u64) -> Result<(), Error> {
        let monitor = self.host.monitor(id);
        let mut lowest_bytes = u64::MAX;
        let mut last_progress_at = Instant::now();
        monitor.execute(LIVE_UPDATE_STEP, Request::Balloon { target_bytes }).await?;
        loop {
            let status = monitor.status().await?;
            if status.memory_after_balloon_bytes <= target_bytes {
                return Ok(());
            }
            if status.memory_after_balloon_bytes.saturating_add(MIN_BALLOON_PROGRESS) <= lowest_bytes {
                (lowest_bytes, last_progress_at) = (status.memory_after_balloon_bytes, Instant::now());
            }
            if status.stage != Stage::Running || last_progress_at.elapsed() > BALLOON_TIMEOUT {
                let reason = "it is paused, needs the memory, or has no balloon driver";
                return Err(change_error(
                    id,
                    format!(
                        "limits.memory: the guest still has {} MiB: {reason}",
                        status.memory_after_balloon_bytes >> 20
                    ),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Enables or disables the guest API, through which programs in the guest call their host (`/dev/lxd/sock`). The
    /// setting is sent to the running guest agent. It is also written to the share, the host directory from which the
    /// guest starts its guest agent.
    async fn update_guest_api_access(&self, guest: &GuestSpec, record: &VmRecord) -> Result<(), Error> {
        let id = guest.id;
        let config_share = record.state_directory.join("config");
        let api_access =
            GuestApiSettings::new(&Keys::load_for_driver(id, &record.state_directory)?, guest.has_guest_api);
        if read_guest_api_access(&config_share).is_none_or(|current_access| current_access == api_access) {
            return Ok(());
        }
        write_access(&config_share, &api_access)
            .map_err(|error| step_error(id, "write the share")(io::Error::other(error)))?;
        self.host.guest_agent(id)?.set_access(&api_access).await.map_err(|error| error.into_driver_error(id))
    }
}
