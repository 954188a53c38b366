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

/// Returns the index, and the ids of the snapshots in the file.
pub(crate) fn build_index(
    view: &StateView,
    volume: Volume<'_>,
    backup: &Backup,
    pool: &Pool,
) -> (Index, Vec<SnapshotId>) {
    // A `reads_without_snapshot` backup reads the volume during the download, so it includes later snapshots too.
    let includes_snapshot = |created_at: Timestamp| {
        !backup.options.omits_snapshots && (created_at <= backup.created_at || backup.options.reads_without_snapshot)
    };
    let (config, snapshot_ids) = describe_for_export(view, volume, &backup.subject, includes_snapshot);
    let (name, kind) = match volume.record {
        Record::Root(instance) => (instance.name.to_string(), instance.spec.kind.as_str()),
        Record::Custom(custom_volume) => (custom_volume.name.to_string(), "custom"),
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
        snapshots: config.volume_snapshots.iter().map(|snapshot| snapshot.name.clone()).collect(),
        optimized: false,
        optimized_header: false,
        kind: kind.into(),
        config: Config { pool: Some(wire_pool), ..config },
        volumes: Vec::new(),
        backup_id: String::new(),
        project_created_at: None,
        inherited_roots: Vec::new(),
        volume_ids: Vec::new(),
        enclosed_volume_indexes: Vec::new(),
        addresses: Default::default(),
    };
    if let (Record::Root(instance), Subject::Instance(spec)) = (volume.record, &backup.subject) {
        let snapshots = view.snapshots_of_instance(instance.id).filter(|snapshot| snapshot_ids.contains(&snapshot.id));
        let mut volumes = BTreeSet::new();
        // For each snapshot and for the instance itself, which has the empty name, record whether its root disk comes
        // from a profile, and which storage volumes it uses.
        for (name, spec) in
            snapshots.map(|snapshot| (snapshot.name.as_str(), &snapshot.spec)).chain([("", spec.as_ref())])
        {
            if !spec.devices.values().any(device::is_root) {
                index.inherited_roots.push(name.to_owned());
            }
            for (_, disk) in view.volume_disks(&instance.project, spec) {
                volumes.extend(view.volumes_named(&disk.pool, &instance.project, &disk.volume).map(|volume| volume.id));
            }
        }
        index.addresses = addresses::dynamic_addresses(view, instance);
        index.volume_ids = volumes.iter().map(ToString::to_string).collect();
    }
    (index, snapshot_ids)
}

/// Describes an instance or a volume for another server. `subject` holds the configuration to describe, which may be an
/// earlier configuration that was saved with a backup or a snapshot. Also returns the ids of the included snapshots,
/// oldest first: those whose creation time `includes_snapshot` accepts.
pub(crate) fn describe_for_export(
    view: &StateView,
    volume: Volume<'_>,
    subject: &Subject,
    includes_snapshot: impl Fn(Timestamp) -> bool,
) -> (Config, Vec<SnapshotId>) {
    match volume.record {
        Record::Root(instance) => {
            let snapshots = view
                .snapshots_of_instance(instance.id)
                .filter(|snapshot| snapshot.is_ready() && includes_snapshot(snapshot.created_at));
            let mut snapshots: Vec<&Snapshot> = snapshots.collect();
            snapshots.sort_by_key(|snapshot| (snapshot.created_at, snapshot.id));
            let spec = match subject {
                Subject::Instance(spec) => spec.as_ref(),
                Subject::Volume { .. } => &instance.spec,
            };
            (
                describe_instance(view, instance, spec, &snapshots),
                snapshots.iter().map(|snapshot| snapshot.id).collect(),
            )
        }
        Record::Custom(custom_volume) => {
            let snapshots = view
                .snapshots_of_volume(custom_volume.id)
                .filter(|snapshot| snapshot.is_ready() && includes_snapshot(snapshot.created_at));
            let mut snapshots: Vec<&Snapshot<VolumeSpec>> = snapshots.collect();
            snapshots.sort_by_key(|snapshot| (snapshot.created_at, snapshot.id));
            (
                describe_custom_volume(custom_volume, subject, &snapshots),
                snapshots.iter().map(|snapshot| snapshot.id).collect(),
            )
        }
    }
}

fn describe_instance(view: &StateView, current_instance: &Instance, spec: &Spec, snapshots: &[&Snapshot]) -> Config {
    let saved_instance = Instance { spec: spec.clone(), ..current_instance.clone() };
    // In the index format, the instance is called `container` even if it is a VM.
    let mut container = render::instance(view, &saved_instance);
    container.status = Status::Stopped.as_str().into();
    container.status_code = Status::Stopped.code();
    container.config.retain(|key, _| is_portable(key));
    container.expanded_config.retain(|key, _| is_portable(key));
    add_inherited_root_disk(view, &current_instance.project, spec, &mut container.devices);
    let content = Content::from(spec.kind);
    let describe_snapshot = |snapshot: &&Snapshot| {
        let mut wire_snapshot = render::snapshot(view, current_instance, snapshot);
        wire_snapshot.config.retain(|key, _| is_portable(key));
        wire_snapshot.expanded_config.retain(|key, _| is_portable(key));
        add_inherited_root_disk(view, &current_instance.project, &snapshot.spec, &mut wire_snapshot.devices);
        wire_snapshot
    };
    let describe_root_snapshot = |snapshot: &&Snapshot| wire::Snapshot {
        name: snapshot.name.to_string(),
        content_type: content.as_str().into(),
        created_at: clock::to_rfc3339(snapshot.created_at),
        expires_at: Some(clock::to_rfc3339(snapshot.expires_at)),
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
    let portable_keys = [
        instance::VOLATILE_BASE_IMAGE.name(),
        instance::VOLATILE_CLOUD_INIT_INSTANCE_ID.name(),
        instance::VOLATILE_UUID.name(),
    ];
    instance::VOLATILE.wildcard_part(key).is_none()
        || instance::VOLATILE_HWADDR.wildcard_part(key).is_some()
        || portable_keys.contains(&key)
}

/// Adds the root disk, if it comes from a profile: LXD and Incus look for it in the instance itself.
fn add_inherited_root_disk(view: &StateView, project: &ProjectName, spec: &Spec, devices: &mut Devices) {
    if let Some((name, root)) = view.root_device(project, spec) {
        devices.entry(name).or_insert(root);
    }
}

fn describe_custom_volume(
    custom_volume: &CustomVolume,
    subject: &Subject,
    snapshots: &[&Snapshot<VolumeSpec>],
) -> Config {
    let (description, config) = match subject {
        Subject::Volume { description, config } => (description, config),
        Subject::Instance(_) => (&custom_volume.description, &custom_volume.config),
    };
    let volume = wire::Volume {
        name: custom_volume.name.to_string(),
        kind: "custom".into(),
        content_type: custom_volume.content.as_str().into(),
        description: description.clone(),
        config: without_initial_keys(config),
        used_by: Vec::new(),
        location: "none".into(),
        project: custom_volume.project.to_string(),
        created_at: clock::to_rfc3339(custom_volume.created_at),
    };
    let describe_snapshot = |snapshot: &&Snapshot<VolumeSpec>| wire::Snapshot {
        name: snapshot.name.to_string(),
        description: snapshot.spec.description.clone(),
        content_type: custom_volume.content.as_str().into(),
        config: without_initial_keys(&snapshot.spec.config),
        created_at: clock::to_rfc3339(snapshot.created_at),
        expires_at: Some(clock::to_rfc3339(snapshot.expires_at)),
    };
    let volume_snapshots = snapshots.iter().map(describe_snapshot).collect();
    Config { volume: Some(volume), volume_snapshots, ..Config::default() }
}

/// Leaves out the keys that only the creation of an empty file system reads. LXD does not know them.
fn without_initial_keys(config: &Map) -> Map {
    let initial_keys = [keys::INITIAL_GID.name(), keys::INITIAL_MODE.name(), keys::INITIAL_UID.name()];
    config
        .iter()
        .filter(|(key, _)| !initial_keys.contains(&key.as_str()))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect()
}
