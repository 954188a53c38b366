//! Storage volumes that a new instance or a copy would share with others. Two guests that both take a volume for their own, such as two
//! database servers, destroy its data.

use std::collections::BTreeSet;
use std::path::Path;

use basalt_model::device::VolumeDisk;
use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::{disk, volume};
use basalt_model::snapshot::Snapshot;
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{ProjectName, StateView, VolumeId};
use basalt_types::Map;

use crate::saved_disks::host_path;

/// Most instances that a warning names, and most warnings: they are headers of a response.
const NAMED: usize = 5;

const WARNINGS: usize = 20;

/// Takes all volumes from an instance that comes back beside its original, and from its snapshots, which would attach them
/// again when they are restored. The volumes in `own` stay, and so do unused volumes that are not the original's
/// (`is_other`). Returns what was left out.
pub(crate) fn detach_all(
    view: &StateView,
    instance: &mut Instance,
    snapshots: &mut [Snapshot],
    own: &[VolumeId],
    is_other: impl Fn(&CustomVolume) -> bool,
) -> Vec<String> {
    let mut left_out = Vec::new();
    let new = instance.clone();
    for spec in snapshots.iter_mut().map(|snapshot| &mut snapshot.spec).chain([&mut instance.spec]) {
        for (device, VolumeDisk { pool, volume, .. }) in view.volume_disks(&instance.project, spec) {
            // Volumes of this name on any member count: the instance may move.
            let named: Vec<&CustomVolume> = view.volumes_named(&pool, &new.project, &volume).collect();
            if named.iter().any(|found| own.contains(&found.id)) {
                continue;
            }
            let why = if named.is_empty() || !named.iter().all(|found| is_other(found)) {
                "belongs to the original instance".to_owned()
            } else if let Some(users) = names(&new, named.iter().flat_map(|found| view.instances_with(found))) {
                format!("is in use by {users}")
            } else {
                continue;
            };
            detach(view, &instance.project, spec, &device);
            left_out.push(format!(
                "device {device}: storage volume {pool}/{volume} {why}. Restore or copy the volume under a new name, and \
                 attach that"
            ));
        }
    }
    left_out
}

/// Takes the writable host paths from an instance that comes back beside its original. Returns what was left out.
pub(crate) fn detach_host_paths(view: &StateView, instance: &mut Instance) -> Vec<String> {
    let mut left_out = Vec::new();
    for (device, path) in host_paths(view, instance) {
        detach(view, &instance.project, &mut instance.spec, &device);
        left_out.push(format!("device {device}: the original instance writes to host path {path}"));
    }
    left_out
}

/// Returns the devices of an instance that are writable host paths, each with its path.
fn host_paths(view: &StateView, instance: &Instance) -> Vec<(String, String)> {
    let devices = view.expanded_devices(&instance.project, &instance.spec).into_iter();
    let writable = devices.filter(|(_, properties)| !disk::READONLY.of(properties));
    writable.filter_map(|(device, properties)| Some((device, host_path(&properties)?.to_owned()))).collect()
}

/// Takes the block volumes from an instance that another one has now, and that only one may have. Returns what was left out.
pub(crate) fn detach_taken(view: &StateView, instance: &mut Instance) -> Vec<String> {
    let is_exclusive =
        |found: &CustomVolume| found.content == Content::Block && !volume::SECURITY_SHARED.of(&found.config);
    let taken = volumes(view, instance).into_iter().filter(|(_, found)| is_exclusive(found));
    let mut left_out = Vec::new();
    for (device, found) in taken {
        let Some(users) = users(view, instance, found) else { continue };
        detach(view, &instance.project, &mut instance.spec, &device);
        left_out.push(format!("device {device}: storage volume {}/{} is a disk of {users}", found.pool, found.name));
    }
    left_out
}

/// A disk whose data other instances have too.
struct Shared {
    device: String,
    /// The volume or host path.
    what: String,
    users: String,
    /// Whether the volume is on another member, so that the instance cannot attach it.
    is_remote: bool,
}

impl Shared {
    fn warning(&self, Instance { name, .. }: &Instance) -> String {
        let Shared { device, what, users, is_remote } = self;
        if *is_remote {
            return format!(
                "{what} is in use by {users} on another member. Give {name} its own device {device}, or one of type none"
            );
        }
        format!(
            "{name} shares {what} with {users}. If they must not use the same data, replace device {device} before you start \
             {name}"
        )
    }
}

/// Returns the volumes and writable host paths that an instance shares with others. Nobody can change an ISO image.
fn shared(view: &StateView, instance: &Instance) -> Vec<Shared> {
    let writable = volumes(view, instance).into_iter().filter(|(_, found)| found.content != Content::Iso);
    let of_volumes = writable.filter_map(|(device, found)| {
        let what = format!("storage volume {}/{}", found.pool, found.name);
        let is_remote = instance.placement.owner().is_some_and(|(node, _)| node != found.owner);
        Some(Shared { device, what, users: users(view, instance, found)?, is_remote })
    });
    let of_paths = host_paths(view, instance).into_iter().filter_map(|(device, path)| {
        Some(Shared {
            device,
            what: format!("host path {path}"),
            users: writers(view, instance, &path)?,
            is_remote: false,
        })
    });
    of_volumes.chain(of_paths).collect()
}

/// Says what a new instance shares with others.
pub(crate) fn warnings(view: &StateView, instance: &Instance) -> Vec<String> {
    shared(view, instance).iter().map(|one| one.warning(instance)).take(WARNINGS).collect()
}

/// Returns what an instance would share with `spec`, but does not share now.
fn newly_shared(view: &StateView, instance: &Instance, spec: &Spec) -> Vec<Shared> {
    let (now, mut then) = (shared(view, instance), shared(view, &Instance { spec: spec.clone(), ..instance.clone() }));
    then.retain(|new| !now.iter().any(|old| old.what == new.what));
    then
}

/// Keeps the disks with which a copy has replaced shared ones, at the same path or under the same name, when it gets the
/// `spec` of its source again. Devices that the user has `asked` for are exempt. Returns the warnings, also for what it
/// begins to share.
pub(crate) fn keep_own(
    view: &StateView,
    copy: &Instance,
    spec: &mut Spec,
    asked: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut present = view.expanded_devices(&copy.project, &copy.spec);
    present.extend(copy.spec.devices.clone());
    let theirs = view.expanded_devices(&copy.project, spec);
    let (mut kept, mut warnings) = (Vec::new(), Vec::new());
    for one in newly_shared(view, copy, spec) {
        let Shared { device, what, users, .. } = &one;
        let path = theirs.get(device).and_then(|properties| disk::PATH.text(properties));
        let at_path = |own: &Map| path.is_some_and(|path| disk::PATH.text(own).map(Path::new) == Some(Path::new(path)));
        let own = present.iter().find(|(_, own)| at_path(own)).or_else(|| present.get_key_value(device));
        warnings.push(match own.filter(|_| !asked(device)) {
            Some((name, own)) => {
                detach(view, &copy.project, spec, device);
                kept.push((name.clone(), own.clone()));
                format!("{} keeps its own device {name}, as {what} is in use by {users}", copy.name)
            }
            None => one.warning(copy),
        });
    }
    spec.devices.extend(kept);
    warnings.truncate(WARNINGS);
    warnings
}

/// Like [`keep_own`], but the copy begins to share nothing: it may start before anybody has read a warning.
pub(crate) fn keep_apart(view: &StateView, copy: &Instance, spec: &mut Spec) -> Vec<String> {
    let all = newly_shared(view, copy, spec);
    keep_own(view, copy, spec, |_| false);
    for one in newly_shared(view, copy, spec) {
        detach(view, &copy.project, spec, &one.device);
    }
    let warning =
        |Shared { device, what, users, .. }| format!("device {device} was not restored: {what} is in use by {users}");
    all.into_iter().map(warning).collect()
}

/// Names the other instances of the project that write to a host path. Any member counts: it may be a network mount.
fn writers(view: &StateView, instance: &Instance, path: &str) -> Option<String> {
    let writes = |other: &&Instance| host_paths(view, other).iter().any(|(_, found)| found == path);
    names(instance, view.instances.values().filter(|other| other.project == instance.project).filter(writes))
}

/// Returns the volumes that the devices of an instance mean on its member, or else on any. The devices of a copy's source
/// may mean volumes of another member.
fn volumes<'a>(view: &'a StateView, instance: &Instance) -> Vec<(String, &'a CustomVolume)> {
    let owner = instance.placement.owner().map(|(node, _)| node);
    let mut all = Vec::new();
    for (device, disk) in view.volume_disks(&instance.project, &instance.spec) {
        let named = || view.volumes_named(&disk.pool, &instance.project, &disk.volume);
        let owner = owner.filter(|owner| named().any(|found| found.owner == *owner));
        let meant = named().filter(|found| owner.is_none_or(|owner| found.owner == owner));
        all.extend(meant.map(|found| (device.clone(), found)));
    }
    all
}

/// Names the other instances that have a volume, if there are any.
fn users(view: &StateView, instance: &Instance, volume: &CustomVolume) -> Option<String> {
    names(instance, view.instances_with(volume))
}

/// Names all users except `instance`. The caller may not be allowed to see other projects.
fn names<'a>(instance: &Instance, users: impl Iterator<Item = &'a Instance>) -> Option<String> {
    let others = users.filter(|user| user.id != instance.id);
    let name = |user: &Instance| {
        if user.project == instance.project {
            user.name.to_string()
        } else {
            "an instance of another project".to_owned()
        }
    };
    let names: BTreeSet<String> = others.map(name).collect();
    let more = (names.len() > NAMED).then(|| format!("{} more", names.len() - NAMED));
    let names: Vec<String> = names.into_iter().take(NAMED).chain(more).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Removes a device. If a profile has one of this name, a device of type `none` hides that.
fn detach(view: &StateView, project: &ProjectName, spec: &mut Spec, device: &str) {
    spec.devices.remove(device);
    if view.expanded_devices(project, spec).contains_key(device) {
        spec.devices.insert(device.to_owned(), [(disk::TYPE.name().to_owned(), "none".to_owned())].into());
    }
}
