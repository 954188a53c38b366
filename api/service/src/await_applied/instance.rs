//! Running instances: their owners report whether a configuration change was applied to the guest. A change that cannot
//! be applied is reverted.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::Instance;
use basalt_model::keys::instance::is_editable;
use basalt_model::{Command, Generation};

use super::{GUEST_LIMIT, LIMIT, to_the_end};
use crate::call::Call;
use crate::error::Error;
use crate::wait::{self, Outcome};

impl Call {
    /// Waits until a running guest follows `generation` of its configuration, which has replaced that of `before`.
    /// Returns what the change still waits for, without what earlier ones do.
    ///
    /// # Errors
    /// The guest cannot follow. The change is taken back, unless somebody has changed the instance since.
    pub(crate) async fn instance_changed(
        &self,
        before: Instance,
        generation: Generation,
    ) -> Result<Option<String>, Error> {
        let call = self.clone();
        to_the_end(&self.service, async move {
            let whole = wait::configured(&call.tasks, before.id, generation, GUEST_LIMIT).await?;
            let reported = match call.latest().instances.get(&before.id) {
                Some(changed) => wait::news(whole.clone(), &before, &changed.spec),
                None => whole.clone(),
            };
            match reported {
                Outcome::AppliedVersions => Ok(None),
                Outcome::Late(late) => Ok(Some(late)),
                // Not a refusal: the API would repeat a `PATCH` that got one.
                Outcome::Refused(why) => Err(Error::Internal(if call.take_back(&before, generation, &whole).await {
                    format!("{why}; the change was not saved")
                } else {
                    format!("saved, but not applied: {why}")
                })),
            }
        })
        .await
    }

    /// Reverts an instance to the configuration of `before` if it is still at `generation`, for which its owner
    /// reported this `outcome`. Returns whether it did.
    async fn take_back(&self, before: &Instance, generation: Generation, outcome: &Outcome) -> bool {
        let Outcome::Refused(why) = outcome else { return false };
        // Otherwise another change lies between, and would be lost.
        if wait::is_older(why, before) || generation != before.generation.next() {
            return false;
        }
        let view = self.latest();
        let Some(changed) = view.instances.get(&before.id) else { return false };
        // The reason may be that of a request, such as a stop that the guest ignores.
        if !before.settled() || changed.run.request != before.run.request {
            return false;
        }
        if !self.replace(changed, generation, before).await {
            return false;
        }
        // The client may look at the guest, or change it, right after the response.
        let taken_back = generation.next();
        match wait::configured(&self.tasks, before.id, taken_back, LIMIT).await {
            // The cause is an earlier change, which the owner had not yet applied when this one was made.
            Ok(Outcome::Refused(still)) if still == *why => !self.replace(before, taken_back, changed).await,
            Ok(Outcome::AppliedVersions | Outcome::Late(_) | Outcome::Refused(_)) => true,
            Err(error) => {
                tracing::warn!(instance = %before.name, %error, "cannot determine whether the guest was reverted");
                true
            }
        }
    }

    /// Replaces the configuration of `present` with that of `wanted` if the instance still has `generation`. Returns
    /// whether it has done so.
    async fn replace(&self, present: &Instance, generation: Generation, wanted: &Instance) -> bool {
        let mut spec = wanted.spec.clone();
        // The cluster keeps the other keys, which the owner may have set since. Only an interface's keys were removed
        // with it, and are restored with it: the running guest has it under its old name.
        spec.config.retain(|key, _| is_editable(key) || !present.spec.config.contains_key(key));
        let update = InstanceCommand::UpdateSpec { id: wanted.id, expect: Some(generation), spec: Box::new(spec) };
        if let Err(error) = self.propose(Command::Instance(update)).await {
            tracing::warn!(instance = %wanted.name, %error, "cannot roll back a change that was not applied to the guest");
            return false;
        }
        self.happened_to("instance-updated", wanted);
        true
    }
}
