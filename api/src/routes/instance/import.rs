//! Imports an instance through `POST /1.0/instances`. The request body is either one backup file, or several: the
//! backup file of the instance, and one for each of its storage volumes.

mod volumes;

use basalt_model::target::PlacementTarget;
use basalt_service::instance::import::{ImportOptions, Purpose, Upload, owner, restore};
use basalt_service::instance::new_instance;
use basalt_service::outcome::Outcome;
use basalt_types::instance::Put;

use crate::call::HttpCall;
use crate::dialect::prefixed_utf8_header;
use crate::error::Error;
use crate::routes::backup::receive::receive;
use crate::routes::backup::several;

/// Imports an instance. The request is forwarded to the member that will own the instance.
pub(super) async fn post(call: HttpCall) -> Outcome {
    let project = call.project()?;
    // The member or cluster group in the query parameter `target`.
    let target = new_instance::allowed_placement_target(&call, &project)?;
    // If the body has several backup files, the query parameter `files` gives their lengths.
    let file_lengths = call.query("files").map(several::parse_lengths).transpose()?;
    // Whether to skip the backups of storage volumes that are enclosed in the instance's backup file.
    let without_volumes = call.flag("without-volumes");
    // If the import is part of a move from another cluster, the query parameter `move` has the configuration keys,
    // devices and profiles that the move changes.
    let changes = call.query("move").map(serde_json::from_str::<Put>).transpose();
    let changes = changes.map_err(|why| Error::invalid("move", why))?;
    // If the user has not chosen a member or group, use the member that has the instance's existing storage volumes.
    let volume_member = match target {
        PlacementTarget::Any => {
            volumes::member_with_volumes(&call, &project, file_lengths.is_some(), without_volumes).await?
        }
        PlacementTarget::Member(_) | PlacementTarget::Group(_) => None,
    };
    let owner = owner::choose(&call, &project, &volume_member.map_or_else(|| target.clone(), PlacementTarget::Member))?;
    call.forward_unless_local(owner)?;
    let options = {
        // Clients prefix these headers with `X-LXD-` or `X-Incus-`.
        let header_text = |name: &str| prefixed_utf8_header(&call.headers, name).map(str::to_owned);
        let purpose = if changes.is_some() { Purpose::Move } else { Purpose::Restore };
        // Whether the imported instance keeps writable disks that other instances also use.
        let share_disks = call.flag("share-disks");
        ImportOptions {
            project,
            placement_target: target,
            name: header_text("name")?,
            pool: header_text("pool")?,
            purpose,
            share_disks,
        }
    };
    let changes = changes.unwrap_or_default();
    let import = |instance, volumes, received_bytes| {
        restore(
            (*call).clone(),
            options,
            Upload { instance, volume_files: volumes, without_volumes, move_changes: changes },
            received_bytes,
        )
    };
    match file_lengths {
        Some(lengths) => several::receive(&call, &lengths, |(instance, volumes)| import(instance, volumes, None)).await,
        None => receive(&call, |file, received_bytes| import(file, Vec::new(), Some(received_bytes))).await,
    }
}
