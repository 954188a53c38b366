//! Creates volumes. The request for an empty volume returns when the volume exists; a copy is made in an operation.

use basalt_model::Command;
use basalt_model::command::VolumeCommand;
use basalt_model::keys::volume::SIZE;
use basalt_model::pool::Pool;
use basalt_model::volume::{Content, CustomVolume, Origin};
use basalt_types::volume::Post;

use super::record::new_volume;
use super::{VolumeParams, config, copy, edit, migrate};
use crate::await_applied::run_to_completion;
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Outcome};
use crate::spec::root_disk;
use crate::volume_resource::url;
use crate::wait;

/// Minimum size of a disk in bytes. A smaller size usually means that the unit is missing.
const MIN_DISK_SIZE: u64 = 1 << 20;

/// Creates a volume in `pool`. This member is its owner.
pub async fn post(call: Call, params: VolumeParams, pool: Pool, body: Post) -> Outcome {
    let kind = if params.kind.is_empty() { &body.kind } else { &params.kind };
    if !matches!(kind.as_str(), "" | "custom") {
        return Err(Error::invalid("type", format!("{kind:?} cannot be created here: only custom volumes can")));
    }
    match body.source.kind.as_str() {
        "" | "none" => create_empty(call, &pool, body).await,
        "copy" => copy::post(call, &pool, body).await,

        "migration" => migrate::receive(call, &pool, body).await,
        other => Err(Error::invalid("source.type", format!("{other:?} is neither copy nor migration"))),
    }
}

async fn create_empty(call: Call, pool: &Pool, body: Post) -> Outcome {
    let content = match body.content_type.as_str() {
        "" | "filesystem" => Content::Files,
        "block" => Content::Block,
        "iso" => {
            let why = "is for uploaded images: basalt storage volume import POOL FILE NAME --type=iso";
            return Err(Error::invalid("content_type", why));
        }
        other => return Err(Error::invalid("content_type", format!("{other:?} is neither filesystem nor block"))),
    };
    let has_explicit_size = SIZE.text(&body.config).is_some_and(|size| !size.is_empty());
    let config = config::for_new_volume(&call.view, pool, content, body.config)?;
    let volume = new_volume(&call, &pool.name, &body.name, content, Origin::Empty, config)?;
    let mut volume = CustomVolume { description: body.description, ..volume };
    if !has_explicit_size && edit::has_unenforced_size(&call, &volume) {
        // The size is the pool's default. Drop it, because this pool cannot limit the size of a file system volume.
        volume.config.remove(SIZE.name());
    }
    edit::check_size_enforced(&call, &volume)?;
    if let Some(size) = volume.size().filter(|size| content == Content::Block && *size < MIN_DISK_SIZE) {
        let why = format!("is only {size} bytes, too small for a disk: add a unit, as in size=20GiB");
        return Err(Error::invalid("config.size", why));
    }
    // Warn about a block volume in a ZFS pool if some members provide ZFS only through zfs-fuse.
    let fuse_warning =
        (content == Content::Block).then(|| root_disk::zfs_fuse_warning(&call.view, &pool.name, pool.kind)).flatten();
    let id = volume.id;
    let url = url(&volume);
    let project = volume.project.clone();
    let command = VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() };
    call.propose(Command::Volume(command)).await?;
    let tasks = call.tasks.clone();
    // Wait even if the client disconnects, so that a volume that cannot be created is still removed from the state.
    run_to_completion(&call, async move { wait::volume::created_or_delete(&tasks, id, None).await }).await?;
    call.publish_event("storage-volume-created", url, Some(&project));
    outcome::with_warnings(outcome::done(), fuse_warning)
}
