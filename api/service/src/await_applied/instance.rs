//! Running instances: their owners report whether a configuration change was applied to the guest. A change that cannot
//! be applied is reverted.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::Instance;
use basalt_model::keys::instance::is_editable;
use basalt_model::{Command, Generation};

use super::{APPLY_TIMEOUT, GUEST_TIMEOUT, run_to_completion};
use crate::call::Call;
use crate::error::Error;
use crate::wait::{self, Outcome};

impl Call {
    /// Waits until `generation` of the configuration, which replaced that of `before`, is applied to the running guest.
    /// Returns the reason if a part of this change is still pending. Pending parts of earlier changes are left out.
    ///
    /// # Errors
    /// The change cannot be applied. It is reverted, unless the instance has been changed again since.
    pub(crate) async fn await_instance_or_revert(
        &self,
        before: Instance,
        generation: Generation,
    ) -> Result<Option<String>, Error> {
        let call = self.clone();
        run_to_completion(&self.service, async move {
            let full_outcome = wait::config_applied(&call.tasks, before.id, generation, GUEST_TIMEOUT).await?;
            let new_outcome = match call.latest_view().instances.get(&before.id) {
                Some(changed) => wait::omit_old_problems(full_outcome.clone(), &before, &changed.spec),
                None => full_outcome.clone(),
            };
            match new_outcome {
                Outcome::Applied => Ok(None),
                Outcome::Delayed(pending_reason) => Ok(Some(pending_reason)),
                Outcome::Unapplied(why) if why.is_deferred() => Ok(Some(format!("saved, but not yet applied: {why}"))),
                // Not `Error::Refused`, because the API retries a `PATCH` that is refused.
                Outcome::Unapplied(why) => {
                    Err(Error::Internal(if call.revert_instance(&before, generation, &full_outcome).await {
                        format!("{why}; the change was not saved")
                    } else {
                        format!("saved, but not applied: {why}")
                    }))
                }
            }
        })
        .await
    }

    /// Reverts an instance to the configuration of `before` if it is still at `generation`, for which its owner
    /// reported this `outcome`. Returns whether it did.
    async fn revert_instance(&self, before: &Instance, generation: Generation, outcome: &Outcome) -> bool {
        let Outcome::Unapplied(why) = outcome else { return false };
        // Do not revert if the failure predates this change, or if an intermediate change would be lost.
        if wait::was_reported_before(why, before) || generation != before.generation.next() {
            return false;
        }
        let view = self.latest_view();
        let Some(changed) = view.instances.get(&before.id) else { return false };
        // The failure may belong to a state request instead, such as a stop that the guest ignores.
        if !before.is_settled() || changed.run.request != before.run.request {
            return false;
        }
        if !self.replace_instance_spec(changed, generation, before).await {
            return false;
        }
        // The client may look at the guest, or change it, right after the response.
        let reverted_generation = generation.next();
        match wait::config_applied(&self.tasks, before.id, reverted_generation, APPLY_TIMEOUT).await {
            // The cause is an earlier change, which the owner had not yet applied when this one was made.
            Ok(Outcome::Unapplied(remaining_reason)) if remaining_reason == *why => {
                !self.replace_instance_spec(before, reverted_generation, changed).await
            }
            Ok(Outcome::Applied | Outcome::Delayed(_) | Outcome::Unapplied(_)) => true,
            Err(error) => {
                tracing::warn!(instance = %before.name, %error, "cannot determine whether the guest was reverted");
                true
            }
        }
    }

    /// Replaces the configuration of `current` with that of `desired` if the instance still has `generation`. Returns
    /// whether it has done so.
    async fn replace_instance_spec(&self, current: &Instance, generation: Generation, desired: &Instance) -> bool {
        let mut spec = desired.spec.clone();
        // The cluster preserves the keys that users cannot edit, which the owner may have set since. The exception is
        // the keys of a removed interface: they are restored with it, because the running guest still uses its old
        // name.
        spec.config.retain(|key, _| is_editable(key) || !current.spec.config.contains_key(key));
        let update = InstanceCommand::UpdateSpec { id: desired.id, expect: Some(generation), spec: Box::new(spec) };
        if let Err(error) = self.propose(Command::Instance(update)).await {
            tracing::warn!(instance = %desired.name, %error, "cannot roll back a change that was not applied to the guest");
            return false;
        }
        self.publish_instance_event("instance-updated", desired);
        true
    }
}
