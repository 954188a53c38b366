//! Plans the recovery of storage volumes, and of instances with their root volumes.

use basalt_model::command::{InstanceCommand, SnapshotCommand, VolumeCommand};
use basalt_model::device::is_root;
use basalt_model::instance::{Instance, Intent, Origin, Placement, Run, Spec};
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::target::Target;
use basalt_model::volume::{self, CustomVolume};
use basalt_model::{Command, ProjectName, keys};
use serde::Serialize;

use super::{ChosenCopy, Planner, Step, describe_subject};

/// Size limit, as JSON, of the snapshots in one command. The Raft log accepts commands of up to 1 MiB.
const MAX_SNAPSHOTS_JSON_SIZE: usize = 600 << 10;

impl Planner {
    pub(super) fn plan_volume(
        &mut self,
        chosen: ChosenCopy<'_>,
        volume: &CustomVolume,
        snapshots: &[Snapshot<VolumeSpec>],
    ) {
        let what = describe_subject(&chosen.record.of);
        let recovered = CustomVolume {
            pool: chosen.find.pool.clone(),
            owner: chosen.node,
            epoch: chosen.find.epoch,
            origin: volume::Origin::Recovered,
            config: self.without_invalid_keys(&what, keys::volume::TABLE, &volume.config),
            ..volume.clone()
        };
        let existing = snapshots.iter().filter(|s| s.volume == volume.id && chosen.find.snapshots.contains(&s.id));
        let (overflow, incoming) = split_by_command_size(existing.cloned().collect());
        let create = VolumeCommand::Create { volume: Box::new(recovered), snapshots: incoming };
        if !self.plan_recovery(chosen, Command::Volume(create)) {
            return;
        }
        let overflow = overflow.into_iter().map(|s| Command::Volume(VolumeCommand::AddSnapshot(Box::new(s))));
        self.plan.steps.extend(overflow.map(|command| Step::Propose(Box::new(command))));
    }

    pub(super) fn plan_instance(&mut self, chosen: ChosenCopy<'_>, instance: &Instance, snapshots: &[Snapshot]) {
        let what = describe_subject(&chosen.record.of);
        let find = chosen.find;
        let should_run = find.running.is_some() || self.starts_guests && instance.run.intent == Intent::Running;
        let intent = if should_run { Intent::Running } else { Intent::Stopped };
        let target = match &instance.target {
            Target::Member(name) if self.state.member_named(name).is_none() => Target::Any,
            Target::Group(name) if !self.state.groups.contains_key(name) => Target::Any,
            known => known.clone(),
        };
        let config = self.without_invalid_keys(&what, keys::instance::TABLE, &instance.spec.config);
        let mut spec = Spec { origin: Origin::External, config, ..instance.spec.clone() };
        self.pin_root_device(chosen, &instance.project, &mut spec);
        let recovered = Instance {
            spec,
            target,
            // Use a running guest's own start count: the record may be older, and a different count would restart the
            // guest.
            run: Run { intent, start: find.running.unwrap_or(instance.run.start), ..Run::stopped() },
            placement: Placement::On { node: chosen.node, epoch: find.epoch },
            ..instance.clone()
        };
        let existing = snapshots.iter().filter(|s| s.instance() == instance.id && find.snapshots.contains(&s.id));
        let (overflow, incoming) = split_by_command_size(existing.cloned().collect());
        let import = InstanceCommand::Recover { instance: Box::new(recovered), snapshots: incoming };
        if !self.plan_recovery(chosen, Command::Instance(import)) {
            return;
        }
        self.plan.steps.push(Step::Instance(instance.id));
        // The remaining snapshots are proposed one by one. The owner finds that they already exist.
        let overflow = overflow.into_iter().map(|s| SnapshotCommand::Create {
            instance: instance.id,
            id: s.id,
            name: s.name,
            at: s.created_at,
            expires_at: s.expires_at,
        });
        self.plan.steps.extend(overflow.map(|command| Step::Propose(Box::new(Command::Snapshot(command)))));
    }

    /// Gives the instance its own root disk device if its profiles now have another root disk, or none.
    fn pin_root_device(&self, chosen: ChosenCopy<'_>, project: &ProjectName, spec: &mut Spec) {
        if self.state.root_pool(project, spec).as_ref() == Some(&chosen.find.pool) {
            return;
        }
        let recorded = chosen.record.profiles.iter().rev().flat_map(|profile| &profile.devices);
        let recorded = spec.devices.iter().chain(recorded);
        let mut roots = recorded.filter(|(_, device)| is_root(device));
        let root = roots.next().map(|(name, device)| (name.clone(), device.clone()));
        // Reuse the name of the profile's root device, so that this device overrides it.
        let name = self.state.root_device(project, spec).map(|(name, _)| name);
        let (own, mut device) = root.unwrap_or_else(|| {
            let device = [(keys::disk::TYPE.name(), "disk"), (keys::disk::PATH.name(), "/")];
            ("root".to_owned(), device.map(|(key, value)| (key.to_owned(), value.to_owned())).into())
        });
        device.insert(keys::disk::POOL.name().to_owned(), chosen.find.pool.to_string());
        spec.devices.insert(name.unwrap_or(own), device);
    }
}

/// Splits snapshots, ordered by age, into the oldest, which do not fit in a command, and the rest.
fn split_by_command_size<T: Serialize>(mut snapshots: Vec<T>) -> (Vec<T>, Vec<T>) {
    let mut space = MAX_SNAPSHOTS_JSON_SIZE;
    let fits = |snapshot: &&T| {
        let size = serde_json::to_vec(snapshot).map_or(MAX_SNAPSHOTS_JSON_SIZE, |text| text.len());
        space = space.saturating_sub(size);
        space > 0
    };
    let count = snapshots.iter().rev().take_while(fits).count();
    let incoming = snapshots.split_off(snapshots.len() - count);
    (snapshots, incoming)
}
