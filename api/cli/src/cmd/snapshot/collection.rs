//! Creates, replaces and deletes snapshots, in the same way for instances and for storage volumes.

use anyhow::{Context as _, Result};
use basalt_client::{Client, Error, Method, Path};
use basalt_types::envelope::ErrorCause;
use serde::Deserialize;

use crate::cmd::object;
use crate::context::Context;

/// Suffix of the name that a new snapshot has until the snapshot that it replaces is deleted.
const TEMPORARY_SUFFIX: &str = ".basalt-reuse";
/// The server's limit on the name of a snapshot.
const MAX_NAME_LENGTH: usize = 128;

/// The snapshots of one instance or storage volume.
pub(crate) struct Snapshots<'a> {
    pub(crate) context: &'a Context,
    pub(crate) client: &'a Client,
    /// Name of the instance or volume, for messages.
    pub(crate) parent_name: &'a str,
    /// The API path of the snapshots' collection.
    pub(crate) path: Path,
}

#[derive(Deserialize)]
struct ExistingSnapshot {
    /// Whether it has saved memory. Snapshots of volumes lack the field.
    #[serde(default)]
    stateful: bool,
}

impl Snapshots<'_> {
    /// Takes a snapshot. With `reuse`, it replaces an existing snapshot of this name. `take_snapshot` returns the new
    /// snapshot's name, which the server chooses if the given one is empty.
    pub(crate) async fn create(
        &self,
        name: &str,
        reuse: bool,
        take_snapshot: impl AsyncFn(&str) -> Result<String>,
    ) -> Result<()> {
        let should_replace = reuse && !name.is_empty();
        let created_name = if should_replace {
            Box::pin(self.replace(name, take_snapshot)).await?
        } else {
            take_snapshot(name).await?
        };
        self.context.report_success(format!("Created snapshot {created_name}"))
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let operation = self.client.start_operation(Method::DELETE, self.path_of(name), None::<&()>).await?;
        self.context.wait_for(self.client, &operation, &format!("Deleting {}/{name}", self.parent_name)).await?;
        Ok(())
    }

    /// Takes the new snapshot under a temporary name, deletes the old one, and renames the new one. Thus one of the
    /// two snapshots exists after any failure. The exception is a project whose limits do not allow both: there, the
    /// old snapshot is deleted first.
    async fn replace(&self, name: &str, take_snapshot: impl AsyncFn(&str) -> Result<String>) -> Result<String> {
        let interim_name = temporary_name(name);
        self.clean_up_interrupted(name, &interim_name).await?;
        let Some(old_snapshot) = self.find(name).await? else { return take_snapshot(name).await };
        if let Err(error) = take_snapshot(&interim_name).await {
            if !counts_against_reached_limit(&old_snapshot, &error) {
                return Err(error);
            }
            // The server checks the limits last, so the request has passed all other checks, and should succeed once
            // the old snapshot is deleted.
            self.delete(name).await?;
            let deleted_context =
                || format!("snapshot {name} was deleted first, because the project's limits do not allow both");
            return take_snapshot(name).await.with_context(deleted_context);
        }
        let unfinished_context =
            || format!("the new snapshot is still named {interim_name} (repeat the command to replace {name})");
        self.delete(name).await.with_context(unfinished_context)?;
        object::rename(self.client, self.path_of(&interim_name), name).await.with_context(unfinished_context)?;
        Ok(name.to_owned())
    }

    /// Frees the temporary name after an interrupted replacement, and keeps one snapshot under the proper name.
    async fn clean_up_interrupted(&self, name: &str, interim_name: &str) -> Result<()> {
        if self.find(interim_name).await?.is_none() {
            return Ok(());
        }
        match self.find(name).await? {
            Some(_) => self.delete(interim_name).await,
            None => object::rename(self.client, self.path_of(interim_name), name).await,
        }
    }

    async fn find(&self, name: &str) -> Result<Option<ExistingSnapshot>> {
        match self.client.get(self.path_of(name)).await {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn path_of(&self, name: &str) -> Path {
        self.path.clone().segment(name)
    }
}

/// Returns the temporary name for a replacement of `name`. It is deterministic, so that the next run finds the snapshot
/// of an interrupted run.
fn temporary_name(name: &str) -> String {
    let prefix: String = name.chars().take(MAX_NAME_LENGTH - TEMPORARY_SUFFIX.len()).collect();
    prefix + TEMPORARY_SUFFIX
}

/// Whether the error is the refusal by a project limit that `old_snapshot` counts against.
fn counts_against_reached_limit(old_snapshot: &ExistingSnapshot, error: &anyhow::Error) -> bool {
    let Some(Error::Api { cause: Some(ErrorCause::LimitReached { key }), .. }) = error.downcast_ref() else {
        return false;
    };
    // Saved memory counts as disk space; the disk data of a snapshot does not.
    key == "limits.snapshots" || old_snapshot.stateful && key.starts_with("limits.disk")
}
