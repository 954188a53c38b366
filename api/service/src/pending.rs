//! Two-step creation of a pool or network, as LXD and Incus clients do it: one request per member with `?target=`, then
//! one without. Between the steps the object is pending. Basalt itself does not need the first step.

use std::collections::BTreeMap;

use basalt_model::Command;
use basalt_model::command::PendingCommand;
use basalt_model::pending::{Object, PendingSettings};
use basalt_types::Map;

use crate::await_applied::run_to_completion;
use crate::call::Call;
use crate::error::Error;

impl Call {
    /// Returns the objects that are set up for some members, and do not exist yet.
    pub(crate) fn pending_objects(&self) -> BTreeMap<Object, PendingSettings> {
        let pending_entries = self.view.pending_objects.iter().filter(|(object, _)| !object.exists(&self.view));
        let mut objects: BTreeMap<Object, PendingSettings> =
            pending_entries.map(|(object, settings)| (object.clone(), settings.clone())).collect();
        for settings in objects.values_mut() {
            settings.members.retain(|node, _| self.view.members.contains_key(node));
        }
        objects
    }

    /// Returns the driver and the per-member settings of a pending object.
    pub(crate) fn pending_settings_of(&self, object: &Object) -> Option<PendingSettings> {
        self.pending_objects().remove(object)
    }

    /// Stores `config` as the settings of a pending object for the named member.
    pub(crate) async fn set_pending_settings(
        &self,
        object: Object,
        driver: &str,
        member: &str,
        config: Map,
    ) -> Result<(), Error> {
        let member = self.view.members.values().find(|m| m.name.as_str() == member);
        let node = member.ok_or_else(|| Error::NotFound("Cluster member".into()))?.id;
        let driver = driver.to_owned();
        self.propose(Command::Pending(PendingCommand::Set { object, driver, node, config })).await?;
        Ok(())
    }

    /// Removes the per-member settings of an object. Returns whether the object was only pending.
    pub(crate) async fn remove_pending(&self, object: Object) -> Result<bool, Error> {
        let is_pending = self.pending_settings_of(&object).is_some();
        if self.latest_view().pending_objects.contains_key(&object) {
            self.propose(Command::Pending(PendingCommand::Remove(object))).await?;
        }
        Ok(is_pending)
    }

    /// Waits for `creation`, the future that completes the creation of an object, and then removes the object's pending
    /// record. If the creation is refused, the record is kept, so the object remains pending with its per-member
    /// settings.
    pub(crate) async fn await_creation_and_clear_pending<T: Send + 'static>(
        &self,
        object: Option<Object>,
        creation: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let Some(object) = object.filter(|object| self.pending_settings_of(object).is_some()) else {
            return creation.await;
        };
        let call = self.clone();
        run_to_completion(&self.service, async move {
            let result = creation.await;
            // After any error except a refusal, the object exists. A pending record that cannot be removed is harmless:
            // it is ignored while the object exists, and is removed with the object.
            if !matches!(result, Err(Error::Refused(_)))
                && let Err(error) = call.remove_pending(object).await
            {
                tracing::warn!(%error, "cannot remove the pending record of an object that was created");
            }
            result
        })
        .await
    }
}
