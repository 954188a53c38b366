//! Passes volume content that comes from outside the cluster (an upload, a backup file, another server) from the API
//! request to the agent.
//!
//! ```text
//!   request --propose--> state: a volume with External content --view--> agent: creates it from the offer
//!      '------offer: the content that the request has not read yet------------------^
//! ```
//! Only the agent creates volumes. So the request first proposes the volume to the cluster, and then offers the content
//! to the agent on the volume's owner. The content is sent only once: if this process exits meanwhile, the agent
//! reports the volume as failed after its restart.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::reason::{Cause, NEVER_ARRIVED, Problem};
use basalt_model::volume::Volume;
use basalt_model::{Cluster, ClusterState, VolumeId};
use basalt_step::StepError;
use basalt_storage::image::reserve;
use basalt_storage::{NewVolume, Store};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

/// How long the agent waits for the offer, which normally follows the proposal immediately.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);
const ABANDONED_MESSAGE: &str =
    "nothing waits for this content any more: it was deleted, took too long, or this member is stopping";

/// A source of content for one storage volume or root volume.
#[async_trait]
pub trait ContentSource: Send + Debug {
    /// Creates volume `to` in this pool, or updates it if the request is a refresh. Must use
    /// [`build`](basalt_storage::Streams::build), so that nothing is visible before all content has arrived. The agent
    /// holds the volume's lock. When the volume is deleted, the future is dropped.
    async fn fill(self: Box<Self>, store: &Store, to: &NewVolume) -> Result<(), StepError>;
}

/// Content that is about to arrive on this member.
#[derive(Debug)]
pub struct IncomingVolumes {
    cluster: Arc<dyn Cluster>,
    offers: Mutex<BTreeMap<VolumeId, Offer>>,
    /// For each volume, the request number of the last refresh (update from its source) that has received its content.
    last_refresh_number: Mutex<BTreeMap<VolumeId, u64>>,
    /// Signals a new offer.
    offer_signal: watch::Sender<()>,
}

#[derive(Debug)]
struct Offer {
    content: Box<dyn ContentSource>,
    /// Sends the result to the request. The channel is closed if the request was cancelled.
    result_sender: oneshot::Sender<Result<(), StepError>>,
}

/// Withdraws an offer on drop, if the agent has not accepted it.
struct Withdrawal<'a>(&'a IncomingVolumes, VolumeId);

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        self.0.offers.lock().remove(&self.1);
    }
}

impl IncomingVolumes {
    /// Creates the rendezvous point for the agent and the requests that carry content.
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        IncomingVolumes {
            cluster,
            offers: Mutex::default(),
            last_refresh_number: Mutex::default(),
            offer_signal: watch::channel(()).0,
        }
    }

    /// Passes content to the agent, for a volume that the cluster state shows as waiting for it. An instance's root
    /// volume has the instance's id. Returns once the agent has created the volume, before the agent reports that to
    /// the cluster. Dropping the future aborts the transfer, and the volume fails.
    ///
    /// # Errors
    /// The content could not be stored, or nothing waits for it any more.
    pub async fn offer(&self, id: VolumeId, content: Box<dyn ContentSource>) -> Result<(), StepError> {
        let (result_sender, result) = oneshot::channel();
        {
            let mut offers = self.offers.lock();
            if offers.contains_key(&id) {
                return Err(StepError::Busy("its content is already being sent".into()));
            }
            offers.insert(id, Offer { content, result_sender });
        }
        let _withdrawal = Withdrawal(self, id);
        self.offer_signal.send_replace(());
        tokio::select! {
            // Check the result first. Once the agent has reported the result to the cluster, the volume stops awaiting
            // content, so `until_abandoned` completes too.
            biased;
            result = result => result.unwrap_or_else(|_| Err(ABANDONED_MESSAGE.into())),
            () = self.until_abandoned(id) => Err(ABANDONED_MESSAGE.into()),
        }
    }

    async fn until_abandoned(&self, id: VolumeId) {
        let mut view = self.cluster.view();
        while is_awaited(&view, id) {
            view = self.cluster.changed_since(view.version).await;
        }
    }

    /// Refreshes a volume like [`accept`](Self::accept). The agent repeats a refresh if it could not report the result
    /// to the cluster. The content is sent only once, so a repeated `request_number` succeeds without doing anything.
    pub async fn refresh(&self, store: &Store, to: &NewVolume, request_number: u64) -> Result<(), StepError> {
        let completed_refreshes = || self.last_refresh_number.lock();
        if completed_refreshes().get(&to.id) == Some(&request_number) {
            return Ok(());
        }
        self.accept(store, to).await?;
        completed_refreshes().insert(to.id, request_number);
        Ok(())
    }

    /// Creates or refreshes a volume from the content that is offered for it, or is about to be.
    pub async fn accept(&self, store: &Store, to: &NewVolume) -> Result<(), StepError> {
        let offer = tokio::time::timeout(OFFER_TIMEOUT, self.wait_for_offer(to.id)).await;
        let Ok(Offer { content, mut result_sender }) = offer else {
            return Err(Problem::new(Cause::NeverArrived, NEVER_ARRIVED).into());
        };
        let fill = async {
            // On the disk of the state directory, the transfer must not use up the reserve.
            match store.volumes.directory_on_state_disk() {
                Some(directory) => reserve::run_while_space_remains(directory, content.fill(store, to)).await,
                None => content.fill(store, to).await,
            }
        };
        let result = tokio::select! {
            biased;
            result = fill => result,
            () = result_sender.closed() => Err("the transfer was cancelled".into()),
        };
        // Nobody needs the result of a cancelled transfer.
        let _ = result_sender.send(result.clone());
        // Make a transient error permanent: the content is sent only once, so the agent must not wait for it again.
        result.map_err(|error| if error.is_transient() { StepError::Host(error.to_string()) } else { error })
    }

    async fn wait_for_offer(&self, id: VolumeId) -> Offer {
        let mut offer_signal = self.offer_signal.subscribe();
        loop {
            if let Some(offer) = self.offers.lock().remove(&id) {
                return offer;
            }
            // The sender lives as long as this value, so this cannot fail.
            let _ = offer_signal.changed().await;
        }
    }
}

fn is_awaited(state: &ClusterState, id: VolumeId) -> bool {
    state.volume(id).is_some_and(Volume::awaits_content)
}

#[cfg(test)]
mod tests {
    use basalt_model::command::{PoolCommand, VolumeCommand};
    use basalt_model::pool::PoolKind;
    use basalt_model::volume::{CustomVolume, Origin};
    use basalt_model::{Command, testing};
    use basalt_raft::testing::LocalCluster;
    use basalt_storage::BuildStart;
    use basalt_storage::fake::FakeStore;
    use futures_util::FutureExt;

    use super::*;

    #[derive(Debug)]
    struct TextFile(&'static str);

    #[async_trait]
    impl ContentSource for TextFile {
        async fn fill(self: Box<Self>, store: &Store, to: &NewVolume) -> Result<(), StepError> {
            let BuildStart::New(mut build) = store.streams.build(to, None).await? else { return Ok(()) };
            let keep_content = false;
            let size = None;
            let root = build.begin_state(keep_content, size).await?.root().ok_or("it holds no files")?;
            std::fs::write(root.path.join("letter"), self.0).map_err(|error| error.to_string())?;
            build.finish().await?;
            Ok(())
        }
    }

    /// A source that fails with a transient error.
    #[derive(Debug)]
    struct BusySource;

    #[async_trait]
    impl ContentSource for BusySource {
        async fn fill(self: Box<Self>, _: &Store, _: &NewVolume) -> Result<(), StepError> {
            Err(StepError::Busy("it is in use".into()))
        }
    }

    /// A source that never makes progress.
    #[derive(Debug)]
    struct StalledSource;

    #[async_trait]
    impl ContentSource for StalledSource {
        async fn fill(self: Box<Self>, _: &Store, _: &NewVolume) -> Result<(), StepError> {
            std::future::pending().await
        }
    }

    struct Fixture {
        cluster: Arc<LocalCluster>,
        incoming_volumes: IncomingVolumes,
        store: Store,
        to: NewVolume,
        _directory: tempfile::TempDir,
    }

    /// A member with a volume that waits for its content.
    fn fixture() -> Fixture {
        let cluster = LocalCluster::initialised_with(testing::init());
        cluster.apply(&Command::Pool(PoolCommand::Add(testing::pool("default")))).unwrap();
        let volume = CustomVolume { origin: Origin::External, ..testing::volume("default", "mail") };
        let to = NewVolume::custom(volume.id, volume.epoch, volume.content, None);
        let create = VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() };
        cluster.apply(&Command::Volume(create)).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let store = Store::new(Arc::new(FakeStore::new(PoolKind::Zfs, directory.path())));
        Fixture { incoming_volumes: IncomingVolumes::new(cluster.clone()), cluster, store, to, _directory: directory }
    }

    #[tokio::test]
    async fn the_agent_creates_what_is_offered() {
        let Fixture { incoming_volumes, store, to, .. } = &fixture();
        let (offered, accepted) = tokio::join!(
            incoming_volumes.offer(to.id, Box::new(TextFile("dear all"))),
            incoming_volumes.accept(store, to)
        );
        assert_eq!((offered, accepted), (Ok(()), Ok(())));
        let root = store.volumes.open(to.id).await.unwrap().and_then(|attached| attached.root()).unwrap();
        assert_eq!(std::fs::read_to_string(root.path.join("letter")).unwrap(), "dear all");
    }

    #[tokio::test]
    async fn a_deletion_ends_the_transfer() {
        let Fixture { cluster, incoming_volumes, store, to, .. } = &fixture();
        let delete = async {
            tokio::task::yield_now().await;
            cluster.apply(&Command::Volume(VolumeCommand::Delete { id: to.id })).unwrap();
        };
        let (offered, accepted, ()) = tokio::join!(
            incoming_volumes.offer(to.id, Box::new(StalledSource)),
            incoming_volumes.accept(store, to),
            delete
        );
        assert!(offered.unwrap_err().to_string().contains("deleted"));
        assert!(accepted.unwrap_err().to_string().contains("cancelled"));
        assert!(store.volumes.find(to.id).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn a_transient_error_is_permanent_for_the_agent() {
        let Fixture { incoming_volumes, store, to, .. } = &fixture();
        let (offered, accepted) =
            tokio::join!(incoming_volumes.offer(to.id, Box::new(BusySource)), incoming_volumes.accept(store, to));
        assert_eq!(offered, Err(StepError::Busy("it is in use".into())));
        assert_eq!(accepted, Err(StepError::Host("it is in use".into())));
    }

    #[tokio::test]
    async fn a_refresh_whose_end_could_not_be_reported_is_not_repeated() {
        let Fixture { incoming_volumes, store, to, .. } = &fixture();
        let offer = incoming_volumes.offer(to.id, Box::new(TextFile("dear all")));
        assert_eq!(tokio::join!(offer, incoming_volumes.refresh(store, to, 3)), (Ok(()), Ok(())));
        assert_eq!(incoming_volumes.refresh(store, to, 3).now_or_never(), Some(Ok(())));
        assert!(incoming_volumes.refresh(store, to, 4).now_or_never().is_none(), "it waits for other content");
    }

    /// This happens after a restart of the agent, which ends the request that had the content.
    #[tokio::test(start_paused = true)]
    async fn content_that_nobody_offers_is_lost() {
        let Fixture { incoming_volumes, store, to, .. } = &fixture();
        assert!(incoming_volumes.accept(store, to).await.unwrap_err().to_string().contains("never arrived"));
    }
}
