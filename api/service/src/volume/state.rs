//! Handles the request for a volume's state, which reports its used space and its size limit.

use basalt_model::volume::Content;
use basalt_model::{NodeId, PoolName, VolumeId};
use basalt_types::volume as wire;

use super::{Kind, VolumeParams, find};
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, ObjectResult};

/// The storage volume or root disk whose space is requested.
struct MeasuredVolume {
    id: VolumeId,
    owner: Option<NodeId>,
    pool: PoolName,
    /// Size that the user has chosen.
    size: Option<u64>,
    /// Whether the volume is a file system instead of a block device. Only some pools can enforce the size of a file
    /// system.
    is_file_system: bool,
}

pub async fn get(mut call: Call, params: VolumeParams) -> ObjectResult<wire::State> {
    // If the lookup fails, this member's view may be stale: a volume with this name may just have been created or
    // deleted through another member. Look it up again in a confirmed view.
    if find_measured_volume(&call, &params).is_err() {
        call.refresh_with_quorum().await?;
    }
    let Some(volume) = find_measured_volume(&call, &params)? else {
        return outcome::without_etag(wire::State::default());
    };
    if let Some(owner) = volume.owner.filter(|owner| *owner != call.local_member_id() && call.view.is_online(*owner)) {
        // This error makes the API forward the request to the owner.
        return Err(Error::ForwardTo(owner));
    }
    if volume.owner != Some(call.local_member_id()) {
        // The owner is unavailable. An empty state lets clients still show the rest of the volume.
        return outcome::without_etag(wire::State::default());
    }
    let volumes = &call.ports.volumes;
    let limit = match volume.size {
        Some(size) if !volume.is_file_system || volumes.can_limit_files(&volume.pool) => Some(size),
        Some(_) | None => None,
    };
    let usage = volumes.usage(volume.id).await?;
    let usage = usage.map(|usage| wire::Usage { used: usage.used_bytes, total: limit.or(usage.size).unwrap_or(0) });
    outcome::without_etag(wire::State { usage })
}

/// Returns the volume that the path names; `None` for an image, whose usage is not measured.
fn find_measured_volume(call: &Call, params: &VolumeParams) -> Result<Option<MeasuredVolume>, Error> {
    Ok(match params.kind()? {
        Kind::Custom => {
            let volume = find::custom_volume(call, params)?;
            let size = volume.size();
            let is_file_system = volume.content == Content::Files;
            Some(MeasuredVolume { id: volume.id, owner: Some(volume.owner), pool: volume.pool, size, is_file_system })
        }
        Kind::Root(kind) => {
            let instance = find::instance_of_root(call, params, kind)?;
            let root_disk = call.view.root_disk(&instance.project, &instance.spec);
            let root_disk = root_disk.ok_or_else(|| Error::NotFound("Storage volume".into()))?;
            let owner = instance.placement.owner().map(|(node, _)| node);
            let is_file_system = kind == basalt_model::instance::Kind::Container;
            Some(MeasuredVolume {
                id: instance.id.into(),
                owner,
                pool: root_disk.pool,
                size: root_disk.size,
                is_file_system,
            })
        }
        Kind::Image => None,
    })
}
