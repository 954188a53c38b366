//! The record of a new volume.

use basalt_model::instance::Config;
use basalt_model::volume::{Content, CustomVolume, JobRecord, Origin, Stage};
use basalt_model::{Epoch, Generation, PoolName, VolumeId, VolumeName};
use basalt_port::clock;

use crate::call::Call;
use crate::error::Error;

/// Returns the record of a new volume on this member, in the project of the request `call`. `content` is the content
/// type (files, block or ISO), and `origin` says where the initial data comes from.
///
/// # Errors
/// The name is not valid, or the project does not exist or is not visible to the caller.
pub(crate) fn new_volume(
    call: &Call,
    pool: &PoolName,
    name: &str,
    content: Content,
    origin: Origin,
    config: Config,
) -> Result<CustomVolume, Error> {
    Ok(CustomVolume {
        // A version 7 UUID starts with the time, so volumes are listed in the order of their creation.
        id: VolumeId(uuid::Uuid::now_v7()),
        pool: pool.clone(),
        project: call.volume_project()?,
        name: VolumeName::new(name).map_err(|e| Error::invalid("name", e))?,
        owner: call.local_member_id(),
        epoch: Epoch(1),
        content,
        origin,
        description: String::new(),
        config,
        created_at: clock::now(),
        generation: Generation(1),
        stage: Stage::Pending,
        job: JobRecord::default(),
    })
}
