//! Chooses the member that will own a volume. Instances need their volumes on the same member, so
//! `restricted.cluster.groups` and `restricted.cluster.target` apply to both.

use basalt_model::keys::project::{RESTRICTED_CLUSTER_GROUPS, RESTRICTED_CLUSTER_TARGET};
use basalt_model::{NodeId, restriction};

use crate::call::Call;
use crate::error::Error;

/// Returns the member that is to own a new volume, or `None` if that is this member. The owner is the member in
/// `target=`, or else this member if the project may use it, or else any online member that the project may use.
///
/// # Errors
/// The project may not use the member in `target=`, or none that is online.
pub fn choose_remote(call: &Call) -> Result<Option<NodeId>, Error> {
    if call.caller.is_from_member {
        // The member that forwarded the request has already chosen this one.
        return Ok(None);
    }
    let target = call.remote_target_member()?;
    if call.target().is_some() {
        check_permitted(call, target.unwrap_or_else(|| call.local_member_id()))?;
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

/// Checks that the caller may choose this member. As for instances, callers with full access may choose any.
pub(crate) fn check_permitted(call: &Call, owner: NodeId) -> Result<(), Error> {
    if call.caller.has_full_access() {
        return Ok(());
    }
    if !may_use_member(call, owner) {
        return Err(Error::restricted(RESTRICTED_CLUSTER_GROUPS.name(), "the project may not use this member"));
    }
    let view = &call.view;
    let project = call.project()?;
    let key = &RESTRICTED_CLUSTER_TARGET;
    // Without this exception, a tenant could not add a volume to an instance that the scheduler has placed.
    let has_instance = view.undeleted_instances_on(owner).any(|instance| instance.project == project);
    if !has_instance
        && view.projects.get(&project).is_some_and(|project_record| restriction::blocks(project_record, key))
    {
        let why = "the project may not choose this member: omit the target, or name the member of one of its instances";
        return Err(Error::restricted(key.name(), why));
    }
    Ok(())
}

/// Whether the project of the request may use a member.
fn may_use_member(call: &Call, node: NodeId) -> bool {
    call.project().ok().is_none_or(|project| call.view.may_be_on(&project, node))
}
