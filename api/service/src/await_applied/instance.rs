//! Waits until the owner of a running instance reports that a configuration change was applied to the guest. A change
//! that cannot be applied is reverted.
//!
//! The `Outcome` is `Applied`, `Delayed` if the owner has not processed the change yet, or `Unapplied` if the owner has
//! failed to apply the change or has deferred it to the guest's next start.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::Instance;
use basalt_model::keys::instance::is_editable;
use basalt_model::{Command, Generation};

use super::{APPLY_TIMEOUT, GUEST_TIMEOUT, run_to_completion};
use crate::call::Call;
use crate::error::Error;
use crate::wait::{self, Outcome};

impl Call {
    /// Waits until `generation` of the configuration, which replaced that of `old_instance`, is applied to the running
    /// guest. Returns the reason if a part of this change is still pending. Parts of earlier changes that are still
    /// pending are not mentioned.
    ///
    /// # Errors
    /// The change cannot be applied. It is reverted, unless the instance has been changed again since.
    pub(crate) async fn await_instance_or_revert(
        &self,
        old_instance: Instance,
        generation: Generation,
    ) -> Result<Option<String>, Error> {
        let call = self.clone();
        // The work continues even if the client disconnects, so that a failed change is still reverted.
        run_to_completion(&self.service, async move {
            let full_outcome = wait::config_applied(&call.tasks, old_instance.id, generation, GUEST_TIMEOUT).await?;
            let new_outcome = match call.latest_view().instances.get(&old_instance.id) {
                Some(new_instance) => wait::omit_old_problems(full_outcome.clone(), &old_instance, &new_instance.spec),
                None => full_outcome.clone(),
            };
            match new_outcome {
                Outcome::Applied => Ok(None),
                Outcome::Delayed(pending_reason) => Ok(Some(pending_reason)),
                Outcome::Unapplied(why) if why.is_deferred() => Ok(Some(format!("saved, but not yet applied: {why}"))),
                // Not `Error::Refused`, because the API retries a `PATCH` that is refused.
                Outcome::Unapplied(why) => {
                    Err(Error::Internal(if call.revert_instance(&old_instance, generation, &full_outcome).await {
                        format!("{why}; the change was not saved")
                    } else {
                        format!("saved, but not applied: {why}")
                    }))
                }
            }
        })
        .await
    }

    /// Reverts an instance to the configuration of `old_instance` if it is still at `generation`, for which its owner
    /// reported `outcome`. Returns whether the instance was reverted.
    async fn revert_instance(&self, old_instance: &Instance, generation: Generation, outcome: &Outcome) -> bool {
        let Outcome::Unapplied(why) = outcome else { return false };
        // Do not revert if the failure predates this change, or if another change came between `old_instance` and this
        // one, because the revert would undo that change too.
        if wait::was_reported_before(why, old_instance) || generation != old_instance.generation.next() {
            return false;
        }
        let view = self.latest_view();
        let Some(new_instance) = view.instances.get(&old_instance.id) else { return false };
        // Do not revert if a request to start or stop was pending or has been made since. The failure may belong to
        // that request, such as a stop that the guest ignores.
        if !old_instance.is_settled()
            || new_instance.desired_run.request_number != old_instance.desired_run.request_number
        {
            return false;
        }
        if !self.replace_instance_spec(new_instance, generation, old_instance).await {
            return false;
        }
        // Wait for the revert too: the client may look at the guest, or change it, right after the response.
        let reverted_generation = generation.next();
        match wait::config_applied(&self.tasks, old_instance.id, reverted_generation, APPLY_TIMEOUT).await {
            // The same failure remains, so its cause is an earlier change that the owner had not yet applied. Restore
            // the new configuration.
            Ok(Outcome::Unapplied(remaining_reason)) if remaining_reason == *why => {
                !self.replace_instance_spec(old_instance, reverted_generation, new_instance).await
            }
            Ok(Outcome::Applied | Outcome::Delayed(_) | Outcome::Unapplied(_)) => true,
            Err(error) => {
                tracing::warn!(instance = %old_instance.name, %error, "cannot determine whether the guest was reverted");
                true
            }
        }
    }

    /// Replaces the configuration of `current_instance` with that of `desired_instance` if the instance still has
    /// `generation`. Returns whether it has done so.
    async fn replace_instance_spec(
        &self,
        current_instance: &Instance,
        generation: Generation,
        desired_instance: &Instance,
    ) -> bool {
        let mut spec = desired_instance.spec.clone();
        // Leave out the keys that users cannot edit: `UpdateSpec` preserves their current values, which the owner may
        // have set since. But keep such a key if the current instance lacks it, as after the removal of a network
        // interface. The key is then restored with the interface, because the running guest still uses the interface's
        // old name.
        spec.config.retain(|key, _| is_editable(key) || !current_instance.spec.config.contains_key(key));
        let update = InstanceCommand::UpdateSpec {
            id: desired_instance.id,
            expected_generation: Some(generation),
            spec: Box::new(spec),
        };
        if let Err(error) = self.propose(Command::Instance(update)).await {
            tracing::warn!(instance = %desired_instance.name, %error, "cannot roll back a change that was not applied to the guest");
            return false;
        }
        self.publish_instance_event("instance-updated", desired_instance);
        true
    }
}
