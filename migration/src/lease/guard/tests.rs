use std::fs::File;
use std::future::pending;
use std::os::fd::OwnedFd;

use async_trait::async_trait;
use basalt_driver::{Event, GuestAccess, GuestSpec, GuestStatus, InstanceDriver, Links, Probe, Usage};
use basalt_model::instance::Engine;
use basalt_runtime::HostRunner;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use uuid::Uuid;

use super::*;

const STUCK: InstanceId = InstanceId(Uuid::from_u128(1));
const LIMIT: Duration = Duration::from_millis(500);

/// An engine that answers no question, as when the agent hangs in the middle of one. All of its guests die but one.
#[derive(Debug, Default)]
struct Silent(Mutex<BTreeSet<InstanceId>>);

impl Silent {
    fn killed(&self) -> BTreeSet<InstanceId> {
        std::mem::take(&mut *self.0.lock())
    }
}

#[async_trait]
impl InstanceDriver for Silent {
    fn engine(&self) -> Engine {
        Engine::Qemu
    }

    async fn probe(&self) -> Probe {
        pending().await
    }

    async fn list(&self) -> Result<Vec<GuestStatus>, Error> {
        pending().await
    }

    async fn inspect(&self, _: InstanceId) -> Result<Option<GuestStatus>, Error> {
        pending().await
    }

    async fn prepare(&self, _: &GuestSpec) -> Result<(), Error> {
        pending().await
    }

    async fn start(&self, _: &GuestSpec) -> Result<(), Error> {
        pending().await
    }

    async fn stop(&self, id: InstanceId, mode: StopMode) -> Result<(), Error> {
        if id == STUCK {
            // As a file call does while the disk hangs.
            std::thread::sleep(LIMIT * 2);
        }
        if id == STUCK || !mode.force {
            return pending().await;
        }
        self.0.lock().insert(id);
        Ok(())
    }

    async fn pause(&self, _: InstanceId) -> Result<(), Error> {
        pending().await
    }

    async fn resume(&self, _: InstanceId) -> Result<(), Error> {
        pending().await
    }

    async fn destroy(&self, _: InstanceId) -> Result<(), Error> {
        pending().await
    }

    async fn usage(&self, _: InstanceId) -> Result<Usage, Error> {
        pending().await
    }

    async fn links(&self, _: InstanceId) -> Result<Links, Error> {
        pending().await
    }

    fn take_events(&self) -> Option<mpsc::Receiver<Event>> {
        None
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        None
    }
}

#[tokio::test]
async fn guests_die_although_the_engine_answers_nothing() {
    let engine = Arc::new(Silent::default());
    let driver: Arc<dyn InstanceDriver> = engine.clone();
    let drivers = Drivers::new([driver]);
    let [web, db] = [2, 3].map(|id| InstanceId(Uuid::from_u128(id)));
    for _ in 0..2 {
        timeout(ORDER_TIMEOUT, kill(&drivers, &[STUCK, web, db].into(), LIMIT))
            .await
            .expect("the stuck one is left for later");
        assert_eq!(engine.killed(), [web, db].into());
    }
}

#[tokio::test]
async fn the_guard_of_an_earlier_agent_ends_if_nobody_takes_over() {
    let dir = tempfile::tempdir().unwrap();
    let null = || OwnedFd::from(File::open("/dev/null").unwrap());
    let former = HostRunner.attach(Invocation::new("sleep").arg("60"), [null(), null(), null()]).await.unwrap();
    let process = Process::find(u32::try_from(former.pid()).unwrap()).unwrap();
    std::fs::write(dir.path().join(PROCESS_RECORD_FILE), serde_json::to_vec(&process).unwrap()).unwrap();
    let settings = Settings { state_dir: dir.path().to_owned(), cgroup_prefix: String::new(), engine: "fake".into() };
    let guard = Guard::new(settings, Arc::new(HostRunner));
    assert_eq!(guard.process_state().await, GuardState::Alive);
    guard.send_order(Duration::MAX, &BTreeSet::new(), &LockedSharedVolumes::new()).await.unwrap();
    timeout(ORDER_TIMEOUT, former.wait()).await.expect("it was killed").unwrap();
    assert_eq!(guard.process_state().await, GuardState::Dismissed);
}
