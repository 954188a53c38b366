//! Lets an imported instance inherit its root disk from its profiles, if it did so when it was saved.

use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::disk;
use basalt_model::snapshot::Snapshot;
use basalt_model::volume::DEFAULT_DISK_SIZE;
use basalt_model::{ProjectName, StateView};
use basalt_types::Devices;
use basalt_types::backup_file::Index;

use super::translate::is_root_disk;

/// Removes the root devices that were only saved as copies of a profile's root device. `index` describes the content of
/// the backup file, and `snapshots` are in the same order as `index.snapshots`.
pub(super) fn restore_root_inheritance(
    view: &StateView,
    index: &Index,
    instance: &mut Instance,
    snapshots: &mut [Snapshot],
) {
    // Basalt's backup files name the snapshots with an inherited root disk in `inherited_roots`. Those of LXD and Incus
    // instead list an inherited root disk only among the expanded devices.
    let was_inherited = |name: &str, local_devices: &Devices, expanded_devices: &Devices| {
        index.inherited_roots.iter().any(|listed_name| listed_name == name)
            || (!local_devices.values().any(is_root_disk) && expanded_devices.values().any(is_root_disk))
    };
    // The empty name stands for the instance itself, and `config.container` describes it, even if it is a VM.
    if index
        .config
        .container
        .as_ref()
        .is_some_and(|saved_instance| was_inherited("", &saved_instance.devices, &saved_instance.expanded_devices))
    {
        // A container may inherit a smaller size than it had, because the import raises the size if the container's
        // files do not fit.
        let may_shrink = instance.spec.kind == Kind::Container;
        use_profile_root(view, &instance.project, &mut instance.spec, may_shrink);
    }
    for (name, snapshot) in index.snapshots.iter().zip(snapshots) {
        let saved_snapshot = index.config.snapshots.iter().find(|saved_snapshot| saved_snapshot.name == *name);
        if saved_snapshot.is_some_and(|saved_snapshot| {
            was_inherited(name, &saved_snapshot.devices, &saved_snapshot.expanded_devices)
        }) {
            let may_shrink = false;
            use_profile_root(view, &instance.project, &mut snapshot.spec, may_shrink);
        }
    }
}

/// Removes the root device of `spec` if a profile has a root device in the same pool. Unless `may_shrink` is set, the
/// profile's device must also be at least as large.
fn use_profile_root(view: &StateView, project: &ProjectName, spec: &mut Spec, may_shrink: bool) {
    let Some((name, saved_root)) = view.root_device(project, spec) else { return };
    let mut spec_without_root = spec.clone();
    spec_without_root.devices.remove(&name);
    let Some((_, profile_root)) = view.root_device(project, &spec_without_root) else { return };
    // A container without a configured size is unlimited.
    let default_size = match spec.kind {
        Kind::Container => u64::MAX,
        Kind::VirtualMachine => DEFAULT_DISK_SIZE,
    };
    let size = disk::SIZE.of(&profile_root).filter(|size| *size > 0).unwrap_or(default_size);
    let fits = may_shrink || disk::SIZE.of(&saved_root).is_none_or(|saved_size| saved_size <= size);
    if fits && disk::POOL.text(&profile_root) == disk::POOL.text(&saved_root) {
        *spec = spec_without_root;
    }
}
