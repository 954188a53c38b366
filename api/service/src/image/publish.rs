//! Creates an image from an instance or a snapshot. The instance's owner does the work, because it has the root file
//! system.

use basalt_model::image::Compression;
use basalt_model::instance::{Instance, Kind};
use basalt_model::keys::cluster::IMAGES_COMPRESSION_ALGORITHM;
use basalt_model::{AliasKey, AliasName, SnapshotId, SnapshotName, StateView};
use basalt_port::clock;
use basalt_port::image::PublishRequest;
use basalt_types::image::{Post, PostSource};
use basalt_types::instance::running;

use super::register;
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::operation::OperationSpec;
use crate::outcome::Outcome;
use crate::pull::ImageOptions;
use crate::wait;

/// Metadata key in which clients look for progress.
const PROGRESS_KEY: &str = "create_image_from_container_pack_progress";

pub(crate) async fn post(mut call: Call, post: Post) -> Outcome {
    let source = post.source.clone().unwrap_or_default();
    let (instance, snapshot) = find_source(&call, &source)?;
    let compression = match post.compression_algorithm.as_str() {
        "" => IMAGES_COMPRESSION_ALGORITHM.of(&call.view.config),
        text => text,
    };
    let invalid_error = |why| Error::invalid("compression_algorithm", format!("{compression:?} {why}"));
    let compression = compression.parse::<Compression>().map_err(invalid_error)?;
    // A published image has no image server from which it could be updated.
    let update_source = None;
    let options = register::parse_options(&call, &post, update_source)?;
    fail_if_some(wait::owner_offline_error(&call.view, instance.id))?;
    let Some((node, _)) = instance.placement.owner() else {
        return Err(Error::Refused("the instance is not on a member yet: there is nothing to export".into()));
    };
    check_aliases_free(&mut call, &options).await?;
    // Checked last, so that the user does not stop the guest for a request that then fails for another reason.
    let may_be_running = instance.is_running_or_frozen() || !instance.is_settled();
    if snapshot.is_none() && may_be_running {
        // `running::PUBLISH` is the error message for an instance that is running.
        return Err(Error::Refused(running::PUBLISH.into()));
    }
    call.forward_unless_local(node)?;
    call.audit_instance_action("published-as-image", &instance);
    let request = PublishRequest {
        instance: instance.id,
        snapshot,
        compression,
        // Without properties in the request, the image keeps those of the image that the instance was created from.
        properties: Some(options.properties.clone()).filter(|properties| !properties.is_empty()),
        created_at: clock::now(),
        expires_at: options.expires_at.unwrap_or_default(),
    };
    // Publishing an image has the same operation description as downloading or uploading one.
    let spec = OperationSpec { resources: Vec::new(), ..call.instance_operation("Downloading image", &instance) };
    call.continue_in_operation(spec, |call, handle| async move {
        let report_progress =
            |bytes: u64| handle.set_progress(PROGRESS_KEY, format!("Image pack: {:.2}MB", bytes as f64 / 1e6));
        register::register_stored_image(&call, call.tasks.images.publish(request, &report_progress).await?, &options)
            .await
    })
}

/// Refuses aliases that are in use. If the conflict were found only after publishing, the image would lack its alias.
/// Confirms the state with a quorum before refusing, because this member may not know yet that an alias was removed.
async fn check_aliases_free(call: &mut Call, options: &ImageOptions) -> Result<(), Error> {
    let find_taken_alias = |view: &StateView| {
        let alias_key = |name: &AliasName| AliasKey { project: options.project.clone(), name: name.clone() };
        options.aliases.iter().find(|name| view.image_aliases.contains_key(&alias_key(name)))
    };
    if find_taken_alias(&call.view).is_none() {
        return Ok(());
    }
    call.refresh_with_quorum().await?;
    match find_taken_alias(&call.view) {
        Some(name) => Err(Error::AlreadyExists(format!("image alias already exists: {name}"))),
        None => Ok(()),
    }
}

/// Returns the instance to create the image from, and the snapshot if one is named.
fn find_source(call: &Call, source: &PostSource) -> Result<(Instance, Option<SnapshotId>), Error> {
    let invalid_error = |why: &str| Error::invalid("source.name", format!("{:?} {why}", source.name));
    let (name, snapshot) = match (source.kind.as_str(), source.name.split_once('/')) {
        (_, None) if source.name.is_empty() => return Err(Error::invalid("source.name", "is missing")),
        ("snapshot", None) => return Err(invalid_error("is not INSTANCE/SNAPSHOT")),
        ("snapshot", Some((name, snapshot))) => (name, Some(snapshot)),
        (_, None) => (source.name.as_str(), None),
        (_, Some(_)) => return Err(invalid_error("names a snapshot: set source.type to snapshot")),
    };
    let instance = call.find_instance(name)?;
    let kind = match source.kind.as_str() {
        "container" => Some(Kind::Container),
        "virtual-machine" => Some(Kind::VirtualMachine),
        _ => None,
    };
    if kind.is_some_and(|kind| kind != instance.spec.kind) {
        return Err(Error::invalid("source.type", format!("the instance is a {}", instance.spec.kind.as_str())));
    }
    let not_found = || Error::NotFound("Instance snapshot".into());
    let snapshot = snapshot.map(|name| {
        let name = SnapshotName::new(name).map_err(|_| not_found())?;
        call.view.snapshot_named(instance.id, &name).map(|record| record.id).ok_or_else(not_found)
    });
    Ok((instance, snapshot.transpose()?))
}
