//! Preparing and starting VMs. The order of steps lets a later driver recover from a crash at any point.
//!
//! ```text
//!   starting.json -> cgroup -> monitor -> kernel loaded, interfaces attached -> resume -> run.json
//!   '-------------- a later driver removes it ------------------------------'  '-- and adopts it
//! ```
//! A VM with saved memory gets that in place of a kernel. From then on, a later driver adopts it, too, and it is resumed.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::host::cgroup::settings;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::{Stamp, Started, Starting};
use basalt_driver::host::{self, step};
use basalt_driver::{Error, GuestSpec};
use basalt_model::keys::instance::{VM_INITRD, VM_KERNEL};
use basalt_model::{Generation, InstanceId};
use basalt_runtime::{fs, ignore_missing};
use basalt_vm::agent::cd;
use basalt_vm::launch::{Launch, command_error, with_status_file};
use basalt_vm::process::{process_of, started};
use basalt_vm::share;
use basalt_vmm::protocol::{Request, VSOCK_DIRECTORY, VSOCK_SOCKET};

use super::change::processor_limits;
use super::host::{Record, blocking};
use super::supervise::CLOCK_BEHIND_MARKER;
use super::{MicroDriver, identity};
use crate::hardware::Hardware;
use crate::monitor::{LOG, SOCKET};
use crate::saved;

/// The longest path of a Unix socket.
const MAX_SOCKET_PATH: usize = 107;
const CONFIG: &str = "vmm.json";

/// Where the memory of a new VM comes from.
#[derive(Debug)]
pub(super) enum Source {
    /// The VM boots a kernel.
    Kernel,
    File(Arc<File>),
    /// The source of a live migration sends the memory.
    Move,
}

/// How to start a VM.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) hardware: Hardware,
    pub(super) source: Source,
    /// Whether the memory comes from another instance, so that the guest needs a new identity.
    pub(super) is_copy: bool,
}

impl MicroDriver {
    /// Writes the runtime directory, after checking the epoch and that the guest could start. Applies the possible
    /// changes to a running guest.
    pub(super) async fn prepare_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let old = self.host.stamp(id)?;
        if let Some(old) = old.as_ref().filter(|old| old.epoch > guest.epoch) {
            return Err(Error::Epoch { id, found: old.epoch, given: guest.epoch });
        }
        let failure = match old.is_some() && self.discover(id, true).await?.1.is_some() {
            // Before the stamp, so that an interrupted change is repeated.
            true => Error::of_changes(self.change_guest(guest).await?),
            false => self.hardware(guest).await.map(|_| None)?,
        };
        let host_names = guest.nics.iter().map(|nic| nic.host_name.clone()).collect();
        // A partly applied configuration is recorded without a generation.
        let generation = if failure.is_some() { Generation::default() } else { guest.generation };
        let stamp = Stamp { id, epoch: guest.epoch, generation, host_names };
        if old.as_ref() != Some(&stamp) {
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
        blocking(write).await.map_err(step(id, "write the record"))
    }

    /// Returns the hardware that a guest would boot with. The error says what is missing on this host.
    pub(super) async fn hardware(&self, guest: &GuestSpec) -> Result<Hardware, Error> {
        let hardware = Hardware::of(guest)?;
        let vm = guest.vm()?;
        self.offer().await?;
        if hardware.memory > host::memory() {
            let wanted = hardware.memory >> 20;
            let all = host::memory() >> 20;
            return Err(Error::Host(format!("limits.memory is {wanted} MiB, and this host has {all} MiB")));
        }
        if vm.agent_cd.is_some() {
            cd::check().map_err(Error::Host)?;
        }
        let files = vm.micro.iter().flat_map(|micro| [(VM_KERNEL, &micro.kernel), (VM_INITRD, &micro.initrd)]);
        for (key, path) in files {
            if let Some(path) = path.as_ref().filter(|path| !fs::is_file(path)) {
                return Err(Error::Host(format!("{key}: this member has no file {}", path.display())));
            }
        }
        let longest = self.host.vsock(guest.id, VSOCK_SOCKET);
        if longest.as_os_str().len() >= MAX_SOCKET_PATH {
            return Err(Error::Host(format!(
                "{} is too long for a socket: choose a shorter state directory",
                longest.display()
            )));
        }
        Ok(hardware)
    }

    pub(super) async fn start_guest(&self, guest: &GuestSpec) -> Result<(), Error> {
        let id = guest.id;
        let stamp = self.host.stamp(id)?.ok_or(Error::NotFound { id })?;
        if stamp.epoch != guest.epoch {
            return Err(Error::Epoch { id, found: stamp.epoch, given: guest.epoch });
        }
        let last = match self.discover(id, true).await? {
            (Some(last), Some(_)) if last.start == guest.start => return Ok(()),
            (Some(last), Some(_)) => {
                return Err(step(id, "start")(io::Error::other(format!("it is still running (start {})", last.start))));
            }
            (last, _) => last,
        };
        let hardware = self.hardware(guest).await?;
        let Some(plan) = self.saved_plan(guest, &hardware).await? else {
            return self.make(guest, Plan { hardware, source: Source::Kernel, is_copy: false }, last).await;
        };
        // The VM resumes with its saved hardware. Clear the generation, so that later changes are applied once it runs.
        self.write_stamp(Stamp { generation: Generation::default(), ..stamp }).await?;
        self.make(guest, plan, last).await?;
        self.resume_guest(id).await?;
        match self.discover(id, true).await?.1 {
            Some(process) => identity::wait(&self.host.directory(id), process, identity::START_TIMEOUT).await,
            None => Err(identity::failure(&self.host.directory(id)).map_or(Error::NotRunning { id }, Error::Host)),
        }
    }

    /// Creates a VM, and lets it run if it boots a kernel. `last` is the previous start.
    pub(super) async fn make(&self, guest: &GuestSpec, plan: Plan, last: Option<Started>) -> Result<(), Error> {
        let id = guest.id;
        let directory = self.host.directory(guest.id);
        self.host.clean_up(id).await?;
        share::prepare(&*self.host.runner, guest, Vec::new()).await?;
        let starting = Starting { start: guest.start, boot: self.boot.clone() };
        directory.write_starting(last.clone(), starting).map_err(step(id, "write the record"))?;
        let made = async {
            self.launch(guest, &plan).await?;
            self.load_guest(id, &plan).await
        };
        let process = match made.await {
            Ok(process) => process,
            Err(error) => {
                self.kill_guest(id).await?;
                directory.write_run(last).map_err(step(id, "write the record"))?;
                return Err(error);
            }
        };
        let memory = match plan.source {
            Source::File(file) => Some(file),
            Source::Kernel | Source::Move => None,
        };
        self.running_guests.supervise(id, process, memory);
        directory
            .write_run(Some(started(&directory, guest.start, &self.boot, process)))
            .map_err(step(id, "write the record"))?;
        self.discover(id, true).await.map(drop)
    }

    /// Starts the monitor of an empty VM.
    async fn launch(&self, guest: &GuestSpec, plan: &Plan) -> Result<(), Error> {
        let id = guest.id;
        let vm = guest.vm()?;
        let directory = self.host.directory(guest.id);
        let groups = self.make_group(guest)?;
        let hardware = plan.hardware.clone();
        let arrives = !matches!(plan.source, Source::Kernel);
        let record = Record { hardware, state: vm.state.clone(), ignores_agent: vm.ignores_agent, arrives };
        self.host.write_record(id, &record)?;
        let config = plan.hardware.config(guest, directory.path())?;
        let write = || {
            for name in [SOCKET, "pid", "status", CONFIG, CLOCK_BEHIND_MARKER] {
                ignore_missing(fs::remove_file(directory.file(name)))?;
            }
            // Keep the previous log: `boot.autorestart` restarts the VM before users can ask why it stopped.
            ignore_missing(fs::rename(directory.file(LOG), directory.file("vmm.log.old")))?;
            fs::create_dir_all(directory.file(VSOCK_DIRECTORY))?;
            if matches!(plan.source, Source::File(_)) {
                fs::create(directory.file(CLOCK_BEHIND_MARKER))?;
            }
            identity::note(&directory, if plan.is_copy { Some(guest) } else { None })?;
            fs::write(directory.file(CONFIG), serde_json::to_vec(&config)?)?;
            // The monitor inherits the listening socket, so we can connect at once, and notice if it exits before it
            // answers.
            UnixListener::bind(directory.file(SOCKET))
        };
        let socket = write().map_err(step(id, "write the runtime directory"))?.into();
        self.open_calls(id)?;
        let words = [self.offer().await?.0.clone(), "run".into(), directory.file(CONFIG), directory.file("pid")];
        let command =
            with_status_file(&directory.file("status"), words.map(|word| word.to_string_lossy().into_owned()).into());
        let launch = Launch { groups: &groups, log: &directory.file(LOG), socket, command };
        launch.run(&*self.host.runner).await.map_err(command_error(id, "start"))
    }

    /// Attaches the interfaces of an empty VM, and loads its kernel or saved memory.
    async fn load_guest(&self, id: InstanceId, plan: &Plan) -> Result<Process, Error> {
        let monitor = self.host.monitor(id);
        let runner = &*self.host.runner;
        // Its taps exist once it answers.
        monitor.ask::<serde::de::IgnoredAny>("start", Request::Status).await?;
        let process = process_of(&monitor.directory).ok_or(Error::NotRunning { id })?;
        for card in &plan.hardware.cards {
            match plan.source {
                // Register early, while the guest still runs on the source: the network needs a moment to learn of the
                // port.
                Source::Move => card.tap.register(runner).await,
                Source::Kernel | Source::File(_) => {
                    card.tap.attach(runner).await.map_err(command_error(id, "attach to the network"))?
                }
            }
        }
        match &plan.source {
            Source::Kernel => {
                monitor.notify("start", Request::Boot).await?;
                monitor.notify("start", Request::Resume).await?;
            }
            Source::File(file) => {
                let restored = monitor
                    .request_with_file::<()>("restore its saved memory", Request::Restore, Some(file.as_fd()))
                    .await;
                restored.map_err(|error| Error::Host(format!("{}. {}", error.user_message(), REMEDY)))?;
            }
            Source::Move => {}
        }
        Ok(process)
    }

    /// Creates the guest's control group, with its limits. Returns the files through which processes enter it.
    fn make_group(&self, guest: &GuestSpec) -> Result<Vec<PathBuf>, Error> {
        let group = self.host.group(guest.id);
        let entries = group.create().map_err(step(guest.id, "create the cgroups"))?;
        let wanted =
            settings(&processor_limits(guest), &self.host.layout).map_err(|error| Error::Host(error.to_string()))?;
        group.apply_all(&wanted).map(|()| entries).map_err(step(guest.id, "apply the limits"))
    }

    /// Resumes a paused VM: after a pause, from saved memory, on the target, or on the source.
    pub(super) async fn resume_guest(&self, id: InstanceId) -> Result<(), Error> {
        let record = self.host.record(id)?;
        // Delete the saved memory, which will no longer match the disk.
        let state = record.state.clone();
        blocking(move || saved::remove(&state)).await.map_err(step(id, "delete its saved memory"))?;
        if !record.arrives {
            return self.host.monitor(id).notify("resume", Request::Resume).await;
        }
        for card in &record.hardware.cards {
            card.tap.bring_up(&*self.host.runner).await.map_err(command_error(id, "attach to the network"))?;
        }
        self.host.monitor(id).notify("resume", Request::Resume).await?;
        self.running_guests.announce_on_networks(id);
        self.host.write_record(id, &Record { arrives: false, ..record })
    }
}

/// Remedy for saved memory that cannot be restored.
pub(super) const REMEDY: &str = "`start --stateless` discards its saved memory";
