//! The space that a volume takes.

use basalt_model::volume::Content;
use basalt_model::{NodeId, PoolName, VolumeId};
use basalt_types::volume as wire;

use super::{Kind, Place, find};
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Shown};

/// What a request measures.
struct Measured {
    id: VolumeId,
    owner: Option<NodeId>,
    pool: PoolName,
    /// Size that the user has chosen.
    size: Option<u64>,
    /// Whether the pool may be unable to keep files within that size.
    files: bool,
}

pub async fn get(mut call: Call, place: Place) -> Shown<wire::State> {
    // The volume, or another one with its name, may just have been created or deleted through another member.
    if measured(&call, &place).is_err() {
        call.confirm().await?;
    }
    let Some(volume) = measured(&call, &place)? else { return outcome::shown(wire::State::default()) };
    if let Some(owner) = volume.owner.filter(|owner| *owner != call.me() && call.view.online(*owner)) {
        return Err(Error::Elsewhere(owner));
    }
    if volume.owner != Some(call.me()) {
        // The owner is unavailable. An empty state lets clients still show the rest of the volume.
        return outcome::shown(wire::State::default());
    }
    let volumes = &call.ports.volumes;
    let limit = match volume.size {
        Some(size) if !volume.files || volumes.limits_files(&volume.pool) => Some(size),
        Some(_) | None => None,
    };
    let usage = volumes.usage(volume.id).await?;
    let usage = usage.map(|usage| wire::Usage { used: usage.used, total: limit.or(usage.size).unwrap_or(0) });
    outcome::shown(wire::State { usage })
}

/// Returns the volume that the path names; `None` for an image, whose usage is not measured.
fn measured(call: &Call, place: &Place) -> Result<Option<Measured>, Error> {
    Ok(match place.kind()? {
        Kind::Custom => {
            let volume = find::custom(call, place)?;
            let size = volume.size();
            let files = volume.content == Content::Files;
            Some(Measured { id: volume.id, owner: Some(volume.owner), pool: volume.pool, size, files })
        }
        Kind::Root(kind) => {
            let instance = find::owner(call, place, kind)?;
            let root = call.view.root_disk(&instance.project, &instance.spec);
            let root = root.ok_or_else(|| Error::NotFound("Storage volume".into()))?;
            let owner = instance.placement.owner().map(|(node, _)| node);
            let files = kind == basalt_model::instance::Kind::Container;
            Some(Measured { id: instance.id.into(), owner, pool: root.pool, size: root.size, files })
        }
        Kind::Image => None,
    })
}
