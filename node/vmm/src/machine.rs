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
    loader: Loader,
    /// The VM generation ID. A guest whose memory was saved with a different one is notified.
    generation_id: [u8; 16],
    disks: Vec<Arc<Disk>>,
    taps: Vec<Arc<Tap>>,
    balloon: Arc<BalloonSize>,
    agent_started: Arc<AgentStartedFlag>,
    events: Sender<Event>,
    /// Held during each change of the stage (`protocol::Stage`), however long that takes.
    lifecycle: Mutex<Lifecycle>,
    /// The stage, and the reason if the VM has paused by itself. Held only briefly, so that `status` never waits.
    stage_and_pause_reason: Mutex<(Stage, Option<String>)>,
    /// The clients that have sent `Request::Watch`.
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

        // Saved VMs depend on this order.
        let mut devices: Vec<Box<dyn Device>> = vec![
            Box::new(Rng),
            Box::new(Balloon::new(Arc::clone(&balloon))),
            Box::new(Vsock::new(listen(&socket_directory.join(VSOCK_SOCKET))?, jail::SOCKET_DIRECTORY.into())),
            Box::new(Console::new(Arc::clone(&agent_started))),
            Box::new(Share::new(jail::SHARE_DIRECTORY.into())),
        ];
        devices.extend(disks.iter().map(|disk| Box::new(Block::new(Arc::clone(disk))) as Box<dyn Device>));
        let first_bus_devices = (1..).map(|device| Slot { bus: 0, device }).zip(devices);
        let cards = taps.iter().map(|tap| Box::new(Net::new(Arc::clone(tap))) as Box<dyn Device>);
        let cards_with_slots = (FIRST_INTERFACE_BUS..).map(|bus| Slot { bus, device: 0 }).zip(cards);
        let create_function = |(slot, device)| {
            let function = PciFunction::new(slot, device, memory, vm.interrupts())?;
            vm.register_ioeventfd(function.notify_address(), function.wake_event())?;
            Ok(Arc::new(function))
        };
        let functions = first_bus_devices.chain(cards_with_slots).map(create_function).collect::<Result<_>>()?;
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
        let (stage, problem) = lock(&self.stage_and_pause_reason).clone();
        let disks = self.disks.iter().map(|disk| (disk.name().to_owned(), disk.counters())).collect();
        let memory = memory::size(self.memory).saturating_sub(self.balloon.actual_bytes());
        Status {
            stage,
            pause_reason: problem,
            has_panicked: self.bus.has_panicked.load(SeqCst),
            memory_after_balloon_bytes: memory,
            disk_counters: disks,
        }
    }

    pub(crate) fn disk(&self, name: &str) -> Result<&Disk> {
        let matching_disk = self.disks.iter().find(|disk| disk.name() == name);
        matching_disk.map(|disk| &**disk).with_context(|| format!("the VM has no disk {name}"))
    }

    pub(crate) fn update_disk(&self, name: &str, limits: Limits) -> Result<()> {
        if self.disk(name)?.update_limits_and_size(limits)? {
            self.notify_config_change();
        }
        Ok(())
    }

    pub(crate) fn set_balloon(&self, target_bytes: u64) {
        if self.balloon.set_requested(memory::size(self.memory).saturating_sub(target_bytes)) {
            self.notify_config_change();
        }
    }

    /// Has the guest's drivers read the configuration of their devices again.
    fn notify_config_change(&self) {
        // The lock keeps this from changing the state while it is being saved.
        let _lifecycle = lock(&self.lifecycle);
        self.bus.notify_config_change();
    }

    pub(crate) fn press_power_button(&self) {
        self.vm.interrupts().pulse_line(POWER_BUTTON_LINE);
    }

    pub(crate) fn announce_on_networks(&self) {
        self.taps.iter().for_each(|tap| tap.announce());
    }
}
