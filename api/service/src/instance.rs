//! Requests that update, rename and move instances. The submodules handle the other requests about instances.

// Adapts a stored configuration to the objects that exist now.
mod adapt;
// Fixed addresses of interfaces in copies.
mod address;
mod copy;
mod copy_volumes;
pub mod create;
pub mod delete;
mod image_source;
pub mod import;
// Requests to save or resume the memory of a VM.
mod memory;
pub mod metadata;
pub mod migrate;
pub mod new_instance;
pub mod owner;
// Generated names: an adjective and an animal.
mod petname;
pub mod placement;
// Preserves the security settings that an instance inherited from its profiles, when it is restored or copied.
mod protection;
pub mod rebuild;
// Reconnects the interfaces that a restore disabled because their network or ACL was missing.
mod reconnect;
mod refresh;
mod refresh_config;
mod restore;
// Removes or disables saved settings that have become invalid.
mod set_aside;
pub(crate) mod shared_volumes;
// Converts `instance_type` to resource limits.
mod size;
pub mod snapshot;
pub mod state;
// Checks for requests that need a stopped instance.
mod stopped;
pub mod volatile;

use basalt_model::access::Need;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Spec};
use basalt_model::{Command, Generation, InstanceName, keys};
use basalt_types::instance::{Put, Rename};
use serde_json::{Map, Value, json};

use crate::call::Call;
use crate::error::Error;
use crate::instance_resource::instance_resources;
use crate::operation::OperationSpec;
use crate::outcome::{self, Outcome};
use crate::spec;
use migrate::send;

impl Call {
    /// Returns the instance of that name.
    ///
    /// # Errors
    /// The project has no instance of that name, or the caller may not see it.
    pub fn find_instance(&self, name: &str) -> Result<Instance, Error> {
        let project = self.project()?;
        let not_found = || Error::NotFound("Instance".into());
        let valid_name = InstanceName::new(name).map_err(|_| not_found())?;
        let matching_instance = self
            .view
            .instance(&project, &valid_name)
            .filter(|i| self.parameters.instance_kind.is_none_or(|k| k == i.spec.kind));
        let instance = matching_instance.ok_or_else(not_found)?;
        crate::host_access::check_instance(&self.caller, &self.view, instance)?;
        Ok(instance.clone())
    }

    /// Returns the parameters of an operation on an instance.
    pub fn instance_operation(&self, description: &'static str, instance: &Instance) -> OperationSpec {
        OperationSpec {
            description,
            project: Some(instance.project.clone()),
            resources: instance_resources(&instance.name),
            ..OperationSpec::default()
        }
    }
}

pub async fn put(mut call: Call, name: String, body: Put) -> Outcome {
    let instance = call.find_instance(&name)?;
    if let Some(snapshot) = body.restore.as_deref().filter(|name| !name.is_empty()) {
        return restore::restore(&call, &instance, snapshot, body.stateful.unwrap_or_default()).await;
    }
    call.require_right(Need::Edit, &instance.project)?;
    let mut requested_config = body.config.unwrap_or_default();
    let mut devices = body.devices.unwrap_or_default();
    let warning = volatile::strip_volatile_keys(&call, &instance, &mut requested_config, &mut devices)?;
    let new_spec = Spec {
        architecture: match body.architecture.as_deref() {
            Some("") | None => instance.spec.architecture.clone(),
            Some(text) => spec::parse_architecture(text)?,
        },
        description: body.description.unwrap_or_default(),
        ephemeral: body.ephemeral.unwrap_or_default(),
        config: spec::validate_config(&call.view, spec::config_after_put(&instance.spec.config, requested_config))?,
        devices: spec::validate_edited_devices(&call.view, devices, &instance.spec.devices)?,
        profiles: match &body.profiles {
            Some(names) => spec::resolve_profiles(&call.view, &instance.project, names)?,
            None => spec::resolve_profiles(&call.view, &instance.project, &["default".to_owned()])?,
        },
        ..instance.spec.clone()
    };
    let (generation_to_await, warnings) = update(&call, &instance, new_spec).await?;
    let mut operation_spec = call.instance_operation("Updating instance", &instance);
    operation_spec.metadata.extend(warning.clone().map(|warning| ("warning".to_owned(), Value::from(warning))));
    let operation = call.continue_in_operation(operation_spec, |call, _| async move {
        let Some(generation) = generation_to_await else { return Ok(Map::new()) };
        // `pending_reason` says why a part of the change has not taken effect in the running guest yet.
        let pending_reason = call.await_instance_or_revert(instance, generation).await?;
        let combined_warning = pending_reason
            .map(|pending_reason| warning.into_iter().chain([pending_reason]).collect::<Vec<_>>().join("; "));
        Ok(combined_warning.map(|warnings| ("warning".to_owned(), json!(warnings))).into_iter().collect())
    });
    outcome::with_warnings(operation, warnings)
}

pub async fn patch(call: Call, name: String, body: Put) -> Outcome {
    let instance = call.find_instance(&name)?;
    let (generation_to_await, warnings) = update(&call, &instance, patched_spec(&call, &instance, body)?).await?;
    let pending_reason = match generation_to_await {
        Some(generation) => call.await_instance_or_revert(instance, generation).await?,
        None => None,
    };
    outcome::with_warnings(outcome::done(), pending_reason.into_iter().chain(warnings))
}

fn patched_spec(call: &Call, instance: &Instance, body: Put) -> Result<Spec, Error> {
    let current_spec = &instance.spec;
    let mut devices = current_spec.devices.clone();
    devices.extend(body.devices.unwrap_or_default());
    let mut requested_config = body.config.unwrap_or_default();
    spec::check_plain_text("config", &requested_config)?;
    volatile::check_patch(&current_spec.config, &requested_config)?;
    requested_config.retain(|key, _| keys::instance::is_editable(key));
    let merged_config = spec::config_after_patch(&current_spec.config, requested_config);
    Ok(Spec {
        architecture: match body.architecture.as_deref() {
            Some("") | None => current_spec.architecture.clone(),
            Some(text) => spec::parse_architecture(text)?,
        },
        description: body.description.unwrap_or_else(|| current_spec.description.clone()),
        ephemeral: body.ephemeral.unwrap_or(current_spec.ephemeral),
        config: spec::validate_config(&call.view, spec::ConfigInput::replacing(&current_spec.config, merged_config))?,
        devices: spec::validate_edited_devices(&call.view, devices, &current_spec.devices)?,
        profiles: match &body.profiles {
            Some(names) => spec::resolve_profiles(&call.view, &instance.project, names)?,
            None => current_spec.profiles.clone(),
        },
        ..current_spec.clone()
    })
}

/// Stores the new configuration. Returns its generation if the change affects the guest, and warnings for the user.
async fn update(call: &Call, instance: &Instance, new_spec: Spec) -> Result<(Option<Generation>, Vec<String>), Error> {
    call.check_etag(|| volatile::compute_etag(instance))?;
    let new_spec = spec::complete(&call.view, &instance.project, new_spec, Some(&instance.spec))?;
    // Refuse settings that would not take effect as written.
    spec::unfulfilled::check(&call.view, &instance.project, &new_spec, Some(&instance.spec))?;
    let expected_generation = call.expected_generation(instance.generation);
    let affects_guest = !new_spec.is_same_for_guest(&instance.spec);
    let warnings = spec::warnings(&call.view, &instance.project, &new_spec, Some(instance));
    // An update keeps the volatile keys that it omits, so removing `volatile.apply_template` takes a separate command.
    let template_key_removal = volatile::apply_template_removal_command(instance, &new_spec);
    let may_change_devices = new_spec.devices != instance.spec.devices || new_spec.profiles != instance.spec.profiles;
    if may_change_devices {
        spec::check_ineffective_settings(&call.view, &instance.project, &new_spec, Some(instance))?;
    }
    let spec = Box::new(volatile::without_unchanged_volatile(&instance.spec, new_spec));
    let update = Command::Instance(InstanceCommand::UpdateSpec { id: instance.id, expected_generation, spec });
    if may_change_devices {
        crate::root_size::check_content_fits(call, &update, &[instance]).await?;
    }
    for command in std::iter::once(update).chain(template_key_removal) {
        call.propose(command).await?;
    }
    call.publish_instance_event("instance-updated", instance);
    let new_generation = call.latest_view().instances.get(&instance.id).map(|record| record.generation);
    Ok((if affects_guest { new_generation } else { None }, warnings))
}

/// Renames or moves an instance, or sends it to another server.
pub async fn post(call: Call, name: String, body: Rename) -> Outcome {
    if send::targets_other_server(&call, &body) {
        return send::instance(call, &name, body).await;
    }
    let instance = call.find_instance(&name)?;
    if migrate::is_move(&call, &body) {
        return migrate::relocate(call, instance, body).await;
    }
    let new_name = InstanceName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let rename = Command::Instance(InstanceCommand::Rename { id: instance.id, name: new_name.clone() });
    stopped::require_stopped(&call, &instance, &rename, "Renaming of running instance not allowed")?;
    call.propose(rename).await?;
    call.publish_event("instance-renamed", format!("/1.0/instances/{new_name}"), Some(&instance.project));
    let operation_spec = OperationSpec {
        resources: instance_resources(&new_name),
        ..call.instance_operation("Renaming instance", &instance)
    };
    call.completed_operation(operation_spec)
}
