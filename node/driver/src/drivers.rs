//! The engines of a host, and the choice of one for a guest.
//!
//! **Invariants.** A guest belongs to the engine that has its runtime directory, whatever its configuration says by now. It
//! changes engines only while it is stopped: the new one prepares it, then the old one forgets it. After a crash in between,
//! both have a guest that is stopped, and the next start completes the change. Only the engine that a VM ran in can resume
//! from its saved or migrated memory.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use basalt_model::InstanceId;
use basalt_model::instance::{Engine, Instance};
use basalt_model::keys::instance::VM_ENGINE;
use serde_json::Value;
use uuid::Uuid;

use crate::{Error, GuestSpec, InstanceDriver, Migratable, State};

type Driver = Arc<dyn InstanceDriver>;

/// The drivers of this host, by engine.
#[derive(Debug, Clone)]
pub struct Drivers(BTreeMap<Engine, Driver>);

impl Drivers {
    pub fn new(drivers: impl IntoIterator<Item = Driver>) -> Self {
        Drivers(drivers.into_iter().map(|driver| (driver.engine(), driver)).collect())
    }

    pub fn all(&self) -> impl Iterator<Item = &Driver> {
        self.0.values()
    }

    /// Returns the driver that has the guest of an instance, or else the default one for its kind.
    pub fn for_instance(&self, instance: &Instance) -> Option<&Driver> {
        let default = instance.spec.default_engine();
        self.alternatives(default).find(|driver| driver.has_guest(instance.id)).or_else(|| self.0.get(&default))
    }

    /// Returns the engine that keeps the hardware of an instance across starts, even while another engine has its guest.
    pub fn hardware_engine(&self, instance: &Instance) -> Option<&dyn Migratable> {
        self.0.get(&instance.spec.default_engine())?.migratable()
    }

    /// Returns the engine that has written the description of a VM. QEMU does not name itself there, because earlier
    /// releases must understand its descriptions.
    pub fn for_description(&self, description: &str) -> Option<&Driver> {
        let described: Value = serde_json::from_str(description).unwrap_or_default();
        self.all().find(|driver| described["engine"] == driver.engine().as_str()).or_else(|| self.0.get(&Engine::Qemu))
    }

    /// Returns the other engines for the same kind of guest.
    fn alternatives(&self, engine: Engine) -> impl Iterator<Item = &Driver> {
        self.all().filter(move |other| other.engine() != engine && other.engine().kind() == engine.kind())
    }

    /// Assigns a guest to its configured engine, unless it is running. Returns the driver that then has the guest.
    async fn assign(&self, guest: &GuestSpec) -> Result<&Driver, Error> {
        let missing = || Error::Unsupported(format!("this member has no engine {}", guest.engine().as_str()));
        let configured = self.0.get(&guest.engine()).ok_or_else(missing)?;
        let Some(other) = self.alternatives(guest.engine()).find(|other| other.has_guest(guest.id)) else {
            return Ok(configured);
        };
        if let Some(found) = other.inspect(guest.id).await? {
            // The old engine keeps a running guest, and refuses an outdated epoch.
            if found.state != State::Stopped || found.epoch > guest.epoch {
                return Ok(other);
            }
            configured.prepare(guest).await?;
        }
        other.destroy(guest.id).await?;
        Ok(configured)
    }

    /// See [`InstanceDriver::prepare`].
    pub async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error> {
        self.assign(guest).await?.prepare(guest).await
    }

    /// See [`InstanceDriver::start`]. Refuses a VM whose memory another engine has saved: the saved memory would
    /// remain, and no longer match the disk.
    pub async fn start(&self, guest: &GuestSpec) -> Result<(), Error> {
        for other in self.alternatives(guest.engine()) {
            if let Some(engine) = other.stateful()
                && engine.saved_memory_name(&guest.vm()?.state_directory).await?.is_some()
            {
                return Err(Error::Unsupported(format!(
                    "its memory was saved with {VM_ENGINE}={}: restore that setting, or discard the memory with \
                     `start --stateless`",
                    other.engine().as_str()
                )));
            }
        }
        self.assign(guest).await?.start(guest).await
    }

    /// Removes a guest from all engines, continuing after a failure.
    pub async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        let mut destroyed = Ok(());
        for driver in self.all() {
            destroyed = destroyed.and(driver.destroy(id).await);
        }
        destroyed
    }

    /// Returns the name of the memory that any engine has saved in `directory`.
    pub async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        let mut found = None;
        for engine in self.all().filter_map(|driver| driver.stateful()) {
            found = found.or(engine.saved_memory_name(directory).await?);
        }
        Ok(found)
    }

    /// Deletes the saved memory of all engines.
    pub async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error> {
        for engine in self.all().filter_map(|driver| driver.stateful()) {
            engine.delete_saved_memory(directory).await?;
        }
        Ok(())
    }
}
