//! Backup targets for the API, and the instances and volumes that are made of what they hold.

use std::sync::Arc;

use async_trait::async_trait;
use basalt_backup::repository::{Saved, Vault};
use basalt_backup::targets::Vaults;
use basalt_model::{SnapshotId, VaultName, VolumeId, vault as model};
use basalt_pools::Pools;
use basalt_port::PortError;
use basalt_port::backups::{BackupFile, Growth};
use basalt_port::vaults::{Stored, StoredSeries, Vaults as Port};
use basalt_port::volumes::Arrival;
use basalt_runtime::chain;
use basalt_step::StepError;
use basalt_step::port_error::{of_kind, refused};
use basalt_storage::{Error, ErrorKind, Guid, NewVolume, Progress, Store};
use basalt_transfer::external::{Arrivals, Fill};
use basalt_types::backup_file::Index;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::growth;

/// Number of series that are looked at together.
const AT_ONCE: usize = 8;

/// Access to backup targets; new volumes are made by the agent.
#[derive(Debug)]
pub struct NodeVaults {
    pub vaults: Arc<Vaults>,
    pub pools: Arc<Pools>,
    pub arrivals: Arc<Arrivals>,
}

/// Only administrators use targets, so they may read all of an error.
fn told(error: Error) -> PortError {
    match error.kind() {
        ErrorKind::Host => PortError::Unavailable(chain(&error)),
        kind => of_kind(kind, chain(&error)),
    }
}

fn id(series: VolumeId, guid: Guid) -> String {
    format!("{series}.{guid}")
}

/// Opens the target, and finds a backup there by its [`id`].
async fn find(vaults: &Vaults, vault: &VaultName, id: &str) -> Result<(Vault, VolumeId, Saved), PortError> {
    let missing = || PortError::NotFound(format!("Backup {id:?}"));
    let (series, guid) = id.split_once('.').ok_or_else(missing)?;
    let (series, guid): (VolumeId, Guid) =
        (series.parse().map_err(|_| missing())?, guid.parse().map_err(|_| missing())?);
    let vault = vaults.open(vault).await.map_err(told)?;
    let saved = vault.saved(series).await.map_err(told)?.into_iter().find(|saved| saved.guid == guid);
    Ok((vault, series, saved.ok_or_else(missing)?))
}

/// Returns what a backup is of.
async fn index(vault: &Vault, series: VolumeId, saved: &Saved) -> Result<Index, Error> {
    let subject = vault.manifest(series, saved).await?.subject;
    let invalid = |error: serde_json::Error| Error::Invalid { what: "the backup".into(), why: error.to_string() };
    serde_json::from_value(subject).map_err(invalid)
}

async fn look(vault: &Vault, series: VolumeId) -> Result<Option<StoredSeries>, Error> {
    let all = vault.saved(series).await?;
    if all.is_empty() {
        return Ok(None);
    }
    let mut found = Index { name: series.to_string(), ..Index::default() };
    for saved in all.iter().rev() {
        match index(vault, series, saved).await {
            // One that is damaged must not hide the others. Whoever tries it learns why.
            Err(error) if error.kind() == ErrorKind::Invalid => {}
            read => {
                found = read?;
                break;
            }
        }
    }
    let backups = all.iter().map(|saved| Stored {
        id: id(series, saved.guid),
        created_at: saved.at,
        size: saved.bytes,
        incremental: saved.base.is_some(),
    });
    Ok(Some(StoredSeries { id: series, index: found, backups: backups.collect() }))
}

#[async_trait]
impl Port for NodeVaults {
    async fn begin(&self, vault: &model::Vault) -> Result<(), PortError> {
        self.vaults.begin(vault).await.map(drop).map_err(told)
    }

    async fn list(&self, vault: &VaultName) -> Result<Vec<StoredSeries>, PortError> {
        let vault = self.vaults.open(vault).await.map_err(told)?;
        let all = vault.series().await.map_err(told)?;
        let found = stream::iter(all).map(|series| look(&vault, series)).buffered(AT_ONCE);
        let found: Vec<Option<StoredSeries>> = found.try_collect().await.map_err(told)?;
        Ok(found.into_iter().flatten().collect())
    }

    async fn open(&self, vault: &VaultName, id: &str, check: bool) -> Result<Box<dyn BackupFile>, PortError> {
        let (vault, series, saved) = find(&self.vaults, vault, id).await?;
        let index = index(&vault, series, &saved).await.map_err(told)?;
        let (pools, arrivals) = (Arc::clone(&self.pools), Arc::clone(&self.arrivals));
        Ok(Box::new(Opened { index, content: Content { vault, series, guid: saved.guid, check, pools }, arrivals }))
    }

    async fn remove(&self, vault: &VaultName, id: &str) -> Result<(), PortError> {
        let (vault, series, saved) = find(&self.vaults, vault, id).await?;
        vault.remove(series, saved.guid).await.map_err(told)
    }
}

/// A backup whose manifest was read.
#[derive(Debug)]
struct Opened {
    index: Index,
    content: Content,
    arrivals: Arc<Arrivals>,
}

impl BackupFile for Opened {
    fn index(&self) -> &Index {
        &self.index
    }

    fn restore(self: Box<Self>, id: VolumeId, _: Vec<SnapshotId>, growth: Growth) -> Box<dyn Arrival> {
        let Opened { content, arrivals, .. } = *self;
        Box::new(Rest { id, content, growth, arrivals })
    }
}

/// What is to become a volume.
#[derive(Debug)]
struct Content {
    vault: Vault,
    series: VolumeId,
    guid: Guid,
    check: bool,
    pools: Arc<Pools>,
}

#[derive(Debug)]
struct Rest {
    id: VolumeId,
    content: Content,
    growth: Growth,
    arrivals: Arc<Arrivals>,
}

#[async_trait]
impl Arrival for Rest {
    async fn deliver(self: Box<Self>) -> Result<(), PortError> {
        let (id, arrivals) = (self.id, Arc::clone(&self.arrivals));
        arrivals.offer(id, self).await.map_err(refused)
    }
}

#[async_trait]
impl Fill for Rest {
    async fn fill(self: Box<Self>, store: &Store, to: &NewVolume) -> Result<(), StepError> {
        let Rest { content: Content { vault, series, guid, check, pools }, growth, .. } = *self;
        let progress = Progress::new();
        let _shown = pools.transfers.show(to.id, &progress);
        let restored = vault.restore((series, guid), (store, &growth::widened(to, &growth)), check, &progress).await;
        growth::fit(store, to, growth, restored).await
    }
}
