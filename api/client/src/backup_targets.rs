//! Backup targets, and the scheduled backups that they hold.

use std::time::Duration;

use basalt_types::backup_target::{BackupTarget, Post, RestorePost, StartBackupPost, StoredBackup, VerifyPost};
use basalt_types::network::Put;
use basalt_types::operation::Operation;
use http::Method;

use crate::client::{Client, encode_json};
use crate::error::Result;
use crate::objects::Object;
use crate::path::Path;

/// Timeout of requests for which the member must first access the target, which may be slow.
const TARGET_ACCESS_TIMEOUT: Duration = Duration::from_secs(600);

impl Object for BackupTarget {
    const COLLECTION: &'static str = "backup-targets";
    type Create = Post;
    type Replace = Put;
}

fn backups_path(target: &str) -> Path {
    BackupTarget::path(target).segment("backups")
}

impl Client {
    /// Lists the backups in a target, oldest first.
    pub async fn stored_backups(&self, target: &str) -> Result<Vec<StoredBackup>> {
        let call = self
            .new_call(Method::GET, backups_path(target).with_query("recursion", "1"))
            .with_timeout(TARGET_ACCESS_TIMEOUT);
        self.send(call).await?.metadata()
    }

    /// Backs up an instance or a volume now.
    pub async fn back_up(&self, target: &str, request: &StartBackupPost) -> Result<Operation> {
        self.start_operation(Method::POST, backups_path(target), Some(request)).await
    }

    /// Creates a new instance or volume from a backup.
    pub async fn restore_stored_backup(&self, target: &str, backup: &str, request: &RestorePost) -> Result<Operation> {
        let call = self.new_call(Method::POST, backups_path(target).segment(backup)).json(encode_json(request)?);
        self.send_for_operation(call.with_timeout(TARGET_ACCESS_TIMEOUT)).await
    }

    /// Verifies a backup by restoring it into a temporary instance or volume.
    pub async fn verify_stored_backup(&self, target: &str, request: &VerifyPost) -> Result<Operation> {
        self.start_operation(Method::POST, BackupTarget::path(target).segment("verify"), Some(request)).await
    }

    /// Removes a backup.
    pub async fn delete_stored_backup(&self, target: &str, backup: &str) -> Result<()> {
        self.send(
            self.new_call(Method::DELETE, backups_path(target).segment(backup)).with_timeout(TARGET_ACCESS_TIMEOUT),
        )
        .await
        .map(drop)
    }
}
