//! Changes to a running VM. It keeps its processors and devices until it stops.

use std::io;
use std::time::{Duration, Instant};

use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::host::cgroup::live_settings;
use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestSpec, Limits};
use basalt_model::InstanceId;
use basalt_model::keys::instance::{LIMITS_CPU, LIMITS_MEMORY};
use basalt_vm::agent::{Access, Keys, read_access, write_access};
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
    Limits { memory: None, processes: None, no_swap: false, hugepages: Default::default(), ..guest.limits.clone() }
}

fn change_error(id: InstanceId, detail: String) -> Error {
    Error::Step { id, doing: LIVE_UPDATE_STEP, detail, source: None }
}

impl MicroDriver {
    /// Applies the possible changes to a running guest, each limit independently. Returns the errors of the rest.
    pub(super) async fn change_guest(&self, guest: &GuestSpec) -> Result<Vec<Error>, Error> {
        let id = guest.id;
        let vm = guest.vm()?;
        let record = VmRecord { ignores_agent: vm.ignores_agent, ..self.host.read_record(id)? };
        self.host.write_record(id, &record)?;
        let group = self.host.cgroup(id);
        let mut errors: Vec<Error> =
            match live_settings(&monitor_process_limits(guest), &self.host.cgroup_layout, &group.all_cpus()) {
                Ok(settings) => group
                    .apply_each(&settings)
                    .into_iter()
                    .map(|(_, why)| step_error(id, LIVE_UPDATE_STEP)(why))
                    .collect(),
                Err(error) => vec![Error::Host(error.to_string())],
            };
        if let Err(error) = self.update_guest_api_access(guest, &record).await {
            tracing::warn!(instance = %id, %error, "the guest API change takes effect when the guest agent starts");
        }
        match self.check_and_build_hardware(guest).await {
            Ok(desired) => errors.extend(self.change_hardware(id, &record.hardware, &desired).await),
            // The VM will next start in QEMU, which supports this configuration.
            Err(error) if vm.micro.is_none() => errors.push(change_error(id, error.user_message())),
            Err(error) => errors.push(error),
        }
        Ok(errors)
    }

    async fn change_hardware(&self, id: InstanceId, current: &Hardware, desired: &Hardware) -> Vec<Error> {
        let (lost, changed): (Vec<&str>, _) =
            current.changed_devices(desired).into_iter().partition(|name| current.would_lose(name, desired));
        let mut deferred: Vec<String> = changed.into_iter().map(|name| format!("device {name}")).collect();
        deferred.extend((desired.processors != current.processors).then(|| LIMITS_CPU.to_string()));
        deferred.extend(
            (desired.memory > current.memory).then(|| format!("{LIMITS_MEMORY} above {} MiB", current.memory >> 20)),
        );
        let deferred_error = |subject| {
            let detail = format!("{subject}: a microVM applies this at its next start");
            Error::Deferred { id, doing: LIVE_UPDATE_STEP, detail }
        };
        let mut errors: Vec<Error> = deferred.into_iter().map(deferred_error).collect();
        // A removal cannot be deferred: the volume would count as unused, and could be deleted while the guest uses it.
        let cannot_remove_error =
            |name| change_error(id, format!("device {name}: a microVM cannot lose it while it runs: stop it first"));
        errors.extend(lost.into_iter().map(cannot_remove_error));
        for disk in desired.disks.iter().filter(|disk| current.disks.iter().any(|existing| existing.name == disk.name))
        {
            let update = Request::UpdateDisk { name: disk.name.clone(), limits: disk.limits };
            errors.extend(self.host.monitor(id).execute(LIVE_UPDATE_STEP, update).await.err());
        }
        errors.extend(self.balloon_to(id, desired.memory.min(current.memory)).await.err());
        errors
    }

    /// Asks the guest to use this many bytes, and waits until it does.
    async fn balloon_to(&self, id: InstanceId, memory: u64) -> Result<(), Error> {
        let monitor = self.host.monitor(id);
        let mut lowest_memory = u64::MAX;
        let mut last_progress_at = Instant::now();
        monitor.execute(LIVE_UPDATE_STEP, Request::Balloon { memory }).await?;
        loop {
            let status = monitor.status().await?;
            if status.memory <= memory {
                return Ok(());
            }
            if status.memory.saturating_add(MIN_BALLOON_PROGRESS) <= lowest_memory {
                (lowest_memory, last_progress_at) = (status.memory, Instant::now());
            }
            if status.stage != Stage::Running || last_progress_at.elapsed() > BALLOON_TIMEOUT {
                let why = "it is paused, needs the memory, or has no balloon driver";
                return Err(change_error(
                    id,
                    format!("limits.memory: the guest still has {} MiB: {why}", status.memory >> 20),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Enables or disables the guest API.
    async fn update_guest_api_access(&self, guest: &GuestSpec, record: &VmRecord) -> Result<(), Error> {
        let id = guest.id;
        let share = record.state.join("config");
        let access = Access::new(&Keys::load_for_driver(id, &record.state)?, guest.has_api);
        if read_access(&share).is_none_or(|current| current == access) {
            return Ok(());
        }
        write_access(&share, &access).map_err(|error| step_error(id, "write the share")(io::Error::other(error)))?;
        self.host.guest_agent(id)?.set_access(&access).await.map_err(|error| error.into_driver_error(id))
    }
}
