//! Reads and changes the description and the `user.*` keys of a root volume, which together are called its notes.
//!
//! A root volume has no record of its own, so the notes are stored as JSON in a `volatile.*` key of its instance. They
//! survive moves, restores and changes of the instance, but a copy of the instance does not get them.

use basalt_model::Command;
use basalt_model::access::Need;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::Instance;
use basalt_model::keys::instance::VOLATILE_VOLUME_NOTES;
use basalt_model::keys::volume::USER;
use basalt_types::Map;
use basalt_types::volume::Put;

use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Outcome};
use crate::{etag, spec};

/// Maximum size of the stored notes in bytes. The size is limited because each snapshot of the instance has a copy.
const MAX_BYTES: usize = 64 << 10;

/// Returns the description and the configuration of the root volume of an instance.
pub fn description_and_config(instance: &Instance) -> (String, Map) {
    let json_text = VOLATILE_VOLUME_NOTES.text(&instance.spec.config);
    json_text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns the ETag of the root volume of an instance.
pub fn compute_etag(instance: &Instance) -> String {
    etag::of(&(&instance.name, description_and_config(instance)))
}

/// Changes the description and the keys. A `PUT` (`is_put`) replaces them, and a `PATCH` is merged into the stored
/// ones.
pub(super) async fn update(mut call: Call, instance: &Instance, body: Put, is_put: bool) -> Outcome {
    call.require_right(Need::Edit, &instance.project)?;
    call.check_etag(|| compute_etag(instance))?;
    let (description, config) = if is_put { Default::default() } else { description_and_config(instance) };
    let description = body.description.unwrap_or(description);
    let mut config = spec::config_after_patch(&config, body.config.unwrap_or_default());
    config.retain(|_, value| !value.is_empty());
    spec::check_plain_text("config", &config)?;
    if let Some(key) = config.keys().find(|key| USER.wildcard_part(key).is_none()) {
        let why = "the root volume of an instance has only user keys: change the instance, or its root disk";
        return Err(Error::invalid(format!("config.{key}"), why));
    }
    let is_empty = description.is_empty() && config.is_empty();
    let text = serde_json::json!([description, config]).to_string();
    if text.len() > MAX_BYTES {
        return Err(Error::invalid("config", format!("must be at most {MAX_BYTES} bytes, with the description")));
    }
    let no_owner_error = || Error::Refused("the instance is not on a member yet".into());
    let (_, epoch) = instance.placement.owner().ok_or_else(no_owner_error)?;
    let changed_keys = [(VOLATILE_VOLUME_NOTES.to_string(), (!is_empty).then_some(text))].into();
    call.propose(Command::Instance(InstanceCommand::SetVolatile { id: instance.id, epoch, changes: changed_keys }))
        .await?;
    call.publish_instance_event("instance-updated", instance);
    outcome::done()
}
