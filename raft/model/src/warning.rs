//! Warnings about problems in the cluster, kept until a user has seen them.
//!
//! ```text
//!   raise -> New <--> Acknowledged      raised again with another message: count increases, status unchanged
//!              \        /
//!               Resolved                the problem is gone; if raised again: status New, and the count continues
//! ```
//! Each [`WarningKey`] has one record. The code that detects problems compares them with the records
//! ([`crate::decision::warning`]) and proposes only differences: an unchanged problem causes no writes.

use serde::{Deserialize, Serialize};

use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::{NodeId, ProjectName, Timestamp, WarningId};

/// Type of problem. "Level N" is the feature level that introduced the type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    OfflineMember,
    PoolUnavailable,
    InstanceFailure,
    /// A host is missing a facility that guests may need.
    #[serde(rename = "HostLacks")]
    MissingHostFacility,
    /// Fewer members vote than should: one more failure may stop the cluster.
    LowVoters,
    /// An image is on fewer reachable members than `cluster.images_minimal_replica` asks for.
    ImageReplicas,
    /// OVN's northbound database cannot be written: logical networks are not updated.
    NorthboundUnreachable,
    /// The northbound database refuses the configuration of a network, or another firewall on a host blocks its
    /// traffic.
    NetworkFailure,
    /// Level 9: a storage pool still works, but one of its disks has a fault.
    PoolDegraded,
    /// Level 9: a storage pool is almost full, or will be soon.
    PoolFilling,
    /// Level 9: a storage pool holds volumes that the cluster does not know.
    UnknownVolumes,
    /// Level 9: the last scheduled backup of an instance or a storage volume has failed.
    BackupFailure,
    /// Level 9: the trial restore of a backup has failed.
    BackupUnusable,
    /// Level 9: a standby copy of an instance is missing, or older than it should be.
    StandbyCopy,
    /// Level 9: the member of an instance is offline, and no other member takes the instance over.
    Failover,
    /// Level 9: if a member were lost, others would not have the memory for all of its instances.
    FailoverMemory,
    /// Level 9: a member has kept the disk of an instance that failed over to another member.
    LostDisk,
    /// Level 10: a member cannot write its audit log.
    AuditFailure,
    /// Level 10: a member's audit log is full, and covers less than 30 days.
    AuditRetention,
    /// Level 10: the certificate for browsers cannot be obtained, or expires soon.
    WebCertificate,
    /// Level 10: a project has reached its `limits.traffic`.
    TrafficLimit,
    /// Level 10: a change to the configuration of a running guest takes effect only at its next start.
    DeferredChange,
    /// Level 11: a private key is still in use, although the API has exposed it in the PEM text of a certificate.
    ExposedKey,
    /// Level 11: a copy that is being sent to LXD or Incus lacks part of the original. `lxc move` and `incus move` make
    /// a copy and then delete the original, so the first attempt to delete the original is refused, to prevent a loss
    /// of data. The warning's `WarningId` is the UUID of the original's volume.
    IncompleteCopy,
    /// Level 11: the last snapshot of an instance or a storage volume with a snapshot schedule has failed.
    SnapshotFailure,
}

impl Kind {
    /// Returns the text shown to users.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::OfflineMember => "Offline cluster member",
            Kind::PoolUnavailable => "Storage pool unavailable",
            Kind::InstanceFailure => "Instance failure",
            Kind::MissingHostFacility => "Host lacks a facility",
            Kind::LowVoters => "Too few voting cluster members",
            Kind::ImageReplicas => "Too few copies of an image",
            Kind::NorthboundUnreachable => "OVN northbound database unavailable",
            Kind::NetworkFailure => "Network failure",
            Kind::PoolDegraded => "Storage pool degraded",
            Kind::PoolFilling => "Storage pool filling up",
            Kind::UnknownVolumes => "Unknown storage volumes",
            Kind::BackupFailure => "Backup failure",
            Kind::SnapshotFailure => "Snapshot failure",
            Kind::BackupUnusable => "Backup cannot be restored",
            Kind::StandbyCopy => "Standby copy missing or too old",
            Kind::Failover => "Instance offline with its member",
            Kind::FailoverMemory => "Too little memory for failover",
            Kind::LostDisk => "Disk kept after failover",
            Kind::TrafficLimit => "Traffic limit reached",
            Kind::DeferredChange => "Change waits for a restart",
            Kind::ExposedKey => "Private key was exposed",
            Kind::IncompleteCopy => "Incomplete copy to another server",
            Kind::AuditFailure => "Audit log cannot be written",
            Kind::AuditRetention => "Audit log too small",
            Kind::WebCertificate => "Web certificate missing or expiring",
        }
    }

    /// Returns the lowest feature level at which all members know the type.
    pub(crate) fn required_feature_level(self) -> u32 {
        match self {
            Kind::OfflineMember
            | Kind::PoolUnavailable
            | Kind::InstanceFailure
            | Kind::MissingHostFacility
            | Kind::LowVoters
            | Kind::ImageReplicas
            | Kind::NorthboundUnreachable
            | Kind::NetworkFailure => 2,
            Kind::PoolDegraded
            | Kind::PoolFilling
            | Kind::UnknownVolumes
            | Kind::BackupFailure
            | Kind::BackupUnusable
            | Kind::StandbyCopy
            | Kind::Failover
            | Kind::FailoverMemory
            | Kind::LostDisk => LEVEL_9,
            Kind::AuditFailure | Kind::AuditRetention => LEVEL_10,
            Kind::ExposedKey | Kind::IncompleteCopy | Kind::SnapshotFailure => LEVEL_11,
            Kind::WebCertificate | Kind::TrafficLimit | Kind::DeferredChange => LEVEL_10,
        }
    }

    /// Returns `low`, `moderate` or `high`.
    pub fn severity(self) -> &'static str {
        match self {
            Kind::OfflineMember
            | Kind::PoolUnavailable
            | Kind::LowVoters
            | Kind::NorthboundUnreachable
            | Kind::PoolDegraded
            | Kind::PoolFilling
            | Kind::BackupFailure
            | Kind::BackupUnusable
            | Kind::SnapshotFailure
            | Kind::AuditFailure
            | Kind::ExposedKey
            | Kind::Failover => "high",
            Kind::InstanceFailure
            | Kind::ImageReplicas
            | Kind::NetworkFailure
            | Kind::StandbyCopy
            | Kind::WebCertificate
            | Kind::AuditRetention
            | Kind::FailoverMemory
            | Kind::TrafficLimit => "moderate",
            Kind::MissingHostFacility
            | Kind::UnknownVolumes
            | Kind::LostDisk
            | Kind::DeferredChange
            | Kind::IncompleteCopy => "low",
        }
    }
}

/// Identity of a problem: all warnings about the same problem have the same cause.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WarningKey {
    pub kind: Kind,
    pub project: Option<ProjectName>,
    /// API path of the object, without `?project=`. For `Kind::MissingHostFacility`, the name of the missing facility.
    pub entity: String,
    pub node: Option<NodeId>,
}

impl WarningKey {
    /// Whether the warning is raised and resolved outside the leader's warning controller. Among such warnings, those
    /// about failover or the web certificate come from their own controllers, and so does a `StandbyCopy` warning whose
    /// `node` is `None`. The rest of them come from the affected member.
    pub fn has_own_reporter(&self) -> bool {
        match self.kind {
            Kind::MissingHostFacility
            | Kind::PoolDegraded
            | Kind::PoolFilling
            | Kind::UnknownVolumes
            | Kind::StandbyCopy
            | Kind::Failover
            | Kind::WebCertificate
            | Kind::AuditFailure
            | Kind::AuditRetention
            | Kind::FailoverMemory => true,
            Kind::NetworkFailure => self.node.is_some(),
            Kind::OfflineMember
            | Kind::PoolUnavailable
            | Kind::InstanceFailure
            | Kind::LowVoters
            | Kind::ImageReplicas
            | Kind::NorthboundUnreachable
            | Kind::BackupFailure
            | Kind::BackupUnusable
            | Kind::LostDisk
            | Kind::DeferredChange
            | Kind::ExposedKey
            | Kind::IncompleteCopy
            | Kind::SnapshotFailure
            | Kind::TrafficLimit => false,
        }
    }
}

/// Whether a user has seen the warning, or the problem is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    New,
    Acknowledged,
    Resolved,
}

impl Status {
    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            Status::New => "new",
            Status::Acknowledged => "acknowledged",
            Status::Resolved => "resolved",
        }
    }
}

/// One warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    pub id: WarningId,
    pub cause: WarningKey,
    pub message: String,
    pub status: Status,
    /// Number of times the warning was raised.
    pub count: u64,
    pub first_seen: Timestamp,
    pub last_seen: Timestamp,
}
