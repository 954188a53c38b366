//! Prepares and starts microVMs. The order of the steps lets `basaltd` recover from its own crash at any point.
//!
//! ```text
//!   starting.json -> cgroup -> monitor -> kernel loaded, interfaces attached -> resume -> run.json
//!   '-------------- recovery removes the VM --------------------------------'  '-- recovery adopts the VM
//! ```
//! `starting.json` and `run.json`, in the VM's runtime directory, record that a start has begun and that it has
//! completed. `discover` performs the recovery. A VM with saved memory loads that memory instead of a kernel. Once the
//! memory is loaded, recovery adopts the VM and resumes it.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::host::cgroup::start_settings;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::{Stamp, Started, Starting};
use basalt_driver::host::{self, step_error};
use basalt_driver::{Error, GuestSpec};
use basalt_model::keys::instance::{VM_INITRD, VM_KERNEL};
use basalt_model::{Generation, InstanceId};
use basalt_runtime::{fs, ignore_missing};
use basalt_vm::agent::cd;
use basalt_vm::launch::{Launch, command_error, with_status_file};
use basalt_vm::process::{process_from_pid_file, start_record};
use basalt_vm::share;
use basalt_vmm::protocol::{Request, VSOCK_DIRECTORY, VSOCK_SOCKET};

use super::change::monitor_process_limits;
use super::host::{VmRecord, run_blocking};
use super::supervise::CLOCK_BEHIND_MARKER;
use super::{MicroDriver, identity};
use crate::hardware::Hardware;
use crate::monitor::{CONTROL_SOCKET, LOG_FILE};
use crate::saved;

/// The longest path of a Unix socket.
const MAX_SOCKET_PATH: usize = 107;
const CONFIG_FILE: &str = "vmm.json";

/// Where the memory of a new VM comes from.
#[derive(Debug)]
pub(super) enum MemorySource {
    /// The VM boots a kernel.
    KernelBoot,
    SavedFile(Arc<File>),
    /// The source of a live migration sends the memory.
    Migration,
}

/// How to start a VM.
#[derive(Debug)]
pub(super) struct StartPlan {
    pub(super) hardware: Hardware,
    pub(super) memory_source: MemorySource,
    /// Whether the memory comes from another instance, so that the guest needs a new identity: its own host name,
    /// machine ID and network addresses.
    pub(super) is_copy: bool,
}

impl MicroDriver {
    /// Checks the epoch, and writes the guest's stamp into its runtime directory. For a stopped guest, first checks
    /// that it could start. For a running guest, first applies the configuration changes that need no restart.
    pub(super) async fn prepare_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let old_stamp = self.host.read_stamp(id)?;
        if let Some(old_stamp) = old_stamp.as_ref().filter(|old_stamp| old_stamp.epoch > guest.epoch) {
            return Err(Error::EpochMismatch { id, found: old_stamp.epoch, given: guest.epoch });
        }
        // `discover` returns the record of the last start, and the monitor process if it is alive. With `true`, it
        // first recovers from an interrupted start.
        let failure = match old_stamp.is_some() && self.discover(id, true).await?.1.is_some() {
            // Apply the changes before writing the stamp, so that an interrupted change is repeated.
            true => Error::from_failed_changes(self.change_guest(guest).await?),
            false => self.check_and_build_hardware(guest).await.map(|_| None)?,
        };
        let host_names = guest.nics.iter().map(|nic| nic.host_interface_name.clone()).collect();
        // If a change failed, record the default generation, so that the configuration does not count as applied.
        let generation = if failure.is_some() { Generation::default() } else { guest.generation };
        let stamp = Stamp { id, epoch: guest.epoch, generation, host_interface_names: host_names };
        if old_stamp.as_ref() != Some(&stamp) {
            self.write_stamp(stamp).await?;
        }
        failure.map_or(Ok(()), Err)
    }

    async fn write_stamp(&self, stamp: Stamp) -> Result<(), Error> {
        let id = stamp.id;
        let directory = self.host.directory(stamp.id);
        let write = move || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory.path())
                .and_then(|()| directory.write_stamp(&stamp))
        };
        run_blocking(write).await.map_err(step_error(id, "write the record"))
    }

    /// Returns the hardware that a guest would boot with. The error says what is missing on this host.
    pub(super) async fn check_and_build_hardware(&self, guest: &GuestSpec) -> Result<Hardware, Error> {
        let hardware = Hardware::for_boot(guest)?;
        let vm = guest.vm()?;
        self.probe_vmm_once().await?;
        if hardware.memory_bytes > host::total_memory_bytes() {
            let requested_mib = hardware.memory_bytes >> 20;
            let host_mib = host::total_memory_bytes() >> 20;
            return Err(Error::Host(format!("limits.memory is {requested_mib} MiB, and this host has {host_mib} MiB")));
        }
        if vm.agent_cd_device.is_some() {
            // Check that the host has the programs to build the CD image from which a guest installs its guest agent.
            cd::check().map_err(Error::Host)?;
        }
        let files = vm.microvm.iter().flat_map(|micro| [(VM_KERNEL, &micro.kernel), (VM_INITRD, &micro.initrd)]);
        for (key, path) in files {
            if let Some(path) = path.as_ref().filter(|path| !fs::is_file(path)) {
                return Err(Error::Host(format!("{key}: this member has no file {}", path.display())));
            }
        }
        let longest_socket_path = self.host.vsock_path(guest.id, VSOCK_SOCKET);
        if longest_socket_path.as_os_str().len() >= MAX_SOCKET_PATH {
            return Err(Error::Host(format!(
                "{} is too long for a socket: choose a shorter state directory",
                longest_socket_path.display()
            )));
        }
        Ok(hardware)
    }

    pub(super) async fn start_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let stamp = self.host.read_stamp(id)?.ok_or(Error::NotFound { id })?;
        if stamp.epoch != guest.epoch {
            return Err(Error::EpochMismatch { id, found: stamp.epoch, given: guest.epoch });
        }
        let last_start = match self.discover(id, true).await? {
            (Some(last_start), Some(_)) if last_start.start_number == guest.start_number => return Ok(()),
            (Some(last_start), Some(_)) => {
                return Err(step_error(id, "start")(io::Error::other(format!(
                    "it is still running (start {})",
                    last_start.start_number
                ))));
            }
            (last_start, _) => last_start,
        };
        let hardware = self.check_and_build_hardware(guest).await?;
        let Some(plan) = self.plan_from_saved_memory(guest, &hardware).await? else {
            return self
                .create_vm(
                    guest,
                    StartPlan { hardware, memory_source: MemorySource::KernelBoot, is_copy: false },
                    last_start,
                )
                .await;
        };
        // The VM resumes with its saved hardware. Clear the generation, so that later changes are applied once it runs.
        self.write_stamp(Stamp { generation: Generation::default(), ..stamp }).await?;
        self.create_vm(guest, plan, last_start).await?;
        self.resume_guest(id).await?;
        match self.discover(id, true).await?.1 {
            Some(process) => {
                identity::wait_until_renewed(&self.host.directory(id), process, identity::START_TIMEOUT).await
            }
            None => Err(identity::read_failure(&self.host.directory(id)).map_or(Error::NotRunning { id }, Error::Host)),
        }
    }

    /// Creates a VM, and lets it run if it boots a kernel.
    pub(super) async fn create_vm(
        &self,
        guest: &GuestSpec,
        plan: StartPlan,
        previous_start: Option<Started>,
    ) -> Result<(), Error> {
        let id = guest.id;
        let directory = self.host.directory(guest.id);
        self.host.remove_cgroups(id).await?;
        // Fill the share, the directory from which the guest starts its guest agent. The empty list means that the
        // guest agent has no host directories to mount.
        share::prepare(&*self.host.runner, guest, Vec::new()).await?;
        let starting = Starting { start_number: guest.start_number, boot_id: self.boot_id.clone() };
        directory.write_starting(previous_start.clone(), starting).map_err(step_error(id, "write the record"))?;
        let creation = async {
            self.launch_monitor(guest, &plan).await?;
            self.load_guest(id, &plan).await
        };
        let process = match creation.await {
            Ok(process) => process,
            Err(error) => {
                self.kill_guest(id).await?;
                directory.write_last_start(previous_start).map_err(step_error(id, "write the record"))?;
                return Err(error);
            }
        };
        let saved_memory = match plan.memory_source {
            MemorySource::SavedFile(file) => Some(file),
            MemorySource::KernelBoot | MemorySource::Migration => None,
        };
        self.running_guests.supervise(id, process, saved_memory);
        directory
            .write_last_start(Some(start_record(&directory, guest.start_number, &self.boot_id, process)))
            .map_err(step_error(id, "write the record"))?;
        self.discover(id, true).await.map(drop)
    }

    /// Starts the monitor. Its VM is empty at first: neither a kernel nor saved memory is loaded.
    async fn launch_monitor(&self, guest: &GuestSpec, plan: &StartPlan) -> Result<(), Error> {
        let id = guest.id;
        let vm = guest.vm()?;
        let directory = self.host.directory(guest.id);
        let cgroup_procs_files = self.create_cgroup(guest)?;
        let hardware = plan.hardware.clone();
        let resumes_from_memory = !matches!(plan.memory_source, MemorySource::KernelBoot);
        let record = VmRecord {
            hardware,
            state_directory: vm.state_directory.clone(),
            skips_agent_metrics: vm.skips_agent_metrics,
            // Stays set until a VM that resumes from saved memory or a migration has run here.
            awaits_first_resume: resumes_from_memory,
        };
        self.host.write_record(id, &record)?;
        let config = plan.hardware.monitor_config(guest, directory.path())?;
        let prepare_directory = || {
            for name in [CONTROL_SOCKET, "pid", "status", CONFIG_FILE, CLOCK_BEHIND_MARKER] {
                ignore_missing(fs::remove_file(directory.file(name)))?;
            }
            // Keep the previous log: `boot.autorestart` restarts the VM before users can ask why it stopped.
            ignore_missing(fs::rename(directory.file(LOG_FILE), directory.file("vmm.log.old")))?;
            fs::create_dir_all(directory.file(VSOCK_DIRECTORY))?;
            if matches!(plan.memory_source, MemorySource::SavedFile(_)) {
                // Marks that the guest's clock still shows the time at which its memory was saved.
                fs::create(directory.file(CLOCK_BEHIND_MARKER))?;
            }
            identity::set_pending(&directory, if plan.is_copy { Some(guest) } else { None })?;
            fs::write(directory.file(CONFIG_FILE), serde_json::to_vec(&config)?)?;
            // The monitor inherits the listening socket, so we can connect at once, and notice if it exits before it
            // answers.
            UnixListener::bind(directory.file(CONTROL_SOCKET))
        };
        let socket = prepare_directory().map_err(step_error(id, "write the runtime directory"))?.into();
        // Programs in the guest call their host through this socket.
        self.open_guest_api_socket(id)?;
        let (vmm_path, _host_capabilities) = self.probe_vmm_once().await?;
        let arguments = [vmm_path.clone(), "run".into(), directory.file(CONFIG_FILE), directory.file("pid")];
        // A shell runs the monitor, and writes its exit status to the file `status`.
        let command = with_status_file(
            &directory.file("status"),
            arguments.map(|word| word.to_string_lossy().into_owned()).into(),
        );
        let launch =
            Launch { cgroup_procs_files: &cgroup_procs_files, log_path: &directory.file(LOG_FILE), socket, command };
        launch.run(&*self.host.runner).await.map_err(command_error(id, "start"))
    }

    /// Attaches the interfaces of an empty VM, and loads its kernel or saved memory.
    async fn load_guest(&self, id: InstanceId, plan: &StartPlan) -> Result<Process, Error> {
        let monitor = self.host.monitor(id);
        let runner = &*self.host.runner;
        // The monitor has created its taps by the time it answers.
        monitor.request::<serde::de::IgnoredAny>("start", Request::Status).await?;
        let process = process_from_pid_file(&monitor.directory).ok_or(Error::NotRunning { id })?;
        for card in &plan.hardware.network_cards {
            match plan.memory_source {
                // Register the tap with its userspace switch, if it has one, but leave it down. This is done while the
                // guest still runs on the source, because the network needs a moment to learn of a new switch port.
                MemorySource::Migration => card.tap.register(runner).await,
                MemorySource::KernelBoot | MemorySource::SavedFile(_) => {
                    card.tap.attach(runner).await.map_err(command_error(id, "attach to the network"))?
                }
            }
        }
        match &plan.memory_source {
            MemorySource::KernelBoot => {
                monitor.execute("start", Request::Boot).await?;
                monitor.execute("start", Request::Resume).await?;
            }
            MemorySource::SavedFile(file) => {
                let result = monitor
                    .request_with_file::<()>("restore its saved memory", Request::Restore, Some(file.as_fd()))
                    .await;
                result.map_err(|error| Error::Host(format!("{}. {}", error.user_message(), DISCARD_MEMORY_HINT)))?;
            }
            MemorySource::Migration => {}
        }
        Ok(process)
    }

    /// Creates the guest's control group, with its limits. Returns the files through which processes enter it.
    fn create_cgroup(&self, guest: &GuestSpec) -> Result<Vec<PathBuf>, Error> {
        let cgroup = self.host.cgroup(guest.id);
        let procs_files = cgroup.create().map_err(step_error(guest.id, "create the cgroups"))?;
        let limit_settings = start_settings(&monitor_process_limits(guest), &self.host.cgroup_layout)
            .map_err(|error| Error::Host(error.to_string()))?;
        cgroup.apply_all(&limit_settings).map(|()| procs_files).map_err(step_error(guest.id, "apply the limits"))
    }

    /// Resumes a paused VM: after a user's pause, from saved memory, or on the target or the source of a migration.
    pub(super) async fn resume_guest(&self, id: InstanceId) -> Result<(), Error> {
        let record = self.host.read_record(id)?;
        // Delete the saved memory, which will no longer match the disk.
        let state_directory = record.state_directory.clone();
        run_blocking(move || saved::remove(&state_directory))
            .await
            .map_err(step_error(id, "delete its saved memory"))?;
        if !record.awaits_first_resume {
            return self.host.monitor(id).execute("resume", Request::Resume).await;
        }
        for card in &record.hardware.network_cards {
            card.tap.bring_up(&*self.host.runner).await.map_err(command_error(id, "attach to the network"))?;
        }
        self.host.monitor(id).execute("resume", Request::Resume).await?;
        self.running_guests.announce_on_networks(id);
        self.host.write_record(id, &VmRecord { awaits_first_resume: false, ..record })
    }
}

/// Remedy for saved memory that cannot be restored.
pub(super) const DISCARD_MEMORY_HINT: &str = "`start --stateless` discards its saved memory";
