//! Restores instances and storage volumes from uploaded backup files and from backup targets.
//!
//! The handlers that import, restore or verify a backup check their request, and build a [`Restore`]. It first creates
//! the record of the instance or volume in the replicated state. It then delivers the content: it passes the backup's
//! data to this member's agent, which writes the volume.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::Instance;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{CustomVolume, Volume};
use basalt_model::{Command, InstanceId, VolumeId};
use basalt_port::backups::{BackupFile, GrowthAllowance};
use basalt_port::volumes::IncomingVolume;
use basalt_types::operation::Operation;
use serde_json::{Map, json};
use tokio::sync::oneshot;

use super::addresses::{self, Addresses};
use super::progress::{PROGRESS_KEY, ReceivedBytes};
use super::{size, wait_for_operation};
use crate::await_applied::run_to_completion;
use crate::call::Call;
use crate::error::Error;
use crate::operation::OperationHandle;
use crate::outcome::{self, Outcome};
use crate::{instance_resource, volume_resource, wait};

/// The instance or volume to create from a backup. This member is its owner.
#[derive(Debug)]
pub(crate) enum RestoredRecord {
    /// An instance, its snapshots, and its saved IP addresses, which are assigned again if they are free.
    Instance(Box<Instance>, Vec<Snapshot>, Addresses),
    Volume(Box<CustomVolume>, Vec<Snapshot<VolumeSpec>>),
}

/// A backup that will be restored. All checks are done.
pub(crate) struct Restore {
    pub(crate) record: RestoredRecord,
    pub(crate) file: Box<dyn BackupFile>,
}

impl Restore {
    /// Creates the record and starts an operation that restores the content. Both happen even if the client
    /// disconnects, so that no record is left without content. `received_bytes` counts the received bytes of an upload.
    pub(crate) async fn start(self, call: Call, received_bytes: Option<ReceivedBytes>) -> Result<Operation, Error> {
        let (operation_spec, event_action, event_source, project) = match &self.record {
            RestoredRecord::Instance(instance, ..) => {
                let operation_spec = instance_resource::creation_operation_spec(&instance.name, &instance.project);
                (
                    operation_spec,
                    "instance-created",
                    format!("/1.0/instances/{}", instance.name),
                    instance.project.clone(),
                )
            }
            RestoredRecord::Volume(volume, _) => {
                let operation_spec = volume_resource::operation_spec(
                    &call,
                    "Creating storage volume",
                    Volume::custom(&call.view, volume),
                );
                (operation_spec, "storage-volume-created", volume_resource::url(volume), volume.project.clone())
            }
        };
        run_to_completion(&call.clone(), async move {
            let content = self.create_record(&call).await?;
            Ok(call.service.clone().start_operation(operation_spec, |handle| async move {
                content.deliver(&call, &handle, received_bytes).await?;
                call.publish_event(event_action, event_source, Some(&project));
                Ok(Map::new())
            }))
        })
        .await
    }

    /// Like [`Restore::start`], for a file in the body of a request. Sending the response would end the upload, so this
    /// waits for the operation.
    pub(crate) async fn start_and_wait(self, call: Call, received_bytes: ReceivedBytes) -> Outcome {
        let operation = self.start(call.clone(), Some(received_bytes)).await?;
        outcome::started(&wait_for_operation(&call, operation).await)
    }

    /// Creates the record and restores the content within an existing operation.
    pub(crate) async fn run(self, call: &Call, handle: &OperationHandle) -> Result<(), Error> {
        self.create_record(call).await?.deliver(call, handle, None).await
    }

    async fn create_record(self, call: &Call) -> Result<PendingContent, Error> {
        let Restore { record, file } = self;
        let mut addresses = Addresses::new();
        let (id, snapshots, command) = match record {
            RestoredRecord::Instance(instance, snapshots, saved_addresses) => {
                addresses = saved_addresses;
                let id = RestoredId::Instance(instance.id);
                let snapshot_ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
                (id, snapshot_ids, Command::Instance(InstanceCommand::Import { instance, snapshots }))
            }
            RestoredRecord::Volume(volume, snapshots) => {
                let id = RestoredId::Volume(volume.id);
                let snapshot_ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
                (id, snapshot_ids, Command::Volume(VolumeCommand::Create { volume, snapshots }))
            }
        };
        call.propose(command).await?;
        // Restored data can exceed the volume's saved size. The volume may then grow by up to `spare_bytes`, the space
        // that remains under its project's limits.
        let (size_sender, size_receiver) = oneshot::channel();
        let growth = GrowthAllowance {
            spare_bytes: size::spare_bytes(&call.latest_view(), id.volume()),
            new_size_sender: size_sender,
        };
        Ok(PendingContent {
            id,
            incoming_volume: file.restore(id.volume(), snapshots, growth),
            raised_size_receiver: size_receiver,
            addresses,
        })
    }
}

#[derive(Debug, Clone, Copy)]
enum RestoredId {
    Instance(InstanceId),
    Volume(VolumeId),
}

impl RestoredId {
    /// The root volume of an instance has the instance's id.
    fn volume(self) -> VolumeId {
        match self {
            RestoredId::Instance(id) => id.into(),
            RestoredId::Volume(id) => id,
        }
    }
}

/// The content of a new instance or volume, which has a record but no data yet.
struct PendingContent {
    id: RestoredId,
    incoming_volume: Box<dyn IncomingVolume>,
    /// Receives the new size in bytes, if the volume had to be enlarged.
    raised_size_receiver: oneshot::Receiver<u64>,
    addresses: Addresses,
}

impl PendingContent {
    /// Waits until the content is available, and reports progress. If it cannot be obtained, the record is removed.
    async fn deliver(
        self,
        call: &Call,
        handle: &OperationHandle,
        received_bytes: Option<ReceivedBytes>,
    ) -> Result<(), Error> {
        let PendingContent { id, incoming_volume, raised_size_receiver: mut raised_size, addresses } = self;
        let tasks = &call.tasks;
        let creation = async {
            // Each arm waits until the content has been written, and removes the new record if that fails.
            match id {
                RestoredId::Instance(id) => {
                    wait::backup::imported_or_delete(tasks, id, incoming_volume.deliver(), handle).await
                }
                RestoredId::Volume(id) => {
                    wait::volume::delivered_or_abandon(tasks, id, incoming_volume.deliver(), handle).await
                }
            }
        };
        let delivery_result = match received_bytes {
            Some(received_bytes) => received_bytes.report_progress_during(handle, creation).await,
            None => wait::with_transfer_progress(tasks, handle, PROGRESS_KEY, id.volume(), creation).await,
        };
        if let Err(error) = delivery_result {
            let is_removed = call.latest_view().volume(id.volume()).is_none();
            return Err(if is_removed { with_retry_advice(error) } else { error });
        }
        if let RestoredId::Instance(id) = id {
            add_warnings(handle, addresses::reassign_saved_addresses(call, id, &addresses).await);
        }
        let flattened_count = call.ports.volumes.flattened_subvolumes(id.volume());
        if flattened_count > 0 {
            let warning = format!(
                "{flattened_count} Btrfs subvolumes were restored as plain directories, which Docker's btrfs driver cannot \
                 use: restore into a Btrfs pool to keep them"
            );
            add_warnings(handle, vec![warning]);
        }
        let Ok(bytes) = raised_size.try_recv() else { return Ok(()) };
        match size::record_raised_size(call, id.volume(), bytes).await {
            Ok(warning) => add_warnings(handle, vec![warning]),
            Err(error) => {
                wait::backup::delete_restored(tasks, id.volume()).await;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Adds the advice to retry to the error of a restore that was rolled back, if the cause may be temporary.
fn with_retry_advice(error: Error) -> Error {
    let add_advice = |why: String| format!("{why}. Nothing was created: try again");
    match error {
        Error::NoQuorum(why) => Error::NoQuorum(add_advice(why)),
        Error::Unavailable(why) | Error::Internal(why) => Error::Unavailable(add_advice(why)),
        other => other,
    }
}

/// Appends warnings to the operation's metadata, because the response may already have been sent. Earlier warnings are
/// kept, as one operation may restore several volumes.
fn add_warnings(handle: &OperationHandle, warnings: Vec<String>) {
    if warnings.is_empty() {
        return;
    }
    let earlier_warnings =
        handle.current_state().metadata.and_then(|metadata| metadata.get("warnings")?.as_array().cloned());
    let new_warnings = warnings.into_iter().map(|warning| json!(warning));
    handle.set_metadata("warnings", earlier_warnings.into_iter().flatten().chain(new_warnings).collect());
}
