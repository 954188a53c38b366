//! Imports an instance from a backup file of Basalt, LXD or Incus.
//!
//! The file's index describes the saved instance and its snapshots. Nothing in the file is trusted, because anybody may
//! have written it. The index is therefore translated into settings that a user could request, and these get the same
//! checks as those of any new instance, before the instance's record and volume are created.
//!
//! Settings that this cluster would refuse are left out or disabled. Each such omission becomes a warning. If the
//! import is part of a move from another server, an omission makes it fail instead.

// Restores an instance together with its saved storage volumes, as new volumes.
pub(crate) mod new_volumes;
// Chooses the member that imports the instance, and so becomes its owner.
pub mod owner;
// Lets an imported instance inherit its root disk from its profiles.
mod root;
mod translate;
// Finds the storage volumes of an instance in a backup file.
pub mod volumes;

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Kind, Placement, Run, Spec};
use basalt_model::pool::Pool;
use basalt_model::snapshot::{Snapshot, Stage};
use basalt_model::target::PlacementTarget;
use basalt_model::{
    Command, Epoch, Generation, InstanceId, InstanceName, PoolName, ProfileName, ProjectName, SnapshotId, StateView,
    Timestamp, VolumeId, device, keys, quota, restriction,
};
use basalt_port::backups::BackupFile;
use basalt_port::clock;
use basalt_types::backup_file::Index;
use basalt_types::instance as wire;

use super::{set_aside, shared_volumes};
use crate::backup::progress::ReceivedBytes;
use crate::backup::{omission_warnings, parse_time_or_never, wait_for_operation};
use crate::call::Call;
use crate::error::Error;
use crate::migration::sanitize_snapshot_name;
use crate::outcome::{self, Outcome};
use crate::spec;
use new_volumes::NewVolumes;
use translate::{ForeignSpec, Translated};

/// The options of an import request.
#[derive(Debug, Clone)]
pub struct ImportOptions {
    pub project: ProjectName,
    pub placement_target: PlacementTarget,
    /// Empty to use the name in the file.
    pub name: String,
    pub pool: String,
    pub purpose: Purpose,
    /// Whether the instance keeps writable disks that other instances also use.
    pub share_disks: bool,
}

/// What becomes of the original of an imported instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A restore from a backup. The original may or may not exist.
    Restore,
    /// The original stays on another server, which may be on the same host.
    Copy,
    /// The original is deleted after the import, so nothing may be left out.
    Move,
}

/// The files in a request.
pub struct Upload {
    pub instance: Box<dyn BackupFile>,
    /// The backup files of the storage volumes that were exported with the instance: either all of them, or none.
    pub volume_files: Vec<Box<dyn BackupFile>>,
    /// Whether to ignore the backup files of storage volumes that are nested in the instance's file.
    pub without_volumes: bool,
    /// The keys, devices and profiles that a move changes.
    pub move_changes: wire::Put,
}

impl std::fmt::Debug for Upload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upload").field("name", &self.instance.index().name).finish_non_exhaustive()
    }
}

/// Imports an instance with its volumes.
pub async fn restore(
    call: Call,
    options: ImportOptions,
    upload: Upload,
    received_bytes: Option<ReceivedBytes>,
) -> Outcome {
    let Upload { instance: mut file, mut volume_files, without_volumes, move_changes: changes } = upload;
    if options.purpose == Purpose::Move {
        file.mark_as_move();
    }
    if volume_files.is_empty() && !without_volumes {
        volume_files = file.enclosed_files();
    }
    let mut index = file.index().clone();
    // `container` is the saved instance, even if it is a VM.
    if let Some(saved_instance) = &mut index.config.container {
        apply_changes(saved_instance, changes);
    }
    // The instance would get the saved IP addresses in the index back if they are free. A tenant may have written the
    // file, and could thus obtain an address to which a network forward still points, so discard the addresses.
    if !call.caller.has_full_access()
        && call.view.projects.get(&options.project).is_some_and(restriction::is_restricted)
    {
        index.addresses.clear();
    }
    let omissions = volumes::match_files(&mut index, &volume_files)?;
    let restore_plan = NewVolumes::plan(&call, &options, index, volume_files, volumes::IMPORT_WITHOUT_VOLUMES_HINT)?;
    let (instance, snapshots, mut warnings) = restore_plan.instance_records(&options)?;
    warnings.extend(omission_warnings(omissions));
    let operation = Box::pin(restore_plan.start((instance, snapshots, file), call.clone(), received_bytes)).await?;
    // The operation reads the file from the request body, which is closed when the response is sent, so wait first.
    outcome::with_warnings(outcome::started(&wait_for_operation(&call, operation).await), warnings)
}

fn apply_changes(saved_instance: &mut wire::Instance, changes: wire::Put) {
    saved_instance.config.extend(changes.config.unwrap_or_default());
    saved_instance.devices.extend(changes.devices.unwrap_or_default());
    if let Some(profiles) = changes.profiles {
        saved_instance.profiles = profiles;
    }
}

fn is_renamed(options: &ImportOptions, index: &Index, saved_instance: &wire::Instance) -> bool {
    options.purpose != Purpose::Move && !options.name.is_empty() && options.name != *old_name(index, saved_instance)
}

/// Whether the instance is restored in addition to its original, rather than as its replacement.
pub(crate) fn coexists_with_original(view: &StateView, options: &ImportOptions, index: &Index) -> bool {
    let saved_instance = index.config.container.as_ref();
    saved_instance.is_some_and(|saved_instance| {
        is_renamed(options, index, saved_instance) || translate::exists_in_cluster(view, &saved_instance.config)
    })
}

/// Like [`build_records`], but detaches the disks of other instances, and returns warnings instead of omissions. The
/// volumes in `restored_volumes` are restored with the instance, and stay attached.
fn records_without_shared_disks(
    call: &Call,
    options: &ImportOptions,
    index: &Index,
    restored_volumes: &[VolumeId],
) -> Result<(Instance, Vec<Snapshot>, Vec<String>), Error> {
    let view = &call.view;
    let (mut instance, mut snapshots, mut omissions) = build_records(call, options, index)?;
    root::restore_root_inheritance(view, index, &mut instance, &mut snapshots);
    if coexists_with_original(view, options, index) && !options.share_disks {
        let is_unrelated = |volume: &_| volumes::is_unrelated_volume(view, index, volume);
        omissions.extend(shared_volumes::detach_original_volumes(
            view,
            &mut instance,
            &mut snapshots,
            restored_volumes,
            is_unrelated,
        ));
        omissions.extend(shared_volumes::detach_host_paths(view, &mut instance, &mut snapshots));
    }
    let mut warnings = adapt_to_cluster(view, options, &mut instance, &mut snapshots, omissions)?;
    let current_instance = None;
    warnings.extend(spec::warnings(view, &instance.project, &instance.spec, current_instance));
    Ok((instance, snapshots, warnings))
}

/// Detaches a new instance's writable disks that other instances also use, and disables the settings that the cluster
/// would refuse. Returns a warning for each of these changes, and for each item that is already in `omissions`.
///
/// # Errors
/// The import is part of a move, and a setting would be lost.
pub(crate) fn adapt_to_cluster(
    view: &StateView,
    options: &ImportOptions,
    instance: &mut Instance,
    snapshots: &mut [Snapshot],
    mut omissions: Vec<String>,
) -> Result<Vec<String>, Error> {
    if !options.share_disks {
        if options.purpose == Purpose::Copy {
            omissions.extend(shared_volumes::detach_host_paths(view, instance, snapshots));
        }
        omissions.extend(shared_volumes::detach_shared_disks(view, instance));
    }
    if matches!(options.purpose, Purpose::Copy | Purpose::Move) {
        omissions.extend(spec::unfulfilled::drop_unusable_failover(view, &instance.project, &mut instance.spec));
    }
    let record = instance.clone();
    let import_command = |spec: &Spec| {
        let instance = Box::new(Instance { spec: spec.clone(), ..record.clone() });
        Command::Instance(InstanceCommand::Import { instance, snapshots: Vec::new() })
    };
    omissions.extend(set_aside::disable_refused_settings(view, &record.project, &mut instance.spec, import_command));
    let warnings = omission_warnings(omissions);
    if options.purpose == Purpose::Move && !warnings.is_empty() {
        return Err(Error::Refused(format!(
            "the move would lose settings of the instance or its snapshots, so nothing was changed ({}). Create what is \
             missing here or remove it there, or copy the instance and check the copy before you delete the original",
            warnings.join("; ")
        )));
    }
    Ok(warnings)
}

/// Returns the name that the instance had when the backup was made.
fn old_name<'a>(index: &'a Index, saved_instance: &'a wire::Instance) -> &'a String {
    if saved_instance.name.is_empty() { &index.name } else { &saved_instance.name }
}

/// Returns the records of the instance and its snapshots, and descriptions of the settings that were left out.
pub(crate) fn build_records(
    call: &Call,
    options: &ImportOptions,
    index: &Index,
) -> Result<(Instance, Vec<Snapshot>, Vec<String>), Error> {
    index.check_size_limits().map_err(|why| Error::invalid("snapshots", format!("the index {why}")))?;
    let Some(saved_instance) = &index.config.container else {
        let why = "Backup file is missing required information: it contains a storage volume, not an instance. Import it \
             with `basalt storage volume import POOL FILE`";
        return Err(Error::Refused(why.into()));
    };
    let kind = match index.kind.as_str() {
        "virtual-machine" => Kind::VirtualMachine,
        _ => Kind::Container,
    };
    let ImportOptions { project, placement_target: target, name, pool, .. } = options.clone();
    let pool = choose_pool(&call.view, &project, &pool, index)?;
    let old_name = old_name(index, saved_instance);
    let name = if name.is_empty() { old_name } else { &name };
    let destination = translate::ImportDestination { view: &call.view, project: &project, pool: &pool, kind };
    let Translated { mut spec, mut omissions } = destination.translate(&ForeignSpec::from(saved_instance));
    // Keep or regenerate the UUIDs and MAC addresses, and drop the fixed addresses that are taken.
    omissions.extend(destination.assign_identity(
        &mut spec,
        &ForeignSpec::from(saved_instance),
        is_renamed(options, index, saved_instance),
    ));
    let current_devices = Default::default();
    spec.devices = spec::validate_devices(&call.view, spec.devices, &current_devices)?;
    let current_spec = None;
    // Check the spec as a whole, and generate the missing MAC addresses.
    let spec = spec::complete(&call.view, &project, spec, current_spec)?;
    let id = InstanceId(uuid::Uuid::now_v7());
    let now = clock::now();
    let mut snapshots = Vec::new();
    for snapshot_name in &index.snapshots {
        // The indexes of old releases do not describe the snapshots.
        let saved_snapshot = index.config.snapshots.iter().find(|snapshot| snapshot.name == *snapshot_name);
        let translation =
            destination.translate(&saved_snapshot.map_or_else(|| ForeignSpec::from(saved_instance), ForeignSpec::from));
        omissions.extend(translation.omissions);
        let created_at = saved_snapshot.map_or(now, |snapshot| parse_time_or_never(&snapshot.created_at));
        snapshots.push(Snapshot {
            id: SnapshotId(uuid::Uuid::now_v7()),
            volume: id.into(),
            name: sanitize_snapshot_name(snapshot_name)?,
            created_at: if created_at == Timestamp::NEVER { now } else { created_at },
            expires_at: saved_snapshot.map_or(Timestamp::NEVER, |snapshot| parse_time_or_never(&snapshot.expires_at)),
            spec: translation.spec,
            stage: Stage::Receiving,
            size: 0,
        });
    }
    let instance = Instance {
        id,
        project,
        name: InstanceName::new(name.as_str()).map_err(|why| Error::invalid("name", why))?,
        created_at: now,
        last_used_at: Timestamp::NEVER,
        generation: Generation(1),
        spec,
        placement_target: target,
        desired_run: Run::stopped(),
        placement: Placement::On { node: call.local_member_id(), epoch: Epoch(1) },
        report: None,
        pending: Default::default(),
    };
    Ok((instance, snapshots, omissions))
}

/// Returns the pool named in the request, or else the pool named in the file if it exists, or else the pool of the
/// default profile. If the request names no pool and the project may not use the latter two for this content, returns
/// another pool that it may use.
pub(crate) fn choose_pool(
    view: &StateView,
    project: &ProjectName,
    requested_pool: &str,
    index: &Index,
) -> Result<PoolName, Error> {
    let is_visible = |pool: &&Pool| !view.projects.get(project).is_some_and(|p| quota::hides_pool(p, &pool.name));
    // `is_disk` is true for block content, which any visible pool may hold. For files, a project's quotas may rule out
    // a pool that cannot enforce them.
    let (is_disk, owning_project) = match (&index.config.container, &index.config.volume) {
        (None, Some(volume)) => (matches!(&*volume.content_type, "block" | "iso"), view.volume_project(project)),
        _ => (index.kind == "virtual-machine", project.clone()),
    };
    let is_allowed =
        |pool: &&Pool| is_disk || view.projects.get(&owning_project).is_none_or(|p| quota::allows_pool(view, p, pool));
    let find_visible = |name: &str| view.pools.get(&PoolName::new(name).ok()?).filter(is_visible);
    let default_profile_pool = || {
        let profile = view.profile_of(project, &ProfileName::default_profile())?;
        let root_device = profile.devices.values().find(|device| device::is_root(device))?;
        view.pools.get(&keys::disk::POOL.of(root_device)?)
    };
    let chosen_pool = match requested_pool {
        "" => find_visible(&index.pool).or_else(default_profile_pool).and_then(|preferred_pool| {
            [preferred_pool]
                .into_iter()
                .chain(default_profile_pool())
                .chain(view.pools.values())
                .filter(is_visible)
                .find(is_allowed)
        }),
        pool_name => find_visible(pool_name),
    };
    chosen_pool.map(|pool| pool.name.clone()).ok_or_else(|| {
        Error::NotFound(if requested_pool.is_empty() {
            "Storage pool".into()
        } else {
            format!("Storage pool {requested_pool:?}")
        })
    })
}

impl<'a> From<&'a wire::Instance> for ForeignSpec<'a> {
    fn from(instance: &'a wire::Instance) -> Self {
        ForeignSpec {
            architecture: &instance.architecture,
            description: &instance.description,
            ephemeral: instance.ephemeral,
            config: &instance.config,
            expanded_config: &instance.expanded_config,
            devices: &instance.devices,
            expanded_devices: &instance.expanded_devices,
            profiles: &instance.profiles,
        }
    }
}

impl<'a> From<&'a wire::Snapshot> for ForeignSpec<'a> {
    fn from(snapshot: &'a wire::Snapshot) -> Self {
        ForeignSpec {
            architecture: &snapshot.architecture,
            description: "",
            ephemeral: snapshot.ephemeral,
            config: &snapshot.config,
            expanded_config: &snapshot.expanded_config,
            devices: &snapshot.devices,
            expanded_devices: &snapshot.expanded_devices,
            profiles: &snapshot.profiles,
        }
    }
}
