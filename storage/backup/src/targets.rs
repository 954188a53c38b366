//! Backup targets as this member reaches them, and the task that sends its volumes there.
//!
//! ```text
//!  state: Series { current } --sender--> snapshot of the volume --Vault::save--> folder | other member | S3 store
//!                                              '--retention, then End { failed }--> state
//!  /etc/basalt/backup/TARGET.key, TARGET.s3 ---> Vaults::open
//! ```
//! **Keys** are files of the operator, the same on each member that has something to back up. They are read for each run, so
//! that a new login is in use at once, and never leave the member.
//!
//! **Failure.** What a killed member has left in a target is removed by the next run. A run that fails is reported with the
//! reason, and the leader asks for another one: see `controller::backup_schedule`.

mod secret;

use std::path::PathBuf;
use std::sync::Arc;

use basalt_model::vault::{Vault as Target, VaultKind};
use basalt_model::{Cluster, NodeId, Timestamp, VaultName, keys};
use basalt_storage::Error;

use crate::repository::Vault;
use crate::store::Shelf;
use crate::store::dir::Folder;
use crate::store::s3::Stores;

/// Backup targets of type `dir` on other members.
pub trait PeerStores: Send + Sync + std::fmt::Debug {
    /// Returns the directory of target `name` on `member`.
    fn directory(self: Arc<Self>, member: NodeId, name: &VaultName) -> Arc<dyn Shelf>;
}

/// Access to backup targets.
#[derive(Debug)]
pub struct Vaults {
    pub cluster: Arc<dyn Cluster>,
    pub peers: Arc<dyn PeerStores>,
    pub stores: Stores,
    /// Folder with the operator's files.
    pub keys: PathBuf,
    /// When this program was started: what it tried backups with before that is of no use any more.
    pub since: Timestamp,
}

impl Vaults {
    /// Opens a target that the cluster knows.
    ///
    /// # Errors
    /// It does not exist, cannot be reached, or has another key than this member.
    pub async fn open(&self, name: &VaultName) -> Result<Vault, Error> {
        let view = self.cluster.view();
        let target = view.vaults.get(name).ok_or_else(|| Error::NotFound { what: format!("backup target {name}") })?;
        Vault::open(self.shelf(target).await?, secret::key(&self.keys, name).await?).await
    }

    /// Opens a target that the cluster does not know yet, and begins to use its place if that is empty.
    ///
    /// # Errors
    /// As for [`Vaults::open`].
    pub async fn begin(&self, target: &Target) -> Result<Vault, Error> {
        Vault::begin(self.shelf(target).await?, secret::key(&self.keys, &target.name).await?).await
    }

    async fn shelf(&self, target: &Target) -> Result<Arc<dyn Shelf>, Error> {
        let name = &target.name;
        match (target.kind, target.home) {
            (VaultKind::S3, _) => self.stores.shelf(target, secret::login(&self.keys, name).await?),
            (VaultKind::Dir, _) if target.has_lost_home(&self.cluster.view()) => Err(Error::Invalid {
                what: format!("backup target {name}"),
                why: format!(
                    "its member was removed: run `basalt backup target create {name} dir path=... --target MEMBER`"
                ),
            }),
            (VaultKind::Dir, Some(home)) if home != self.cluster.standing().me => {
                Ok(self.peers.clone().directory(home, name))
            }
            (VaultKind::Dir, _) => Ok(Arc::new(Folder::new(keys::vault::PATH.of(&target.config).unwrap_or_default()))),
        }
    }
}
