//! Builds the records of an instance that another server sends. The client copies the source's configuration into the
//! request. This foreign configuration is handled like the configuration in a backup file: settings that this cluster
//! cannot honour are dropped or disabled with a warning, or cause a move to be refused.

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Devices, Instance, Intent, Kind, Run, Spec};
use basalt_model::snapshot::Snapshot;
use basalt_model::{
    ClusterState, Command, InstanceId, InstanceName, ProfileName, ProjectName, SnapshotId, StateView, device, keys,
};
use basalt_port::migration::{IncomingCopy, OfferedSnapshot, PayloadKind};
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
use crate::migration::receive::{self, Delivery, PendingRecords};
use crate::migration::{compare_snapshots, is_same_as_local_snapshot, payload};
use crate::operation::{OperationHandle, OperationSpec};
use crate::{instance_resource, spec, wait};

/// A parsed request to receive an instance.
pub(crate) struct ReceiveRequest {
    /// The earlier copy that is brought up to date.
    refreshed_copy: Option<Instance>,
    payload_kind: PayloadKind,
    name: InstanceName,
    options: import::ImportOptions,
    config: wire::Instance,
    /// For a refresh, the checksum of the source's configuration and devices as the client sent them. It is stored with
    /// the copy, so that a later update that repeats the source's configuration can be recognised. It is set even if
    /// the copy is missing and has to be created.
    checksum: Option<String>,
    starts_afterwards: bool,
    /// Whether to omit the snapshots.
    without_snapshots: bool,
    /// Whether a refresh skips snapshots that are older than the newest one that both sides have.
    exclude_older: bool,
}

/// An instance that waits for its content.
pub(crate) struct PendingInstance {
    id: InstanceId,
    /// For a refresh: its request number, and the spec that the instance gets afterwards.
    refresh_request_and_spec: Option<(u64, Spec)>,
}

impl ReceiveRequest {
    pub(crate) fn parse(call: &Call, existing_copy: Option<Instance>, mut body: wire::Post) -> Result<Self, Error> {
        if body.stateful {
            return Err(Error::invalid(
                "stateful",
                "saved memory cannot leave its cluster: start the VM there, then stop it without --stateful",
            ));
        }
        let checksum = body.source.refresh.then(|| volatile::refresh_checksum(&body.config, &body.devices));
        size::add_instance_type_limits(&mut body.config, &body.instance_type)?;
        let project = call.project()?;
        let name = new_instance::choose_name(call, &project, &body.name)?;
        if existing_copy.is_none() && call.view.instance(&project, &name).is_some() {
            return Err(Error::AlreadyExists(format!("Instance {:?} already exists", name.as_str())));
        }
        let kind = match (&existing_copy, body.kind.as_str()) {
            (Some(existing_copy), _) => existing_copy.spec.kind,
            (None, "") => Kind::Container,
            (None, text) => spec::parse_kind(text)?,
        };
        let pool = match &existing_copy {
            Some(existing_copy) => {
                call.view.root_pool(&existing_copy.project, &existing_copy.spec).map(|pool| pool.to_string())
            }
            None => requested_root_pool(&call.view, &project, &body),
        };
        let architecture = if body.architecture.is_empty() {
            call.ports.membership.host_facts().kernel_architecture
        } else {
            body.architecture
        };
        let target = new_instance::allowed_placement_target(call, &project)?;
        // Clients send the source instance's `volatile.uuid` only for a move or a refresh, and not for a plain copy.
        let is_move = !body.source.refresh && keys::instance::VOLATILE_UUID.text(&body.config).is_some();
        let import_options = import::ImportOptions {
            project,
            placement_target: target,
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
            refreshed_copy: existing_copy,
            payload_kind: payload::kind_for_instance(kind),
            name,
            options: import_options,
            config,
            checksum,
            starts_afterwards: body.start,
            without_snapshots: source.instance_only || source.container_only,
            exclude_older: source.refresh_exclude_older,
        })
    }

    /// For a refresh, fails unless the existing copy is stopped.
    fn check_stopped(&self, call: &Call, command: &Command) -> Result<(), Error> {
        match &self.refreshed_copy {
            Some(existing_copy) => stopped::require_stopped(call, existing_copy, command, refresh::RUNNING_ERROR),
            None => Ok(()),
        }
    }

    /// Returns the command that creates the records. `source_description` describes the source instance and the
    /// `selected_snapshots`. `obsolete_snapshots` are the snapshots of the existing copy that a refresh deletes.
    fn build_command(
        &self,
        call: &Call,
        source_description: Config,
        selected_snapshots: &[OfferedSnapshot],
        obsolete_snapshots: Vec<SnapshotId>,
    ) -> Result<(Command, PendingRecords<PendingInstance>), Error> {
        // The records are built from the index of a backup file, which calls the instance `container` even if it is a
        // VM.
        let mut container = self.config.clone();
        if let Some(source) = source_description.container {
            // The copy must keep the traffic filters and security settings that the instance inherits from profiles.
            // Only the source's expanded configuration and devices contain them.
            container.expanded_config = source.expanded_config;
            container.expanded_devices = source.expanded_devices;
            container.expanded_devices.retain(|_, properties| keys::disk::TYPE.of(properties).is_none());
        }
        let index = Index {
            kind: self.config.kind.clone(),
            snapshots: selected_snapshots.iter().map(|offered_snapshot| offered_snapshot.name.clone()).collect(),
            config: Config { container: Some(container), snapshots: source_description.snapshots, ..Config::default() },
            ..Index::default()
        };
        let (mut instance, mut snapshots, omitted_settings) = import::build_records(call, &self.options, &index)?;
        for (snapshot, offered_snapshot) in snapshots.iter_mut().zip(selected_snapshots) {
            // Keep the source's creation time, because a later refresh matches snapshots by name and creation time.
            if !is_same_snapshot(offered_snapshot, snapshot) {
                snapshot.created_at = offered_snapshot.created_at;
            }
        }
        let snapshot_ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
        let existing_copy = self
            .refreshed_copy
            .as_ref()
            .map(|existing_copy| call.view.instances.get(&existing_copy.id).unwrap_or(existing_copy));
        let checksum = self.checksum.clone().map(|sum| (keys::instance::VOLATILE_REFRESH_SOURCE.to_string(), sum));
        let mut warnings;
        let (id, refresh, command) = match existing_copy {
            Some(existing_copy) => {
                delete::check_not_protected_from_replacement(call, existing_copy)?;
                let id = existing_copy.id;
                let request_number = existing_copy.desired_run.request_number + 1;
                for snapshot in &mut snapshots {
                    snapshot.volume = id.into();
                }
                if !self.options.share_disks {
                    // Detach the writable host paths from the snapshots only, so the instance is passed as a throwaway
                    // clone. The user may have asked for a host path on the instance itself, so `keep_own_disks` below
                    // decides about the instance's disks.
                    shared_volumes::detach_host_paths(&call.view, &mut instance.clone(), &mut snapshots);
                }
                address::drop_source_addresses_keeping_own(
                    &mut instance.spec.devices,
                    &self.config.devices,
                    &existing_copy.spec.devices,
                );
                let mut refreshed_spec = refresh_config::refreshed_spec(&call.view, existing_copy, instance.spec);
                refreshed_spec.config.extend(checksum);
                warnings = omission_warnings(omitted_settings);
                // The copy gets the source's writable disks only if the user has asked to share them.
                let is_disk_requested = |_device: &str| self.options.share_disks;
                warnings.extend(shared_volumes::keep_own_disks(
                    &call.view,
                    existing_copy,
                    &mut refreshed_spec,
                    SourceLocation::OtherServer,
                    is_disk_requested,
                ));
                warnings.extend(refresh_config::lost_settings_warning(existing_copy, &refreshed_spec));
                (
                    id,
                    Some((request_number, refreshed_spec)),
                    InstanceCommand::RefreshFromExternal { id, request_number, snapshots, obsolete_snapshots },
                )
            }
            None => {
                instance.spec.config.extend(checksum);
                warnings = import::adapt_to_cluster(
                    &call.view,
                    &self.options,
                    &mut instance,
                    &mut snapshots,
                    omitted_settings,
                )?;
                let intent = if self.starts_afterwards { Intent::Running } else { Intent::Stopped };
                let instance = Instance { desired_run: Run { intent, ..Run::stopped() }, ..instance };
                (instance.id, None, InstanceCommand::Import { instance: Box::new(instance), snapshots })
            }
        };
        Ok((
            Command::Instance(command),
            PendingRecords {
                record: PendingInstance { id, refresh_request_and_spec: refresh },
                volume: id.into(),
                snapshots: snapshot_ids,
                warnings,
            },
        ))
    }
}

#[async_trait]
impl receive::ReceiveRequest for ReceiveRequest {
    type Record = PendingInstance;

    fn payload_kind(&self) -> PayloadKind {
        self.payload_kind
    }

    fn operation_spec(&self, call: &Call) -> Result<OperationSpec, Error> {
        Ok(match &self.refreshed_copy {
            Some(existing_copy) => call.instance_operation("Refreshing instance", existing_copy),
            None => instance_resource::creation_operation_spec(&self.name, &self.options.project),
        })
    }

    fn check(&self, call: &Call) -> Result<(), Error> {
        let (command, _) = self.build_command(call, Config::default(), &[], Vec::new())?;
        self.check_stopped(call, &command)?;
        Ok(ClusterState::clone(&call.view).apply(&command)?)
    }

    async fn create_records(
        &self,
        call: &Call,
        incoming: &mut dyn IncomingCopy,
    ) -> Result<PendingRecords<PendingInstance>, Error> {
        let offered_snapshots = incoming.snapshots().to_vec();
        let (selected_snapshots, obsolete_snapshots) = match &self.refreshed_copy {
            _ if self.without_snapshots => Default::default(),
            None => (offered_snapshots, Vec::new()),
            Some(existing_copy) => compare_snapshots(
                offered_snapshots,
                call.view.snapshots_of_any_volume(existing_copy.id.into()),
                self.exclude_older,
            ),
        };
        let names: Vec<String> = selected_snapshots.iter().map(|snapshot| snapshot.name.clone()).collect();
        let source_description = incoming.request_snapshots(&names, self.refreshed_copy.is_some()).await?;
        let has_files = self.payload_kind == PayloadKind::Container;
        if self.options.purpose == Purpose::Move && has_files && !incoming.keeps_hard_links() {
            let why = "LXD and Incus send no hard links or ACLs in this kind of move, so nothing was changed. Move the \
                       container with `basalt move`, or export and import it";
            return Err(Error::Refused(why.into()));
        }
        if self.options.purpose == Purpose::Move {
            incoming.mark_as_move();
        }
        let (command, pending_records) =
            self.build_command(call, source_description, &selected_snapshots, obsolete_snapshots)?;
        self.check_stopped(call, &command)?;
        if let Some(((_, refreshed_spec), existing_copy)) = pending_records
            .record
            .refresh_request_and_spec
            .as_ref()
            .zip(call.view.instances.get(&pending_records.record.id))
        {
            // Try the command on a copy of the state first, so that a refused refresh does not grow the root disk.
            ClusterState::clone(&call.view).apply(&command)?;
            refresh_config::grow_root_disk(call, existing_copy, refreshed_spec).await;
        }
        call.propose(command).await?;
        Ok(pending_records)
    }

    async fn await_content(
        call: &Call,
        record: PendingInstance,
        delivery: Delivery<'_>,
        handle: &OperationHandle,
    ) -> Result<(), Error> {
        let PendingInstance { id, refresh_request_and_spec: refresh } = record;
        let event = match refresh {
            Some((request_number, refreshed_spec)) => {
                // Wait until the content is transferred, and the owner has reported the end of the refresh.
                wait::job::received(&call.tasks, id.into(), request_number, delivery).await?;
                if let Some(warning) = refresh_config::store_refreshed_spec(call, id, refreshed_spec).await {
                    handle.set_metadata("warning", warning.into());
                }
                "instance-updated"
            }
            None => {
                // Wait until the instance is created from the content, and delete it if the transfer or creation fails.
                wait::backup::imported_or_delete(&call.tasks, id, delivery, handle).await?;
                "instance-created"
            }
        };
        if let Some(instance) = call.latest_view().instances.get(&id) {
            call.publish_instance_event(event, instance);
        }
        Ok(())
    }
}

/// Returns the pool of the root disk in the request, or else in its profiles.
fn requested_root_pool(view: &StateView, project: &ProjectName, body: &wire::Post) -> Option<String> {
    let root_pool_in = |devices: &Devices| {
        let root_disk = devices.values().find(|properties| device::is_root(properties))?;
        keys::disk::POOL.text(root_disk).map(str::to_owned)
    };
    let profiles = body.profiles.iter().flatten().rev();
    let root_pool_of_profile =
        |name: &String| root_pool_in(&view.profile_of(project, &ProfileName::new(name.as_str()).ok()?)?.devices);
    root_pool_in(&body.devices).or_else(|| profiles.clone().find_map(root_pool_of_profile))
}

fn is_same_snapshot(offered_snapshot: &OfferedSnapshot, local_snapshot: &Snapshot) -> bool {
    is_same_as_local_snapshot(offered_snapshot, local_snapshot.name.as_str(), local_snapshot.created_at)
}

#[cfg(test)]
mod tests {
    use basalt_model::snapshot::Stage;
    use basalt_model::{SnapshotName, Timestamp, testing};

    use super::*;

    #[test]
    fn a_refresh_makes_the_snapshots_those_of_the_source() {
        let second = |at: u64| Timestamp(at * 1_000_000);
        let local_snapshot = |name: &str, at| Snapshot {
            id: SnapshotId(uuid::Uuid::now_v7()),
            volume: InstanceId(uuid::Uuid::nil()).into(),
            name: SnapshotName::new(name).unwrap(),
            created_at: Timestamp(second(at).0 + 5),
            expires_at: Timestamp::NEVER,
            spec: testing::instance("c1").spec,
            stage: Stage::Ready,
            size: 0,
        };
        let local = [local_snapshot("s1", 2), local_snapshot("s2", 3), local_snapshot("s9", 9)];
        let offered = [("s0", 1), ("s1", 2), ("s2", 4), ("s3", 5)];
        for (exclude_older, expected) in [(false, &["s0", "s2", "s3"][..]), (true, &["s2", "s3"][..])] {
            let offered = offered.map(|(name, at)| OfferedSnapshot { name: name.into(), created_at: second(at) });
            let (missing, obsolete) = compare_snapshots(
                offered.into(),
                local.iter().map(|snapshot| snapshot as &basalt_model::snapshot::AnySnapshot),
                exclude_older,
            );
            let missing: Vec<&str> = missing.iter().map(|offered| offered.name.as_str()).collect();
            assert_eq!((missing.as_slice(), obsolete), (expected, vec![local[1].id, local[2].id]));
        }
    }
}
