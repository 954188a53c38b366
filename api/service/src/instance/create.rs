//! Creates instances.

use basalt_model::command::InstanceCommand;
use basalt_model::image::Image;
use basalt_model::instance::{Instance, Intent, Kind, Origin, Placement, Run, Spec};
use basalt_model::{Command, Generation, InstanceId, ProjectName, Timestamp, keys};
use basalt_port::clock;
use basalt_port::remote::RemoteImage;
use basalt_types::instance::{Post, Source};
use serde_json::Map;

use super::copy_volumes::VolumeCopies;
use super::image_source::{local_image_source, resolve_remote_image, resolve_source_image};
use super::migrate::receive;
use super::new_instance::{allowed_placement_target, choose_name};
use super::{copy, refresh, restore, size, volatile};
use crate::backup::omission_warnings;
use crate::call::Call;
use crate::error::Error;
use crate::image::source::cached_image_options;
use crate::instance_resource::creation_operation_spec;
use crate::operation::OperationSpec;
use crate::outcome::{self, Outcome};
use crate::{pull, spec, wait};

pub async fn post(call: Call, mut body: Post) -> Outcome {
    if body.source.kind == "migration" {
        return receive::post(call, body).await;
    }
    if body.source.kind == "copy"
        && body.source.refresh
        && let Some(existing_copy) = refresh::find_copy_to_refresh(&call, &body)?
    {
        return refresh::refresh(call, existing_copy, body).await;
    }
    if let Some(remote_image) = resolve_remote_image(&call, &mut body.source, &body.kind)? {
        return create_from_remote_image(call, body, remote_image);
    }
    // Warnings about the settings of the source that a copy leaves out.
    let mut omissions = copy::omission_warnings(&call, &body)?;
    let mut instance = new_instance_record(&call, body.clone())?;
    let dropped_failover = spec::unfulfilled::drop_unusable_failover(&call.view, &instance.project, &mut instance.spec);
    omissions.extend(omission_warnings(Vec::from_iter(dropped_failover)));
    check_project_requirements(&call, &instance)?;
    // The storage volumes that are copied along with the instance, if any.
    let mut volume_copies = VolumeCopies::plan(&call, &mut instance, &body)?;
    let starts_later = defer_start(&call, &mut instance);
    // `simulated_view` is a simulated state in which the new volumes already exist.
    let view = volume_copies.as_ref().map_or(&call.view, |volume_copies| &volume_copies.simulated_view);
    let current_instance = None;
    let mut warnings = spec::warnings(view, &instance.project, &instance.spec, current_instance);
    warnings.extend(omissions.into_iter().chain(copy::lost_interface_warning(&call.view, &instance)));
    warnings.extend(volume_copies.iter_mut().flat_map(|volume_copies| volume_copies.warnings.drain(..)));
    if let Origin::Copy(copy) = &instance.spec.origin
        && let Some(source) = call.view.instances.get(&copy.source)
    {
        call.audit_instance_action("read-for-copy", source);
    }
    let id = instance.id;
    let name = instance.name.clone();
    let project = instance.project.clone();
    let pending_copy = match volume_copies.filter(|volume_copies| !volume_copies.is_empty()) {
        Some(volume_copies) => Some((volume_copies, instance)),
        None => {
            // Create the record before responding, so that the client gets a refusal as the response to its request.
            call.propose(create_command(&call, instance)).await?;
            None
        }
    };
    let url = format!("/1.0/instances/{name}");
    let operation_spec = creation_operation_spec(&name, &project);
    let operation = call.continue_in_operation(operation_spec, |call, handle| async move {
        match pending_copy {
            Some((volumes, instance)) => Box::pin(volumes.run(&call, instance, &handle)).await?,
            None => wait::created(&call.tasks, id, &handle).await?,
        }
        call.publish_event("instance-created", url, Some(&project));
        if starts_later {
            restore::start_and_wait(&call, id).await?;
        }
        Ok(Map::new())
    });
    outcome::with_warnings(operation, warnings)
}

/// Refuses an instance that lacks two or more settings that its project requires, and names them all. A single missing
/// setting is left to the state machine, which also refuses such an instance, but names only the first missing setting.
pub(super) fn check_project_requirements(call: &Call, instance: &Instance) -> Result<(), Error> {
    let missing_settings = basalt_model::quota::missing_settings(&call.view, instance);
    let why = format!("lacks {}, which project {:?} requires", missing_settings.join(", "), instance.project.as_str());
    if missing_settings.len() > 1 { Err(Error::invalid("instance", why)) } else { Ok(()) }
}

/// Defers the start of a new instance to a separate command if its snapshot schedule takes a snapshot at every start.
/// The cluster accepts a snapshot only after the owner has reported that the root volume exists. Returns whether the
/// start was deferred.
fn defer_start(call: &Call, instance: &mut Instance) -> bool {
    let key = &keys::instance::SNAPSHOTS_SCHEDULE;
    let schedule = key.of(&call.view.expanded_config(&instance.project, &instance.spec));
    let is_deferred =
        instance.desired_run.intent == Intent::Running && schedule.is_some_and(|schedule| schedule.includes_startup);
    if is_deferred {
        instance.desired_run.intent = Intent::Stopped;
    }
    is_deferred
}

/// Returns the command that creates an instance. If only one member is eligible, the command also places the instance,
/// which saves a separate Raft commit for the placement.
fn create_command(call: &Call, instance: Instance) -> Command {
    let instance = Box::new(instance);
    Command::Instance(match basalt_scheduler::only_eligible_member(&call.view, &call.member_loads(), &instance) {
        Some(node) => InstanceCommand::CreateOn { instance, node },
        None => InstanceCommand::Create(instance),
    })
}

/// Creates an instance from an image that must be downloaded first. Everything except the image is checked before the
/// response.
fn create_from_remote_image(call: Call, mut body: Post, remote_image: RemoteImage) -> Outcome {
    let no_source = Source { kind: "none".into(), ..Source::default() };
    let trial_instance = new_instance_record(&call, Post { source: no_source, ..body.clone() })?;
    check_project_requirements(&call, &trial_instance)?;
    let current_instance = None;
    let warnings = spec::warnings(&call.view, &trial_instance.project, &trial_instance.spec, current_instance);
    let name = trial_instance.name;
    let project = trial_instance.project;
    if call.view.instance(&project, &name).is_some() {
        return Err(Error::AlreadyExists(format!("Instance {:?} already exists", name.as_str())));
    }
    body.name = name.to_string();
    let operation_spec = OperationSpec { may_cancel: true, ..creation_operation_spec(&name, &project) };
    let options = cached_image_options(&call, &remote_image)?;
    let response = call.continue_in_operation(operation_spec, |call, handle| async move {
        let mut call = call;
        let fingerprint = pull::pull(&call.tasks, &remote_image, &options, &handle).await?;
        handle.forbid_cancel();
        call.view = call.latest_view();
        body.source = local_image_source(&fingerprint);
        let mut instance = new_instance_record(&call, body)?;
        let id = instance.id;
        let starts_later = defer_start(&call, &mut instance);
        call.propose(create_command(&call, instance)).await?;
        wait::created(&call.tasks, id, &handle).await?;
        call.publish_event("instance-created", format!("/1.0/instances/{name}"), Some(&project));
        if starts_later {
            restore::start_and_wait(&call, id).await?;
        }
        Ok(Map::new())
    });
    outcome::with_warnings(response, warnings)
}

pub(super) fn new_instance_record(call: &Call, mut body: Post) -> Result<Instance, Error> {
    let project = call.project()?;
    size::add_instance_type_limits(&mut body.config, &body.instance_type)?;
    // Clients set `stateful` for a copy whose source has saved memory.
    if body.stateful && body.source.kind != "copy" {
        return Err(Error::invalid("stateful", "applies only to copies: no other source has saved memory"));
    }
    let spec = match body.source.kind.as_str() {
        "copy" => {
            let refreshed_devices = Default::default();
            copy::build_spec(call, &project, &body, &refreshed_devices)?
        }
        _ => {
            let image = resolve_source_image(call, &body.source)?;
            spec_from_request(call, &project, &body, image.as_ref())?
        }
    };
    let source_instance = if matches!(spec.origin, Origin::Copy(_)) {
        let (source, _, source_spec) = copy::find_source(call, &project, &body)?;
        // Clients include the source's configuration in a copy request. So the user has asked for failover only if the
        // request enables it and the source does not. In that case, refuse a copy on which failover cannot work.
        if !keys::instance::REPLICATION_FAILOVER.of(&source_spec.config)
            && keys::instance::REPLICATION_FAILOVER.of(&body.config)
        {
            let previous_instance = None;
            spec::unfulfilled::check_failover(&call.view, &project, &spec, previous_instance)?;
        }
        Some(Instance { spec: source_spec, ..source })
    } else {
        None
    };
    spec::check_ineffective_settings(&call.view, &project, &spec, source_instance.as_ref())?;
    let now = clock::now();
    Ok(Instance {
        // A version 7 UUID starts with the time, so instances are listed in the order of their creation.
        id: InstanceId(uuid::Uuid::now_v7()),
        name: choose_name(call, &project, &body.name)?,
        created_at: now,
        last_used_at: if body.start { now } else { Timestamp::NEVER },
        generation: Generation(1),
        placement_target: allowed_placement_target(call, &project)?,
        desired_run: Run { intent: if body.start { Intent::Running } else { Intent::Stopped }, ..Run::stopped() },
        placement: Placement::Unplaced { refusal: None },
        report: None,
        pending: Default::default(),
        project,
        spec,
    })
}

fn spec_from_request(call: &Call, project: &ProjectName, body: &Post, image: Option<&Image>) -> Result<Spec, Error> {
    let kind = match (body.kind.as_str(), image) {
        ("", Some(image)) => image.kind,
        ("", None) => Kind::Container,
        (text, _) => spec::parse_kind(text)?,
    };
    if let Some(image) = image.filter(|i| i.kind != kind) {
        return Err(Error::invalid("type", format!("the image is for a {}", image.kind.as_str())));
    }
    let architecture = match (body.architecture.as_str(), image) {
        ("", Some(image)) => image.architecture.clone(),
        ("", None) => call.ports.membership.host_facts().kernel_architecture,
        (text, _) => spec::parse_architecture(text)?,
    };
    let default_profiles = match image.and_then(|image| image.profiles.as_ref()) {
        None => vec!["default".to_owned()],
        Some(profiles) => profiles.iter().map(ToString::to_string).collect(),
    };
    let mut config = spec::validate_config(&call.view, body.config.clone())?;
    // Refuse the `volatile.*` keys that Basalt manages, by checking the request as a change to an empty configuration.
    volatile::check_patch(&Default::default(), &config)?;
    config.retain(|key, _| keys::instance::is_editable(key));
    if let Some(image) = image {
        for (key, value) in &image.properties {
            config.entry(keys::instance::IMAGE.key_for(key)).or_insert_with(|| value.clone());
        }
        config.insert(keys::instance::VOLATILE_BASE_IMAGE.to_string(), image.fingerprint.to_string());
    }
    volatile::generate_identity(&mut config);
    let current_devices = Default::default();
    let spec = Spec {
        kind,
        architecture,
        origin: image.map_or(Origin::Empty, |i| Origin::Image(i.fingerprint.clone())),
        description: body.description.clone(),
        ephemeral: body.ephemeral,
        config,
        devices: spec::validate_edited_devices(&call.view, body.devices.clone(), &current_devices)?,
        profiles: spec::resolve_profiles(&call.view, project, body.profiles.as_ref().unwrap_or(&default_profiles))?,
    };
    // Refuse settings that would not take effect as written.
    let current_spec = None;
    spec::unfulfilled::check(&call.view, project, &spec, current_spec)?;
    // Check the spec together with its profiles, and generate the missing MAC addresses.
    spec::complete(&call.view, project, spec, current_spec)
}
