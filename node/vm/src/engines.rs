//! One driver for all virtual machines, which passes each call to the engine that has the VM.
//!
//! **Invariants.** A VM belongs to the engine that has its runtime directory, whatever its configuration says by now. It
//! changes engines only while it is stopped: the new one prepares it, then the old one forgets it. After a crash in between,
//! both have a VM that is stopped, and the next start ends the change.

mod access;
mod memory;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use basalt_driver::{
    Error, Event, GuestAccess, GuestCalls, GuestFiles, GuestScreen, GuestSpec, GuestStatus, InstanceDriver, Links,
    Migratable, Probe, State, Stateful, Usage,
};
use basalt_model::InstanceId;
use basalt_model::instance::{Engine, StopMode};
use basalt_runtime::{Task, spawn};
use tokio::sync::mpsc;

/// An engine of virtual machines.
pub trait VmEngine:
    InstanceDriver + GuestAccess + GuestFiles + GuestScreen + GuestCalls + Migratable + Stateful
{
    /// Whether the VM has a runtime directory of this engine.
    fn has(&self, id: InstanceId) -> bool;
}

/// Both engines of virtual machines.
#[derive(Debug)]
pub struct Engines {
    qemu: Arc<dyn VmEngine>,
    micro: Arc<dyn VmEngine>,
    /// Pass on events and calls of guests.
    forwarders: Mutex<Vec<Task<()>>>,
}

impl Engines {
    pub fn new(qemu: Arc<dyn VmEngine>, micro: Arc<dyn VmEngine>) -> Self {
        Engines { qemu, micro, forwarders: Mutex::default() }
    }

    fn both(&self) -> [&dyn VmEngine; 2] {
        [&*self.qemu, &*self.micro]
    }

    /// The engine that has a VM.
    fn of(&self, id: InstanceId) -> &dyn VmEngine {
        if self.micro.has(id) { &*self.micro } else { &*self.qemu }
    }

    /// The engine that a configuration asks for, and the other one.
    fn chosen(&self, guest: &GuestSpec) -> Result<[&dyn VmEngine; 2], Error> {
        let [qemu, micro] = self.both();
        Ok(if guest.vm()?.micro.is_some() { [micro, qemu] } else { [qemu, micro] })
    }

    /// Gives a VM to the engine that it asks for, unless it runs. Returns the one that has it then.
    async fn hand_over(&self, guest: &GuestSpec) -> Result<&dyn VmEngine, Error> {
        let [wanted, other] = self.chosen(guest)?;
        if !other.has(guest.id) {
            return Ok(wanted);
        }
        if let Some(found) = other.inspect(guest.id).await? {
            // That one refuses an epoch that is out of date.
            if found.state != State::Stopped || found.epoch > guest.epoch {
                return Ok(other);
            }
            wanted.prepare(guest).await?;
        }
        other.destroy(guest.id).await?;
        Ok(wanted)
    }

    /// Joins a stream of each engine.
    fn join<T: Send + 'static>(&self, streams: [Option<mpsc::Receiver<T>>; 2]) -> Option<mpsc::Receiver<T>> {
        let (sender, receiver) = mpsc::channel(1);
        let mut forwarders = self.forwarders.lock().unwrap_or_else(PoisonError::into_inner);
        for stream in streams {
            let (mut stream, sender) = (stream?, sender.clone());
            forwarders.push(spawn("engine stream", async move {
                while let Some(item) = stream.recv().await
                    && sender.send(item).await.is_ok()
                {}
            }));
        }
        Some(receiver)
    }
}

#[async_trait]
impl InstanceDriver for Engines {
    /// The default one.
    fn engine(&self) -> Engine {
        self.qemu.engine()
    }

    async fn probe(&self) -> Probe {
        self.qemu.probe().await
    }

    async fn list(&self) -> Result<Vec<GuestStatus>, Error> {
        let mut all = BTreeMap::new();
        for engine in self.both() {
            all.extend(engine.list().await?.into_iter().map(|guest| (guest.id, guest)));
        }
        Ok(all.into_values().collect())
    }

    async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error> {
        self.hand_over(guest).await?.prepare(guest).await
    }

    async fn start(&self, guest: &GuestSpec) -> Result<(), Error> {
        self.check_memory(guest).await?;
        self.hand_over(guest).await?.start(guest).await
    }

    async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        self.qemu.destroy(id).await?;
        self.micro.destroy(id).await
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        self.of(id).inspect(id).await
    }

    async fn stop(&self, id: InstanceId, mode: StopMode) -> Result<(), Error> {
        self.of(id).stop(id, mode).await
    }

    async fn pause(&self, id: InstanceId) -> Result<(), Error> {
        self.of(id).pause(id).await
    }

    async fn resume(&self, id: InstanceId) -> Result<(), Error> {
        self.of(id).resume(id).await
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        self.of(id).usage(id).await
    }

    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        self.of(id).links(id).await
    }

    fn events(&self) -> Option<mpsc::Receiver<Event>> {
        self.join(self.both().map(|engine| engine.events()))
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        Some(self)
    }

    fn files(&self) -> Option<&dyn GuestFiles> {
        Some(self)
    }

    fn screens(&self) -> Option<&dyn GuestScreen> {
        Some(self)
    }

    fn migratable(&self) -> Option<&dyn Migratable> {
        Some(self)
    }

    fn stateful(&self) -> Option<&dyn Stateful> {
        Some(self)
    }

    fn guest_calls(&self) -> Option<&dyn GuestCalls> {
        Some(self)
    }
}
