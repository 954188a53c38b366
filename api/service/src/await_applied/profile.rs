//! Profiles: the owners of the running guests that use a profile are asked when a change to it is applied to those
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
    /// Waits until `version`, which changed a profile from `before`, is applied to every running guest that uses the
    /// profile.
    ///
    /// # Errors
    /// The change cannot be applied to a guest. It stays saved.
    pub(crate) async fn await_profile_change(
        &self,
        before: &Profile,
        version: Version,
    ) -> Result<PendingMembers, Error> {
        let view = self.latest_view();
        let users = view.profile_users(&before.project, &before.name).filter(|user| user.runs());
        let users: BTreeMap<String, &Instance> = users.map(|user| (user.id.to_string(), user)).collect();
        let owners: BTreeSet<NodeId> = users.values().filter_map(|user| Some(user.placement.owner()?.0)).collect();
        let is_owner = |member: &Member| owners.contains(&member.id);
        let (answers, mut pending) = self.wait_for_members(HostPart::Guests, version, is_owner).await;
        // An instance's earlier errors are not failures of this change. If the request repeats a change, all errors are
        // reported.
        let now = view.profiles.get(&(before.project.clone(), before.name.clone()));
        let is_repeated = now.is_some_and(|now| Profile { generation: before.generation, ..now.clone() } == *before);
        let new_problems = |user: &Instance, why: &Reason| match self.view.instances.get(&user.id) {
            Some(earlier) if !is_repeated => wait::without_old_problems(why, earlier, &[]),
            Some(_) | None => Some(why.clone()),
        };
        let mut waiting = InstanceErrors::new();
        let mut failed = InstanceErrors::new();
        let errors: Vec<(String, String)> = answers.into_iter().flat_map(|(_, errors)| errors).collect();
        // The answers have only texts. The causes are in the owners' reports, which this member may not have yet.
        let confirmed_view = if errors.is_empty() { None } else { self.confirmed_view().await.ok() };
        for (id, text) in errors {
            let Some(user) = users.get(&id) else { continue };
            let recorded = confirmed_view.as_ref().and_then(|view| view.instances.get(&user.id)?.current_report());
            let why = recorded.and_then(|report| report.reason.clone()).unwrap_or(Reason::Text(text));
            match new_problems(user, &why).filter(|new| !new.is_deferred()) {
                Some(new) => failed.insert((&user.project, &user.name), new.to_string()),
                None => waiting.insert((&user.project, &user.name), why.to_string()),
            };
        }
        if !failed.is_empty() {
            // Not `Error::Refused`, because the API retries a `PATCH` that is refused.
            let failed = self.describe_instance_errors(&failed);
            return Err(Error::Internal(format!("the profile is saved, but not applied on: {failed}")));
        }
        if !waiting.is_empty() {
            pending.0.push(self.describe_instance_errors(&waiting));
        }
        Ok(pending)
    }

    /// Names instances with their reasons. Those that the caller may not see are only counted.
    fn describe_instance_errors(&self, errors: &InstanceErrors<'_>) -> String {
        let request_project = self.project().ok();
        let visible =
            errors.iter().filter(|((project, _), _)| self.caller.is_allowed_in(project)).take(MAX_NAMED_INSTANCES);
        let mut all: Vec<String> = visible
            .map(|((project, name), why)| {
                if request_project.as_ref() == Some(*project) {
                    format!("{name} ({why})")
                } else {
                    format!("{name} in project {project} ({why})")
                }
            })
            .collect();
        match (errors.len() - all.len(), all.is_empty()) {
            (0, _) => {}
            (1, true) => all.push("an instance of another project".into()),
            (others, true) => all.push(format!("{others} instances of other projects")),
            (others, false) => all.push(format!("and {others} more")),
        }
        all.join(", ")
    }
}

/// Returns the errors of a member's running guests whose configuration cannot be applied, by instance id.
pub(crate) fn guest_errors(view: &StateView, node: NodeId) -> ErrorsByObject {
    let failure = |instance: &Instance| Some((instance.id.to_string(), instance.current_report()?.reason_text()?));
    view.assigned_to(node).filter(|instance| instance.runs()).filter_map(failure).collect()
}
