//! Finds the volume that a request names.

use basalt_model::instance::{self, Instance};
use basalt_model::volume::{CustomVolume, Stage};
use basalt_model::{InstanceName, PoolName, ProjectName, StateView, VolumeName};

use super::{Kind, VolumeParams};
use crate::call::Call;
use crate::error::Error;
use crate::wait::owner_offline_error;

/// Returns the custom volume that the request path names.
///
/// # Errors
/// There is none of that name, or there are several, or users cannot change volumes of this kind.
pub fn custom_volume(call: &Call, params: &VolumeParams) -> Result<CustomVolume, Error> {
    // The query parameter `target=` names a member. This call only refuses a name that no member has.
    call.remote_target_member()?;
    custom_volume_on_member(call, params, call.target())
}

/// Like [`custom_volume`], for the volume that `member` has.
pub(crate) fn custom_volume_on_member(
    call: &Call,
    params: &VolumeParams,
    member: Option<&str>,
) -> Result<CustomVolume, Error> {
    match params.kind()? {
        Kind::Custom => {}
        Kind::Root(_) => {
            let why = "this is the root volume of an instance: change, copy, export or delete that instance";
            return Err(Error::Refused(why.into()));
        }
        Kind::Image => return Err(Error::Refused("image volumes are managed by Basalt".into())),
    }
    let pool = call.find_pool(&params.pool_name)?;
    let project = call.project()?;
    let volume = by_name(&call.view, &pool.name, &project, &params.volume, member)?;
    crate::host_access::check_volume(&call.caller, &call.view, volume)?;
    Ok(volume.clone())
}

/// Returns the volume of that name on `member`, or on any member if only one has it. A volume that is being moved is
/// found at its source.
///
/// # Errors
/// There is none of that name, or several members have one.
pub(crate) fn by_name<'a>(
    view: &'a StateView,
    pool: &PoolName,
    project: &ProjectName,
    name: &str,
    member: Option<&str>,
) -> Result<&'a CustomVolume, Error> {
    let not_found_error = || Error::NotFound(format!("Storage volume {name:?}"));
    let parsed_name = VolumeName::new(name).map_err(|_| not_found_error())?;
    let owner_name_of =
        |volume: &CustomVolume| view.members.get(&volume.owner).map_or("", |member| member.name.as_str());
    let volumes_with_name = view.volumes_named(pool, project, &parsed_name);
    let member = if view.is_shared_pool(pool) { None } else { member };
    let mut matching_volumes: Vec<&CustomVolume> =
        volumes_with_name.filter(|volume| member.is_none_or(|member| owner_name_of(volume) == member)).collect();
    if matching_volumes.iter().any(|volume| !volume.is_move_target()) {
        matching_volumes.retain(|volume| !volume.is_move_target());
    }
    match matching_volumes.len() {
        0 => Err(not_found_error()),
        1 => Ok(matching_volumes[0]),
        _ => {
            let members: Vec<&str> = matching_volumes.iter().map(|volume| owner_name_of(volume)).collect();
            let why = format!("is missing: members {} each have a storage volume {name:?}", members.join(", "));
            Err(Error::invalid("target", why))
        }
    }
}

/// Returns the volume if this member owns it, or if its owner is offline, so that the request cannot be forwarded.
/// Callers that need the volume's data must then call [`check_local`].
///
/// # Errors
/// Same as [`custom_volume`]. If another member owns the volume and is online, the error is [`Error::ForwardTo`], which
/// forwards the request to that member.
pub async fn custom_volume_or_forward(call: &mut Call, params: &VolumeParams) -> Result<CustomVolume, Error> {
    // If the lookup fails, repeat it with an up-to-date view: the volume, or another one with its name, may just have
    // been created or deleted through another member.
    if custom_volume(call, params).is_err() {
        call.refresh_with_quorum().await?;
    }
    let volume = custom_volume(call, params)?;
    if call.view.is_online(volume.owner) {
        call.forward_unless_local(volume.owner).map(|()| volume)
    } else {
        Ok(volume)
    }
}

/// Returns the volume if this member has it, and the request may access its files.
pub async fn for_file_access(call: &mut Call, params: &VolumeParams) -> Result<CustomVolume, Error> {
    let volume = custom_volume_or_forward(call, params).await?;
    check_local(call, &volume)?;
    if volume.stage != Stage::Ready {
        return Err(Error::Conflict(format!("storage volume {} is not there yet", volume.name)));
    }
    match call.view.volume_change_blocker(&volume) {
        // The volume is busy, or is moving with its instance, so a write would be lost. `can_write` says that the
        // request is one that can change something.
        Some(why) if call.parameters.can_write => Err(Error::Conflict(format!("storage volume {} {why}", volume.name))),
        Some(_) | None => Ok(volume),
    }
}

/// Checks that this member has the volume.
///
/// # Errors
/// Its owner is offline.
pub fn check_local(call: &Call, volume: &CustomVolume) -> Result<(), Error> {
    let remote_volume_error = || Error::Unavailable(format!("storage volume {} is on another member", volume.name));
    if volume.owner == call.local_member_id() {
        Ok(())
    } else {
        Err(owner_offline_error(&call.view, volume.id).map_or_else(remote_volume_error, Error::from))
    }
}

/// Returns the instance whose root volume the path names.
///
/// # Errors
/// The pool has no root volume of such an instance.
pub fn instance_of_root(call: &Call, params: &VolumeParams, kind: instance::Kind) -> Result<Instance, Error> {
    let pool = call.find_pool(&params.pool_name)?;
    let project = call.project()?;
    let parsed_name = InstanceName::new(params.volume.as_str()).ok();
    let named_instance = parsed_name.and_then(|name| call.view.instance(&project, &name));
    let is_in_pool =
        |i: &&Instance| i.spec.kind == kind && call.view.root_pool(&i.project, &i.spec).as_ref() == Some(&pool.name);
    named_instance.filter(is_in_pool).cloned().ok_or_else(|| Error::NotFound("Storage volume".into()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::volume::{CopyOf, Origin};
    use basalt_model::{ClusterState, NodeId, Version, VolumeId, testing};

    use super::*;

    #[test]
    fn a_moving_volume_is_found_at_its_source() {
        let source = testing::volume("default", "data");
        let copy =
            CopyOf { source: source.id, source_snapshot: None, snapshot_id_pairs: Vec::new(), replaces_source: true };
        let incoming = CustomVolume {
            id: VolumeId(uuid::Uuid::from_u128(2)),
            owner: NodeId(2),
            origin: Origin::Copy(Box::new(copy)),
            stage: Stage::Pending,
            ..source.clone()
        };
        let mut state = ClusterState::default();
        for volume in [&source, &incoming] {
            let key = (volume.pool.clone(), volume.project.clone(), volume.name.clone(), volume.owner);
            state.members.insert(volume.owner, testing::member(volume.owner, &format!("node{}", volume.owner.0)));
            state.volume_names.insert(key, volume.id);
            state.volumes.insert(volume.id, volume.clone());
        }
        let view = StateView::new(Version(1), Arc::new(state));
        let found = |member| by_name(&view, &source.pool, &source.project, "data", member).unwrap().id;
        assert_eq!((found(None), found(Some("node2"))), (source.id, incoming.id));
    }
}
