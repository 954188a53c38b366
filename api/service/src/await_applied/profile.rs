//! Waits until a change of a profile is applied to the running guests that use it, by asking the owners of those
//! guests.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::Instance;
use basalt_model::member::Member;
use basalt_model::profile::Profile;
use basalt_model::reason::Reason;
use basalt_model::{InstanceName, NodeId, ProjectName, StateView, Version};
use basalt_port::HostPart;

use super::{ErrorsByObject, PendingMembers};
use crate::call::Call;
use crate::error::Error;
use crate::wait;

/// Maximum number of instances that a response names.
const MAX_NAMED_INSTANCES: usize = 10;

/// Instances to whose guests a change was not applied, each with the reason.
type InstanceErrors<'a> = BTreeMap<(&'a ProjectName, &'a InstanceName), String>;

impl Call {
    /// Waits until the state `version`, in which `old_profile` was replaced, is applied to every running guest that
    /// uses the profile. Returns descriptions of the members and instances for which the change is still pending.
    ///
    /// # Errors
    /// The change cannot be applied to a guest. The new profile stays saved nevertheless.
    pub(crate) async fn await_profile_change(
        &self,
        old_profile: &Profile,
        version: Version,
    ) -> Result<PendingMembers, Error> {
        let view = self.latest_view();
        let running_instances = view
            .instances_using_profile(&old_profile.project, &old_profile.name)
            .filter(|instance| instance.is_running_or_frozen());
        let running_instances: BTreeMap<String, &Instance> =
            running_instances.map(|instance| (instance.id.to_string(), instance)).collect();
        let owners: BTreeSet<NodeId> = running_instances
            .values()
            .filter_map(|instance| instance.placement.owner().map(|(node, _)| node))
            .collect();
        let is_owner = |member: &Member| owners.contains(&member.id);
        let (answers, mut pending_members) = self.wait_for_members(HostPart::Guests, version, is_owner).await;
        // Errors that an instance had before the request are not failures of this change. However, a request that
        // leaves the profile as it was is taken as a retry of an earlier change, and then all errors count.
        let new_profile = view.profiles.get(&(old_profile.project.clone(), old_profile.name.clone()));
        let is_repeated = new_profile.is_some_and(|new_profile| {
            Profile { generation: old_profile.generation, ..new_profile.clone() } == *old_profile
        });
        let new_problems = |instance: &Instance, why: &Reason| match self.view.instances.get(&instance.id) {
            Some(old_instance) if !is_repeated => wait::without_old_problems(why, old_instance, &[]),
            Some(_) | None => Some(why.clone()),
        };
        let mut pending_errors = InstanceErrors::new();
        let mut failures = InstanceErrors::new();
        let errors: Vec<(String, String)> = answers.into_iter().flat_map(|(_, errors)| errors).collect();
        // The answers have only the errors' texts. The causes are in the owners' reports, which may not have been
        // replicated to this member yet, so read a state that a quorum has confirmed.
        let confirmed_view = if errors.is_empty() { None } else { self.confirmed_view().await.ok() };
        for (id, text) in errors {
            let Some(instance) = running_instances.get(&id) else { continue };
            let owner_report =
                confirmed_view.as_ref().and_then(|view| view.instances.get(&instance.id)?.current_report());
            let why = owner_report.and_then(|report| report.reason.clone()).unwrap_or(Reason::Text(text));
            // A deferred change takes effect at the guest's next start, so it counts as pending and not as failed.
            match new_problems(instance, &why).filter(|problems| !problems.is_deferred()) {
                Some(problems) => failures.insert((&instance.project, &instance.name), problems.to_string()),
                None => pending_errors.insert((&instance.project, &instance.name), why.to_string()),
            };
        }
        if !failures.is_empty() {
            // Not `Error::Refused`, because the API retries a `PATCH` that is refused.
            let failures = self.describe_instance_errors(&failures);
            return Err(Error::Internal(format!("the profile is saved, but not applied on: {failures}")));
        }
        if !pending_errors.is_empty() {
            let PendingMembers(descriptions) = &mut pending_members;
            descriptions.push(self.describe_instance_errors(&pending_errors));
        }
        Ok(pending_members)
    }

    /// Names instances with their reasons. Those that the caller may not see are only counted.
    fn describe_instance_errors(&self, errors: &InstanceErrors<'_>) -> String {
        let request_project = self.project().ok();
        let visible_errors =
            errors.iter().filter(|((project, _), _)| self.caller.is_allowed_in(project)).take(MAX_NAMED_INSTANCES);
        let mut descriptions: Vec<String> = visible_errors
            .map(|((project, name), why)| {
                if request_project.as_ref() == Some(*project) {
                    format!("{name} ({why})")
                } else {
                    format!("{name} in project {project} ({why})")
                }
            })
            .collect();
        match (errors.len() - descriptions.len(), descriptions.is_empty()) {
            (0, _) => {}
            (1, true) => descriptions.push("an instance of another project".into()),
            (unnamed_count, true) => descriptions.push(format!("{unnamed_count} instances of other projects")),
            (unnamed_count, false) => descriptions.push(format!("and {unnamed_count} more")),
        }
        descriptions.join(", ")
    }
}

/// Returns the errors of a member's running guests whose configuration cannot be applied, by instance id.
pub(crate) fn guest_errors(view: &StateView, node: NodeId) -> ErrorsByObject {
    let error_entry = |instance: &Instance| Some((instance.id.to_string(), instance.current_report()?.reason_text()?));
    view.instances_owned_by(node).filter(|instance| instance.is_running_or_frozen()).filter_map(error_entry).collect()
}
