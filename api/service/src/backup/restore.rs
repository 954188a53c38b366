//! Restores instances and storage volumes from uploaded backup files and from backup targets.
//!
//! ```text
//!  import, restore, verify --checks--> Restore --propose--> record --deliver: the owner's agent--> instance, volume
//! ```

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::Instance;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{CustomVolume, Volume};
use basalt_model::{Command, InstanceId, VolumeId};
use basalt_port::backups::{BackupFile, Growth};
use basalt_port::volumes::IncomingVolume;
use basalt_types::operation::Operation;
use serde_json::{Map, json};
use tokio::sync::oneshot;

use super::addresses::{self, Addresses};
use super::progress::{Arrived, PROGRESS};
use super::{size, wait_for_operation};
use crate::await_applied::run_to_completion;
use crate::call::Call;
use crate::error::Error;
use crate::operation::Handle;
use crate::outcome::{self, Outcome};
use crate::{instance_resource, volume_resource, wait};

/// The instance or volume to create from a backup. This member is its owner.
#[derive(Debug)]
pub(crate) enum Record {
    /// Includes the saved addresses, which are assigned again if they are free.
    Instance(Box<Instance>, Vec<Snapshot>, Addresses),
    Volume(Box<CustomVolume>, Vec<Snapshot<VolumeSpec>>),
}

/// A backup that will be restored. All checks are done.
pub(crate) struct Restore {
    pub(crate) record: Record,
    pub(crate) file: Box<dyn BackupFile>,
}

impl Restore {
    /// Creates the record and starts an operation that restores the content. Both happen even if the client
    /// disconnects, so that no record is left without content. `arrived` counts the received bytes of an upload.
    pub(crate) async fn start(self, call: Call, arrived: Option<Arrived>) -> Result<Operation, Error> {
        let (new, action, source, project) = match &self.record {
            Record::Instance(made, ..) => {
                let new = instance_resource::operation(&made.name, &made.project);
                (new, "instance-created", format!("/1.0/instances/{}", made.name), made.project.clone())
            }
            Record::Volume(made, _) => {
                let new =
                    volume_resource::operation(&call, "Creating storage volume", Volume::custom(&call.view, made));
                (new, "storage-volume-created", volume_resource::url(made), made.project.clone())
            }
        };
        run_to_completion(&call.clone(), async move {
            let content = self.propose(&call).await?;
            Ok(call.service.clone().start_operation(new, |handle| async move {
                content.deliver(&call, &handle, arrived).await?;
                call.publish_event(action, source, Some(&project));
                Ok(Map::new())
            }))
        })
        .await
    }

    /// Like [`Restore::start`] for a file in the body of a request. The response ends the body, so this waits for the operation.
    pub(crate) async fn upload(self, call: Call, arrived: Arrived) -> Outcome {
        let begun = self.start(call.clone(), Some(arrived)).await?;
        outcome::started(&wait_for_operation(&call, begun).await)
    }

    /// Creates the record and restores the content within an existing operation.
    pub(crate) async fn run(self, call: &Call, handle: &Handle) -> Result<(), Error> {
        self.propose(call).await?.deliver(call, handle, None).await
    }

    async fn propose(self, call: &Call) -> Result<Content, Error> {
        let Restore { record, file } = self;
        let mut addresses = Addresses::new();
        let (id, snapshots, command) = match record {
            Record::Instance(instance, snapshots, saved) => {
                addresses = saved;
                let id = Id::Instance(instance.id);
                let ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
                (id, ids, Command::Instance(InstanceCommand::Import { instance, snapshots }))
            }
            Record::Volume(volume, snapshots) => {
                let id = Id::Volume(volume.id);
                let ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
                (id, ids, Command::Volume(VolumeCommand::Create { volume, snapshots }))
            }
        };
        call.propose(command).await?;
        let (sender, raised) = oneshot::channel();
        let growth = Growth { spare: size::spare_bytes(&call.latest(), id.volume()), raised: sender };
        Ok(Content { id, incoming_volume: file.restore(id.volume(), snapshots, growth), raised, addresses })
    }
}

#[derive(Debug, Clone, Copy)]
enum Id {
    Instance(InstanceId),
    Volume(VolumeId),
}

impl Id {
    /// The root volume of an instance has the instance's id.
    fn volume(self) -> VolumeId {
        match self {
            Id::Instance(id) => id.into(),
            Id::Volume(id) => id,
        }
    }
}

/// The content still missing from a record.
struct Content {
    id: Id,
    incoming_volume: Box<dyn IncomingVolume>,
    raised: oneshot::Receiver<u64>,
    addresses: Addresses,
}

impl Content {
    /// Waits until the content is available, and reports progress. If it cannot be obtained, the record is removed.
    async fn deliver(self, call: &Call, handle: &Handle, arrived: Option<Arrived>) -> Result<(), Error> {
        let Content { id, incoming_volume, mut raised, addresses } = self;
        let tasks = &call.tasks;
        let made = async {
            match id {
                Id::Instance(id) => wait::backup::unpacked(tasks, id, incoming_volume.deliver(), handle).await,
                Id::Volume(id) => wait::volume::filled(tasks, id, incoming_volume.deliver(), handle).await,
            }
        };
        let delivered = match arrived {
            Some(arrived) => arrived.reported(handle, made).await,
            None => wait::following(tasks, handle, PROGRESS, id.volume(), made).await,
        };
        if let Err(error) = delivered {
            let is_gone = call.latest().volume(id.volume()).is_none();
            return Err(if is_gone { with_remedy(error) } else { error });
        }
        if let Id::Instance(id) = id {
            add_warnings(handle, addresses::reassign(call, id, &addresses).await);
        }
        let flattened = call.ports.volumes.flattened_subvolumes(id.volume());
        if flattened > 0 {
            let warning = format!(
                "{flattened} Btrfs subvolumes were restored as plain directories, which Docker's btrfs driver cannot \
                 use: restore into a Btrfs pool to keep them"
            );
            add_warnings(handle, vec![warning]);
        }
        let Ok(bytes) = raised.try_recv() else { return Ok(()) };
        match size::raise(call, id.volume(), bytes).await {
            Ok(warning) => add_warnings(handle, vec![warning]),
            Err(error) => {
                wait::backup::discard(tasks, id.volume()).await;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Adds the advice to retry to the error of a restore that was rolled back, if the cause may be temporary.
fn with_remedy(error: Error) -> Error {
    match error {
        Error::Unavailable(why) | Error::Internal(why) => {
            Error::Unavailable(format!("{why}. Nothing was created: try again"))
        }
        other => other,
    }
}

/// Appends warnings to the operation's metadata, because the response may already have been sent. Earlier warnings are
/// kept, as one operation may restore several volumes.
fn add_warnings(handle: &Handle, warnings: Vec<String>) {
    if warnings.is_empty() {
        return;
    }
    let earlier = handle.snapshot().metadata.and_then(|all| all.get("warnings")?.as_array().cloned());
    let added = warnings.into_iter().map(|warning| json!(warning));
    handle.metadata("warnings", earlier.into_iter().flatten().chain(added).collect());
}
