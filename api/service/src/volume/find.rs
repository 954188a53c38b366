//! Finds the volume that a request names.

use basalt_model::instance::{self, Instance};
use basalt_model::volume::{CustomVolume, Stage};
use basalt_model::{InstanceName, PoolName, ProjectName, StateView, VolumeName};

use super::{Kind, Place};
use crate::call::Call;
use crate::error::Error;
use crate::wait::lost_owner;

/// Returns the volume that the path names, which a user has made.
///
/// # Errors
/// There is none of that name, or there are several, or users cannot change volumes of this kind.
pub fn custom(call: &Call, place: &Place) -> Result<CustomVolume, Error> {
    call.other_target()?;
    custom_on(call, place, call.target())
}

/// Like [`custom`], for the volume that `member` has.
pub(crate) fn custom_on(call: &Call, place: &Place, member: Option<&str>) -> Result<CustomVolume, Error> {
    match place.kind()? {
        Kind::Custom => {}
        Kind::Root(_) => {
            let why = "this is the root volume of an instance: change, copy, export or delete that instance";
            return Err(Error::Refused(why.into()));
        }
        Kind::Image => return Err(Error::Refused("image volumes are managed by Basalt".into())),
    }
    let pool = call.pool(&place.name)?;
    let project = call.project()?;
    let volume = named(&call.view, &pool.name, &project, &place.volume, member)?;
    crate::host_access::check_volume(&call.who, &call.view, volume)?;
    Ok(volume.clone())
}

/// Returns the volume of that name on `member`, or on any member if only one has it. A volume that is being moved is
/// found at its source.
///
/// # Errors
/// There is none of that name, or several members have one.
pub(crate) fn named<'a>(
    view: &'a StateView,
    pool: &PoolName,
    project: &ProjectName,
    name: &str,
    member: Option<&str>,
) -> Result<&'a CustomVolume, Error> {
    let missing = || Error::NotFound(format!("Storage volume {name:?}"));
    let valid = VolumeName::new(name).map_err(|_| missing())?;
    let owner = |volume: &CustomVolume| view.members.get(&volume.owner).map_or("", |member| member.name.as_str());
    let all = view.volumes_named(pool, project, &valid);
    let member = if view.is_shared_pool(pool) { None } else { member };
    let mut found: Vec<&CustomVolume> =
        all.filter(|volume| member.is_none_or(|member| owner(volume) == member)).collect();
    if found.iter().any(|volume| !volume.is_successor()) {
        found.retain(|volume| !volume.is_successor());
    }
    match found.len() {
        0 => Err(missing()),
        1 => Ok(found[0]),
        _ => {
            let members: Vec<&str> = found.iter().map(|volume| owner(volume)).collect();
            let why = format!("is missing: members {} each have a storage volume {name:?}", members.join(", "));
            Err(Error::invalid("target", why))
        }
    }
}

/// Returns the volume if this member owns it, or if its owner is offline: see [`check_local`].
///
/// # Errors
/// Same as [`custom`]; or the volume is [`Error::Elsewhere`].
pub async fn local(call: &mut Call, place: &Place) -> Result<CustomVolume, Error> {
    // The volume, or another one with its name, may just have been created or deleted through another member.
    if custom(call, place).is_err() {
        call.confirm().await?;
    }
    let volume = custom(call, place)?;
    if call.view.online(volume.owner) { call.on(volume.owner).map(|()| volume) } else { Ok(volume) }
}

/// Returns the volume if this member has it, and the request may access its files.
pub async fn with_files(call: &mut Call, place: &Place) -> Result<CustomVolume, Error> {
    let volume = local(call, place).await?;
    check_local(call, &volume)?;
    if volume.stage != Stage::Ready {
        return Err(Error::Conflict(format!("storage volume {} is not there yet", volume.name)));
    }
    match call.view.volume_change_blocker(&volume) {
        // A write at this time would be lost.
        Some(why) if call.parameters.writes => Err(Error::Conflict(format!("storage volume {} {why}", volume.name))),
        Some(_) | None => Ok(volume),
    }
}

/// Checks that this member has the volume.
///
/// # Errors
/// Its owner is offline.
pub fn check_local(call: &Call, volume: &CustomVolume) -> Result<(), Error> {
    let away = || Error::Unavailable(format!("storage volume {} is on another member", volume.name));
    if volume.owner == call.me() {
        Ok(())
    } else {
        Err(lost_owner(&call.view, volume.id).map_or_else(away, Error::from))
    }
}

/// Returns the instance whose root volume the path names.
///
/// # Errors
/// The pool has no root volume of such an instance.
pub fn owner(call: &Call, place: &Place, kind: instance::Kind) -> Result<Instance, Error> {
    let pool = call.pool(&place.name)?;
    let project = call.project()?;
    let named = InstanceName::new(place.volume.as_str()).ok();
    let found = named.and_then(|name| call.view.instance(&project, &name));
    let is_here =
        |i: &&Instance| i.spec.kind == kind && call.view.root_pool(&i.project, &i.spec).as_ref() == Some(&pool.name);
    found.filter(is_here).cloned().ok_or_else(|| Error::NotFound("Storage volume".into()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::volume::{CopyOf, Origin};
    use basalt_model::{ClusterState, NodeId, Version, VolumeId, testing};

    use super::*;

    #[test]
    fn a_volume_on_its_way_is_where_it_was() {
        let source = testing::volume("default", "data");
        let copy = CopyOf { source: source.id, point: None, snapshots: Vec::new(), moves: true };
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
        let found = |member| named(&view, &source.pool, &source.project, "data", member).unwrap().id;
        assert_eq!((found(None), found(Some("node2"))), (source.id, incoming.id));
    }
}
