//! Builds the records of a volume that another server sends. Clients copy the volume's configuration from that server
//! into the request, so the configuration is handled like that of a backup file: keys that this cluster does not accept
//! are omitted, with a warning.

use async_trait::async_trait;
use basalt_model::command::VolumeCommand;
use basalt_model::keys::volume::SIZE;
use basalt_model::pool::Pool;
use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
use basalt_model::volume::{Content, CustomVolume, Volume, Work};
use basalt_model::{ClusterState, Command, SnapshotId, Timestamp, VolumeId};
use basalt_port::clock;
use basalt_port::migration::{IncomingCopy, OfferedSnapshot, PayloadKind};
use basalt_types::backup_file::{Config, Index};
use basalt_types::volume as wire;

use crate::call::Call;
use crate::error::Error;
use crate::migration::receive::{self, Delivery, PendingRecords};
use crate::migration::{compare_snapshots, payload, sanitize_snapshot_name};
use crate::operation::{OperationHandle, OperationSpec};
use crate::volume::{edit, import, refresh};
use crate::volume_resource::{operation_spec, url};
use crate::wait;

/// A parsed request to receive a volume.
pub(crate) struct ReceiveRequest {
    /// The earlier copy that is brought up to date.
    earlier_copy: Option<CustomVolume>,
    content: Content,
    pool: Pool,
    volume: wire::Volume,
    /// Whether to omit the snapshots.
    omits_snapshots: bool,
    /// Whether a refresh skips snapshots that are older than the newest one that both sides have.
    exclude_older: bool,
}

/// A volume that waits for its content.
pub(crate) struct PendingVolume {
    volume: CustomVolume,
    /// Job number, if this is a refresh.
    job_number: Option<u64>,
}

/// The snapshots to receive from the other server, and the local ones to delete.
#[derive(Default)]
struct ChosenSnapshots {
    /// Their names on the other server, oldest first.
    names: Vec<String>,
    /// Their provisional local records, which supply the names and creation times.
    records: Vec<Snapshot<VolumeSpec>>,
    /// Local snapshots that the other server does not have.
    obsolete: Vec<SnapshotId>,
}

impl ReceiveRequest {
    pub(crate) fn from_post(earlier_copy: Option<CustomVolume>, pool: &Pool, body: wire::Post) -> Result<Self, Error> {
        let content = match (&earlier_copy, body.content_type.as_str()) {
            (Some(earlier_copy), _) => earlier_copy.content,
            (None, "" | "filesystem") => Content::Files,
            (None, "block") => Content::Block,
            (None, "iso") => Content::Iso,
            (None, other) => {
                let why = format!("{other:?} is not one of filesystem, block, iso");
                return Err(Error::invalid("content_type", why));
            }
        };
        let volume = wire::Volume {
            name: body.name,
            description: body.description,
            content_type: content.as_str().into(),
            config: body.config,
            ..wire::Volume::default()
        };
        let omits_snapshots = body.source.volume_only;
        let exclude_older = body.source.refresh_exclude_older;
        Ok(ReceiveRequest { earlier_copy, content, pool: pool.clone(), volume, omits_snapshots, exclude_older })
    }

    /// Returns the offered snapshots that are missing locally, and those that only the local copy has.
    fn choose_snapshots(&self, call: &Call, offered_snapshots: Vec<OfferedSnapshot>) -> Result<ChosenSnapshots, Error> {
        // A server that sends a single snapshot as the volume offers no snapshots. That must not delete the snapshots
        // of the copy.
        if offered_snapshots.is_empty() {
            return Ok(ChosenSnapshots { names: Vec::new(), records: Vec::new(), obsolete: Vec::new() });
        }
        let local_snapshots =
            self.earlier_copy.iter().flat_map(|earlier_copy| call.view.snapshots_of_any_volume(earlier_copy.id));
        let (missing_snapshots, obsolete) = compare_snapshots(offered_snapshots, local_snapshots, self.exclude_older);
        let records = missing_snapshots.iter().map(provisional_snapshot).collect::<Result<_, _>>()?;
        Ok(ChosenSnapshots {
            names: missing_snapshots.into_iter().map(|offer| offer.name).collect(),
            records,
            obsolete,
        })
    }

    /// Returns the records of the volume and of the snapshots in `names`, as `source_config` describes them, and
    /// warnings about omitted settings. This function constructs a backup index, so that the code that imports backup
    /// files can build the records.
    fn build_records(&self, call: &Call, source_config: &Config, names: Vec<String>) -> Result<import::Records, Error> {
        let mut volume = self.volume.clone();
        let size = source_config.volume.as_ref().and_then(|volume| volume.config.get(SIZE.name()));
        if self.content != Content::Files
            && let Some(size) = size
        {
            volume.config.entry(SIZE.to_string()).or_insert_with(|| size.clone());
        }
        let config = Config {
            volume: Some(volume),
            volume_snapshots: source_config.volume_snapshots.clone(),
            ..Config::default()
        };
        let index = Index { snapshots: names, config, ..Index::default() };
        // With an empty name, the volume keeps the name that it has in the index.
        let (volume, mut snapshots, warnings) = import::build_records(call, &self.pool, "", &index)?;
        let Some(earlier_copy) = &self.earlier_copy else { return Ok((volume, snapshots, warnings)) };
        for snapshot in &mut snapshots {
            snapshot.volume = earlier_copy.id;
        }
        // A refreshed copy keeps its own configuration.
        Ok((earlier_copy.clone(), snapshots, Vec::new()))
    }

    fn to_command(
        &self,
        volume: &CustomVolume,
        snapshots: Vec<Snapshot<VolumeSpec>>,
        obsolete: Vec<SnapshotId>,
    ) -> VolumeCommand {
        match &self.earlier_copy {
            Some(earlier_copy) => VolumeCommand::BeginJob {
                id: earlier_copy.id,
                work: Work::Receive,
                snapshots,
                obsolete_snapshots: obsolete,
            },
            None => VolumeCommand::Create { volume: Box::new(volume.clone()), snapshots },
        }
    }
}

#[async_trait]
impl receive::ReceiveRequest for ReceiveRequest {
    type Record = PendingVolume;

    fn payload_kind(&self) -> PayloadKind {
        payload::kind_for_custom_volume(self.content)
    }

    fn operation_spec(&self, call: &Call) -> Result<OperationSpec, Error> {
        match &self.earlier_copy {
            Some(earlier_copy) => {
                Ok(operation_spec(call, "Refreshing storage volume", Volume::custom(&call.view, earlier_copy)))
            }
            None => {
                let (volume, _, _) = self.build_records(call, &Config::default(), Vec::new())?;
                Ok(operation_spec(call, "Creating storage volume", Volume::custom(&call.view, &volume)))
            }
        }
    }

    fn check(&self, call: &Call) -> Result<(), Error> {
        let (volume, snapshots, _) = self.build_records(call, &Config::default(), Vec::new())?;
        Ok(ClusterState::clone(&call.view).apply(&Command::Volume(self.to_command(&volume, snapshots, Vec::new())))?)
    }

    async fn create_records(
        &self,
        call: &Call,
        incoming: &mut dyn IncomingCopy,
    ) -> Result<PendingRecords<PendingVolume>, Error> {
        // Clients move a volume by copying it and then deleting the original, so any copy may be part of a move. The
        // transfer of a move fails, instead of dropping a file attribute that the pool cannot store.
        incoming.mark_as_move();
        let offered_snapshots = incoming.snapshots().to_vec();
        let selection = if self.omits_snapshots {
            ChosenSnapshots::default()
        } else {
            self.choose_snapshots(call, offered_snapshots)?
        };
        let is_refresh = self.earlier_copy.is_some();
        let source_config = incoming.request_snapshots(&selection.names, is_refresh).await?;
        let (volume, mut snapshots, mut warnings) = self.build_records(call, &source_config, selection.names)?;
        for (snapshot, provisional_record) in snapshots.iter_mut().zip(selection.records) {
            snapshot.name = provisional_record.name;
            snapshot.created_at = provisional_record.created_at;
        }
        let snapshot_ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
        let command = self.to_command(&volume, snapshots, selection.obsolete);
        let job = match &self.earlier_copy {
            Some(earlier_copy) => {
                let source_volume = source_config.volume.as_ref().unwrap_or(&self.volume);
                Some(refresh::begin(call, earlier_copy, &source_volume.config, command).await?)
            }
            None => {
                warnings.extend(edit::unenforced_size_warning(call, &volume));
                call.propose(Command::Volume(command)).await?;
                None
            }
        };
        Ok(PendingRecords {
            volume: volume.id,
            record: PendingVolume { volume, job_number: job },
            snapshots: snapshot_ids,
            warnings,
        })
    }

    async fn await_content(
        call: &Call,
        record: PendingVolume,
        content_transfer: Delivery<'_>,
        handle: &OperationHandle,
    ) -> Result<(), Error> {
        let PendingVolume { volume, job_number: job } = record;
        let event = match job {
            Some(job) => {
                wait::job::received(&call.tasks, volume.id, job, content_transfer).await?;
                "storage-volume-updated"
            }
            None => {
                wait::volume::delivered_or_abandon(&call.tasks, volume.id, content_transfer, handle).await?;
                "storage-volume-created"
            }
        };
        call.publish_event(event, url(&volume), Some(&volume.project));
        Ok(())
    }
}

/// Returns a provisional record with the name and creation time of an offered snapshot. The other server sends the
/// snapshot's configuration only after the snapshot is requested.
fn provisional_snapshot(offered_snapshot: &OfferedSnapshot) -> Result<Snapshot<VolumeSpec>, Error> {
    Ok(Snapshot {
        id: SnapshotId(uuid::Uuid::now_v7()),
        volume: VolumeId(uuid::Uuid::nil()),
        name: sanitize_snapshot_name(&offered_snapshot.name)?,
        spec: VolumeSpec { description: String::new(), config: Default::default() },
        created_at: if offered_snapshot.created_at == Timestamp::NEVER {
            clock::now()
        } else {
            offered_snapshot.created_at
        },
        expires_at: Timestamp::NEVER,
        stage: Stage::Receiving,
        size: 0,
    })
}
