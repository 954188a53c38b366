//! Changes to a running VM. It keeps its processors and devices until it stops.

use std::io;
use std::time::{Duration, Instant};

use basalt_driver::error::CHANGE;
use basalt_driver::host::cgroup::live_settings;
use basalt_driver::host::step;
use basalt_driver::{Error, GuestSpec, Limits};
use basalt_model::InstanceId;
use basalt_model::keys::instance::{LIMITS_CPU, LIMITS_MEMORY};
use basalt_vm::agent::{Access, Keys, read_access, write_access};
use basalt_vmm::protocol::{Request, Stage};

use super::MicroDriver;
use super::host::Record;
use crate::hardware::Hardware;

/// A balloon request fails if the guest does not release `MIN_BALLOON_PROGRESS` bytes within this time.
const BALLOON_TIMEOUT: Duration = Duration::from_secs(8);
const MIN_BALLOON_PROGRESS: u64 = 8 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Limits of the monitor's process, as opposed to those of the VM.
pub(super) fn processor_limits(guest: &GuestSpec) -> Limits {
    Limits { memory: None, processes: None, no_swap: false, hugepages: Default::default(), ..guest.limits.clone() }
}

fn refused(id: InstanceId, detail: String) -> Error {
    Error::Step { id, doing: CHANGE, detail, source: None }
}

impl MicroDriver {
    /// Applies the possible changes to a running guest, each limit independently. Returns the errors of the rest.
    pub(super) async fn change_guest(&self, guest: &GuestSpec) -> Result<Vec<Error>, Error> {
        let id = guest.id;
        let vm = guest.vm()?;
        let record = Record { ignores_agent: vm.ignores_agent, ..self.host.record(id)? };
        self.host.write_record(id, &record)?;
        let group = self.host.group(id);
        let mut failed: Vec<Error> = match live_settings(&processor_limits(guest), &self.host.layout, &group.all_cpus())
        {
            Ok(settings) => group.apply_each(&settings).into_iter().map(|(_, why)| step(id, CHANGE)(why)).collect(),
            Err(error) => vec![Error::Host(error.to_string())],
        };
        if let Err(error) = self.change_access(guest, &record).await {
            tracing::warn!(instance = %id, %error, "the guest API change takes effect when the guest agent starts");
        }
        match self.hardware(guest).await {
            Ok(wanted) => failed.extend(self.change_hardware(id, &record.hardware, &wanted).await),
            // The VM will next start in QEMU, which supports this configuration.
            Err(error) if vm.micro.is_none() => failed.push(refused(id, error.user_message())),
            Err(error) => failed.push(error),
        }
        Ok(failed)
    }

    async fn change_hardware(&self, id: InstanceId, has: &Hardware, wanted: &Hardware) -> Vec<Error> {
        let (lost, changed): (Vec<&str>, _) =
            has.changed_devices(wanted).into_iter().partition(|name| has.would_lose(name, wanted));
        let mut later: Vec<String> = changed.into_iter().map(|name| format!("device {name}")).collect();
        later.extend((wanted.processors != has.processors).then(|| LIMITS_CPU.to_string()));
        later.extend((wanted.memory > has.memory).then(|| format!("{LIMITS_MEMORY} above {} MiB", has.memory >> 20)));
        let waits = |what| {
            let detail = format!("{what}: a microVM applies this at its next start");
            Error::Deferred { id, doing: CHANGE, detail }
        };
        let mut failed: Vec<Error> = later.into_iter().map(waits).collect();
        // A removal cannot be deferred: the volume would count as unused, and could be deleted while the guest uses it.
        let keeps = |name| refused(id, format!("device {name}: a microVM cannot lose it while it runs: stop it first"));
        failed.extend(lost.into_iter().map(keeps));
        for disk in wanted.disks.iter().filter(|disk| has.disks.iter().any(|own| own.name == disk.name)) {
            let update = Request::UpdateDisk { name: disk.name.clone(), limits: disk.limits };
            failed.extend(self.host.monitor(id).notify(CHANGE, update).await.err());
        }
        failed.extend(self.limit_memory(id, wanted.memory.min(has.memory)).await.err());
        failed
    }

    /// Asks the guest to use this many bytes, and waits until it does.
    async fn limit_memory(&self, id: InstanceId, memory: u64) -> Result<(), Error> {
        let monitor = self.host.monitor(id);
        let mut least = u64::MAX;
        let mut since = Instant::now();
        monitor.notify(CHANGE, Request::Balloon { memory }).await?;
        loop {
            let status = monitor.status().await?;
            if status.memory <= memory {
                return Ok(());
            }
            if status.memory.saturating_add(MIN_BALLOON_PROGRESS) <= least {
                (least, since) = (status.memory, Instant::now());
            }
            if status.stage != Stage::Running || since.elapsed() > BALLOON_TIMEOUT {
                let why = "it is paused, needs the memory, or has no balloon driver";
                return Err(refused(
                    id,
                    format!("limits.memory: the guest still has {} MiB: {why}", status.memory >> 20),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Enables or disables the guest API.
    async fn change_access(&self, guest: &GuestSpec, record: &Record) -> Result<(), Error> {
        let id = guest.id;
        let share = record.state.join("config");
        let access = Access::new(&Keys::of(id, &record.state)?, guest.has_api);
        if read_access(&share).is_none_or(|found| found == access) {
            return Ok(());
        }
        write_access(&share, &access).map_err(|error| step(id, "write the share")(io::Error::other(error)))?;
        self.host.agent(id)?.set_access(&access).await.map_err(|error| error.into_driver_error(id))
    }
}
