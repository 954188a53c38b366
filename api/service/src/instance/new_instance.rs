//! Determines the name and the placement target of a new instance.

use std::str::FromStr;

use basalt_model::target::PlacementTarget;
use basalt_model::{GroupName, InstanceName, MemberName, ProjectName, keys, restriction};

use super::petname;
use crate::call::Call;
use crate::error::Error;

/// Returns the name in the request, or generates an unused one if that is empty.
pub(crate) fn choose_name(call: &Call, project: &ProjectName, requested_name: &str) -> Result<InstanceName, Error> {
    let is_taken = |text: &str| InstanceName::new(text).is_ok_and(|name| call.view.instance(project, &name).is_some());
    match requested_name.is_empty() {
        // Generates a random name from words.
        true => InstanceName::new(petname::generate(is_taken)),
        false => InstanceName::new(requested_name),
    }
    .map_err(|e| Error::invalid("name", e))
}

/// Returns the placement target in `?target=member` or `?target=@group`, if the project allows it.
pub fn allowed_placement_target(call: &Call, project: &ProjectName) -> Result<PlacementTarget, Error> {
    let requested_target = parse_target(call)?;
    // Callers with full access may place instances anywhere.
    if call.caller.has_full_access() {
        return Ok(requested_target);
    }
    let Some(project) = call.view.projects.get(project) else { return Ok(requested_target) };
    let is_allowed = match &requested_target {
        PlacementTarget::Any => true,
        PlacementTarget::Member(_) => {
            !restriction::is_blocked_by_restriction(project, &keys::project::RESTRICTED_CLUSTER_TARGET)
        }
        PlacementTarget::Group(group) => {
            restriction::allowed_groups(project).is_none_or(|groups| groups.contains(group))
        }
    };
    if is_allowed {
        Ok(requested_target)
    } else {
        let key = match requested_target {
            PlacementTarget::Group(_) => keys::project::RESTRICTED_CLUSTER_GROUPS.name(),
            PlacementTarget::Any | PlacementTarget::Member(_) => keys::project::RESTRICTED_CLUSTER_TARGET.name(),
        };
        let name = project.name.as_str();
        Err(Error::restricted(key, &format!("project {name:?} does not allow this target: omit it")))
    }
}

fn parse_target(call: &Call) -> Result<PlacementTarget, Error> {
    match call.target().map(|text| (text, text.strip_prefix('@'))) {
        None => Ok(PlacementTarget::Any),
        // As long as the cluster group `default` has no record in the state, it implicitly contains every member.
        Some((_, Some(group))) if call.view.is_implicit_default_group(group) => Ok(PlacementTarget::Any),
        Some((_, Some(group))) => {
            let name = GroupName::from_str(group).map_err(|e| Error::invalid("target", e))?;
            if call.view.cluster_groups.contains_key(&name) {
                Ok(PlacementTarget::Group(name))
            } else {
                Err(Error::NotFound(format!("Cluster group {group:?}")))
            }
        }
        Some((member, None)) => {
            let name = MemberName::from_str(member).map_err(|e| Error::invalid("target", e))?;
            match call.view.member_named(&name) {
                Some(_) => Ok(PlacementTarget::Member(name)),
                None => Err(Error::NotFound(format!("Cluster member {member:?}"))),
            }
        }
    }
}
