//! Rebuilds an instance: replaces its root file system, and keeps its configuration. Each rebuild gets a new epoch,
//! which identifies it.

use basalt_model::command::InstanceCommand;
use basalt_model::image::Image;
use basalt_model::instance::{Instance, Origin, Spec};
use basalt_model::keys::instance;
use basalt_model::{Command, Epoch};
use basalt_port::clock;
use basalt_types::instance::{Rebuild, Source, running};
use serde_json::Map;

use super::{delete, image_source, stopped, volatile};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::image::source::cached_image_options;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::{OperationResult, Outcome};
use crate::{pull, wait};

/// Replaces the root file system with an empty one or with that of an image.
pub async fn rebuild(call: Call, name: String, body: Rebuild) -> Outcome {
    let instance = call.find_instance(&name)?;
    delete::check_not_protected_from_replacement(&call, &instance)?;
    check_owner_online(&call, &instance)?;
    let mut source = body.source;
    if !matches!(source.kind.as_str(), "image" | "none") {
        return Err(Error::invalid("source.type", format!("{:?} is not one of image, none", source.kind)));
    }
    let image_to_download = image_source::resolve_remote_image(&call, &mut source, instance.spec.kind.as_str())?;
    let Some(remote_image) = image_to_download else {
        let spec = rebuilt_spec(&call, &instance, &source)?;
        let epoch = propose_rebuild(&call, &instance, spec).await?;
        return start_wait_operation(&call, instance, epoch);
    };
    // The image has to be downloaded, which happens in an operation. All checks that do not need the image are made
    // first, so that their errors are returned in the response. An empty root disk stands in for the image.
    if call.view.snapshots_of_instance(instance.id).next().is_some() {
        return Err(Error::Refused(format!("Instance {name} has snapshots, which would be lost: delete them")));
    }
    let options = cached_image_options(&call, &remote_image)?;
    let empty_spec = Spec { origin: Origin::Empty, ..instance.spec.clone() };
    // `running::REBUILD` is the error message for an instance that is running.
    stopped::require_stopped(&call, &instance, &rebuild_command(&instance, empty_spec), running::REBUILD)?;
    let operation_spec =
        OperationSpec { may_cancel: true, ..call.instance_operation("Rebuilding instance", &instance) };
    call.continue_in_operation(operation_spec, |call, handle| async move {
        let mut call = call;
        let fingerprint = pull::pull(&call.tasks, &remote_image, &options, &handle).await?;
        handle.forbid_cancel();
        call.view = call.latest_view();
        let instance = call.find_instance(&name)?;
        delete::check_not_protected_from_replacement(&call, &instance)?;
        let spec = rebuilt_spec(&call, &instance, &image_source::local_image_source(&fingerprint))?;
        let epoch = propose_rebuild(&call, &instance, spec).await?;
        wait_for_rebuild(&call, &instance, epoch, &handle).await
    })
}

/// Checks that the instance's owner is online.
pub(crate) fn check_owner_online(call: &Call, instance: &Instance) -> Result<(), Error> {
    fail_if_some(wait::owner_offline_error(&call.view, instance.id))
}

fn rebuilt_spec(call: &Call, instance: &Instance, source: &Source) -> Result<Spec, Error> {
    let image = image_source::resolve_source_image(call, source)?;
    let mut spec = instance.spec.clone();
    if let Some(image) = image.as_ref().filter(|image| image.kind != spec.kind) {
        return Err(Error::invalid("source", format!("the image is for a {}", image.kind.as_str())));
    }
    let fingerprint = image.as_ref().map(|image| image.fingerprint.clone());
    spec.origin = fingerprint.map_or(Origin::Empty, Origin::Image);
    spec.set_image_config(image.iter().flat_map(image_keys).collect());
    if let Some(image) = image {
        spec.architecture = image.architecture;
    }
    Ok(spec)
}

/// Returns the config keys that describe an image.
fn image_keys(image: &Image) -> impl Iterator<Item = (String, String)> {
    let property_keys = image.properties.iter().map(|(key, value)| (instance::IMAGE.key_for(key), value.clone()));
    property_keys.chain([(instance::VOLATILE_BASE_IMAGE.to_string(), image.fingerprint.to_string())])
}

/// Returns the command that rebuilds the instance as `spec` says.
fn rebuild_command(instance: &Instance, mut spec: Spec) -> Command {
    // A new value of the key `volatile.uuid.generation` tells the guest that its disk was replaced.
    volatile::renew_generation_uuid(&mut spec.config);
    let id = instance.id;
    let expected_generation = Some(instance.generation);
    let rebuild = InstanceCommand::Rebuild {
        id,
        spec: Box::new(spec),
        deletes_snapshots: false,
        at: clock::now(),
        expected_generation,
    };
    Command::Instance(rebuild)
}

/// Requests a rebuild and returns its epoch.
async fn propose_rebuild(call: &Call, instance: &Instance, spec: Spec) -> Result<Epoch, Error> {
    let command = rebuild_command(instance, spec);
    stopped::require_stopped(call, instance, &command, running::REBUILD)?;
    call.propose(command).await?;
    // `highest_epoch` is the last epoch that the instance was given, which is that of the rebuild. It keeps that value
    // even if the rebuild has already failed, because no epoch is given out twice.
    let highest_epoch = call.latest_view().instances.get(&instance.id).map(|i| i.pending.highest_epoch);
    highest_epoch.ok_or_else(|| Error::Refused("the instance was deleted meanwhile".into()))
}

fn start_wait_operation(call: &Call, instance: Instance, epoch: Epoch) -> Outcome {
    let operation_spec = call.instance_operation("Rebuilding instance", &instance);

    call.continue_in_operation(operation_spec, |call, handle| async move {
        wait_for_rebuild(&call, &instance, epoch, &handle).await
    })
}

async fn wait_for_rebuild(call: &Call, instance: &Instance, epoch: Epoch, handle: &OperationHandle) -> OperationResult {
    wait::rebuilt(&call.tasks, instance.id, epoch, handle).await?;
    call.publish_instance_event("instance-updated", instance);
    Ok(Map::new())
}
