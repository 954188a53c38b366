//! Builds the index of a backup file, from which LXD, Incus and Basalt recreate the instance or volume.

use std::collections::BTreeSet;

use basalt_model::backup::{Backup, Subject};
use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::{instance, volume as keys};
use basalt_model::pool::Pool;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{Content, CustomVolume, Record, Volume};
use basalt_model::{ProjectName, SnapshotId, StateView, Timestamp, device};
use basalt_port::clock;
use basalt_types::backup_file::{Config, Index};
use basalt_types::operation::Status;
use basalt_types::{Devices, Map, volume as wire};

use super::addresses;
use crate::render;

/// Returns the index, and the snapshots in the file.
pub(crate) fn build_index(
    view: &StateView,
    volume: Volume<'_>,
    backup: &Backup,
    pool: &Pool,
) -> (Index, Vec<SnapshotId>) {
    let includes_snapshot =
        |created_at: Timestamp| !backup.options.alone && (created_at <= backup.created_at || backup.options.in_place);
    let (config, ids) = describe_for_export(view, volume, &backup.subject, includes_snapshot);
    let (name, kind) = match volume.record {
        Record::Root(found) => (found.name.to_string(), found.spec.kind.as_str()),
        Record::Custom(found) => (found.name.to_string(), "custom"),
    };
    let wire_pool = basalt_types::pool::Pool {
        name: pool.name.to_string(),
        driver: pool.kind.as_str().into(),
        status: "Created".into(),
        ..basalt_types::pool::Pool::default()
    };
    let mut index = Index {
        name,
        backend: pool.kind.as_str().into(),
        pool: pool.name.to_string(),
        snapshots: config.volume_snapshots.iter().map(|one| one.name.clone()).collect(),
        optimized: false,
        optimized_header: false,
        kind: kind.into(),
        config: Config { pool: Some(wire_pool), ..config },
        volumes: Vec::new(),
        backup_id: String::new(),
        project_created_at: None,
        inherited_roots: Vec::new(),
        volume_ids: Vec::new(),
        enclosed: Vec::new(),
        addresses: Default::default(),
    };
    if let (Record::Root(found), Subject::Instance(spec)) = (volume.record, &backup.subject) {
        let snapshots = view.snapshots_of(found.id).filter(|one| ids.contains(&one.id));
        let mut volumes = BTreeSet::new();
        for (name, spec) in snapshots.map(|one| (one.name.as_str(), &one.spec)).chain([("", spec.as_ref())]) {
            if !spec.devices.values().any(device::is_root) {
                index.inherited_roots.push(name.to_owned());
            }
            for (_, disk) in view.volume_disks(&found.project, spec) {
                volumes.extend(view.volumes_named(&disk.pool, &found.project, &disk.volume).map(|volume| volume.id));
            }
        }
        index.addresses = addresses::dynamic_addresses(view, found);
        index.volume_ids = volumes.iter().map(ToString::to_string).collect();
    }
    (index, ids)
}

/// Describes an instance or a volume for another server, with the configuration in `subject`. Also returns the ids of
/// the included snapshots, oldest first: those whose creation time `includes_snapshot` accepts.
pub(crate) fn describe_for_export(
    view: &StateView,
    volume: Volume<'_>,
    subject: &Subject,
    includes_snapshot: impl Fn(Timestamp) -> bool,
) -> (Config, Vec<SnapshotId>) {
    match volume.record {
        Record::Root(found) => {
            let all = view.snapshots_of(found.id).filter(|one| one.is_ready() && includes_snapshot(one.created_at));
            let mut all: Vec<&Snapshot> = all.collect();
            all.sort_by_key(|one| (one.created_at, one.id));
            let spec = match subject {
                Subject::Instance(spec) => spec.as_ref(),
                Subject::Volume { .. } => &found.spec,
            };
            (describe_instance(view, found, spec, &all), all.iter().map(|one| one.id).collect())
        }
        Record::Custom(found) => {
            let all =
                view.snapshots_of_volume(found.id).filter(|one| one.is_ready() && includes_snapshot(one.created_at));
            let mut all: Vec<&Snapshot<VolumeSpec>> = all.collect();
            all.sort_by_key(|one| (one.created_at, one.id));
            (describe_custom_volume(found, subject, &all), all.iter().map(|one| one.id).collect())
        }
    }
}

fn describe_instance(view: &StateView, current: &Instance, spec: &Spec, snapshots: &[&Snapshot]) -> Config {
    let saved_instance = Instance { spec: spec.clone(), ..current.clone() };
    let mut container = render::instance(view, &saved_instance);
    container.status = Status::Stopped.as_str().into();
    container.status_code = Status::Stopped.code();
    container.config.retain(|key, _| is_portable(key));
    container.expanded_config.retain(|key, _| is_portable(key));
    add_inherited_root_disk(view, &current.project, spec, &mut container.devices);
    let content = Content::from(spec.kind);
    let describe_snapshot = |one: &&Snapshot| {
        let mut shown = render::snapshot(view, current, one);
        shown.config.retain(|key, _| is_portable(key));
        shown.expanded_config.retain(|key, _| is_portable(key));
        add_inherited_root_disk(view, &current.project, &one.spec, &mut shown.devices);
        shown
    };
    let describe_root_snapshot = |one: &&Snapshot| wire::Snapshot {
        name: one.name.to_string(),
        content_type: content.as_str().into(),
        created_at: clock::text(one.created_at),
        expires_at: Some(clock::text(one.expires_at)),
        ..wire::Snapshot::default()
    };
    let volume = wire::Volume {
        name: container.name.clone(),
        kind: container.kind.clone(),
        content_type: content.as_str().into(),
        location: "none".into(),
        project: container.project.clone(),
        created_at: container.created_at.clone(),
        ..wire::Volume::default()
    };
    Config {
        container: Some(container),
        snapshots: snapshots.iter().map(describe_snapshot).collect(),
        pool: None,
        volume: Some(volume),
        volume_snapshots: snapshots.iter().map(describe_root_snapshot).collect(),
    }
}

/// Whether another server accepts a key. LXD refuses an instance with a volatile key that it does not know.
fn is_portable(key: &str) -> bool {
    let known = [
        instance::VOLATILE_BASE_IMAGE.name(),
        instance::VOLATILE_CLOUD_INIT_INSTANCE_ID.name(),
        instance::VOLATILE_UUID.name(),
    ];
    instance::VOLATILE.wildcard_part(key).is_none()
        || instance::VOLATILE_HWADDR.wildcard_part(key).is_some()
        || known.contains(&key)
}

/// Adds the root disk, if it comes from a profile: LXD and Incus look for it in the instance itself.
fn add_inherited_root_disk(view: &StateView, project: &ProjectName, spec: &Spec, devices: &mut Devices) {
    if let Some((name, root)) = view.root_device(project, spec) {
        devices.entry(name).or_insert(root);
    }
}

fn describe_custom_volume(custom: &CustomVolume, subject: &Subject, snapshots: &[&Snapshot<VolumeSpec>]) -> Config {
    let (description, config) = match subject {
        Subject::Volume { description, config } => (description, config),
        Subject::Instance(_) => (&custom.description, &custom.config),
    };
    let volume = wire::Volume {
        name: custom.name.to_string(),
        kind: "custom".into(),
        content_type: custom.content.as_str().into(),
        description: description.clone(),
        config: without_initial_keys(config),
        used_by: Vec::new(),
        location: "none".into(),
        project: custom.project.to_string(),
        created_at: clock::text(custom.created_at),
    };
    let describe_snapshot = |one: &&Snapshot<VolumeSpec>| wire::Snapshot {
        name: one.name.to_string(),
        description: one.spec.description.clone(),
        content_type: custom.content.as_str().into(),
        config: without_initial_keys(&one.spec.config),
        created_at: clock::text(one.created_at),
        expires_at: Some(clock::text(one.expires_at)),
    };
    let volume_snapshots = snapshots.iter().map(describe_snapshot).collect();
    Config { volume: Some(volume), volume_snapshots, ..Config::default() }
}

/// Leaves out the keys that only the creation of an empty file system reads. LXD does not know them.
fn without_initial_keys(config: &Map) -> Map {
    let initial = [keys::INITIAL_GID.name(), keys::INITIAL_MODE.name(), keys::INITIAL_UID.name()];
    config.iter().filter(|(key, _)| !initial.contains(&key.as_str())).map(|(k, v)| (k.clone(), v.clone())).collect()
}
