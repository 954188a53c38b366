//! Backup targets, and the scheduled backups that they hold.

use std::time::Duration;

use basalt_types::backup_target::{BackupTarget, Post, RestorePost, RunPost, StoredBackup, VerifyPost};
use basalt_types::network::Put;
use basalt_types::operation::Operation;
use http::Method;

use crate::client::{Client, encode};
use crate::error::Result;
use crate::objects::Object;
use crate::path::Path;

/// Timeout of requests for which the member must first access the target, which may be slow.
const TIMEOUT: Duration = Duration::from_secs(600);

impl Object for BackupTarget {
    const COLLECTION: &'static str = "backup-targets";
    type Create = Post;
    type Replace = Put;
}

fn backups(target: &str) -> Path {
    BackupTarget::path(target).segment("backups")
}

impl Client {
    /// Lists the backups in a target, oldest first.
    pub async fn stored_backups(&self, target: &str) -> Result<Vec<StoredBackup>> {
        let call = self.call(Method::GET, backups(target).with("recursion", "1")).deadline(TIMEOUT);
        self.reply(call).await?.metadata()
    }

    /// Backs up an instance or a volume now.
    pub async fn back_up(&self, target: &str, wanted: &RunPost) -> Result<Operation> {
        self.start(Method::POST, backups(target), Some(wanted)).await
    }

    /// Creates a new instance or volume from a backup.
    pub async fn restore_stored(&self, target: &str, backup: &str, wanted: &RestorePost) -> Result<Operation> {
        let call = self.call(Method::POST, backups(target).segment(backup)).json(encode(wanted)?);
        self.started(call.deadline(TIMEOUT)).await
    }

    /// Restores a backup into a throw-away instance or volume.
    pub async fn verify_stored(&self, target: &str, wanted: &VerifyPost) -> Result<Operation> {
        self.start(Method::POST, BackupTarget::path(target).segment("verify"), Some(wanted)).await
    }

    /// Removes a backup.
    pub async fn delete_stored(&self, target: &str, backup: &str) -> Result<()> {
        self.reply(self.call(Method::DELETE, backups(target).segment(backup)).deadline(TIMEOUT)).await.map(drop)
    }
}
