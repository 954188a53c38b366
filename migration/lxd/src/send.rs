//! Sends an instance or volume to another server with the LXD migration protocol. If that server is Basalt too, the
//! data is sent in a Basalt transfer session, which is tunnelled through the data socket.
//!
//! The protocol begins with two headers: this side sends an offer, and the other side's answer selects from it. A
//! `Point` selects a snapshot or the current content of the volume, and a `TreeView` gives read access to its files.
//! An omission is a property of the data, such as hard links, that the protocol cannot transfer.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basalt_model::keys::pool::transfer_rate;
use basalt_model::{Epoch, Timestamp};
use basalt_port::PortError;
use basalt_port::migration::{OmissionSink, Payload, PayloadKind};
use basalt_port::remote::ProgressCallback;
use basalt_remote::meter::Meter;
use basalt_runtime::{fs, spawn_blocking};
use basalt_step::port_error::{from_step_error, from_storage_error};
use basalt_storage::{Point, Store, TreeView, disk_of};
use basalt_transfer::Sessions;
use basalt_types::{Map, instance, volume};
use parking_lot::Mutex;
use tokio::fs::File;

use crate::confined::{Job, VOLUME_PATH};
use crate::export::OfferedVolume;
use crate::link::Sockets;
use crate::protocol::header::{
    self, ConfigEntry, CopyResult, Features, Form, Header, IdMapRange, SessionOffer, Snapshot,
};
use crate::protocol::socket::{receive_stream, send_stream};
use crate::protocol::{Socket, block, files};
use crate::{NodeMigrations, add_to_meter, connection_error, index, omission, rsync_error_text, transfer_form};

/// How long the other side may take to answer.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long sending may take to finish after the other side has confirmed the copy.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of the buffer between a session and the socket, in bytes.
const BUFFER_SIZE: usize = 1 << 20;
/// The files of an instance that are sent along with its root file system or disk.
const METADATA_FILES: [&str; 2] = ["metadata.yaml", "templates"];

/// Sends a volume. Notifies the other side on failure. The `control` socket carries the headers and the final report of
/// success or failure, and the `files` socket carries the data.
pub(super) async fn send(
    migrations: &NodeMigrations,
    sockets: Sockets,
    payload: &Payload,
    on_progress: ProgressCallback<'_>,
    record_omission: OmissionSink<'_>,
) -> Result<(), PortError> {
    let Sockets { mut control, mut files } = sockets;
    let result = Source { migrations, payload, on_progress, record_omission }.send(&mut control, &mut files).await;
    if let Err(error) = &result {
        // The other side may have disconnected.
        let _ = header::send(&mut control, &CopyResult::failed(error.to_string())).await;
    }
    control.close().await;
    result
}

/// The sending side of one copy.
struct Source<'a> {
    migrations: &'a NodeMigrations,
    payload: &'a Payload,
    on_progress: ProgressCallback<'a>,
    /// Called with a description of data that the protocol cannot transfer.
    record_omission: OmissionSink<'a>,
}

impl Source<'_> {
    async fn send(&self, control: &mut Socket, files: &mut Socket) -> Result<(), PortError> {
        let Payload { payload_kind, volume, source_snapshot: point, .. } = self.payload;
        let (epoch, store, volume_lock) =
            self.migrations.sender.start_export(*volume, *point).await.map_err(from_step_error)?;
        // The form is either a tree of files, sent with rsync, or a raw disk image.
        let form = transfer_form(*payload_kind);
        let offer = self.build_offer(&store, form, epoch).await?;
        header::send(control, &offer).await.map_err(connection_error)?;
        let answer = tokio::time::timeout(TIMEOUT, header::receive(control)).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(connection_error)?;
        answer.check_answer(&offer, form).map_err(connection_error)?;
        if answer.has_index() {
            files.send_text(index::write(&self.payload.config)?).await.map_err(connection_error)?;
            let receipt = tokio::time::timeout(TIMEOUT, files.receive_text(index::MAX_SIZE)).await;
            let receipt = receipt.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(connection_error)?;
            index::Receipt::check(&receipt)?;
        }
        // An answer has a `session` if the other server is Basalt and has accepted the offered transfer session.
        match answer.session {
            Some(_) => {
                // The session locks the volume itself.
                drop(volume_lock);
                run_until_verdict(control, &answer, self.serve_session(epoch, files)).await
            }
            None => run_until_verdict(control, &answer, self.send_states(&store, form, &answer, files)).await,
        }
    }

    async fn build_offer(&self, store: &Store, form: Form, epoch: Epoch) -> Result<Header, PortError> {
        let Payload { payload_kind, volume, source_snapshot: point, snapshots, config, is_running, .. } = self.payload;
        let snapshot_details = match payload_kind {
            PayloadKind::Container | PayloadKind::Vm => config.snapshots.iter().map(from_instance_snapshot).collect(),
            PayloadKind::Files | PayloadKind::Disk => {
                config.volume_snapshots.iter().map(from_volume_snapshot).collect()
            }
        };
        let view = self.open_view(store, point.map_or(Point::Now, Point::Snapshot)).await?;
        let (size, view) = spawn_blocking("measure disk", move || (disk_length(&view), view))
            .await
            .map_err(|error| PortError::Internal(error.to_string()))?;
        let mut offer = Header::offer(form, snapshot_details);
        // Incus 6.0 aborts if a storage volume has no size.
        offer.size = size.map_err(connection_error)?.or((*payload_kind == PayloadKind::Files).then_some(0));
        offer.owners = id_mapping_of(&view);
        offer.session = Some(SessionOffer::new(*volume, epoch, *point, snapshots));
        Ok(if *is_running { offer.while_running() } else { offer })
    }

    async fn open_view(&self, store: &Store, point: Point) -> Result<TreeView, PortError> {
        store.snapshots.view(self.payload.volume, point).await.map_err(from_storage_error)
    }

    /// Lets the other cluster fetch the volume.
    async fn serve_session(&self, epoch: Epoch, files: &mut Socket) -> Result<(), PortError> {
        let Payload { volume, source_snapshot: point, snapshots, .. } = self.payload;
        let sender = &self.migrations.sender;
        let offered_volume = OfferedVolume {
            sender: sender.clone(),
            volume: *volume,
            epoch,
            content_snapshot: *point,
            snapshots: snapshots.clone(),
        };
        let sessions = Sessions::new(Arc::new(offered_volume), sender.temporary_snapshots(), sender.supervisor.clone());
        let (socket_end, session_end) = tokio::io::duplex(BUFFER_SIZE);
        sessions.accept_once(Box::new(session_end));
        let (reader, writer) = tokio::io::split(socket_end);
        let meter = Mutex::new(Meter::new("volume", None, self.on_progress));
        let count_bytes = |bytes: u64| add_to_meter(&meter, bytes);
        let Socket { out, input } = files;
        tokio::try_join!(send_stream(reader, out, &count_bytes), receive_stream(input, writer, &|_| ()))
            .map(drop)
            .map_err(connection_error)
    }

    /// Sends each requested snapshot, and then the volume's content.
    async fn send_states(
        &self,
        store: &Store,
        form: Form,
        answer: &Header,
        files: &mut Socket,
    ) -> Result<(), PortError> {
        let Payload { source_snapshot: point, snapshots, config, is_running, .. } = self.payload;
        let names = match self.payload.payload_kind {
            PayloadKind::Container | PayloadKind::Vm => {
                config.snapshots.iter().map(|snapshot_config| &snapshot_config.name).collect::<Vec<_>>()
            }
            PayloadKind::Files | PayloadKind::Disk => {
                config.volume_snapshots.iter().map(|snapshot_config| &snapshot_config.name).collect()
            }
        };
        let requested_snapshots = names.iter().zip(snapshots).filter(|(name, _)| answer.names.contains(name));
        // If a guest may write to the current content, send a temporary snapshot of it.
        let temporary_snapshot = match point {
            None => {
                self.migrations
                    .sender
                    .snapshot_if_written(store, self.payload.volume, basalt_storage::Recurrence::Once)
                    .await
            }
            Some(_) => Ok(None),
        };
        let temporary_snapshot = temporary_snapshot.map_err(from_step_error)?;
        let point = point
            .or(temporary_snapshot.as_ref().map(|temporary_snapshot| temporary_snapshot.snapshot))
            .map_or(Point::Now, Point::Snapshot);
        // For a running container, the protocol may expect the files a second time at the end.
        let second_pass = (*is_running && answer.sends_files_twice()).then_some(point);
        let points =
            requested_snapshots.map(|(_, snapshot)| Point::Snapshot(*snapshot)).chain([point]).chain(second_pass);
        let id_mapping = id_mapping_of(&self.open_view(store, point).await?);
        if self.payload.payload_kind == PayloadKind::Files && !id_mapping.is_empty() {
            let reason = "the pool stores its files with a container's shifted IDs, which the other server cannot know: copy \
                 it to another pool first";
            return Err(PortError::Invalid(reason.into()));
        }
        // An omission loses data only if the source is deleted afterwards, which a client never does after copying a
        // snapshot.
        let mut skips_omission_check = self.payload.source_snapshot.is_some();
        for point in points {
            if !skips_omission_check
                && let Some(omission) = self.find_omission(store, point, answer.features(form)).await?
            {
                (self.record_omission)(omission).await?;
                skips_omission_check = true;
            }
            let view = self.open_view(store, point).await?;
            if id_mapping_of(&view) != id_mapping {
                let reason = "a snapshot uses a different ID mapping on disk than the current files, which the other server \
                     cannot know: copy it without snapshots";
                return Err(PortError::Invalid(reason.into()));
            }
            self.send_state(&view, form, answer.features(form), files).await?;
        }
        Ok(())
    }

    /// Describes a file property of the volume or snapshot that the protocol does not transfer, if there is one.
    async fn find_omission(
        &self,
        store: &Store,
        point: Point,
        features: Features,
    ) -> Result<Option<String>, PortError> {
        match self.payload.payload_kind {
            PayloadKind::Vm => Ok(Some(omission::VM_OMISSIONS.to_owned())),
            PayloadKind::Disk => Ok(None),
            PayloadKind::Container | PayloadKind::Files => {
                let view = self.open_view(store, point).await?;
                let find = move || omission::describe_first_omission(&view.root(), features.xattrs == Some(true));
                spawn_blocking("look for hard links", find)
                    .await
                    .map_err(|error| PortError::Internal(error.to_string()))
            }
        }
    }

    /// Sends one state of the volume: a snapshot, or the current content.
    async fn send_state(
        &self,
        view: &TreeView,
        form: Form,
        features: Features,
        files: &mut Socket,
    ) -> Result<(), PortError> {
        let directory = view.volume_directory();
        let metadata_files = METADATA_FILES.map(|name| (name.to_owned(), directory.join(name)));
        let parts: Vec<(String, PathBuf)> = match self.payload.payload_kind {
            PayloadKind::Container => metadata_files.into_iter().chain([("rootfs".to_owned(), view.root())]).collect(),
            PayloadKind::Vm => metadata_files.into(),
            PayloadKind::Files => vec![(String::new(), view.root())],
            PayloadKind::Disk => Vec::new(),
        };
        if !parts.is_empty() {
            self.send_tree(parts, features, files).await?;
        }
        if form == Form::Disk {
            let disk =
                disk_of(view).map_err(connection_error)?.ok_or_else(|| PortError::Internal("it has no disk".into()))?;
            let disk = File::open(disk).await.map_err(connection_error)?;
            let meter = Mutex::new(Meter::new("disk", None, self.on_progress));
            block::send(files, disk, &|bytes| add_to_meter(&meter, bytes)).await.map_err(connection_error)?;
        }
        Ok(())
    }

    /// Sends files with rsync. Each of `parts` is a name in the sent tree, and its path on this host.
    async fn send_tree(
        &self,
        mut parts: Vec<(String, PathBuf)>,
        features: Features,
        files: &mut Socket,
    ) -> Result<(), PortError> {
        // An instance without an image lacks some of these files.
        parts.retain(|(_, path)| fs::symlink_metadata(path).is_ok_and(|metadata| !metadata.is_symlink()));
        let mut arguments = files::sender_arguments(features, VOLUME_PATH);
        let view = self.migrations.sender.cluster.view();
        if let Some(rate) = view.pools.get(&self.payload.pool).and_then(|pool| transfer_rate(&pool.config)) {
            arguments.insert(0, format!("--bwlimit={}", rate.div_ceil(1024)));
        }
        let job = Job { parts, is_sender: true, arguments };
        let internal_error = |message: String| PortError::Internal(message);
        let mut rsync =
            self.migrations.rsync.start(&job).await.map_err(|error| internal_error(rsync_error_text(&error)))?;
        let pipes = rsync.stdout.take().zip(rsync.stdin.take());
        let (stdout, stdin) = pipes.ok_or_else(|| internal_error("rsync has no input or output".into()))?;
        let meter = Mutex::new(Meter::new("files", None, self.on_progress));
        let is_source = true;
        let relay_result = files::relay(files, stdout, stdin, is_source, &|bytes| add_to_meter(&meter, bytes)).await;
        let exit_result = rsync.wait().await;
        relay_result.map_err(connection_error)?;
        match exit_result {
            Err(error) if !files::is_success(error.exit_code(), self.payload.is_running) => {
                Err(internal_error(rsync_error_text(&error)))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Runs `work` while waiting for the other side's verdict, its report of success or failure.
async fn run_until_verdict(
    control: &mut Socket,
    answer: &Header,
    work: impl Future<Output = Result<(), PortError>>,
) -> Result<(), PortError> {
    let mut work = std::pin::pin!(work);
    let verdict = tokio::select! {
        result = &mut work => {
            result?;
            return check_verdict(answer, header::receive_copy_result(control).await.map_err(connection_error)?);
        }
        verdict = header::receive_copy_result(control) => verdict.map_err(connection_error)?,
    };
    check_verdict(answer, verdict)?;
    // Basalt confirms only after it has stored the volume, so there is no need to wait for the session's end.
    if answer.session.is_some() {
        return Ok(());
    }
    let timeout_error = || PortError::Unavailable("the other server closed the connection prematurely".into());
    tokio::time::timeout(FINISH_TIMEOUT, work).await.map_err(|_| timeout_error())?
}

/// Converts a verdict to a result. On success, LXD sends no verdict and only closes the connection, so a missing
/// verdict is accepted: a failed transfer still shows as an error of rsync. Basalt always sends a verdict.
fn check_verdict(answer: &Header, verdict: Option<CopyResult>) -> Result<(), PortError> {
    match verdict {
        Some(CopyResult { success: false, why }) => {
            Err(PortError::Invalid(format!("the other server could not receive it: {}", why.unwrap_or_default())))
        }
        None if answer.session.is_some() => Err(PortError::Unavailable("the target did not confirm the copy".into())),
        Some(_) | None => Ok(()),
    }
}

/// Length of the disk in bytes, as a value for `Header::size`.
fn disk_length(view: &TreeView) -> io::Result<Option<i64>> {
    use std::io::{Seek, SeekFrom};
    let Some(disk) = disk_of(view)? else { return Ok(None) };
    let length = std::fs::File::open(disk)?.seek(SeekFrom::End(0))?;
    Ok(i64::try_from(length).ok())
}

/// Returns the ID mapping by which file owners are shifted on disk.
fn id_mapping_of(view: &TreeView) -> Vec<IdMapRange> {
    let Some(map) = view.id_map() else { return Vec::new() };
    let to_i32 = |id: u32| i32::try_from(id).unwrap_or(i32::MAX);
    let id_range = |is_for_users| IdMapRange {
        users: is_for_users,
        groups: !is_for_users,
        disk: to_i32(map.first_host_id),
        guest: 0,
        count: to_i32(map.id_count),
    };
    vec![id_range(true), id_range(false)]
}

fn config_entries(config: &Map) -> Vec<ConfigEntry> {
    config.iter().map(|(key, value)| ConfigEntry { key: key.clone(), value: value.clone() }).collect()
}

fn parse_micros(text: &str) -> i64 {
    let timestamp = basalt_port::clock::parse(text).unwrap_or(Timestamp::NEVER);
    i64::try_from(timestamp.0).unwrap_or(i64::MAX)
}

fn from_instance_snapshot(snapshot: &instance::Snapshot) -> Snapshot {
    let devices = snapshot.devices.iter();
    Snapshot {
        name: snapshot.name.clone(),
        config: config_entries(&snapshot.config),
        profiles: snapshot.profiles.clone(),
        ephemeral: snapshot.ephemeral,
        devices: devices
            .map(|(name, config)| header::Device { name: name.clone(), config: config_entries(config) })
            .collect(),
        architecture: basalt_model::architecture::lxd_number(&snapshot.architecture).unwrap_or_default(),
        stateful: false,
        created: Some(parse_micros(&snapshot.created_at) / 1_000_000),
        created_micros: Some(parse_micros(&snapshot.created_at)),
        used: Some(parse_micros(&snapshot.last_used_at) / 1_000_000),
        expires: Some(parse_micros(&snapshot.expires_at) / 1_000_000),
    }
}

fn from_volume_snapshot(snapshot: &volume::Snapshot) -> Snapshot {
    // The protocol has nanoseconds here for volumes, but seconds for instances.
    let created = Some(parse_micros(&snapshot.created_at).saturating_mul(1000));
    Snapshot { name: snapshot.name.clone(), config: config_entries(&snapshot.config), created, ..Snapshot::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_in_seconds_for_instances_only() {
        let created_at = "2026-01-01T00:00:00Z".to_owned();
        let found = instance::Snapshot { name: "s1".into(), created_at: created_at.clone(), ..Default::default() };
        assert_eq!(
            (from_instance_snapshot(&found).created, from_instance_snapshot(&found).expires),
            (Some(1_767_225_600), Some(0))
        );
        let found = volume::Snapshot { name: "s1".into(), created_at, ..Default::default() };
        assert_eq!(from_volume_snapshot(&found).created, Some(1_767_225_600_000_000_000));
    }

    #[tokio::test]
    async fn a_confirmed_session_need_not_end() {
        let (mut control, mut target) = crate::protocol::socket::pair();
        header::send(&mut target, &CopyResult { success: true, why: None }).await.unwrap();
        let answer = Header { session: Some(SessionOffer::default()), ..Header::default() };
        run_until_verdict(&mut control, &answer, std::future::pending()).await.unwrap();
    }

    #[test]
    fn a_refusal_has_its_reason() {
        let lxd = Header::default();
        let basalt = Header { session: Some(SessionOffer::default()), ..Header::default() };
        assert!(check_verdict(&lxd, None).is_ok() && check_verdict(&basalt, None).is_err());
        assert!(check_verdict(&basalt, Some(CopyResult { success: true, why: None })).is_ok());
        assert!(
            check_verdict(&lxd, Some(CopyResult::failed("disk full"))).unwrap_err().to_string().contains("disk full")
        );
    }
}
