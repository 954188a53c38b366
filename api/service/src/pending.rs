//! Two-step creation of a pool or network: one call per member with `?target=`, then one without. Basalt itself does not
//! need the first step.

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
        let pending = self.view.pending_objects.iter().filter(|(object, _)| !object.exists(&self.view));
        let mut all: BTreeMap<Object, PendingSettings> =
            pending.map(|(object, parts)| (object.clone(), parts.clone())).collect();
        for parts in all.values_mut() {
            parts.members.retain(|node, _| self.view.members.contains_key(node));
        }
        all
    }

    /// Returns what was set for an object that does not exist yet.
    pub(crate) fn pending_parts(&self, object: &Object) -> Option<PendingSettings> {
        self.pending_objects().remove(object)
    }

    /// Stores the keys of the member with this name.
    pub(crate) async fn set_pending(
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
        let is_pending = self.pending_parts(&object).is_some();
        if self.latest_view().pending_objects.contains_key(&object) {
            self.propose(Command::Pending(PendingCommand::Remove(object))).await?;
        }
        Ok(is_pending)
    }

    /// Waits for the `creation` of an object that is already in the state, and then removes its pending record. If the
    /// creation is undone, the object is pending again, with its per-member settings.
    pub(crate) async fn complete_pending<T: Send + 'static>(
        &self,
        object: Option<Object>,
        creation: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let Some(object) = object.filter(|object| self.pending_parts(object).is_some()) else { return creation.await };
        let call = self.clone();
        run_to_completion(&self.service, async move {
            let created = creation.await;
            // After any error but a refusal, the object exists. If its pending record cannot be removed, the object
            // hides it, and deleting the object removes it.
            if !matches!(created, Err(Error::Refused(_)))
                && let Err(error) = call.remove_pending(object).await
            {
                tracing::warn!(%error, "cannot remove the pending record of an object that was created");
            }
            created
        })
        .await
    }
}
