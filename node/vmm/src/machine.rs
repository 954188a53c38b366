//! A VM, assembled from its memory, processors and devices.

// Boot, pause, resume, reboot and power-off.
mod life;
// Save, restore and live migration.
mod transfer;

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};

use crate::boot::Loader;
use crate::device::balloon::{Balloon, BalloonSize};
use crate::device::block::{Block, Disk};
use crate::device::console::{AgentStartedFlag, Console};
use crate::device::net::{Net, Tap};
use crate::device::rng::Rng;
use crate::device::serial::Serial;
use crate::device::share::Share;
use crate::device::vsock::Vsock;
use crate::device::{Bus, Device, Event, PciFunction, lock};
use crate::jail;
use crate::kvm::Vm;
use crate::layout::{FIRST_INTERFACE_BUS, POWER_BUTTON_LINE, Slot};
use crate::memory::{self, Memory};
use crate::protocol::{
    Config, Limits, MAX_DISKS, MAX_INTERFACES, MAX_PROCESSORS, Stage, Status, VSOCK_DIRECTORY, VSOCK_SOCKET,
};
use life::Lifecycle;

pub(crate) struct Machine {
    memory: &'static Memory,
    vm: Vm,
    bus: Arc<Bus>,
    /// Loads the guest's kernel, at the start and at each reboot.
    loader: Loader,
    /// The VM generation ID (vmgenid). When saved memory with a different ID is restored, the guest is notified.
    generation_id: [u8; 16],
    disks: Vec<Arc<Disk>>,
    taps: Vec<Arc<Tap>>,
    balloon: Arc<BalloonSize>,
    /// Set when the guest agent has signalled, through the virtio console, that it runs.
    agent_started: Arc<AgentStartedFlag>,
    events: Sender<Event>,
    /// Held throughout each change of the VM's stage (empty, loaded, running or paused), however long the change takes.
    lifecycle: Mutex<Lifecycle>,
    /// The stage, and the reason if the VM has paused by itself. Held only briefly, so that `status` never waits.
    stage_and_pause_reason: Mutex<(Stage, Option<String>)>,
    /// The connections of the clients that have subscribed to notifications with `Request::Watch`.
    watchers: Mutex<Vec<UnixStream>>,
}

fn listen(path: &Path) -> Result<UnixListener> {
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path).with_context(|| format!("listen at {}", path.display()))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

impl Machine {
    /// Opens all host resources of the VM. Also returns the receiver of its events, for [`Self::supervise`].
    pub(crate) fn new(config: &Config) -> Result<(Arc<Self>, Receiver<Event>)> {
        ensure!((1..=MAX_PROCESSORS).contains(&config.vcpu_count), "a microVM has 1 to {MAX_PROCESSORS} processors");
        ensure!(config.disks.len() <= MAX_DISKS, "a microVM has at most {MAX_DISKS} disks");
        ensure!(config.interfaces.len() <= MAX_INTERFACES, "a microVM has at most {MAX_INTERFACES} interfaces");
        ensure!(config.monitor_uid != 0, "the user must not be root");
        let memory = memory::reserve(config.memory_bytes)?;
        let vm = Vm::new(memory, config.vcpu_count)?;
        let disks: Vec<_> = config.disks.iter().map(|disk| Disk::open(disk).map(Arc::new)).collect::<Result<_>>()?;
        let taps: Vec<_> = config.interfaces.iter().map(|tap| Tap::open(tap).map(Arc::new)).collect::<Result<_>>()?;
        let socket_directory = config.runtime_directory.join(VSOCK_DIRECTORY);
        std::fs::create_dir_all(&socket_directory)?;
        std::fs::set_permissions(&socket_directory, Permissions::from_mode(0o700))?;
        chown(&socket_directory, Some(config.monitor_uid), Some(config.monitor_uid))?;
        let balloon = Arc::<BalloonSize>::default();
        let agent_started = Arc::<AgentStartedFlag>::default();

        // The order determines the PCI slots. It must not change, or saved VMs could not be restored. The `jail` paths
        // are those that the process sees once it is sandboxed.
        let mut devices: Vec<Box<dyn Device>> = vec![
            Box::new(Rng),
            Box::new(Balloon::new(Arc::clone(&balloon))),
            Box::new(Vsock::new(listen(&socket_directory.join(VSOCK_SOCKET))?, jail::SOCKET_DIRECTORY.into())),
            Box::new(Console::new(Arc::clone(&agent_started))),
            // A read-only 9P share, from which the guest starts its guest agent.
            Box::new(Share::new(jail::SHARE_DIRECTORY.into())),
        ];
        devices.extend(disks.iter().map(|disk| Box::new(Block::new(Arc::clone(disk))) as Box<dyn Device>));
        let first_bus_devices = (1..).map(|device| Slot { bus: 0, device }).zip(devices);
        let nics = taps.iter().map(|tap| Box::new(Net::new(Arc::clone(tap))) as Box<dyn Device>);
        let nics_with_slots = (FIRST_INTERFACE_BUS..).map(|bus| Slot { bus, device: 0 }).zip(nics);
        let create_function = |(slot, device)| {
            let function = PciFunction::new(slot, device, memory, vm.interrupts())?;
            vm.register_ioeventfd(function.notify_address(), function.wake_event())?;
            Ok(Arc::new(function))
        };
        let functions = first_bus_devices.chain(nics_with_slots).map(create_function).collect::<Result<_>>()?;
        let serial = Serial::new(
            &config.runtime_directory,
            listen(&config.runtime_directory.join("console.sock"))?,
            vm.interrupts(),
        )?;

        let (events, event_receiver) = channel();
        let machine = Machine {
            memory,
            vm,
            bus: Arc::new(Bus::new(serial, functions)),
            loader: Loader::new(config, disks.first().map(|disk| disk.file()))?,
            generation_id: config.generation,
            disks,
            taps,
            balloon,
            agent_started,
            events,
            lifecycle: Mutex::default(),
            stage_and_pause_reason: Mutex::default(),
            watchers: Mutex::default(),
        };
        Ok((Arc::new(machine), event_receiver))
    }

    pub(crate) fn spawn_threads(&self) -> Result<()> {
        self.bus.spawn_threads(&self.events)?;
        self.vm.vcpus.spawn_threads(&self.bus, &self.events)
    }

    pub(crate) fn status(&self) -> Status {
        let (stage, pause_reason) = lock(&self.stage_and_pause_reason).clone();
        let disks = self.disks.iter().map(|disk| (disk.name().to_owned(), disk.counters())).collect();
        let memory = memory::size(self.memory).saturating_sub(self.balloon.actual_bytes());
        Status {
            stage,
            pause_reason,
            has_panicked: self.bus.has_panicked.load(SeqCst),
            memory_after_balloon_bytes: memory,
            disk_counters: disks,
        }
    }

    pub(crate) fn disk(&self, name: &str) -> Result<&Disk> {
        let matching_disk = self.disks.iter().find(|disk| disk.name() == name);
        matching_disk.map(|disk| &**disk).with_context(|| format!("the VM has no disk {name}"))
    }

    /// Sets the I/O limits of a disk. If the disk's file has grown, also tells the guest the new size.
    pub(crate) fn update_disk(&self, name: &str, limits: Limits) -> Result<()> {
        if self.disk(name)?.update_limits_and_size(limits)? {
            self.notify_config_change();
        }
        Ok(())
    }

    /// Requests the balloon size that leaves `target_bytes` of memory to the guest.
    pub(crate) fn set_balloon(&self, target_bytes: u64) {
        if self.balloon.set_requested(memory::size(self.memory).saturating_sub(target_bytes)) {
            self.notify_config_change();
        }
    }

    /// Has the guest's drivers read the configuration of their devices again.
    fn notify_config_change(&self) {
        // A notification changes the state of the devices. The lock prevents that while the VM is being saved.
        let _lifecycle = lock(&self.lifecycle);
        self.bus.notify_config_change();
    }

    pub(crate) fn press_power_button(&self) {
        self.vm.interrupts().pulse_line(POWER_BUTTON_LINE);
    }

    /// Broadcasts a reverse ARP request from each interface, so that switches learn the guest's location.
    pub(crate) fn announce_on_networks(&self) {
        self.taps.iter().for_each(|tap| tap.announce());
    }
}
