//! Volatile keys in changes of an instance. They belong to Basalt, except for the hardware addresses of interfaces and
//! the request for templates, but clients send them back with the rest of the configuration.
//!
//! ```text
//!  missing, or as it is now                    nothing to do
//!  from another instance (copy --refresh)      left out, with its shared disks, and its addresses if it is here
//!  changed by Basalt since the client read it  left out
//!  changed by the client                       refused
//! ```
//! The ETag distinguishes the last two: it has a part for these keys. Without `If-Match`, the values may be of any age.
//! The operation warns about everything that was left out. A `PATCH` names what to change, unless it contains
//! everything.
//!
//! A start removes the request for templates (`volatile.apply_template`), so one that is older than the instance is
//! left out, too. A client that has read the instance as it is now withdraws the request by leaving it out.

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
    let edited = etag::of(&render::editable_fields(instance));
    let config = &instance.spec.config;
    let volatile_keys: Vec<_> = config.iter().filter(|(key, _)| keys::VOLATILE.wildcard_part(key).is_some()).collect();
    format!("{edited}-{}", &etag::of(&volatile_keys)[..8])
}

/// Removes the volatile keys that stay as they are from the configuration in a `PUT`, and fixed addresses and disks of
/// another instance from its devices. Returns a warning if that ignores a value.
///
/// # Errors
/// Names a key that the client has changed.
pub(crate) fn strip_volatile_keys(
    call: &Call,
    instance: &Instance,
    given: &mut Map,
    devices: &mut Devices,
) -> Result<Option<String>, Error> {
    let current = &instance.spec.config;
    let source = find_source_instance(&call.view, instance, given);
    let has_current_etag = has_read_current_keys(call, instance);
    let is_foreign = source.is_none() && has_current_etag.is_some() && is_from_other_server(current, given, devices);
    let is_from_source =
        |key: &str| is_foreign || source.is_some_and(|source| source.spec.config.get(key) == given.get(key));
    let is_older = has_current_etag == Some(false);
    let may_set =
        |key: &str| accepts_any_value(key) && !is_from_source(key) && !(is_older && key == APPLY_TEMPLATE_KEY);
    let is_own = source.is_none() && !is_foreign && has_current_etag == Some(true);
    if is_own {
        spec::check_volatile_unchanged(current, given, may_set)?;
    }
    let ignored = spec::changed_volatile_keys(current, given, may_set);
    given.retain(|key, _| keys::is_editable(key) && !ignored.contains(key));
    if is_own {
        given.entry(APPLY_TEMPLATE_KEY.to_owned()).or_default();
    }
    let device_warnings =
        (is_foreign || source.is_some()).then(|| keep_own_devices(&call.view, source, instance, devices));
    let warning = || format!("not changed, because Basalt manages them: {}", ignored.join(", "));
    let ignored_warning = (!ignored.is_empty()).then(warning);
    let warnings: Vec<String> = device_warnings.into_iter().flatten().chain(ignored_warning).collect();
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

/// Keeps the addresses and the disks of a copy in the `devices` that were read from its source, which is `None` on
/// another server. Returns warnings.
fn keep_own_devices(
    view: &StateView,
    source: Option<&Instance>,
    copy: &Instance,
    devices: &mut Devices,
) -> Vec<String> {
    let mut spec = Spec { devices: std::mem::take(devices), ..copy.spec.clone() };
    let addresses = source
        .map(|source| address::remove_source_addresses(&mut spec.devices, &source.spec.devices, &copy.spec.devices));
    let mut warnings = addresses.unwrap_or_default();
    let location = if source.is_some() { SourceLocation::ThisCluster } else { SourceLocation::OtherServer };
    warnings.extend(keep_own_disks(view, copy, &mut spec, location, |_| false));
    *devices = spec.devices;
    warnings
}

/// Omits unchanged volatile keys from an update: the cluster keeps the instance's values, which its owner may have
/// changed since this member read them.
pub(crate) fn without_unchanged_volatile(current: &Spec, mut changed: Spec) -> Spec {
    let is_unchanged = |key: &str, value: &str| {
        keys::VOLATILE.wildcard_part(key).is_some() && current.config.get(key).is_some_and(|held| held == value)
    };
    changed.config.retain(|key, value| !is_unchanged(key, value));
    changed
}

/// Returns the command that removes a request for templates which `changed` no longer has: the cluster keeps volatile
/// keys that an update leaves out.
pub(crate) fn template_withdrawal_command(current: &Instance, changed: &Spec) -> Option<Command> {
    let is_withdrawn =
        current.spec.config.contains_key(APPLY_TEMPLATE_KEY) && !changed.config.contains_key(APPLY_TEMPLATE_KEY);
    if !is_withdrawn {
        return None;
    }
    let (_, epoch) = current.placement.owner()?;
    let set = [(APPLY_TEMPLATE_KEY.to_owned(), None)].into();
    Some(Command::Instance(InstanceCommand::SetVolatile { id: current.id, epoch, set }))
}

/// Checks the configuration in a `PATCH`, or that of a new instance.
///
/// # Errors
/// Names a key that the client wants to change.
pub(crate) fn check_patch(current: &Map, given: &Map) -> Result<(), Error> {
    // `volatile.last_state.power` is only displayed, so its presence means that the client sent back a whole
    // configuration, which may be outdated.
    if given.contains_key(keys::VOLATILE_LAST_STATE_POWER.name()) {
        Ok(())
    } else {
        Ok(spec::check_volatile_unchanged(current, given, accepts_any_value)?)
    }
}

/// Whether the client has read the current volatile keys; `None` if there is no ETag with a part for them.
fn has_read_current_keys(call: &Call, instance: &Instance) -> Option<bool> {
    let given = call.parameters.if_match.as_deref().filter(|tag| tag.contains('-'))?;
    Some(given == compute_etag(instance))
}

/// Returns the other instance that a configuration was read from: after `copy --refresh`, the LXD and Incus clients
/// send that of the source. Both instances can have the same UUID, because earlier releases gave a copy the UUID of its
/// source when a copied snapshot was restored.
fn find_source_instance<'a>(state: &'a ClusterState, instance: &Instance, given: &Map) -> Option<&'a Instance> {
    const UUID: &str = keys::VOLATILE_UUID.name();
    let uuid = given.get(UUID)?;
    state.instances.values().find(|other| other.id != instance.id && other.spec.config.get(UUID) == Some(uuid))
}

/// Returns the checksum of what a client has read from the source of a refresh, without the parts that the stock clients
/// replace before they send it again.
pub(crate) fn refresh_checksum(config: &Map, devices: &Devices) -> String {
    let config: Vec<_> = config.iter().filter(|(key, _)| *key != volume::VOLATILE_IDMAP_NEXT.name()).collect();
    let devices: Vec<_> = devices.iter().filter(|(_, properties)| disk::PATH.text(properties) != Some("/")).collect();
    etag::of(&(config, devices))
}

/// Whether a configuration was read from an instance on another server: all instance identifiers differ, or the last
/// refresh has sent it. A copy with the name of its source has the same identifiers.
fn is_from_other_server(current: &Map, given: &Map, devices: &Devices) -> bool {
    let is_other = |key: &str| given.get(key).is_some_and(|id| !id.is_empty() && current.get(key) != Some(id));
    [keys::VOLATILE_UUID.name(), keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.name()].into_iter().all(is_other)
        || keys::VOLATILE_REFRESH_SOURCE.text(current).is_some_and(|sent| sent == refresh_checksum(given, devices))
}
