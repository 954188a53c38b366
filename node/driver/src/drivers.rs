//! The instance engines of a host (LXC, QEMU and the microVM monitor), each with its driver, and the choice of the
//! engine for a guest.
//!
//! **Invariants.** A guest belongs to the engine that has its runtime directory, even if its configuration names
//! another engine. It changes engines only while it is stopped: the new engine prepares it, then the old engine
//! destroys its own runtime directory for it. After a crash in between, both engines have a stopped guest, and the next
//! start completes the change. Only the engine that a VM ran in can resume from its saved or migrated memory.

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
        let default_engine = instance.spec.default_engine();
        self.alternatives(default_engine)
            .find(|driver| driver.has_guest(instance.id))
            .or_else(|| self.0.get(&default_engine))
    }

    /// Returns the engine that records and checks a VM's virtual hardware, such as its machine type, so that the
    /// hardware stays the same across starts and migrations. The methods for this are in the trait `Migratable`. It is
    /// always the default engine for the instance's kind, even while another engine has the guest.
    pub fn hardware_engine(&self, instance: &Instance) -> Option<&dyn Migratable> {
        self.0.get(&instance.spec.default_engine())?.migratable()
    }

    /// Returns the driver that wrote `description`, the JSON description of a VM that a migration source sends to the
    /// target. QEMU's descriptions have no `engine` field, because earlier releases must understand them.
    pub fn for_description(&self, description: &str) -> Option<&Driver> {
        let fields: Value = serde_json::from_str(description).unwrap_or_default();
        self.all().find(|driver| fields["engine"] == driver.engine().as_str()).or_else(|| self.0.get(&Engine::Qemu))
    }

    /// Returns the other engines for the same kind of guest.
    fn alternatives(&self, engine: Engine) -> impl Iterator<Item = &Driver> {
        self.all().filter(move |driver| driver.engine() != engine && driver.engine().kind() == engine.kind())
    }

    /// Assigns a guest to its configured engine, unless it is running. Returns the driver that then has the guest.
    async fn assign(&self, guest: &GuestSpec) -> Result<&Driver, Error> {
        let no_engine_error = || Error::Unsupported(format!("this member has no engine {}", guest.engine().as_str()));
        let configured_driver = self.0.get(&guest.engine()).ok_or_else(no_engine_error)?;
        let Some(current_driver) =
            self.alternatives(guest.engine()).find(|current_driver| current_driver.has_guest(guest.id))
        else {
            return Ok(configured_driver);
        };
        if let Some(status) = current_driver.inspect(guest.id).await? {
            // A running guest stays with the old engine. So does a guest whose epoch is newer than that of the request:
            // the old engine will then refuse the outdated request.
            if status.state != State::Stopped || status.epoch > guest.epoch {
                return Ok(current_driver);
            }
            configured_driver.prepare(guest).await?;
        }
        current_driver.destroy(guest.id).await?;
        Ok(configured_driver)
    }

    /// See [`InstanceDriver::prepare`].
    pub async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error> {
        self.assign(guest).await?.prepare(guest).await
    }

    /// See [`InstanceDriver::start`]. Refuses a VM whose memory another engine has saved. The VM would boot and change
    /// its disk, while the saved memory would remain and no longer match that disk.
    pub async fn start(&self, guest: &GuestSpec) -> Result<(), Error> {
        for other_driver in self.alternatives(guest.engine()) {
            // `stateful` is the engine's support for saved memory, if it has any.
            if let Some(engine) = other_driver.stateful()
                && engine.saved_memory_name(&guest.vm()?.state_directory).await?.is_some()
            {
                return Err(Error::Unsupported(format!(
                    "its memory was saved with {VM_ENGINE}={}: restore that setting, or discard the memory with \
                     `start --stateless`",
                    other_driver.engine().as_str()
                )));
            }
        }
        self.assign(guest).await?.start(guest).await
    }

    /// Removes a guest from all engines, continuing after a failure.
    pub async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        let mut result = Ok(());
        for driver in self.all() {
            result = result.and(driver.destroy(id).await);
        }
        result
    }

    /// Returns the name (a UUID) of the memory that any engine has saved in `directory`.
    pub async fn saved_memory_name(&self, directory: &Path) -> Result<Option<Uuid>, Error> {
        let mut memory_name = None;
        for engine in self.all().filter_map(|driver| driver.stateful()) {
            memory_name = memory_name.or(engine.saved_memory_name(directory).await?);
        }
        Ok(memory_name)
    }

    /// Deletes the saved memory of all engines.
    pub async fn delete_saved_memory(&self, directory: &Path) -> Result<(), Error> {
        for engine in self.all().filter_map(|driver| driver.stateful()) {
            engine.delete_saved_memory(directory).await?;
        }
        Ok(())
    }
}
