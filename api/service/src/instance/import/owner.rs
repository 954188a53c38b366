//! Chooses the member that imports an instance by unpacking a backup or copying from another server. That member
//! becomes the instance's owner.

use std::collections::BTreeSet;

use basalt_model::member::{Duty, Member};
use basalt_model::target::PlacementTarget;
use basalt_model::{GroupName, NodeId, ProjectName, StateView, keys, restriction};

use crate::call::Call;
use crate::error::Error;

/// Returns this member if it may host the instance, otherwise another one that may. Fails if there is none.
pub fn choose(call: &Call, project: &ProjectName, target: &PlacementTarget) -> Result<NodeId, Error> {
    choose_preferring(&call.view, project, target, call.local_member_id())
}

/// Like [`choose`], with another member as the first choice.
pub(crate) fn choose_preferring(
    view: &StateView,
    project: &ProjectName,
    target: &PlacementTarget,
    preferred_member: NodeId,
) -> Result<NodeId, Error> {
    let allowed_groups = view.projects.get(project).and_then(restriction::allowed_groups);
    let candidates = view
        .members
        .values()
        .filter(|member| view.is_online(member.id) && can_host(member, target, allowed_groups.as_ref()));
    let candidates: Vec<NodeId> = candidates.map(|member| member.id).collect();
    let no_member_error =
        || Error::Refused("no member that is online may host the instance: choose another with --target".into());
    candidates
        .iter()
        .find(|member| **member == preferred_member)
        .or(candidates.first())
        .copied()
        .ok_or_else(no_member_error)
}

/// Whether a member matches the placement target, is not evacuated (`Duty::Active`), and is in one of the cluster
/// groups that the project allows. The key `scheduler.instance` says which placement targets the member accepts: `all`,
/// `group` (one of its groups, or its name) or `manual` (only its name).
fn can_host(member: &Member, target: &PlacementTarget, allowed_groups: Option<&BTreeSet<GroupName>>) -> bool {
    let scheduler_mode = keys::member::SCHEDULER_INSTANCE.text(&member.config).unwrap_or("all");
    let matches_target = match target {
        PlacementTarget::Any => scheduler_mode == "all",
        PlacementTarget::Member(name) => *name == member.name,
        PlacementTarget::Group(group) => matches!(scheduler_mode, "all" | "group") && member.groups.contains(group),
    };
    matches_target
        && member.duty == Duty::Active
        && allowed_groups.is_none_or(|allowed_groups| !allowed_groups.is_disjoint(&member.groups))
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    #[test]
    fn a_member_must_match_the_target_and_the_allowed_groups() {
        let group = |name: &str| GroupName::new(name).unwrap();
        let member = Member { groups: [group("a")].into(), ..testing::member(NodeId(1), "m1") };
        let can_host_with_groups = |groups: &[&str]| {
            let groups = groups.iter().map(|name| group(name)).collect();
            can_host(&member, &PlacementTarget::Any, Some(&groups))
        };
        assert!(can_host_with_groups(&["a", "b"]) && !can_host_with_groups(&["b"]) && !can_host_with_groups(&[]));
        assert!(
            can_host(&member, &PlacementTarget::Group(group("a")), None)
                && !can_host(&member, &PlacementTarget::Group(group("b")), None)
        );
        let evacuated = Member { duty: Duty::Evacuated, ..member.clone() };
        assert!(!can_host(&evacuated, &PlacementTarget::Any, None));
        let config = [(keys::member::SCHEDULER_INSTANCE.name().to_owned(), "manual".to_owned())].into();
        let manual = Member { config, ..member };
        assert!(
            !can_host(&manual, &PlacementTarget::Any, None)
                && can_host(&manual, &PlacementTarget::Member(manual.name.clone()), None)
        );
    }
}
