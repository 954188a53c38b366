//! A VM engine that supports live migration from the agent's point of view: no VM state is received.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::fake::FakeDriver;
use basalt_driver::{
    ByteStream, Disk, Error, Event, GuestAccess, GuestFiles, GuestSpec, GuestStatus, InstanceDriver, Links, Migratable,
    MigrationStreams, Probe, Quiesced, Sending, Stateful, Usage,
};
use basalt_model::InstanceId;
use basalt_model::instance::{Engine, StopMode};
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// What was done to send VMs, in this order.
pub(crate) type Steps = Arc<Mutex<Vec<&'static str>>>;

#[derive(Debug)]
pub(crate) struct Vms {
    pub(crate) driver: FakeDriver,
    /// How many times a VM was resumed here after its migration.
    pub(crate) stays: Arc<AtomicUsize>,
    pub(crate) steps: Steps,
}

/// A VM migrating to nowhere.
#[derive(Debug)]
struct Leaving {
    steps: Steps,
    /// How long each copy of its disk takes.
    copy: Duration,
}

impl Leaving {
    fn note(&self, step: &'static str) {
        self.steps.lock().push(step);
    }
}

#[async_trait]
impl Sending for Leaving {
    async fn copy_changes(&self, _: Option<u64>) -> Result<(), Error> {
        tokio::time::sleep(self.copy).await;
        self.note("disk");
        Ok(())
    }

    async fn begin_memory(&self) -> Result<(), Error> {
        self.note("memory");
        Ok(())
    }

    async fn wait_until_paused(&self, _: &(dyn Fn(u64, u64) + Sync)) -> Result<(), Error> {
        // The disk is copied beside the memory.
        while self.steps.lock().last() != Some(&"disk") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.note("paused");
        Ok(())
    }

    async fn finish(&self) -> Result<(), Error> {
        self.note("rest");
        Ok(())
    }
}

#[async_trait]
impl InstanceDriver for Vms {
    fn engine(&self) -> Engine {
        self.driver.engine()
    }

    fn writes_to(&self, id: InstanceId, source: &std::path::Path) -> bool {
        self.driver.writes_to(id, source)
    }

    async fn probe(&self) -> Probe {
        self.driver.probe().await
    }

    async fn list(&self) -> Result<Vec<GuestStatus>, Error> {
        self.driver.list().await
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        self.driver.inspect(id).await
    }

    async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error> {
        self.driver.prepare(guest).await
    }

    async fn start(&self, guest: &GuestSpec) -> Result<(), Error> {
        self.driver.start(guest).await
    }

    async fn stop(&self, id: InstanceId, mode: StopMode) -> Result<(), Error> {
        self.driver.stop(id, mode).await
    }

    async fn pause(&self, id: InstanceId) -> Result<(), Error> {
        self.driver.pause(id).await
    }

    async fn resume(&self, id: InstanceId) -> Result<(), Error> {
        self.driver.resume(id).await
    }

    async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        self.driver.destroy(id).await
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        self.driver.usage(id).await
    }

    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        self.driver.links(id).await
    }

    fn take_events(&self) -> Option<mpsc::Receiver<Event>> {
        self.driver.take_events()
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        self.driver.access()
    }

    fn files(&self) -> Option<&dyn GuestFiles> {
        Some(self)
    }

    fn migratable(&self) -> Option<&dyn Migratable> {
        Some(self)
    }

    fn stateful(&self) -> Option<&dyn Stateful> {
        self.driver.stateful()
    }
}

#[async_trait]
impl GuestFiles for Vms {
    async fn sftp(&self, _: InstanceId) -> Result<Box<dyn ByteStream>, Error> {
        Err(Error::Unsupported("there are no files".into()))
    }

    async fn quiesce(&self, _: InstanceId) -> Option<Box<dyn Quiesced>> {
        Some(Box::new(Frozen))
    }

    async fn prepare_replacement(&self, _: InstanceId, _: &str, _: &str) -> bool {
        false
    }
}

/// File systems that stay frozen.
struct Frozen;

#[async_trait]
impl Quiesced for Frozen {
    async fn thaw(self: Box<Self>) -> bool {
        true
    }
}

#[async_trait]
impl Migratable for Vms {
    async fn check_hardware(&self, hardware: &str) -> Result<(), Error> {
        Err(Error::Host(format!("this member has no {hardware}")))
    }

    async fn describe(&self, _: InstanceId) -> Result<String, Error> {
        Ok(String::new())
    }

    async fn check_description(&self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    async fn track_writes(&self, _: InstanceId, _: Option<&Disk>) -> Result<(), Error> {
        Ok(())
    }

    async fn prepare_incoming(&self, _: &GuestSpec, _: &str) -> Result<(), Error> {
        Ok(())
    }

    async fn receive(&self, _: InstanceId, _: MigrationStreams) -> Result<(), Error> {
        Ok(())
    }

    async fn buffer_packets(&self, _: InstanceId) -> Result<(), Error> {
        Ok(())
    }

    async fn verify_and_flush(&self, _: InstanceId) -> Result<(), Error> {
        Ok(())
    }

    /// Where a pause has its limit, the disk changes too much for that.
    async fn send(
        &self,
        _: InstanceId,
        lines: MigrationStreams,
        pause: Option<Duration>,
    ) -> Result<Box<dyn Sending>, Error> {
        self.steps.lock().extend(lines.volume_streams.iter().map(|_| "volume"));
        let copy = pause.map_or(Duration::ZERO, |pause| pause + Duration::from_millis(300));
        Ok(Box::new(Leaving { steps: self.steps.clone(), copy }))
    }

    async fn abort_migration(&self, id: InstanceId) -> Result<(), Error> {
        self.stays.fetch_add(1, Ordering::Relaxed);
        self.driver.resume(id).await
    }

    async fn abort_migration_paused(&self, _: InstanceId) -> Result<(), Error> {
        self.stays.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
