//! Makes instances and storage volumes of backups: of files that clients send, and of what backup targets hold.
//!
//! ```text
//!  import, restore, verify --checks--> Restore --propose--> record --deliver: the owner's agent--> instance, volume
//! ```

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::Instance;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::CustomVolume;
use basalt_model::{Command, InstanceId, VolumeId};
use basalt_port::backups::{BackupFile, Growth};
use basalt_port::volumes::IncomingVolume;
use basalt_types::operation::Operation;
use serde_json::{Map, json};
use tokio::sync::oneshot;

use super::progress::{Arrived, PROGRESS};
use super::{ended, size};
use crate::await_applied::to_the_end;
use crate::call::Call;
use crate::error::Error;
use crate::operation::Handle;
use crate::outcome::{self, Outcome};
use crate::{instance_resource, volume_resource, wait};

/// What a backup is restored as. This member is its owner.
#[derive(Debug)]
pub(crate) enum Record {
    Instance(Box<Instance>, Vec<Snapshot>),
    Volume(Box<CustomVolume>, Vec<Snapshot<VolumeSpec>>),
}

/// A backup that will be restored. All checks are done.
pub(crate) struct Restore {
    pub(crate) record: Record,
    pub(crate) file: Box<dyn BackupFile>,
}

impl Restore {
    /// Makes the record, and starts an operation for the content, even if the client leaves in between: a record must not stay
    /// without its content. `arrived` says how much of the file has come, if a client sends it.
    pub(crate) async fn start(self, call: Call, arrived: Option<Arrived>) -> Result<Operation, Error> {
        let (new, action, source, project) = match &self.record {
            Record::Instance(made, _) => {
                let new = instance_resource::operation(&made.name, &made.project);
                (new, "instance-created", format!("/1.0/instances/{}", made.name), made.project.clone())
            }
            Record::Volume(made, _) => {
                let new = volume_resource::operation(&call, "Creating storage volume", made);
                (new, "storage-volume-created", volume_resource::url(made), made.project.clone())
            }
        };
        to_the_end(&call.clone(), async move {
            let content = self.propose(&call).await?;
            Ok(call.service.clone().start_operation(new, |handle| async move {
                content.deliver(&call, &handle, arrived).await?;
                call.happened(action, source, Some(&project));
                Ok(Map::new())
            }))
        })
        .await
    }

    /// Like [`Restore::start`] for a file in the body of a request. The response ends the body, so this waits for the operation.
    pub(crate) async fn upload(self, call: Call, arrived: Arrived) -> Outcome {
        let begun = self.start(call.clone(), Some(arrived)).await?;
        outcome::started(&ended(&call, begun).await)
    }

    /// Does all of it within an operation.
    pub(crate) async fn run(self, call: &Call, handle: &Handle) -> Result<(), Error> {
        self.propose(call).await?.deliver(call, handle, None).await
    }

    async fn propose(self, call: &Call) -> Result<Content, Error> {
        let Restore { record, file } = self;
        let (id, snapshots, command) = match record {
            Record::Instance(instance, snapshots) => {
                let (id, ids) = (Id::Instance(instance.id), snapshots.iter().map(|snapshot| snapshot.id).collect());
                (id, ids, Command::Instance(InstanceCommand::Import { instance, snapshots }))
            }
            Record::Volume(volume, snapshots) => {
                let (id, ids) = (Id::Volume(volume.id), snapshots.iter().map(|snapshot| snapshot.id).collect());
                (id, ids, Command::Volume(VolumeCommand::Create { volume, snapshots }))
            }
        };
        call.propose(command).await?;
        let (sender, raised) = oneshot::channel();
        let growth = Growth { spare: size::spare(&call.latest(), id.volume()), raised: sender };
        Ok(Content { id, incoming_volume: file.restore(id.volume(), snapshots, growth), raised })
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
}

impl Content {
    /// Waits until the content is available, and reports progress. If it cannot be obtained, the record is removed.
    async fn deliver(self, call: &Call, handle: &Handle, arrived: Option<Arrived>) -> Result<(), Error> {
        let Content { id, incoming_volume, mut raised } = self;
        let tasks = &call.tasks;
        let made = async {
            match id {
                Id::Instance(id) => wait::backup::unpacked(tasks, id, incoming_volume.deliver(), handle).await,
                Id::Volume(id) => wait::volume::filled(tasks, id, incoming_volume.deliver(), handle).await,
            }
        };
        match arrived {
            Some(arrived) => arrived.reported(handle, made).await?,
            None => wait::following(tasks, (handle, PROGRESS), id.volume(), made).await?,
        }
        let Ok(bytes) = raised.try_recv() else { return Ok(()) };
        match size::raise(call, id.volume(), bytes).await {
            // The response may have been sent long ago.
            Ok(warning) => {
                // One operation may restore several volumes.
                let earlier = handle.snapshot().metadata.and_then(|all| all.get("warnings")?.as_array().cloned());
                handle.metadata("warnings", earlier.into_iter().flatten().chain([json!(warning)]).collect());
            }
            Err(error) => {
                wait::backup::discard(tasks, id.volume()).await;
                return Err(error);
            }
        }
        Ok(())
    }
}
