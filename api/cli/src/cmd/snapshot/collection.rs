//! Creates, replaces and deletes snapshots, in the same way for instances and for storage volumes.

use anyhow::{Context as _, Result};
use basalt_client::{Client, Error, Method, Path};
use serde::Deserialize;

use crate::cmd::object;
use crate::context::Context;

/// Ends the name that a new snapshot has until the one that it replaces is deleted.
const TEMPORARY_SUFFIX: &str = ".basalt-reuse";
/// The server's limit on the name of a snapshot.
const MAX_NAME_LENGTH: usize = 128;

/// The snapshots of one instance or storage volume.
pub(crate) struct Snapshots<'a> {
    pub(crate) context: &'a Context,
    pub(crate) client: &'a Client,
    /// Name of the instance or volume, for messages.
    pub(crate) parent_name: &'a str,
    pub(crate) path: Path,
}

#[derive(Deserialize)]
struct ExistingSnapshot {
    /// Whether it has saved memory. Snapshots of volumes lack the field.
    #[serde(default)]
    stateful: bool,
}

impl Snapshots<'_> {
    /// Takes a snapshot; with `reuse`, it replaces the one of this name. `take` takes a snapshot and returns its name,
    /// which the server chooses if the given one is empty.
    pub(crate) async fn create(
        &self,
        name: &str,
        reuse: bool,
        take: impl AsyncFn(&str) -> Result<String>,
    ) -> Result<()> {
        let replaces = reuse && !name.is_empty();
        let created = if replaces { Box::pin(self.replace(name, take)).await? } else { take(name).await? };
        self.context.report(format!("Created snapshot {created}"))
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let operation = self.client.start_operation(Method::DELETE, self.path_of(name), None::<&()>).await?;
        self.context.wait_for(self.client, &operation, &format!("Deleting {}/{name}", self.parent_name)).await?;
        Ok(())
    }

    /// Takes the new snapshot under a temporary name, deletes the old one, and renames the new one. Thus one of them
    /// exists after any failure, unless the project's limits do not allow both.
    async fn replace(&self, name: &str, take: impl AsyncFn(&str) -> Result<String>) -> Result<String> {
        let temporary = temporary_name(name);
        self.clean_up_interrupted(name, &temporary).await?;
        let Some(old) = self.find(name).await? else { return take(name).await };
        if let Err(error) = take(&temporary).await {
            if !is_limit_used_by(&old, &error) {
                return Err(error);
            }
            // The server checks the limits last, so it has no other objection to the request.
            self.delete(name).await?;
            let deleted_context =
                || format!("snapshot {name} was deleted first, because the project's limits do not allow both");
            return take(name).await.with_context(deleted_context);
        }
        let unfinished_context =
            || format!("the new snapshot is still named {temporary} (repeat the command to replace {name})");
        self.delete(name).await.with_context(unfinished_context)?;
        object::rename(self.client, self.path_of(&temporary), name).await.with_context(unfinished_context)?;
        Ok(name.to_owned())
    }

    /// Frees the temporary name after an interrupted replacement, and keeps one snapshot under the proper name.
    async fn clean_up_interrupted(&self, name: &str, temporary: &str) -> Result<()> {
        if self.find(temporary).await?.is_none() {
            return Ok(());
        }
        match self.find(name).await? {
            Some(_) => self.delete(temporary).await,
            None => object::rename(self.client, self.path_of(temporary), name).await,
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

/// The result is the same in each run, so that the next run finds what an interrupted one has left.
fn temporary_name(name: &str) -> String {
    let beginning: String = name.chars().take(MAX_NAME_LENGTH - TEMPORARY_SUFFIX.len()).collect();
    beginning + TEMPORARY_SUFFIX
}

/// Whether the error is the refusal by a project limit that the `old` snapshot counts against. Such a refusal begins
/// with the key of the limit.
fn is_limit_used_by(old: &ExistingSnapshot, error: &anyhow::Error) -> bool {
    let Some(Error::Api { code: 400, text }) = error.downcast_ref() else { return false };
    let Some((key, _)) = text.split_once(": ") else { return false };
    // Saved memory counts as disk space; the disk data of a snapshot does not.
    key == "limits.snapshots" || old.stateful && key.starts_with("limits.disk")
}
