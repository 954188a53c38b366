//! Gives a refreshed copy the configuration of its source.
//!
//! ```text
//!   a larger root size --> the new content --> everything else
//! ```
//! The root disk grows first, because the new content may not fit otherwise. The rest changes last, so that after a
//! failed refresh the old content keeps the configuration that it needs.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::{disk, instance};
use basalt_model::volume::DISK_SIZE;
use basalt_model::{Command, Generation, InstanceId, StateView};
use basalt_types::Map;

use super::restore::keep_protection;
use super::volatile;
use crate::call::Call;
use crate::error::Error;
use crate::spec;

/// Returns the spec of `copy` after a refresh, given the spec that a `new` copy would have. The copy keeps its
/// identity, its pool, its data protection settings, and `boot.autostart`. Disks that cannot shrink, such as those of
/// VMs, keep their size.
pub(crate) fn wanted(view: &StateView, copy: &Instance, mut new: Spec) -> Spec {
    let project = &copy.project;
    let present = &copy.spec;
    new.config.retain(|key, _| instance::VOLATILE.rest(key).is_none());
    for key in [instance::SECURITY_PROTECTION_DELETE.name(), instance::BOOT_AUTOSTART.name()] {
        copy_key(&mut new.config, &present.config, key);
    }
    keep_protection(view, copy, &mut new);
    if let Some(((name, given), (_, own))) = view.root_device(project, &new).zip(view.root_device(project, present)) {
        let mut root = given.clone();
        copy_key(&mut root, &own, disk::POOL.name());
        if present.kind == Kind::VirtualMachine && size(present.kind, &own) > size(present.kind, &root) {
            copy_key(&mut root, &own, disk::SIZE.name());
        }
        if root != given {
            new.devices.insert(name, root);
        }
    }
    let new = view.with_kept_root(copy, new);
    Spec { kind: present.kind, origin: present.origin.clone(), ephemeral: present.ephemeral, ..new }
}

/// Returns a warning that lists the keys, devices and profiles that `copy` has and `wanted` lacks.
pub(crate) fn lost_settings_warning(copy: &Instance, wanted: &Spec) -> Option<String> {
    let own = &copy.spec;
    let is_users = |key: &&String| instance::VOLATILE.rest(key).is_none() && !instance::describes_image(key);
    let keys = own.config.keys().filter(is_users).filter(|key| !wanted.config.contains_key(*key)).cloned();
    let devices = own.devices.keys().filter(|name| !wanted.devices.contains_key(*name));
    let profiles = own.profiles.iter().filter(|name| !wanted.profiles.contains(name));
    let lost: Vec<String> = keys
        .chain(devices.map(|name| format!("device {name}")))
        .chain(profiles.map(|name| format!("profile {name}")))
        .collect();
    (!lost.is_empty()).then(|| format!("{} loses what its source does not have: {}", copy.name, lost.join(", ")))
}

/// Enlarges the root disk of `copy` to its size in `wanted`, and returns the resulting generation. A refusal is
/// ignored, because the content may still fit, and [`finish`] reports the reason.
pub(crate) async fn grow(call: &Call, copy: &Instance, wanted: &Spec) -> Generation {
    let root = |spec: &Spec| call.view.root_device(&copy.project, spec);
    let Some(((name, mut own), (_, new))) = root(&copy.spec).zip(root(wanted)) else { return copy.generation };
    if size(wanted.kind, &new) <= size(wanted.kind, &own) {
        return copy.generation;
    }
    copy_key(&mut own, &new, disk::SIZE.name());
    let mut spec = copy.spec.clone();
    spec.devices.insert(name, own);
    update(call, copy, spec).await.map_or(copy.generation, |()| copy.generation.next())
}

/// Stores the `wanted` spec of a copy that has its new content. Returns a warning if that is refused.
pub(crate) async fn finish(call: &Call, id: InstanceId, mut wanted: Spec) -> Option<String> {
    let view = call.latest();
    let copy = view.instances.get(&id)?;
    for (key, value) in copy.spec.config.iter().filter(|(key, _)| instance::VOLATILE.rest(key).is_some()) {
        wanted.config.entry(key.clone()).or_insert_with(|| value.clone());
    }
    let why = match spec::complete(&view, &copy.project, wanted, Some(&copy.spec)) {
        Ok(spec) if spec == copy.spec => return None,
        Ok(spec) => update(call, copy, spec).await.err()?,
        Err(why) => why,
    };
    Some(unchanged_warning(copy, &why))
}

/// Returns the warning for a copy that cannot have the configuration of its source.
pub(crate) fn unchanged_warning(copy: &Instance, why: &Error) -> String {
    format!("{} keeps its old configuration: {why}", copy.name)
}

async fn update(call: &Call, copy: &Instance, spec: Spec) -> Result<(), Error> {
    let expect = Some(copy.generation);
    let spec = Box::new(volatile::without_present(&copy.spec, spec));
    call.propose(Command::Instance(InstanceCommand::UpdateSpec { id: copy.id, expect, spec })).await.map(drop)
}

fn size(kind: Kind, root: &Map) -> u64 {
    disk::SIZE.of(root).filter(|size| *size > 0).unwrap_or(if kind == Kind::Container { u64::MAX } else { DISK_SIZE })
}

/// Copies the value of `key` from `from`, or removes the key if it is unset there.
fn copy_key(to: &mut Map, from: &Map, key: &str) {
    match from.get(key) {
        Some(value) => to.insert(key.to_owned(), value.clone()),
        None => to.remove(key),
    };
}
