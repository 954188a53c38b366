//! Gives a refreshed copy of an instance the configuration of its source. A refresh changes the copy in this order:
//!
//! ```text
//!   a larger root size --> the new content --> everything else
//! ```
//! The root disk grows first, because the new content may not fit otherwise. The rest changes last, so that after a
//! failed refresh the old content keeps the configuration that it needs.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::{disk, instance};
use basalt_model::volume::DEFAULT_DISK_SIZE;
use basalt_model::{Command, Generation, InstanceId, StateView};
use basalt_types::Map;

use super::restore::keep_backup_and_standby_settings;
use super::volatile;
use crate::call::Call;
use crate::error::Error;
use crate::spec;

/// Returns the spec of `copy` after a refresh, given `new_spec`, the spec that a new copy would have. The copy keeps
/// its type, origin and `ephemeral` flag, its pool, its settings for backups, standby copies and deletion protection,
/// and `boot.autostart`. Root disks that cannot shrink, such as those of VMs, keep their size. The source's
/// `volatile.*` keys are left out: `VOLATILE.wildcard_part` returns `Some` for exactly these keys.
pub(crate) fn refreshed_spec(view: &StateView, copy: &Instance, mut new_spec: Spec) -> Spec {
    let project = &copy.project;
    let current_spec = &copy.spec;
    new_spec.config.retain(|key, _| instance::VOLATILE.wildcard_part(key).is_none());
    for key in [instance::SECURITY_PROTECTION_DELETE.name(), instance::BOOT_AUTOSTART.name()] {
        copy_key(&mut new_spec.config, &current_spec.config, key);
    }
    keep_backup_and_standby_settings(view, copy, &mut new_spec);
    if let Some(((name, requested_root), (_, current_root))) =
        view.root_device(project, &new_spec).zip(view.root_device(project, current_spec))
    {
        let mut root = requested_root.clone();
        copy_key(&mut root, &current_root, disk::POOL.name());
        if current_spec.kind == Kind::VirtualMachine
            && effective_root_size(current_spec.kind, &current_root) > effective_root_size(current_spec.kind, &root)
        {
            copy_key(&mut root, &current_root, disk::SIZE.name());
        }
        if root != requested_root {
            new_spec.devices.insert(name, root);
        }
    }
    let new_spec = view.with_root_size_kept(copy, new_spec);
    Spec { kind: current_spec.kind, origin: current_spec.origin.clone(), ephemeral: current_spec.ephemeral, ..new_spec }
}

/// Returns a warning that lists the keys, devices and profiles that `copy` has and `new_spec` lacks.
pub(crate) fn lost_settings_warning(copy: &Instance, new_spec: &Spec) -> Option<String> {
    let current_spec = &copy.spec;
    let is_user_setting =
        |key: &&String| instance::VOLATILE.wildcard_part(key).is_none() && !instance::describes_image(key);
    let keys =
        current_spec.config.keys().filter(is_user_setting).filter(|key| !new_spec.config.contains_key(*key)).cloned();
    let devices = current_spec.devices.keys().filter(|name| !new_spec.devices.contains_key(*name));
    let profiles = current_spec.profiles.iter().filter(|name| !new_spec.profiles.contains(name));
    let lost_settings: Vec<String> = keys
        .chain(devices.map(|name| format!("device {name}")))
        .chain(profiles.map(|name| format!("profile {name}")))
        .collect();
    (!lost_settings.is_empty())
        .then(|| format!("{} loses what its source does not have: {}", copy.name, lost_settings.join(", ")))
}

/// Enlarges the root disk of `copy` to its size in `new_spec`, and returns the resulting generation of `copy`. If the
/// cluster refuses the new size, the refresh continues, because the content may still fit. [`store_refreshed_spec`]
/// later requests the same size again, and reports the refusal.
pub(crate) async fn grow_root_disk(call: &Call, copy: &Instance, new_spec: &Spec) -> Generation {
    let root_device_of = |spec: &Spec| call.view.root_device(&copy.project, spec);
    let Some(((name, mut current_root), (_, new_root))) = root_device_of(&copy.spec).zip(root_device_of(new_spec))
    else {
        return copy.generation;
    };
    if effective_root_size(new_spec.kind, &new_root) <= effective_root_size(new_spec.kind, &current_root) {
        return copy.generation;
    }
    copy_key(&mut current_root, &new_root, disk::SIZE.name());
    let mut spec = copy.spec.clone();
    spec.devices.insert(name, current_root);
    propose_spec(call, copy, spec).await.map_or(copy.generation, |()| copy.generation.next())
}

/// Stores `new_spec` as the spec of a copy whose content has been refreshed. Returns a warning if the spec is refused.
pub(crate) async fn store_refreshed_spec(call: &Call, id: InstanceId, mut new_spec: Spec) -> Option<String> {
    let view = call.latest_view();
    let copy = view.instances.get(&id)?;
    for (key, value) in copy.spec.config.iter().filter(|(key, _)| instance::VOLATILE.wildcard_part(key).is_some()) {
        new_spec.config.entry(key.clone()).or_insert_with(|| value.clone());
    }
    // `spec::complete` validates the spec, and gives each interface that has no MAC address an unused one.
    let why = match spec::complete(&view, &copy.project, new_spec, Some(&copy.spec)) {
        Ok(spec) if spec == copy.spec => return None,
        Ok(spec) => propose_spec(call, copy, spec).await.err()?,
        Err(why) => why,
    };
    Some(unchanged_warning(copy, &why))
}

/// Returns the warning for a copy that cannot have the configuration of its source.
pub(crate) fn unchanged_warning(copy: &Instance, why: &Error) -> String {
    format!("{} keeps its old configuration: {why}", copy.name)
}

async fn propose_spec(call: &Call, copy: &Instance, spec: Spec) -> Result<(), Error> {
    let expected_generation = Some(copy.generation);
    let spec = Box::new(volatile::without_unchanged_volatile(&copy.spec, spec));
    call.propose(Command::Instance(InstanceCommand::UpdateSpec { id: copy.id, expected_generation, spec }))
        .await
        .map(drop)
}

/// Returns the size of the root disk in bytes. Without a configured size, a container's is unlimited.
fn effective_root_size(kind: Kind, root: &Map) -> u64 {
    disk::SIZE.of(root).filter(|size| *size > 0).unwrap_or(if kind == Kind::Container {
        u64::MAX
    } else {
        DEFAULT_DISK_SIZE
    })
}

/// Copies the value of `key` from `from`, or removes the key if it is unset there.
fn copy_key(to: &mut Map, from: &Map, key: &str) {
    match from.get(key) {
        Some(value) => to.insert(key.to_owned(), value.clone()),
        None => to.remove(key),
    };
}
