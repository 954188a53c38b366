//! Prepares and starts VMs. The order of the steps lets `basaltd` recover from its own crash at any point.
//!
//! ```text
//!   starting.json -> cgroup -> vsock -> QEMU, paused -> interfaces attached -> cont -> run.json
//!   '-------- recovery finds the VM paused and removes it ------------------'  '-- recovery adopts the VM
//! ```
//! `starting.json` records that a start has begun, `cont` is the QMP command that lets the VM run, and `run.json`
//! records the completed start. Recovery is the inspection of the VM by the next `basaltd`. A VM with saved memory
//! loads that memory while it is paused. Once the memory is loaded, recovery adopts this VM too, and resumes it.

use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_driver::host::cgroup::start_settings;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::{Stamp, Started, Starting};
use basalt_driver::host::{self, step_error};
use basalt_driver::{Error, GuestSpec};
use basalt_layers::Chain;
use basalt_model::{Generation, InstanceId};
use basalt_runtime::{error_chain, fs, ignore_missing, spawn_blocking};
use basalt_vm::agent::cd;
use basalt_vm::launch::{Launch, command_error, log_tail, with_status_file};
use basalt_vm::process::{process_from_pid_file, start_record};
use basalt_vm::share;

use super::events::EventsSince;
use super::file_systems::guest_mounts;
use super::limits::qemu_process_limits;
use super::plug::disks::apply_initial_limits;
use super::plug::usb_filters;
use super::recorded::{Hardware, READ_HARDWARE_STEP};
use super::vm_record::VmRecord;
use super::{QemuDriver, agent_status, merge, qmp_error, remote};
use crate::firmware::Firmware;
use crate::hardware::{self, Devices, Drive, FileSystem, HardwareRecord, LaunchSettings, SPICE_SOCKET};
use crate::passthrough;
use crate::probe::{self, Version};
use crate::qmp::{Cont, Qmp};
use crate::screens::VNC_SOCKET;
use crate::tpm::{self, Tpm};
use crate::virtiofs::Server;
use crate::vsock::{Vsock, VsockHelper};

/// Time limit for QEMU to create a VM on a busy host.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum length of a Unix socket path, and the longest socket path below the runtime directory.
const MAX_SOCKET_PATH: usize = 107;
const LONGEST_SOCKET_SUFFIX: &str = "/vsock/guest_65535";
/// The least memory of a VM, in bytes. With less memory, the firmware stops without a message.
const MIN_MEMORY_BYTES: u64 = 64 << 20;

/// The parts of the host that a start needs.
#[derive(Debug)]
struct Prerequisites {
    version: Version,
    program: PathBuf,
    /// `None` if the VM has a BIOS, or `raw.qemu` replaces the firmware.
    firmware: Option<Firmware>,
    /// Whether the VM had firmware of another kind at its last start.
    has_firmware_kind_changed: bool,
}

impl QemuDriver {
    /// Checks the epoch and whether the guest could be started, and then writes the guest's stamp to its runtime
    /// directory. If the guest is running, first applies all changes that are possible without a restart.
    pub(super) async fn prepare_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let old_stamp = self.read_stamp(id)?;
        if let Some(old_stamp) = old_stamp.as_ref().filter(|old_stamp| old_stamp.epoch > guest.epoch) {
            return Err(Error::EpochMismatch { id, found: old_stamp.epoch, given: guest.epoch });
        }
        let may_resolve_start = true;
        let is_running = match &old_stamp {
            Some(old_stamp) => self.discover(old_stamp, may_resolve_start).await?.process.is_some(),
            None => false,
        };
        let start_check = self.check_prerequisites(guest).await.map(drop);
        let failure = match is_running {
            // Apply the changes before writing the stamp, so that an interrupted change is repeated.
            true => Error::from_failed_changes(self.change_guest(guest, start_check.err()).await),
            false => {
                start_check?;
                None
            }
        };
        let host_interface_names = guest.nics.iter().map(|nic| nic.host_interface_name.clone()).collect();
        // After a partial change, the guest matches neither the old nor the new generation of its spec. The default
        // generation stands for none.
        let generation = if failure.is_some() { Generation::default() } else { guest.generation };
        let stamp = Stamp { id, epoch: guest.epoch, generation, host_interface_names };
        if old_stamp.as_ref() != Some(&stamp) {
            let directory = self.directory(id);
            let write_stamp =
                move || ensure_directory(directory.path(), 0o711).and_then(|()| directory.write_stamp(&stamp));
            let write_result = spawn_blocking("qemu prepare", write_stamp).await;
            write_result
                .unwrap_or_else(|panic| Err(std::io::Error::other(panic)))
                .map_err(step_error(id, "prepare"))?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// Applies each limit and device change to a running guest independently. Returns `earlier_error`, followed by the
    /// errors of the changes.
    async fn change_guest(&self, guest: &GuestSpec, earlier_error: Option<Error>) -> Vec<Error> {
        let mut errors: Vec<Error> = earlier_error.into_iter().chain(self.apply_cgroup_limits(guest)).collect();
        errors.extend(self.record_skips_agent_metrics(guest).err());
        errors.extend(self.change_processors(guest).await.err());
        // Let the guest resize its memory while the devices are changed. Clients wait for both, so this saves time.
        let pending_resize = match check_guest_memory(guest) {
            Ok(()) => Some(self.request_memory_resize(guest).await),
            // The check of the prerequisites has already reported this error.
            Err(_) => None,
        };
        self.update_guest_api_access(guest).await;
        let device_errors = self.change_devices(guest).await;
        errors.extend(match pending_resize {
            Some(Ok(pending_resize)) => self.wait_for_memory_resize(guest.id, pending_resize).await.err(),
            Some(Err(error)) => Some(error),
            None => None,
        });
        errors.extend(device_errors.unwrap_or_else(|error| vec![error]));
        errors
    }

    /// Finds the parts of the host that a start needs; the error says what is missing.
    async fn check_prerequisites(&self, guest: &GuestSpec) -> Result<Prerequisites, Error> {
        let vm = guest.vm()?;
        let version = self.version().await.map_err(Error::Host)?;
        let program = probe::find_qemu().ok_or_else(|| Error::Host(probe::no_qemu_message()))?;
        check_guest_memory(guest)?;
        // `merges_memory` means that the kernel deduplicates the VM's memory (KSM), which must then be private.
        if vm.merges_memory {
            merge::check_no_shared_memory_users(&guest.disks, &Vsock::of_host())?;
        }
        if vm.tpm_device.is_some() {
            tpm::find_swtpm().map_err(Error::Host)?;
        }
        // The agent CD is a CD image with the guest agent, for guests that cannot mount a directory of the host.
        if vm.agent_cd_device.is_some() {
            cd::check().map_err(Error::Host)?;
        }
        let hardware_record = HardwareRecord::read_for_vm(vm).map_err(step_error(guest.id, READ_HARDWARE_STEP))?;
        if let Some(hardware_record) = &hardware_record {
            self.check_machine_type(&program, &hardware_record.machine_type).await?;
        }
        let last_firmware = hardware_record.as_ref().and_then(|hardware_record| hardware_record.firmware.as_deref());
        let firmware = hardware::choose_firmware(vm, last_firmware)?;
        let has_firmware_kind_changed = firmware.is_some_and(|firmware| firmware.changes_kind_from(last_firmware));
        Ok(Prerequisites { version, program, firmware, has_firmware_kind_changed })
    }

    pub(super) async fn start_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let stamp = self.read_stamp(id)?.ok_or(Error::NotFound { id })?;
        if stamp.epoch != guest.epoch {
            return Err(Error::EpochMismatch { id, found: stamp.epoch, given: guest.epoch });
        }
        let discovered = self.discover(&stamp, true).await?;
        if let (Some(last_start), Some(_)) = (&discovered.last_start, discovered.process) {
            if last_start.start_number == guest.start_number {
                return Ok(());
            }
            let detail = format!("it is still running (start {})", last_start.start_number);
            return Err(Error::StepFailed { id, action: "start", detail, source: None });
        }
        self.clean_up(id).await?;
        let Some((guest, hardware)) = self.plan_from_saved_memory(guest).await? else {
            return self.create_vm(guest, &self.hardware_at_start(guest).await?, discovered.last_start).await;
        };
        // The VM resumes with its saved configuration. Clear the generation, so that later changes are applied once it
        // runs.
        let directory = self.directory(id);
        let stamp = Stamp { generation: Generation::default(), ..stamp };
        let write_result = spawn_blocking("qemu start", move || directory.write_stamp(&stamp)).await;
        write_result
            .unwrap_or_else(|panic| Err(std::io::Error::other(panic)))
            .map_err(step_error(id, "write the record"))?;
        self.create_vm(&guest, &hardware, discovered.last_start).await?;
        self.resume_guest(id).await
    }

    /// Creates a VM and lets it run. A VM that resumes from memory, either saved or from a live migration, stays
    /// paused.
    pub(super) async fn create_vm(
        &self,
        guest: &GuestSpec,
        hardware: &Hardware,
        previous_start: Option<Started>,
    ) -> Result<(), Error> {
        let id = guest.id;
        let directory = self.directory(guest.id);
        let vsock = Vsock::of_host();
        // The lock keeps the qcow2 layers of the root disk from changing during the start.
        let _layers_lock = self.layer_locks.lock(id).await;
        let (command, numa_nodes) = self.prepare_command_line(guest, hardware, &vsock).await?;
        let record = VmRecord {
            awaits_first_resume: hardware.resumes_from_memory,
            numa_nodes,
            cpu: hardware.cpu.clone(),
            ..new_vm_record(guest, &hardware.devices)?
        };
        let starting = Starting { start_number: guest.start_number, boot_id: self.boot_id.clone() };
        directory.write_starting(previous_start.clone(), starting).map_err(step_error(id, "write the record"))?;
        let startup = async {
            let launch = self.launch_paused(guest, &hardware.devices, &record, &vsock, command);
            // If QEMU opens the root disk with its own client for shared storage, the pool records that client.
            let (mut qmp, process) = self.with_client_recorded(id, &hardware.devices, Box::pin(launch)).await?;
            self.record_hardware(guest, hardware, &mut qmp).await?;
            if let Some(directory) = &hardware.saved_memory_directory {
                drop(qmp);
                self.load_memory(id, directory.clone()).await?;
                self.attach_interfaces(id, &hardware.devices).await?;
            } else if !hardware.resumes_from_memory {
                self.attach_interfaces(id, &hardware.devices).await?;
                qmp.run(&Cont {}).await.map_err(qmp_error(id, "start"))?;
            }
            Ok(process)
        };
        let process = match startup.await {
            Ok(process) => process,
            Err(error) => {
                // The start may have failed because the SPICE package was removed. Clear the cached result, so that the
                // next start probes for SPICE again.
                self.has_spice.store(false, Ordering::Relaxed);
                self.clean_up(id).await?;
                directory.write_last_start(previous_start).map_err(step_error(id, "write the record"))?;
                return Err(error);
            }
        };
        let new_start = start_record(&directory, guest.start_number, &self.boot_id, process);
        // Tells the listener for QEMU's events at which point of the VM's life it begins to listen.
        let events_since = match (hardware.resumes_from_memory, &hardware.saved_memory_directory) {
            (_, Some(_)) => EventsSince::SavedMemory,
            // A VM that arrives by live migration has no vsock device yet. `Now` makes the listener check that device
            // and replace it, as it does for a running VM that may have rebooted unnoticed.
            (true, None) => EventsSince::Now,
            (false, None) => EventsSince::Start,
        };
        self.watch(id, &new_start, process, events_since);
        directory.write_last_start(Some(new_start)).map_err(step_error(id, "write the record"))?;
        Ok(())
    }

    /// Attaches the interfaces of a VM to their networks.
    async fn attach_interfaces(&self, id: InstanceId, devices: &Devices) -> Result<(), Error> {
        for interface in devices.interfaces() {
            interface.tap().attach(&*self.host.runner).await.map_err(command_error(id, "attach to the network"))?;
        }
        Ok(())
    }

    /// Writes the VM's UEFI variables and the guest agent's configuration share, and returns QEMU's command line and
    /// the VM's NUMA nodes. Fails before any process is started if something is missing on the host.
    async fn prepare_command_line(
        &self,
        guest: &GuestSpec,
        hardware: &Hardware,
        vsock: &Vsock,
    ) -> Result<(Vec<String>, Vec<u32>), Error> {
        let id = guest.id;
        let vm = guest.vm()?;
        let directory = self.directory(id);
        let Prerequisites { version, program, firmware, has_firmware_kind_changed } =
            self.check_prerequisites(guest).await?;
        if directory.path().as_os_str().len() + LONGEST_SOCKET_SUFFIX.len() > MAX_SOCKET_PATH {
            let path = directory.path().display();
            return Err(Error::Host(format!("{path} is too long for socket paths: choose a shorter state directory")));
        }
        let firmware = match firmware {
            None => None,
            Some(firmware) => {
                let state_directory = vm.state_directory.clone();
                let copy_variables =
                    move || firmware.ensure_variables_file(&state_directory, has_firmware_kind_changed);
                let copy_result = spawn_blocking("qemu firmware", copy_variables).await;
                let copy_result = copy_result.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
                Some((firmware, copy_result.map_err(step_error(id, "copy the firmware's variables"))?))
            }
        };
        if vm.huge_pages {
            probe::check_huge_pages(hardware::boot_memory_bytes(guest)).map_err(Error::Host)?;
        }
        let numa_nodes = self.choose_numa_nodes(guest)?;
        share::prepare(&*self.host.runner, guest, guest_mounts(guest)).await?;
        let cpu_options = self.cpu_options(hardware.recorded.processor.as_ref(), hardware.cpu.as_ref()).await?;
        let layers = hardware.devices.root_drive().map_or(Ok(None), Drive::read_layers);
        let layers = layers
            .and_then(|layers| layers.as_ref().map_or(Ok(()), Chain::refuse_external_data_files).map(|()| layers));
        let layers = layers.map_err(step_error(id, "open the layers of its root disk"))?;
        // The root disk is remote if QEMU opens it with its own client for shared storage.
        let remote_root = remote::read_remote_root(id, &hardware.devices)?;
        let settings = LaunchSettings {
            runtime_directory: directory.path(),
            version,
            accelerator: self.accelerator().await,
            machine_type: &hardware.recorded.machine_type,
            cpu_options: &cpu_options,
            firmware: firmware.as_ref().map(|(firmware, variables)| (*firmware, variables.as_path())),
            vsock,
            has_vhost_net: fs::exists(hardware::VHOST_NET_PATH),
            screen_protocols: self.available_screen_protocols(&program, vm).await?,
            devices: &hardware.devices,
            layers: layers.as_ref(),
            remote_root: remote_root.as_ref(),
            numa_nodes: &numa_nodes,
            resumes_from_memory: hardware.resumes_from_memory,
        };
        let mut command = vec![program.to_string_lossy().into_owned()];
        command.extend(hardware::build_arguments(guest, &settings)?);
        Ok((command, numa_nodes))
    }

    /// Performs all steps from creating the control group to a paused VM that is ready to run.
    async fn launch_paused(
        &self,
        guest: &GuestSpec,
        devices: &Devices,
        record: &VmRecord,
        vsock: &Vsock,
        command: Vec<String>,
    ) -> Result<(Qmp, Process), Error> {
        let id = guest.id;
        let directory = self.directory(id);
        let cgroup_procs_files = self.create_cgroup(guest, &record.numa_nodes)?;
        if devices.merges_memory
            && let Err(error) = merge::enable_ksm(Path::new(merge::KSM_RUN_PATH))
        {
            tracing::warn!(instance = %id, %error, "this host does not merge VM memory");
        }
        record.write(&directory).map_err(step_error(id, "write the record"))?;
        let sockets = ["qmp.sock", "events.sock", "console.sock", SPICE_SOCKET, VNC_SOCKET];
        for name in ["vsock.log", "tpm.log", "pid", "status", "crash", agent_status::AGENT_STARTED_FILE]
            .into_iter()
            .chain(sockets)
        {
            ignore_missing(fs::remove_file(directory.file(name)))
                .map_err(step_error(id, "remove the files of the previous start"))?;
        }
        for name in ["vsock", "tpm"] {
            ignore_missing(fs::remove_dir_all(directory.file(name)))
                .map_err(step_error(id, "remove the files of the previous start"))?;
        }
        // Keep the previous log: `boot.autorestart` restarts a VM before a user can read why it ended.
        ignore_missing(fs::rename(directory.file("qemu.log"), directory.file("qemu.log.old")))
            .map_err(step_error(id, "keep the previous log"))?;
        self.take_passthrough_devices(guest, devices).await?;
        // The helper is the program vhost-device-vsock, which provides the vsock device instead of the host's kernel.
        if let Vsock::Helper(program) = vsock {
            let user = hardware::engine_uid(id);
            let vsock_id = guest.vm()?.vsock_id;
            let vsock_helper = VsockHelper {
                program,
                runtime_directory: directory.path(),
                cgroup_procs_files: &cgroup_procs_files,
                qemu_uid: user,
                guest_cid: vsock_id,
            };
            vsock_helper.start(&*self.host.runner).await.map_err(command_error(id, "start vsock"))?;
            self.open_guest_api_socket(id)?;
        }
        if devices.tpm_device.is_some() {
            let directory = directory.path();
            let state_directory = guest.vm()?.state_directory.as_path();
            let user = hardware::engine_uid(id);
            let tpm = Tpm {
                runtime_directory: directory,
                state_directory,
                cgroup_procs_files: &cgroup_procs_files,
                qemu_uid: user,
            };
            tpm.start(&*self.host.runner).await.map_err(command_error(id, "start its TPM"))?;
        }
        for (port, FileSystem { source, readonly, .. }) in devices.file_systems() {
            let directory = directory.path();
            let user = hardware::engine_uid(id);
            let readonly = *readonly;
            let virtiofs_server = Server {
                runtime_directory: directory,
                cgroup_procs_files: &cgroup_procs_files,
                qemu_uid: user,
                pcie_port: port,
                source,
                readonly,
            };
            virtiofs_server.start(&*self.host.runner).await.map_err(command_error(id, "serve a directory"))?;
        }
        // QEMU inherits a listening socket. So the driver can connect at once, and the connection fails if QEMU exits
        // before it answers.
        let socket =
            UnixListener::bind(directory.file("qmp.sock")).map_err(step_error(id, "create the control socket"))?;
        let log = directory.file("qemu.log");
        let command = with_status_file(&directory.file("status"), command);
        let launch = Launch { cgroup_procs_files: &cgroup_procs_files, log_path: &log, socket: socket.into(), command };
        launch.run(&*self.host.runner).await.map_err(command_error(id, "start"))?;
        let connect_result = Qmp::connect(&directory.file("qmp.sock"), START_TIMEOUT).await;
        let mut qmp = connect_result.map_err(|error| {
            let output = log_tail(&log);
            let detail = if output.is_empty() { error_chain(&error) } else { output };
            Error::StepFailed { id, action: "start", detail, source: Some(Box::new(error)) }
        })?;
        for device in &devices.plugged {
            apply_initial_limits(&mut qmp, device).await.map_err(qmp_error(id, "limit a disk"))?;
        }
        let process_gone_error =
            || Error::StepFailed { id, action: "start", detail: "QEMU's process is gone".into(), source: None };
        let process = process_from_pid_file(&directory).ok_or_else(process_gone_error)?;
        if devices.plugged.iter().any(|plugged| plugged.device.as_pci().is_some()) {
            let result = passthrough::allow_memory_locking(&*self.host.runner, process.pid).await;
            result.map_err(command_error(id, "let QEMU lock its memory"))?;
        }
        Ok((qmp, process))
    }

    /// Takes the PCI and USB devices of a VM from the host.
    async fn take_passthrough_devices(&self, guest: &GuestSpec, devices: &Devices) -> Result<(), Error> {
        let plugged_devices = || devices.plugged.iter().map(|plugged| &plugged.device);
        // The identity under which the VM claims the devices: its id, its name, QEMU's user and its PCI functions.
        let claiming_vm = hardware::claiming_vm_for(guest, plugged_devices());
        for device in plugged_devices() {
            let Some(host_device) = device.as_host_device() else { continue };
            let result = passthrough::take_from_host(&*self.host.runner, &claiming_vm, host_device).await;
            result.map_err(|reason| Error::Host(format!("device {}: {reason}", device.name())))?;
        }
        Ok(())
    }

    /// Creates the guest's control group, with its limits. Returns the files through which processes enter it.
    fn create_cgroup(&self, guest: &GuestSpec, numa_nodes: &[u32]) -> Result<Vec<PathBuf>, Error> {
        let cgroup = self.cgroup(guest.id);
        let procs_files = cgroup.create().map_err(step_error(guest.id, "create the cgroups"))?;
        let settings = start_settings(&qemu_process_limits(guest, numa_nodes)?, &self.host.cgroup_layout);
        let settings = settings.map_err(|error| Error::Host(error.to_string()))?;
        cgroup.apply_all(&settings).map_err(step_error(guest.id, "apply the limits"))?;
        Ok(procs_files)
    }
}

fn new_vm_record(guest: &GuestSpec, devices: &Devices) -> Result<VmRecord, Error> {
    let vm = guest.vm()?;
    Ok(VmRecord {
        boot_memory_bytes: hardware::boot_memory_bytes(guest),
        vcpu_count: vm.vcpu_count,
        cpu: None,
        firmware: Some(vm.firmware),
        huge_pages: vm.huge_pages,
        vsock_id: vm.vsock_id,
        state_directory: vm.state_directory.clone(),
        devices: Some(devices.clone()),
        awaits_first_resume: false,
        skips_agent_metrics: vm.skips_agent_metrics,
        numa_nodes: Vec::new(),
        usb_filters: usb_filters(vm),
    })
}

fn check_guest_memory(guest: &GuestSpec) -> Result<(), Error> {
    let min_bytes = if hardware::replaces_firmware(guest.vm()?)? { 0 } else { MIN_MEMORY_BYTES };
    check_memory(hardware::boot_memory_bytes(guest), host::total_memory_bytes(), min_bytes)
}

fn check_memory(requested_bytes: u64, host_bytes: u64, min_bytes: u64) -> Result<(), Error> {
    let requested_mib = requested_bytes >> 20;
    let host_mib = host_bytes >> 20;
    let problem = if requested_bytes < min_bytes {
        format!("the firmware needs at least {} MiB", min_bytes >> 20)
    } else if requested_bytes > host_bytes {
        format!("this host has {host_mib} MiB: lower it, or move the instance to a larger member")
    } else {
        return Ok(());
    };
    Err(Error::Host(format!("limits.memory is {requested_mib} MiB and {problem}")))
}

fn ensure_directory(path: &Path, mode: u32) -> std::io::Result<()> {
    match std::fs::DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_say_what_to_do() {
        assert!(check_memory(1 << 30, 1 << 30, MIN_MEMORY_BYTES).is_ok());
        assert!(check_memory(1 << 20, 1 << 30, 0).is_ok(), "with firmware of its own");
        let error = check_memory(3 << 30, 2 << 30, MIN_MEMORY_BYTES).unwrap_err().to_string();
        assert!(error.starts_with("limits.memory is 3072 MiB and this host has 2048 MiB: lower it"), "{error}");
        assert!(
            check_memory(1 << 20, 1 << 30, MIN_MEMORY_BYTES).unwrap_err().to_string().contains("needs at least 64 MiB")
        );
    }
}
