//! Chooses the member that will own a volume. An instance must be on the same member as its volumes, so the project
//! keys that restrict the placement of instances apply to volumes too: `restricted.cluster.groups` limits the usable
//! members, and `restricted.cluster.target` decides whether a request may name one.

use basalt_model::keys::project::{RESTRICTED_CLUSTER_GROUPS, RESTRICTED_CLUSTER_TARGET};
use basalt_model::{NodeId, restriction};

use crate::call::Call;
use crate::error::Error;

/// Returns the member that is to own a new volume, or `None` if that is the local member. The owner is the member in
/// the query parameter `target=`, or else the local member if the project may use it, or else any online member that
/// the project may use.
///
/// # Errors
/// The project may not use the member in `target=`, or no member that it may use is online.
pub fn choose_remote_owner(call: &Call) -> Result<Option<NodeId>, Error> {
    if call.caller.is_from_member {
        // The member that forwarded the request has already chosen the local member.
        return Ok(None);
    }
    let target = call.remote_target_member()?;
    if call.target().is_some() {
        check_may_choose_member(call, target.unwrap_or_else(|| call.local_member_id()))?;
        return Ok(target);
    }
    if may_use_member(call, call.local_member_id()) {
        return Ok(None);
    }
    let mut candidates =
        call.view.members.keys().copied().filter(|node| call.view.is_online(*node) && may_use_member(call, *node));
    let no_member_error =
        || Error::Refused(format!("{RESTRICTED_CLUSTER_GROUPS}: no member of these groups is online"));
    candidates.next().map(Some).ok_or_else(no_member_error)
}

/// Checks that the caller may choose `owner` as the owner of a volume. A caller with full access may choose any member.
pub(crate) fn check_may_choose_member(call: &Call, owner: NodeId) -> Result<(), Error> {
    if call.caller.has_full_access() {
        return Ok(());
    }
    if !may_use_member(call, owner) {
        return Err(Error::restricted(RESTRICTED_CLUSTER_GROUPS.name(), "the project may not use this member"));
    }
    let view = &call.view;
    let project = call.project()?;
    let key = &RESTRICTED_CLUSTER_TARGET;
    // A member that has an instance of the project may always be named. Otherwise a tenant could not add a volume to an
    // instance that the scheduler has placed.
    let has_instance = view.undeleted_instances_on(owner).any(|instance| instance.project == project);
    if !has_instance
        && view
            .projects
            .get(&project)
            .is_some_and(|project_record| restriction::is_blocked_by_restriction(project_record, key))
    {
        let why = "the project may not choose this member: omit the target, or name the member of one of its instances";
        return Err(Error::restricted(key.name(), why));
    }
    Ok(())
}

/// Whether the project of the request may use a member.
fn may_use_member(call: &Call, node: NodeId) -> bool {
    call.project().ok().is_none_or(|project| call.view.project_may_use_member(&project, node))
}
