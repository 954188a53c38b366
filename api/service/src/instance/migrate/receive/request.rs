//! Builds the records of an instance that another server sends. Clients copy the configuration into the request, so it
//! is handled like that of a backup file: settings that this cluster cannot apply are set aside, or cause a move to be
//! refused.

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Devices, Instance, Intent, Kind, Run, Spec};
use basalt_model::snapshot::Snapshot;
use basalt_model::{
    ClusterState, Command, InstanceId, InstanceName, ProfileName, ProjectName, SnapshotId, StateView, device, keys,
};
use basalt_port::migration::{Incoming, Offered, PayloadKind};
use basalt_types::backup_file::{Config, Index};
use basalt_types::instance as wire;

use crate::backup::omission_warnings;
use crate::call::Call;
use crate::error::Error;
use crate::instance::import::Purpose;
use crate::instance::shared_volumes::SourceLocation;
use crate::instance::{
    address, delete, import, new_instance, refresh, refresh_config, shared_volumes, size, stopped, volatile,
};
use crate::migration::receive::{self, Begun, Delivery};
use crate::migration::{compare_snapshots, is_same, payload};
use crate::operation::{Handle, New};
use crate::{instance_resource, spec, wait};

/// A parsed request to receive an instance.
pub(crate) struct ReceiveRequest {
    /// The earlier copy that is brought up to date.
    old: Option<Instance>,
    payload_kind: PayloadKind,
    name: InstanceName,
    place: import::ImportOptions,
    config: wire::Instance,
    /// The checksum of the configuration in a request for a refresh, which also creates a copy that is missing.
    checksum: Option<String>,
    start: bool,
    /// Whether to omit the snapshots.
    alone: bool,
    exclude_older: bool,
}

/// An instance that waits for its content.
pub(crate) struct Record {
    id: InstanceId,
    /// For a refresh: its request number, and the spec that the instance gets afterwards.
    refresh: Option<(u64, Spec)>,
}

impl ReceiveRequest {
    pub(crate) fn of(call: &Call, old: Option<Instance>, mut body: wire::Post) -> Result<Self, Error> {
        if body.stateful {
            return Err(Error::invalid(
                "stateful",
                "saved memory cannot leave its cluster: start the VM there, then stop it without --stateful",
            ));
        }
        let checksum = body.source.refresh.then(|| volatile::checksum(&body.config, &body.devices));
        size::add(&mut body.config, &body.instance_type)?;
        let project = call.project()?;
        let name = new_instance::name(call, &project, &body.name)?;
        if old.is_none() && call.view.instance(&project, &name).is_some() {
            return Err(Error::Conflict(format!("Instance {:?} already exists", name.as_str())));
        }
        let kind = match (&old, body.kind.as_str()) {
            (Some(old), _) => old.spec.kind,
            (None, "") => Kind::Container,
            (None, text) => spec::kind(text)?,
        };
        let pool = match &old {
            Some(old) => call.view.root_pool(&old.project, &old.spec).map(|pool| pool.to_string()),
            None => pool(&call.view, &project, &body),
        };
        let architecture = if body.architecture.is_empty() {
            call.ports.membership.host().kernel_architecture
        } else {
            body.architecture
        };
        let target = new_instance::target(call, &project)?;
        // Clients send the identity of the source only for a move or a refresh.
        let is_move = !body.source.refresh && keys::instance::VOLATILE_UUID.text(&body.config).is_some();
        let place = import::ImportOptions {
            project,
            target,
            name: name.to_string(),
            pool: pool.unwrap_or_default(),
            purpose: if is_move { Purpose::Move } else { Purpose::Copy },
            share_disks: body.source.share_disks,
        };
        let config = wire::Instance {
            name: name.to_string(),
            description: body.description,
            kind: kind.as_str().into(),
            architecture,
            config: body.config,
            devices: body.devices,
            ephemeral: body.ephemeral,
            profiles: body.profiles.unwrap_or_else(|| vec![ProfileName::default_profile().to_string()]),
            ..wire::Instance::default()
        };
        let source = &body.source;
        Ok(ReceiveRequest {
            old,
            payload_kind: payload::instance_kind(kind),
            name,
            place,
            config,
            checksum,
            start: body.start,
            alone: source.instance_only || source.container_only,
            exclude_older: source.refresh_exclude_older,
        })
    }

    fn check_stopped(&self, call: &Call, command: &Command) -> Result<(), Error> {
        match &self.old {
            Some(old) => stopped::check(call, old, command, refresh::RUNNING_ERROR),
            None => Ok(()),
        }
    }

    /// Returns the command that makes the records. `known` describes the source and the `chosen` snapshots.
    fn command(
        &self,
        call: &Call,
        known: Config,
        chosen: &[Offered],
        obsolete: Vec<SnapshotId>,
    ) -> Result<(Command, Begun<Record>), Error> {
        let mut container = self.config.clone();
        if let Some(source) = known.container {
            // Only the source knows the filters that the instance has from its profiles.
            container.expanded_config = source.expanded_config;
            container.expanded_devices = source.expanded_devices;
            container.expanded_devices.retain(|_, properties| keys::disk::TYPE.of(properties).is_none());
        }
        let index = Index {
            kind: self.config.kind.clone(),
            snapshots: chosen.iter().map(|offered| offered.name.clone()).collect(),
            config: Config { container: Some(container), snapshots: known.snapshots, ..Config::default() },
            ..Index::default()
        };
        let (mut instance, mut snapshots, left_out) = import::record(call, &self.place, &index)?;
        for (snapshot, offered) in snapshots.iter_mut().zip(chosen) {
            // A later refresh compares the times.
            if !same(offered, snapshot) {
                snapshot.created_at = offered.created_at;
            }
        }
        let ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
        let old = self.old.as_ref().map(|old| call.view.instances.get(&old.id).unwrap_or(old));
        let checksum = self.checksum.clone().map(|sum| (keys::instance::VOLATILE_REFRESH_SOURCE.to_string(), sum));
        let mut warnings;
        let (id, refresh, command) = match old {
            Some(old) => {
                delete::check_replaceable(call, old)?;
                let id = old.id;
                let request = old.run.request + 1;
                for snapshot in &mut snapshots {
                    snapshot.volume = id.into();
                }
                if !self.place.share_disks {
                    // The instance itself may have been given a path on request, which `keep_own` considers.
                    shared_volumes::detach_host_paths(&call.view, &mut instance.clone(), &mut snapshots);
                }
                address::keep_own(&mut instance.spec.devices, &self.config.devices, &old.spec.devices);
                let mut wanted = refresh_config::wanted(&call.view, old, instance.spec);
                wanted.config.extend(checksum);
                warnings = omission_warnings(left_out);
                let shares = self.place.share_disks;
                warnings.extend(shared_volumes::keep_own(
                    &call.view,
                    old,
                    &mut wanted,
                    SourceLocation::OtherServer,
                    |_| shares,
                ));
                warnings.extend(refresh_config::lost_settings_warning(old, &wanted));
                (id, Some((request, wanted)), InstanceCommand::Receive { id, request, snapshots, obsolete })
            }
            None => {
                instance.spec.config.extend(checksum);
                warnings = import::adapt_to_cluster(&call.view, &self.place, &mut instance, &mut snapshots, left_out)?;
                let intent = if self.start { Intent::Running } else { Intent::Stopped };
                let instance = Instance { run: Run { intent, ..Run::stopped() }, ..instance };
                (instance.id, None, InstanceCommand::Import { instance: Box::new(instance), snapshots })
            }
        };
        Ok((
            Command::Instance(command),
            Begun { record: Record { id, refresh }, volume: id.into(), snapshots: ids, warnings },
        ))
    }
}

#[async_trait]
impl receive::ReceiveRequest for ReceiveRequest {
    type Record = Record;

    fn payload_kind(&self) -> PayloadKind {
        self.payload_kind
    }

    fn operation(&self, call: &Call) -> Result<New, Error> {
        Ok(match &self.old {
            Some(old) => call.instance_operation("Refreshing instance", old),
            None => instance_resource::operation(&self.name, &self.place.project),
        })
    }

    fn check(&self, call: &Call) -> Result<(), Error> {
        let (command, _) = self.command(call, Config::default(), &[], Vec::new())?;
        self.check_stopped(call, &command)?;
        Ok(ClusterState::clone(&call.view).apply(&command)?)
    }

    async fn begin(&self, call: &Call, incoming: &mut dyn Incoming) -> Result<Begun<Record>, Error> {
        let offered = incoming.snapshots().to_vec();
        let (chosen, obsolete) = match &self.old {
            _ if self.alone => Default::default(),
            None => (offered, Vec::new()),
            Some(old) => compare_snapshots(offered, call.view.snapshots_of_any(old.id.into()), self.exclude_older),
        };
        let names: Vec<String> = chosen.iter().map(|offered| offered.name.clone()).collect();
        let found = incoming.choose(&names, self.old.is_some()).await?;
        let has_files = self.payload_kind == PayloadKind::Container;
        if self.place.purpose == Purpose::Move && has_files && !incoming.keeps_hard_links() {
            let why = "LXD and Incus send no hard links or ACLs in this kind of move, so nothing was changed. Move the \
                       container with `basalt move`, or export and import it";
            return Err(Error::Refused(why.into()));
        }
        if self.place.purpose == Purpose::Move {
            incoming.mark_as_move();
        }
        let (command, begun) = self.command(call, found, &chosen, obsolete)?;
        self.check_stopped(call, &command)?;
        if let Some(((_, wanted), old)) = begun.record.refresh.as_ref().zip(call.view.instances.get(&begun.record.id)) {
            // A refresh that is refused must not change the size.
            ClusterState::clone(&call.view).apply(&command)?;
            refresh_config::grow(call, old, wanted).await;
        }
        call.propose(command).await?;
        Ok(begun)
    }

    async fn finish(call: &Call, record: Record, delivery: Delivery<'_>, handle: &Handle) -> Result<(), Error> {
        let Record { id, refresh } = record;
        let event = match refresh {
            Some((request, wanted)) => {
                wait::job::received(&call.tasks, id.into(), request, delivery).await?;
                if let Some(warning) = refresh_config::finish(call, id, wanted).await {
                    handle.metadata("warning", warning.into());
                }
                "instance-updated"
            }
            None => {
                wait::backup::unpacked(&call.tasks, id, delivery, handle).await?;
                "instance-created"
            }
        };
        if let Some(instance) = call.latest().instances.get(&id) {
            call.publish_instance_event(event, instance);
        }
        Ok(())
    }
}

/// Returns the pool of the root disk in the request, or else in its profiles.
fn pool(view: &StateView, project: &ProjectName, body: &wire::Post) -> Option<String> {
    let root = |devices: &Devices| {
        let root = devices.values().find(|properties| device::is_root(properties))?;
        keys::disk::POOL.text(root).map(str::to_owned)
    };
    let profiles = body.profiles.iter().flatten().rev();
    let of_profile = |name: &String| root(&view.profile_of(project, &ProfileName::new(name.as_str()).ok()?)?.devices);
    root(&body.devices).or_else(|| profiles.clone().find_map(of_profile))
}

fn same(offered: &Offered, held: &Snapshot) -> bool {
    is_same(offered, held.name.as_str(), held.created_at)
}

#[cfg(test)]
mod tests {
    use basalt_model::snapshot::Stage;
    use basalt_model::{SnapshotName, Timestamp, testing};

    use super::*;

    #[test]
    fn a_refresh_makes_the_snapshots_those_of_the_source() {
        let second = |at: u64| Timestamp(at * 1_000_000);
        let held = |name: &str, at| Snapshot {
            id: SnapshotId(uuid::Uuid::now_v7()),
            volume: InstanceId(uuid::Uuid::nil()).into(),
            name: SnapshotName::new(name).unwrap(),
            created_at: Timestamp(second(at).0 + 5),
            expires_at: Timestamp::NEVER,
            spec: testing::instance("c1").spec,
            stage: Stage::Ready,
            size: 0,
        };
        let held = [held("s1", 2), held("s2", 3), held("s9", 9)];
        let offered = [("s0", 1), ("s1", 2), ("s2", 4), ("s3", 5)];
        for (exclude_older, expected) in [(false, &["s0", "s2", "s3"][..]), (true, &["s2", "s3"][..])] {
            let offered = offered.map(|(name, at)| Offered { name: name.into(), created_at: second(at) });
            let (missing, obsolete) = compare_snapshots(
                offered.into(),
                held.iter().map(|one| one as &basalt_model::snapshot::AnySnapshot),
                exclude_older,
            );
            let missing: Vec<&str> = missing.iter().map(|offered| offered.name.as_str()).collect();
            assert_eq!((missing.as_slice(), obsolete), (expected, vec![held[1].id, held[2].id]));
        }
    }
}
