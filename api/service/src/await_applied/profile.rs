//! Profiles: the owners of the running guests that use a profile are asked when a change to it is applied to those
//! guests.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::Instance;
use basalt_model::member::Member;
use basalt_model::profile::Profile;
use basalt_model::{InstanceName, NodeId, ProjectName, StateView, Version};
use basalt_port::HostPart;

use super::Late;
use crate::call::Call;
use crate::error::Error;
use crate::members::Errors;
use crate::wait;

/// Most instances that a response names.
const NAMED: usize = 10;

/// Instances whose guests do not follow, each with the reason.
type Found<'a> = BTreeMap<(&'a ProjectName, &'a InstanceName), String>;

impl Call {
    /// Waits until every running guest that uses a profile follows `version`, which has changed the profile from
    /// `before`.
    ///
    /// # Errors
    /// A guest cannot follow. The change stays saved.
    pub(crate) async fn profile_changed(&self, before: &Profile, version: Version) -> Result<Late, Error> {
        let view = self.latest();
        let users = view.profile_users(&before.project, &before.name).filter(|user| user.runs());
        let users: BTreeMap<String, &Instance> = users.map(|user| (user.id.to_string(), user)).collect();
        let owners: BTreeSet<NodeId> = users.values().filter_map(|user| Some(user.placement.owner()?.0)).collect();
        let is_owner = |member: &Member| owners.contains(&member.id);
        let (answers, mut late) = self.members_follow(HostPart::Guests, version, is_owner).await;
        // An older problem of an instance is no failure of this change. Whoever repeats a change asks for all problems.
        let now = view.profiles.get(&(before.project.clone(), before.name.clone()));
        let is_repeated = now.is_some_and(|now| Profile { generation: before.generation, ..now.clone() } == *before);
        let news = |user: &Instance, why: &str| match self.view.instances.get(&user.id).filter(|_| !is_repeated) {
            Some(earlier) => wait::without_older(why, earlier, &[]),
            None => Some(why.to_owned()),
        };
        let mut waiting = Found::new();
        let mut failed = Found::new();
        for (id, why) in answers.into_iter().flat_map(|(_, errors)| errors) {
            let Some(user) = users.get(&id) else { continue };
            match news(user, &why).filter(|new| !wait::waits_for_start(new)) {
                Some(new) => failed.insert((&user.project, &user.name), new),
                None => waiting.insert((&user.project, &user.name), why),
            };
        }
        if !failed.is_empty() {
            // Not a refusal: the API would repeat a `PATCH` that got one.
            let failed = self.instances(&failed);
            return Err(Error::Internal(format!("the profile is saved, but not applied on: {failed}")));
        }
        if !waiting.is_empty() {
            late.0.push(self.instances(&waiting));
        }
        Ok(late)
    }

    /// Names instances with their reasons. Those that the caller may not see are only counted.
    fn instances(&self, found: &Found<'_>) -> String {
        let here = self.project().ok();
        let seen = found.iter().filter(|((project, _), _)| self.who.sees(project)).take(NAMED);
        let mut all: Vec<String> = seen
            .map(|((project, name), why)| {
                if here.as_ref() == Some(*project) {
                    format!("{name} ({why})")
                } else {
                    format!("{name} in project {project} ({why})")
                }
            })
            .collect();
        match (found.len() - all.len(), all.is_empty()) {
            (0, _) => {}
            (1, true) => all.push("an instance of another project".into()),
            (others, true) => all.push(format!("{others} instances of other projects")),
            (others, false) => all.push(format!("and {others} more")),
        }
        all.join(", ")
    }
}

/// Returns the running guests on a member that cannot follow their configuration, by the ids of their instances.
pub(crate) fn failures(view: &StateView, node: NodeId) -> Errors {
    let failure = |instance: &Instance| Some((instance.id.to_string(), instance.current_report()?.reason.clone()?));
    view.assigned_to(node).filter(|instance| instance.runs()).filter_map(failure).collect()
}
