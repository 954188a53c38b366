//! Plans the recovery of storage volumes, and of instances with their root volumes.
//!
//! A `ChosenCopy` is the volume as it was found in a member's pool (`volume`), with the recovery record that is stored
//! in it (`record`). `record.subject` is the instance or storage volume that the record describes. `node` is the
//! member on which the volume was found.

use basalt_model::command::{InstanceCommand, SnapshotCommand, VolumeCommand};
use basalt_model::device::is_root;
use basalt_model::instance::{Instance, Intent, Origin, Placement, Run, Spec};
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::target::PlacementTarget;
use basalt_model::volume::{self, CustomVolume};
use basalt_model::{Command, ProjectName, keys};
use serde::Serialize;

use super::{ChosenCopy, Planner, Step, describe_subject};

/// Size limit, as JSON, of the snapshots in one command. The Raft log accepts commands of up to 1 MiB.
const MAX_SNAPSHOTS_JSON_SIZE: usize = 600 << 10;

impl Planner {
    pub(super) fn plan_volume(
        &mut self,
        copy: ChosenCopy<'_>,
        volume: &CustomVolume,
        snapshots: &[Snapshot<VolumeSpec>],
    ) {
        let description = describe_subject(&copy.record.subject);
        let recovered_volume = CustomVolume {
            pool: copy.volume.pool.clone(),
            owner: copy.node,
            epoch: copy.volume.epoch,
            origin: volume::Origin::Recovered,
            config: self.without_invalid_keys(&description, keys::volume::TABLE, &volume.config),
            ..volume.clone()
        };
        let existing_snapshots =
            snapshots.iter().filter(|s| s.volume == volume.id && copy.volume.snapshots.contains(&s.id));
        let (remaining_snapshots, included_snapshots) = split_by_command_size(existing_snapshots.cloned().collect());
        let create_command =
            VolumeCommand::Create { volume: Box::new(recovered_volume), snapshots: included_snapshots };
        if !self.plan_recovery(copy, Command::Volume(create_command)) {
            return;
        }
        let remaining_snapshots =
            remaining_snapshots.into_iter().map(|s| Command::Volume(VolumeCommand::AddSnapshot(Box::new(s))));
        self.plan.steps.extend(remaining_snapshots.map(|command| Step::Propose(Box::new(command))));
    }

    pub(super) fn plan_instance(&mut self, copy: ChosenCopy<'_>, instance: &Instance, snapshots: &[Snapshot]) {
        let description = describe_subject(&copy.record.subject);
        let root_volume = copy.volume;
        // `running_start_number` is set if the guest still runs, and holds its start number. `starts_guests` is the
        // option to restart the guests that were running when the cluster was lost.
        let should_run = root_volume.running_start_number.is_some()
            || self.starts_guests && instance.desired_run.intent == Intent::Running;
        let intent = if should_run { Intent::Running } else { Intent::Stopped };
        let target = match &instance.placement_target {
            PlacementTarget::Member(name) if self.state.member_named(name).is_none() => PlacementTarget::Any,
            PlacementTarget::Group(name) if !self.state.cluster_groups.contains_key(name) => PlacementTarget::Any,
            valid_target => valid_target.clone(),
        };
        let config = self.without_invalid_keys(&description, keys::instance::TABLE, &instance.spec.config);
        // `Origin::External` means that the content of the root volume does not come from an image or a copy.
        let mut spec = Spec { origin: Origin::External, config, ..instance.spec.clone() };
        self.pin_root_device(copy, &instance.project, &mut spec);
        let recovered_instance = Instance {
            spec,
            placement_target: target,
            // Use a running guest's own start number: the record may be older, and a different number would restart
            // the guest.
            desired_run: Run {
                intent,
                start_number: root_volume.running_start_number.unwrap_or(instance.desired_run.start_number),
                ..Run::stopped()
            },
            placement: Placement::On { node: copy.node, epoch: root_volume.epoch },
            ..instance.clone()
        };
        let existing_snapshots =
            snapshots.iter().filter(|s| s.instance() == instance.id && root_volume.snapshots.contains(&s.id));
        let (remaining_snapshots, included_snapshots) = split_by_command_size(existing_snapshots.cloned().collect());
        let recover_command =
            InstanceCommand::Recover { instance: Box::new(recovered_instance), snapshots: included_snapshots };
        if !self.plan_recovery(copy, Command::Instance(recover_command)) {
            return;
        }
        // This step waits until the owner has reported on the instance.
        self.plan.steps.push(Step::WaitForInstance(instance.id));
        // The remaining snapshots are proposed one by one, like new snapshots. The owner finds that they already exist
        // on its disk, so it does not take them again.
        let remaining_snapshots = remaining_snapshots.into_iter().map(|s| SnapshotCommand::Create {
            instance: instance.id,
            id: s.id,
            name: s.name,
            at: s.created_at,
            expires_at: s.expires_at,
        });
        self.plan.steps.extend(remaining_snapshots.map(|command| Step::Propose(Box::new(Command::Snapshot(command)))));
    }

    /// Gives the instance its own root disk device if its current profiles put the root disk in another pool, or have
    /// none.
    fn pin_root_device(&self, copy: ChosenCopy<'_>, project: &ProjectName, spec: &mut Spec) {
        if self.state.root_pool(project, spec).as_ref() == Some(&copy.volume.pool) {
            return;
        }
        let recorded_devices = copy.record.profiles.iter().rev().flat_map(|profile| &profile.devices);
        let recorded_devices = spec.devices.iter().chain(recorded_devices);
        let mut root_devices = recorded_devices.filter(|(_, device)| is_root(device));
        let recorded_root = root_devices.next().map(|(name, device)| (name.clone(), device.clone()));
        // Reuse the name of the profile's root device, so that this device overrides it.
        let name = self.state.root_device(project, spec).map(|(name, _)| name);
        let (recorded_name, mut device) = recorded_root.unwrap_or_else(|| {
            let device = [(keys::disk::TYPE.name(), "disk"), (keys::disk::PATH.name(), "/")];
            ("root".to_owned(), device.map(|(key, value)| (key.to_owned(), value.to_owned())).into())
        });
        device.insert(keys::disk::POOL.name().to_owned(), copy.volume.pool.to_string());
        spec.devices.insert(name.unwrap_or(recorded_name), device);
    }
}

/// Splits snapshots, ordered by age. Returns the oldest snapshots, which do not fit in one command, and the newest,
/// which do.
fn split_by_command_size<T: Serialize>(mut snapshots: Vec<T>) -> (Vec<T>, Vec<T>) {
    let mut remaining_bytes = MAX_SNAPSHOTS_JSON_SIZE;
    let take_if_fits = |snapshot: &&T| {
        let size = serde_json::to_vec(snapshot).map_or(MAX_SNAPSHOTS_JSON_SIZE, |text| text.len());
        remaining_bytes = remaining_bytes.saturating_sub(size);
        remaining_bytes > 0
    };
    let count = snapshots.iter().rev().take_while(take_if_fits).count();
    let included_snapshots = snapshots.split_off(snapshots.len() - count);
    (snapshots, included_snapshots)
}
