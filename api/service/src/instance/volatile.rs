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
use super::shared_volumes::{SourceLocation, keep_own};
use crate::call::Call;
use crate::error::Error;
use crate::{etag, render, spec};

const TEMPLATES: &str = keys::VOLATILE_APPLY_TEMPLATE.name();

/// Generates the UUIDs and the cloud-init id of a new instance.
pub(crate) fn generate_identity(config: &mut Map) {
    let id = uuid::Uuid::new_v4().to_string();
    for key in [&keys::VOLATILE_CLOUD_INIT_INSTANCE_ID, &keys::VOLATILE_UUID, &keys::VOLATILE_UUID_GENERATION] {
        config.insert(key.to_string(), id.clone());
    }
}

/// Generates a new generation UUID, which tells the guest that its disk was reverted or replaced.
pub(crate) fn new_generation_uuid(config: &mut Map) {
    config.insert(keys::VOLATILE_UUID_GENERATION.to_string(), uuid::Uuid::new_v4().to_string());
}

/// Whether clients may send any value of `key`: users may change it, or it is only shown and not stored.
fn accepts_any_value(key: &str) -> bool {
    keys::is_editable(key) || key == keys::VOLATILE_LAST_STATE_POWER.name()
}

/// Returns the ETag of an instance. A change of volatile keys alone does not make an edit fail.
pub fn tag(instance: &Instance) -> String {
    let edited = etag::of(&render::editable(instance));
    let config = &instance.spec.config;
    let own: Vec<_> = config.iter().filter(|(key, _)| keys::VOLATILE.rest(key).is_some()).collect();
    format!("{edited}-{}", &etag::of(&own)[..8])
}

/// Removes the volatile keys that stay as they are from the configuration in a `PUT`, and fixed addresses and disks of
/// another instance from its devices. Returns a warning if that ignores a value.
///
/// # Errors
/// Names a key that the client has changed.
pub(crate) fn leave_out(
    call: &Call,
    instance: &Instance,
    given: &mut Map,
    devices: &mut Devices,
) -> Result<Option<String>, Error> {
    let present = &instance.spec.config;
    let source = source(&call.view, instance, given);
    let read = has_read(call, instance);
    let is_foreign = source.is_none() && read.is_some() && is_foreign(present, given, devices);
    let of_source =
        |key: &str| is_foreign || source.is_some_and(|source| source.spec.config.get(key) == given.get(key));
    let is_older = read == Some(false);
    let may_set = |key: &str| accepts_any_value(key) && !of_source(key) && !(is_older && key == TEMPLATES);
    let is_own = source.is_none() && !is_foreign && read == Some(true);
    if is_own {
        spec::keep_volatile(present, given, may_set)?;
    }
    let ignored = spec::changed_volatile(present, given, may_set);
    given.retain(|key, _| keys::is_editable(key) && !ignored.contains(key));
    if is_own {
        given.entry(TEMPLATES.to_owned()).or_default();
    }
    let theirs = (is_foreign || source.is_some()).then(|| keep_devices(&call.view, source, instance, devices));
    let warning = || format!("not changed, because Basalt manages them: {}", ignored.join(", "));
    let ours = (!ignored.is_empty()).then(warning);
    let warnings: Vec<String> = theirs.into_iter().flatten().chain(ours).collect();
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

/// Keeps the addresses and the disks of a copy in the `devices` that were read from its source, which is `None` on
/// another server. Returns warnings.
fn keep_devices(view: &StateView, source: Option<&Instance>, copy: &Instance, devices: &mut Devices) -> Vec<String> {
    let mut spec = Spec { devices: std::mem::take(devices), ..copy.spec.clone() };
    let addresses =
        source.map(|source| address::leave_out(&mut spec.devices, &source.spec.devices, &copy.spec.devices));
    let mut warnings = addresses.unwrap_or_default();
    let location = if source.is_some() { SourceLocation::ThisCluster } else { SourceLocation::OtherServer };
    warnings.extend(keep_own(view, copy, &mut spec, location, |_| false));
    *devices = spec.devices;
    warnings
}

/// Omits unchanged volatile keys from an update: the cluster keeps the instance's values, which its owner may have
/// changed since this member read them.
pub(crate) fn without_present(present: &Spec, mut changed: Spec) -> Spec {
    let stays = |key: &str, value: &str| {
        keys::VOLATILE.rest(key).is_some() && present.config.get(key).is_some_and(|held| held == value)
    };
    changed.config.retain(|key, value| !stays(key, value));
    changed
}

/// Returns the command that removes a request for templates which `changed` no longer has: the cluster keeps volatile
/// keys that an update leaves out.
pub(crate) fn withdraw_template_request(present: &Instance, changed: &Spec) -> Option<Command> {
    let had = present.spec.config.contains_key(TEMPLATES) && !changed.config.contains_key(TEMPLATES);
    if !had {
        return None;
    }
    let (_, epoch) = present.placement.owner()?;
    let set = [(TEMPLATES.to_owned(), None)].into();
    Some(Command::Instance(InstanceCommand::SetVolatile { id: present.id, epoch, set }))
}

/// Checks the configuration in a `PATCH`, or that of a new instance.
///
/// # Errors
/// Names a key that the client wants to change.
pub(crate) fn check_patch(present: &Map, given: &Map) -> Result<(), Error> {
    // `volatile.last_state.power` is only displayed, so its presence means that the client sent back a whole
    // configuration, which may be outdated.
    if given.contains_key(keys::VOLATILE_LAST_STATE_POWER.name()) {
        Ok(())
    } else {
        Ok(spec::keep_volatile(present, given, accepts_any_value)?)
    }
}

/// Whether the client has read the current volatile keys; `None` if there is no ETag with a part for them.
fn has_read(call: &Call, instance: &Instance) -> Option<bool> {
    let given = call.parameters.tag.as_deref().filter(|tag| tag.contains('-'))?;
    Some(given == tag(instance))
}

/// Returns the other instance that a configuration was read from: after `copy --refresh`, the LXD and Incus clients
/// send that of the source. Both instances can have the same UUID, because earlier releases gave a copy the UUID of its
/// source when a copied snapshot was restored.
fn source<'a>(state: &'a ClusterState, instance: &Instance, given: &Map) -> Option<&'a Instance> {
    const UUID: &str = keys::VOLATILE_UUID.name();
    let uuid = given.get(UUID)?;
    state.instances.values().find(|other| other.id != instance.id && other.spec.config.get(UUID) == Some(uuid))
}

/// Returns the checksum of what a client has read from the source of a refresh, without the parts that the stock clients
/// replace before they send it again.
pub(crate) fn checksum(config: &Map, devices: &Devices) -> String {
    let config: Vec<_> = config.iter().filter(|(key, _)| *key != volume::VOLATILE_IDMAP_NEXT.name()).collect();
    let devices: Vec<_> = devices.iter().filter(|(_, properties)| disk::PATH.text(properties) != Some("/")).collect();
    etag::of(&(config, devices))
}

/// Whether a configuration was read from an instance on another server: all instance identifiers differ, or the last
/// refresh has sent it. A copy with the name of its source has the same identifiers.
fn is_foreign(present: &Map, given: &Map, devices: &Devices) -> bool {
    let is_other = |key: &str| given.get(key).is_some_and(|id| !id.is_empty() && present.get(key) != Some(id));
    [keys::VOLATILE_UUID.name(), keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.name()].into_iter().all(is_other)
        || keys::VOLATILE_REFRESH_SOURCE.text(present).is_some_and(|sent| sent == checksum(given, devices))
}
