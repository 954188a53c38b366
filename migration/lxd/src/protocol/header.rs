//! The messages on the control socket of the LXD and Incus migration protocol. Each binary websocket message holds one
//! protobuf message.
//!
//! Fields that LXD and Incus need are always sent, even if they have no meaning in Basalt. Any field may be missing
//! from the messages of those servers.

use std::io;

use basalt_model::{Epoch, SnapshotId, VolumeId};
use basalt_transfer::frame::{VERSION, invalid_frame_error};
use prost::Message as _;

use super::socket::{Message, Socket, closed_error};

/// Value of [`Header::memory`] for a running container that is copied without its memory. Its files are sent a second
/// time at the end, because they may have changed meanwhile.
const CONTAINER_RUNNING: i32 = 2;
/// Version of the index, the JSON description of the instance or volume that follows the headers.
const INDEX_VERSION: u32 = 1;

/// How a volume is transferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// A tree of files, sent with rsync. Every server supports this form.
    Files,
    /// A raw disk image. For a virtual machine, rsync first sends the metadata files.
    Disk,
}

impl Form {
    /// The value of this form in `Header::form`. Other values denote native file system streams.
    fn number(self) -> i32 {
        match self {
            Form::Files => 0,
            Form::Disk => 4,
        }
    }
}

/// The source's offer, or the target's answer to it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Header {
    /// Number of a [`Form`], or of a format that needs the same file system on both sides.
    #[prost(int32, required, tag = "1")]
    pub form: i32,
    /// How the guest's memory is transferred, if it is running.
    #[prost(int32, optional, tag = "2")]
    pub memory: Option<i32>,
    /// The ID mapping by which file owners are shifted on the source's disk.
    #[prost(message, repeated, tag = "3")]
    pub owners: Vec<IdMapRange>,
    /// Names of snapshots, oldest first. An offer lists the available snapshots, and an answer the requested ones.
    #[prost(string, repeated, tag = "4")]
    pub names: Vec<String>,
    /// Details of the snapshots in `names`.
    #[prost(message, repeated, tag = "5")]
    pub snapshots: Vec<Snapshot>,
    /// Whether memory is precopied.
    #[prost(bool, optional, tag = "7")]
    pub memory_ahead: Option<bool>,
    /// The supported rsync features.
    #[prost(message, optional, tag = "8")]
    pub rsync: Option<Features>,
    /// Whether the target has the volume already.
    #[prost(bool, optional, tag = "9")]
    pub refresh: Option<bool>,
    /// Size of the disk in bytes. 0 for a storage volume of files.
    #[prost(int64, optional, tag = "11")]
    pub size: Option<i64>,
    /// Version of the index (the JSON description) that can follow.
    #[prost(uint32, optional, tag = "13")]
    pub index: Option<u32>,
    /// Basalt only: the source offers a Basalt transfer session, or the target accepts it.
    #[prost(message, optional, tag = "1000")]
    pub session: Option<SessionOffer>,
}

/// A range of user or group ids.
#[derive(Clone, PartialEq, prost::Message)]
pub struct IdMapRange {
    /// Whether the range maps user ids.
    #[prost(bool, required, tag = "1")]
    pub users: bool,
    /// Whether the range maps group ids.
    #[prost(bool, required, tag = "2")]
    pub groups: bool,
    /// First id on disk.
    #[prost(int32, required, tag = "3")]
    pub disk: i32,
    /// First id in the guest.
    #[prost(int32, required, tag = "4")]
    pub guest: i32,
    /// Number of ids.
    #[prost(int32, required, tag = "5")]
    pub count: i32,
}

/// A snapshot, with the configuration that the instance had then.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Snapshot {
    /// The snapshot's name, without the name of the instance or volume.
    #[prost(string, required, tag = "1")]
    pub name: String,
    /// Configuration of the instance, without its profiles, or of the volume.
    #[prost(message, repeated, tag = "2")]
    pub config: Vec<ConfigEntry>,
    /// Names of profiles.
    #[prost(string, repeated, tag = "3")]
    pub profiles: Vec<String>,
    /// Whether the instance is deleted when it stops.
    #[prost(bool, required, tag = "4")]
    pub ephemeral: bool,
    /// Devices of the instance itself.
    #[prost(message, repeated, tag = "5")]
    pub devices: Vec<Device>,
    /// LXD's number of the architecture.
    #[prost(int32, required, tag = "6")]
    pub architecture: i32,
    /// Whether the snapshot includes the guest's memory.
    #[prost(bool, required, tag = "7")]
    pub stateful: bool,
    /// Creation time since 1970: in seconds for instances, in nanoseconds for volumes. LXD sends 0 for volumes.
    #[prost(int64, optional, tag = "8")]
    pub created: Option<i64>,
    /// Time of the last use of the instance, in seconds since 1970.
    #[prost(int64, optional, tag = "9")]
    pub used: Option<i64>,
    /// Expiry time of an instance's snapshot, in seconds since 1970. Unused for volumes.
    #[prost(int64, optional, tag = "10")]
    pub expires: Option<i64>,
    /// Basalt only: the exact time of an instance's snapshot, in microseconds since 1970. It distinguishes two
    /// snapshots that were created with the same name within one second.
    #[prost(int64, optional, tag = "1000")]
    pub created_micros: Option<i64>,
}

/// A key with its value.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfigEntry {
    #[prost(string, required, tag = "1")]
    pub key: String,
    #[prost(string, required, tag = "2")]
    pub value: String,
}

/// A device of an instance, with its configuration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Device {
    #[prost(string, required, tag = "1")]
    pub name: String,
    #[prost(message, repeated, tag = "2")]
    pub config: Vec<ConfigEntry>,
}

/// Optional rsync features. Both sides must pass the same options, or the two rsync processes cannot communicate.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Features {
    /// Extended attributes are sent.
    #[prost(bool, optional, tag = "1")]
    pub xattrs: Option<bool>,
    /// Files missing from the source are deleted.
    #[prost(bool, optional, tag = "2")]
    pub delete: Option<bool>,
    /// Data are compressed.
    #[prost(bool, optional, tag = "3")]
    pub compress: Option<bool>,
    /// rsync traffic is bidirectional. All servers since 2018 support this.
    #[prost(bool, optional, tag = "4")]
    pub answers: Option<bool>,
}

/// An offer to send the volume in Basalt's own transfer protocol: see [`basalt_transfer::Sessions`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SessionOffer {
    /// Version of the session's frame format.
    #[prost(uint32, required, tag = "1")]
    pub version: u32,
    /// Id of the volume at the source.
    #[prost(string, required, tag = "2")]
    pub volume: String,
    /// Epoch of the volume at the source.
    #[prost(uint64, required, tag = "3")]
    pub epoch: u64,
    /// The snapshot that is sent as the volume's content. Empty for the current content.
    #[prost(string, required, tag = "4")]
    pub point: String,
    /// Ids of the snapshots that can be sent, in the order of their names.
    #[prost(string, repeated, tag = "5")]
    pub snapshots: Vec<String>,
}

/// The final result of a copy. A failure may be sent at any time.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CopyResult {
    /// Whether the target has everything.
    #[prost(bool, required, tag = "1")]
    pub success: bool,
    /// The reason for a failure.
    #[prost(string, optional, tag = "2")]
    pub why: Option<String>,
}

impl CopyResult {
    /// The copy has failed.
    pub fn failed(reason: impl Into<String>) -> Self {
        CopyResult { success: false, why: Some(reason.into()) }
    }
}

impl Features {
    /// Features for file trees: all but compression, which costs more time than it saves in most networks.
    const FILES: Features =
        Features { xattrs: Some(true), delete: Some(true), compress: Some(false), answers: Some(true) };
    /// No features. LXD and Incus send a VM's metadata files without any, whatever their header announces.
    const NONE: Features =
        Features { xattrs: Some(false), delete: Some(false), compress: Some(false), answers: Some(false) };

    fn for_form(form: Form) -> Self {
        match form {
            Form::Files => Self::FILES,
            Form::Disk => Self::NONE,
        }
    }

    /// Returns the features that both sides support.
    fn common(self, other: Option<Features>) -> Self {
        let other = other.unwrap_or(Self::NONE);
        let both = |left: Option<bool>, right: Option<bool>| Some(left == Some(true) && right == Some(true));
        Features {
            xattrs: both(self.xattrs, other.xattrs),
            delete: both(self.delete, other.delete),
            compress: both(self.compress, other.compress),
            answers: both(self.answers, other.answers),
        }
    }
}

impl SessionOffer {
    /// Offers a session for the current content of a volume, or for the snapshot `point`.
    pub fn new(volume: VolumeId, epoch: Epoch, point: Option<SnapshotId>, snapshots: &[SnapshotId]) -> Self {
        SessionOffer {
            version: VERSION.into(),
            volume: volume.to_string(),
            epoch: epoch.0,
            point: point.map(|point| point.to_string()).unwrap_or_default(),
            snapshots: snapshots.iter().map(ToString::to_string).collect(),
        }
    }
}

impl Header {
    /// The offer of a source.
    pub fn offer(form: Form, snapshots: Vec<Snapshot>) -> Self {
        Header {
            form: form.number(),
            names: snapshots.iter().map(|snapshot| snapshot.name.clone()).collect(),
            snapshots,
            memory_ahead: Some(false),
            rsync: Some(Features::for_form(form)),
            index: Some(INDEX_VERSION),
            ..Header::default()
        }
    }

    /// Marks the offer as that of a running guest.
    pub fn while_running(self) -> Self {
        Header { memory: Some(CONTAINER_RUNNING), ..self }
    }

    /// Builds the target's answer to this offer, which requests the snapshots in `requested_names`.
    pub fn answer(&self, form: Form, requested_names: &[String], refresh: bool) -> Self {
        let requested_snapshots = self.names.iter().enumerate().filter(|(_, name)| requested_names.contains(name));
        let has_snapshot_details = self.snapshots.len() == self.names.len();
        Header {
            form: form.number(),
            memory: self.memory.filter(|memory| *memory == CONTAINER_RUNNING),
            names: requested_snapshots.clone().map(|(_, name)| name.clone()).collect(),
            snapshots: if has_snapshot_details {
                requested_snapshots.map(|(index, _)| self.snapshots[index].clone()).collect()
            } else {
                Vec::new()
            },
            memory_ahead: Some(false),
            rsync: Some(Features::for_form(form).common(self.rsync)),
            refresh: Some(refresh),
            size: self.size,
            index: Some(self.index.unwrap_or_default().min(INDEX_VERSION)),
            ..Header::default()
        }
    }

    /// Whether an index follows.
    pub fn has_index(&self) -> bool {
        self.index.is_some_and(|version| version > 0)
    }

    /// Whether the files are sent a second time at the end, because the guest is running.
    pub fn sends_files_twice(&self) -> bool {
        self.memory == Some(CONTAINER_RUNNING) && self.form == Form::Files.number()
    }

    /// Returns the negotiated rsync features. `self` is the answer to an offer for `form`.
    pub fn features(&self, form: Form) -> Features {
        Features::for_form(form).common(self.rsync)
    }

    /// Returns the session that the source offers, if this program understands it.
    pub fn session(&self) -> Option<&SessionOffer> {
        let is_supported =
            |offer: &&SessionOffer| offer.version == u32::from(VERSION) && offer.snapshots.len() == self.names.len();
        self.session.as_ref().filter(is_supported)
    }

    /// Checks that this answer requests only the form and the snapshots that were offered.
    pub fn check_answer(&self, offer: &Header, form: Form) -> io::Result<()> {
        if self.form == form.number() && self.names.iter().all(|name| offer.names.contains(name)) {
            Ok(())
        } else {
            Err(invalid_frame_error("requests something that was not offered"))
        }
    }
}

/// Sends a message.
pub async fn send(control: &mut Socket, message: &impl prost::Message) -> io::Result<()> {
    control.send(Message::Bytes(message.encode_to_vec().into())).await
}

/// Returns the header that the other side sends.
///
/// # Errors
/// The connection is lost, or the other side reports why it cannot continue.
pub async fn receive(control: &mut Socket) -> io::Result<Header> {
    let Message::Bytes(bytes) = control.receive().await?.ok_or_else(closed_error)? else {
        return Err(invalid_frame_error("is no header"));
    };
    match Header::decode(bytes.clone()) {
        Ok(header) => Ok(header),
        Err(_) => match CopyResult::decode(bytes) {
            Ok(verdict) => Err(io::Error::other(verdict.why.unwrap_or_default())),
            Err(_) => Err(invalid_frame_error("is no header")),
        },
    }
}

/// Waits for the final result from the other side. Returns `None` if that side only closes the connection, as LXD does.
pub async fn receive_copy_result(control: &mut Socket) -> io::Result<Option<CopyResult>> {
    match control.receive().await? {
        None => Ok(None),
        Some(Message::Bytes(bytes)) => {
            CopyResult::decode(bytes).map(Some).map_err(|_| invalid_frame_error("is no verdict"))
        }
        Some(Message::End) => Err(invalid_frame_error("is no verdict")),
    }
}

#[cfg(test)]
mod tests;
