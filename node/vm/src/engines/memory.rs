//! Saved or migrated memory. Only the engine that a VM ran in can resume from it.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::{Disk, Error, GuestSpec, Lines, Migratable, Sending, Stateful};
use basalt_model::InstanceId;
use basalt_model::keys::instance::VM_ENGINE;
use serde::Deserialize;
use uuid::Uuid;

use super::{Engines, VmEngine};

/// What the descriptions of all engines have. QEMU's have no such field, as earlier releases must understand them.
#[derive(Deserialize)]
struct Described {
    engine: String,
}

impl Engines {
    fn describing(&self, description: &str) -> &dyn VmEngine {
        let described = serde_json::from_str::<Described>(description);
        if described.is_ok_and(|it| it.engine == self.micro.engine().as_str()) { &*self.micro } else { &*self.qemu }
    }

    /// Refuses to start a VM whose memory the other engine has saved: it would stay, and not match the disk any more.
    pub(super) async fn check_memory(&self, guest: &GuestSpec) -> Result<(), Error> {
        let [_, other] = self.chosen(guest)?;
        match other.saved(&guest.vm()?.state).await? {
            None => Ok(()),
            Some(_) => Err(Error::Unsupported(format!(
                "its memory was saved with {VM_ENGINE}={}: restore that setting, or discard the memory with \
                 `start --stateless`",
                other.engine().as_str()
            ))),
        }
    }
}

#[async_trait]
impl Stateful for Engines {
    async fn save(&self, id: InstanceId, name: Uuid, limit: Option<u64>) -> Result<(), Error> {
        self.of(id).save(id, name, limit).await
    }

    async fn saved(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        Ok(self.qemu.saved(directory).await?.or(self.micro.saved(directory).await?))
    }

    async fn forget(&self, directory: &Path) -> Result<(), Error> {
        self.qemu.forget(directory).await?;
        self.micro.forget(directory).await
    }
}

#[async_trait]
impl Migratable for Engines {
    /// Only VMs of QEMU keep their hardware.
    async fn hardware(&self, state: &Path, version: Option<&str>) -> Result<Option<String>, Error> {
        self.qemu.hardware(state, version).await
    }

    async fn machine_type(&self, state: &Path, version: Option<&str>) -> Result<Option<String>, Error> {
        self.qemu.machine_type(state, version).await
    }

    async fn check_hardware(&self, hardware: &str) -> Result<(), Error> {
        self.qemu.check_hardware(hardware).await
    }

    async fn check(&self, description: &str) -> Result<(), Error> {
        self.describing(description).check(description).await
    }

    async fn expect(&self, guest: &GuestSpec, description: &str) -> Result<(), Error> {
        let ([wanted, _], running) = (self.chosen(guest)?, self.describing(description));
        if wanted.engine() != running.engine() {
            return Err(Error::Unsupported(format!("{VM_ENGINE} has changed since it was started: restart it first")));
        }
        running.expect(guest, description).await
    }

    async fn describe(&self, id: InstanceId) -> Result<String, Error> {
        self.of(id).describe(id).await
    }

    async fn track(&self, id: InstanceId, volume: Option<&Disk>) -> Result<(), Error> {
        self.of(id).track(id, volume).await
    }

    async fn receive(&self, id: InstanceId, lines: Lines) -> Result<(), Error> {
        self.of(id).receive(id, lines).await
    }

    async fn keep_packets(&self, id: InstanceId) -> Result<(), Error> {
        self.of(id).keep_packets(id).await
    }

    async fn settle(&self, id: InstanceId) -> Result<(), Error> {
        self.of(id).settle(id).await
    }

    async fn send(&self, id: InstanceId, lines: Lines, pause: Option<Duration>) -> Result<Box<dyn Sending>, Error> {
        self.of(id).send(id, lines, pause).await
    }

    async fn stay(&self, id: InstanceId) -> Result<(), Error> {
        self.of(id).stay(id).await
    }
}
