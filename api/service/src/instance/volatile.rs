//! Handles the `volatile.*` keys in requests that change an instance. Basalt manages these keys, except for the MAC
//! addresses of interfaces and `volatile.apply_template`, but clients send them back with the rest of the
//! configuration. Each key in a request is treated as follows:
//!
//! ```text
//!  missing or unchanged                        nothing to do
//!  from another instance (copy --refresh)      ignored
//!  changed by Basalt since the client read it  ignored
//!  changed by the client                       refused
//! ```
//! If the configuration comes from another instance, that instance's writable disks are ignored too, and so are its
//! fixed addresses if it is in this cluster.
//!
//! The ETag distinguishes the last two cases: its second part is a hash of the volatile keys. Without `If-Match`, the
//! client may have read the values at any time, so changed values are ignored. The operation warns about every ignored
//! value. The keys in a `PATCH` count as deliberate changes, unless the `PATCH` contains the whole configuration.
//!
//! Starting an instance removes `volatile.apply_template`, so that key is also ignored if the client's ETag is
//! outdated. A client with the current ETag removes the key by omitting it.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::{disk, instance as keys, volume};
use basalt_model::{ClusterState, Command, StateView};
use basalt_types::{Devices, Map};

use super::address;
use super::shared_volumes::{SourceLocation, keep_own_disks};
use crate::call::Call;
use crate::error::Error;
use crate::{etag, render, spec};

const APPLY_TEMPLATE_KEY: &str = keys::VOLATILE_APPLY_TEMPLATE.name();

/// Generates the UUIDs and the cloud-init id of a new instance.
pub(crate) fn generate_identity(config: &mut Map) {
    let id = uuid::Uuid::new_v4().to_string();
    for key in [&keys::VOLATILE_CLOUD_INIT_INSTANCE_ID, &keys::VOLATILE_UUID, &keys::VOLATILE_UUID_GENERATION] {
        config.insert(key.to_string(), id.clone());
    }
}

/// Generates a new generation UUID, which tells the guest that its disk was reverted or replaced.
pub(crate) fn renew_generation_uuid(config: &mut Map) {
    config.insert(keys::VOLATILE_UUID_GENERATION.to_string(), uuid::Uuid::new_v4().to_string());
}

/// Whether clients may send any value of `key`: users may change it, or it is only shown and not stored.
fn accepts_any_value(key: &str) -> bool {
    keys::is_editable(key) || key == keys::VOLATILE_LAST_STATE_POWER.name()
}

/// Returns the ETag of an instance. A change of volatile keys alone does not make an edit fail.
pub fn compute_etag(instance: &Instance) -> String {
    let editable_hash = etag::of(&render::editable_fields(instance));
    let config = &instance.spec.config;
    let volatile_keys: Vec<_> = config.iter().filter(|(key, _)| keys::VOLATILE.wildcard_part(key).is_some()).collect();
    format!("{editable_hash}-{}", &etag::of(&volatile_keys)[..8])
}

/// Removes the volatile keys that must not change from the configuration in a `PUT`, and removes the fixed addresses
/// and disks of another instance from its devices. Returns a warning if a requested value is ignored.
///
/// # Errors
/// The client has changed a key that Basalt manages. The error names the key.
pub(crate) fn strip_volatile_keys(
    call: &Call,
    instance: &Instance,
    requested_config: &mut Map,
    devices: &mut Devices,
) -> Result<Option<String>, Error> {
    let current_config = &instance.spec.config;
    let source = find_source_instance(&call.view, instance, requested_config);
    let has_current_etag = has_read_current_keys(call, instance);
    let is_from_remote_instance = source.is_none()
        && has_current_etag.is_some()
        && is_from_other_server(current_config, requested_config, devices);
    let is_from_source = |key: &str| {
        is_from_remote_instance || source.is_some_and(|source| source.spec.config.get(key) == requested_config.get(key))
    };
    let is_etag_outdated = has_current_etag == Some(false);
    let may_set =
        |key: &str| accepts_any_value(key) && !is_from_source(key) && !(is_etag_outdated && key == APPLY_TEMPLATE_KEY);
    let is_current_config = source.is_none() && !is_from_remote_instance && has_current_etag == Some(true);
    if is_current_config {
        spec::check_volatile_unchanged(current_config, requested_config, may_set)?;
    }
    let ignored_keys = spec::changed_volatile_keys(current_config, requested_config, may_set);
    requested_config.retain(|key, _| keys::is_editable(key) && !ignored_keys.contains(key));
    if is_current_config {
        // If the client omitted the key, the empty value requests its removal.
        requested_config.entry(APPLY_TEMPLATE_KEY.to_owned()).or_default();
    }
    let device_warnings =
        (is_from_remote_instance || source.is_some()).then(|| keep_own_devices(&call.view, source, instance, devices));
    let format_warning = || format!("not changed, because Basalt manages them: {}", ignored_keys.join(", "));
    let ignored_warning = (!ignored_keys.is_empty()).then(format_warning);
    let warnings: Vec<String> = device_warnings.into_iter().flatten().chain(ignored_warning).collect();
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

/// Edits `devices`, which a client has read from the source of `copy`, so that the copy keeps its own addresses and
/// disks instead of getting those of the source. `source` is `None` if it is on another server. Returns warnings.
fn keep_own_devices(
    view: &StateView,
    source: Option<&Instance>,
    copy: &Instance,
    devices: &mut Devices,
) -> Vec<String> {
    let mut spec = Spec { devices: std::mem::take(devices), ..copy.spec.clone() };
    let address_warnings = source
        .map(|source| address::remove_source_addresses(&mut spec.devices, &source.spec.devices, &copy.spec.devices));
    let mut warnings = address_warnings.unwrap_or_default();
    let location = if source.is_some() { SourceLocation::ThisCluster } else { SourceLocation::OtherServer };
    let is_requested_by_user = |_device_name: &str| false;
    warnings.extend(keep_own_disks(view, copy, &mut spec, location, is_requested_by_user));
    *devices = spec.devices;
    warnings
}

/// Omits unchanged volatile keys from an update: the cluster keeps the instance's values, which its owner may have
/// changed since this member read them.
pub(crate) fn without_unchanged_volatile(current_spec: &Spec, mut new_spec: Spec) -> Spec {
    let is_unchanged = |key: &str, value: &str| {
        keys::VOLATILE.wildcard_part(key).is_some()
            && current_spec.config.get(key).is_some_and(|current_value| current_value == value)
    };
    new_spec.config.retain(|key, value| !is_unchanged(key, value));
    new_spec
}

/// Returns the command that removes `volatile.apply_template` if the instance has that key and `new_spec` lacks it. A
/// separate command is needed because the cluster keeps volatile keys that an update omits.
pub(crate) fn apply_template_removal_command(instance: &Instance, new_spec: &Spec) -> Option<Command> {
    let is_withdrawn =
        instance.spec.config.contains_key(APPLY_TEMPLATE_KEY) && !new_spec.config.contains_key(APPLY_TEMPLATE_KEY);
    if !is_withdrawn {
        return None;
    }
    let (_, epoch) = instance.placement.owner()?;
    let removed_keys = [(APPLY_TEMPLATE_KEY.to_owned(), None)].into();
    Some(Command::Instance(InstanceCommand::SetVolatile { id: instance.id, epoch, changes: removed_keys }))
}

/// Checks the configuration in a `PATCH`, or that of a new instance.
///
/// # Errors
/// The client tries to change a key that Basalt manages. The error names the key.
pub(crate) fn check_patch(current_config: &Map, requested_config: &Map) -> Result<(), Error> {
    // `volatile.last_state.power` is only displayed, so its presence means that the client sent back a whole
    // configuration, which may be outdated.
    if requested_config.contains_key(keys::VOLATILE_LAST_STATE_POWER.name()) {
        Ok(())
    } else {
        Ok(spec::check_volatile_unchanged(current_config, requested_config, accepts_any_value)?)
    }
}

/// Whether the client has read the current volatile keys; `None` if there is no ETag with a part for them.
fn has_read_current_keys(call: &Call, instance: &Instance) -> Option<bool> {
    let client_etag = call.parameters.if_match.as_deref().filter(|tag| tag.contains('-'))?;
    Some(client_etag == compute_etag(instance))
}

/// Returns the other instance that a configuration was read from, identified by its UUID: after `copy --refresh`, the
/// LXD and Incus clients send the configuration of the source. Both instances can have the same UUID, because earlier
/// releases gave a copy the UUID of its source when a copied snapshot was restored.
fn find_source_instance<'a>(
    state: &'a ClusterState,
    instance: &Instance,
    requested_config: &Map,
) -> Option<&'a Instance> {
    const UUID: &str = keys::VOLATILE_UUID.name();
    let uuid = requested_config.get(UUID)?;
    state.instances.values().find(|other| other.id != instance.id && other.spec.config.get(UUID) == Some(uuid))
}

/// Returns the checksum of the configuration and devices of the source of a refresh. It omits the next id map and the
/// root disk, which the LXD and Incus clients replace before they send the source's configuration for the copy.
pub(crate) fn refresh_checksum(config: &Map, devices: &Devices) -> String {
    let config: Vec<_> = config.iter().filter(|(key, _)| *key != volume::VOLATILE_IDMAP_NEXT.name()).collect();
    let devices: Vec<_> = devices.iter().filter(|(_, properties)| disk::PATH.text(properties) != Some("/")).collect();
    etag::of(&(config, devices))
}

/// Whether a requested configuration was read from an instance on another server. That is the case if all instance
/// identifiers differ from the current ones, or if the configuration matches the checksum stored by the last refresh.
/// The checksum is needed because a copy with the name of its source has the same identifiers.
fn is_from_other_server(current_config: &Map, requested_config: &Map, devices: &Devices) -> bool {
    let has_different_id =
        |key: &str| requested_config.get(key).is_some_and(|id| !id.is_empty() && current_config.get(key) != Some(id));
    [keys::VOLATILE_UUID.name(), keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.name()].into_iter().all(has_different_id)
        || keys::VOLATILE_REFRESH_SOURCE
            .text(current_config)
            .is_some_and(|stored_checksum| stored_checksum == refresh_checksum(requested_config, devices))
}
