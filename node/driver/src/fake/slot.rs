//! State of one instance on a fake host, which stands in for an engine in tests.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use basalt_model::{Epoch, Generation, InstanceId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{Error, GuestSpec, GuestStatus, State};

/// One guest, running or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Guest {
    pub(super) name: String,
    pub(super) epoch: Epoch,
    pub(super) generation: Generation,
    /// The number of the guest's last start; 0 if it never started.
    #[serde(rename = "start")]
    pub(super) start_number: u64,
    /// The number of the start whose console output was cleared.
    #[serde(default, rename = "cleared")]
    pub(super) console_cleared_start_number: u64,
    #[serde(with = "state_name")]
    pub(super) state: State,
    pub(super) pid: Option<u32>,
    pub(super) started_at: Option<Timestamp>,
    /// The memory limit in bytes.
    #[serde(rename = "memory")]
    pub(super) memory_limit_bytes: Option<u64>,
    /// The host path of each of the guest's disks, by device name.
    #[serde(default)]
    pub(super) disks: BTreeMap<String, PathBuf>,
    /// The host path of a disk that the guest keeps writing to even after the disk is removed from its configuration.
    #[serde(default, rename = "unreleased")]
    pub(super) unreleased_disk: Option<PathBuf>,
    /// Whether the guest ignores requests to shut down, so that only a forced stop ends it.
    pub(super) ignores_stop: bool,
    /// The engine's state directory on the volume, for a virtual machine.
    #[serde(default)]
    #[serde(rename = "folder")]
    pub(super) state_directory: Option<PathBuf>,
    /// Whether the guest resumed from saved memory when it started.
    #[serde(default, rename = "went_on")]
    pub(super) has_resumed: bool,
    /// The number of the host's boot in which the guest was created or last started.
    #[serde(rename = "boot")]
    boot_number: u64,
}

impl Guest {
    pub(super) fn new(spec: &GuestSpec, boot: u64) -> Self {
        Guest {
            name: spec.hostname.clone(),
            epoch: spec.epoch,
            generation: spec.generation,
            start_number: 0,
            console_cleared_start_number: 0,
            state: State::Stopped,
            pid: None,
            started_at: None,
            memory_limit_bytes: spec.limits.memory_bytes,
            disks: BTreeMap::new(),
            unreleased_disk: None,
            ignores_stop: false,
            state_directory: None,
            has_resumed: false,
            boot_number: boot,
        }
    }

    pub(super) fn mark_started(&mut self, start: u64, boot: u64, pid: u32) {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.start_number = start;
        self.boot_number = boot;
        self.state = State::Running;
        self.pid = Some(pid);
        self.started_at = Some(Timestamp(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX)));
    }

    pub(super) fn mark_stopped(&mut self) {
        self.state = State::Stopped;
        self.pid = None;
    }

    /// Status as reported to the agent; `current_boot` is the host's current boot.
    pub(super) fn status(&self, id: InstanceId, current_boot: u64) -> GuestStatus {
        GuestStatus {
            id,
            epoch: self.epoch,
            state: self.state,
            start_number: self.start_number,
            generation: self.generation,
            pid: self.pid,
            started_at: self.started_at,
            started_in_this_boot: self.boot_number == current_boot,
            failure: None,
        }
    }
}

/// A failure that a test has scripted: a later call of `op` returns an error with `text`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) op: Op,
    pub(super) text: String,
    /// Whether the operation takes effect before it fails.
    #[serde(rename = "after")]
    pub(super) takes_effect: bool,
}

/// Everything that the fake host stores about one instance: its guest, its scripted failures, and the number of calls
/// of each operation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct InstanceSlot {
    pub(super) guest: Option<Guest>,
    pub(super) failures: Vec<Failure>,
    #[serde(rename = "calls")]
    pub(super) call_counts: BTreeMap<Op, u64>,
}

impl InstanceSlot {
    /// Removes the first scripted failure of `op` with this value of `takes_effect`, and returns it as an error.
    /// Succeeds if there is none.
    pub(super) fn take_failure(&mut self, id: InstanceId, op: Op, takes_effect: bool) -> Result<(), Error> {
        let Some(index) = self.failures.iter().position(|f| f.op == op && f.takes_effect == takes_effect) else {
            return Ok(());
        };
        let detail = self.failures.remove(index).text;
        Err(Error::StepFailed { id, action: op.as_str(), detail, source: None })
    }
}

/// Stored form of `State`, which has no serialization of its own.
mod state_name {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::State;

    pub(super) fn serialize<S: Serializer>(state: &State, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(match state {
            State::Stopped => "stopped",
            State::Running => "running",
            State::Frozen => "frozen",
        })
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<State, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "stopped" => Ok(State::Stopped),
            "running" => Ok(State::Running),
            "frozen" => Ok(State::Frozen),
            unknown_name => Err(serde::de::Error::custom(format!("no such state: {unknown_name}"))),
        }
    }
}

/// Engine calls that can be counted, delayed and made to fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Op {
    Prepare,
    Start,
    Stop,
    Pause,
    Resume,
    Destroy,
    Usage,
    Exec,
    Save,
}

impl Op {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Op::Prepare => "prepare",
            Op::Start => "start",
            Op::Stop => "stop",
            Op::Pause => "pause",
            Op::Resume => "resume",
            Op::Destroy => "destroy",
            Op::Usage => "usage",
            Op::Exec => "exec",
            Op::Save => "save",
        }
    }
}
