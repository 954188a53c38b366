//! Commands that change the cluster as a whole: its configuration, feature level and certificates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ca_rotation::{Authority, Progress};
use crate::member::Member;
use crate::secrets::{Secrets, WebCertificate};
use crate::{Generation, NodeId, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterCommand {
    /// First command of every cluster: sets its secrets, its first member, and the default project and profile.
    Init(Box<Init>),
    /// Sets (`Some`) and unsets (`None`) cluster-wide configuration keys. If `expected_generation` is set, the command
    /// is refused unless the configuration has that generation.
    SetConfig {
        #[serde(rename = "set")]
        changes: BTreeMap<String, Option<String>>,
        #[serde(rename = "expect")]
        expected_generation: Option<Generation>,
    },
    /// Raises the feature level once all members have announced that they support `level`. Commands up to this level
    /// may be proposed from then on.
    RaiseFeatureLevel { level: u32 },
    /// Replaces the certificate of the public API and its key. Both are PEM.
    SetApiCertificate { certificate: String, key: String },
    /// Replaces the certificate of the listener for browsers.
    SetWebCertificate(WebCertificate),
    /// Sets or removes the certificate that answers an ACME challenge.
    SetAcmeChallenge(Option<WebCertificate>),
    /// Begins to replace the cluster's certificate authority (CA) with the given one.
    BeginCaRotation(Authority),
    /// A member has reached a stage of the CA rotation.
    ReportCaRotation { member: NodeId, progress: Progress },
}

/// Initial contents of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Init {
    /// Permanent id of the cluster, used to refuse members of other clusters.
    pub cluster_id: uuid::Uuid,
    pub secrets: Secrets,
    /// The first member.
    pub member: Member,
    /// Creation time of the cluster.
    pub at: Timestamp,
}
