//! The port through which a request asks other members, with the rights of its caller.

use std::collections::BTreeMap;

use async_trait::async_trait;
use basalt_model::{NodeId, ProjectName, Version};
use basalt_port::HostPart;
use basalt_types::network::Lease;

use crate::error::Error;
use crate::identity::Identity;

/// Errors of a member, by network key or instance id in text form.
pub type Errors = BTreeMap<String, String>;

/// A member's answer: the error says why it has not applied the change yet.
pub type Answer = Result<Errors, String>;

#[async_trait]
pub trait Members: Send + Sync {
    /// Waits until `node` has applied `version` to a part of its host.
    async fn applied(&self, who: &Identity, node: NodeId, part: HostPart, version: Version) -> Result<Answer, Error>;
    /// Returns the DHCP leases of a network on `node`.
    async fn leases(
        &self,
        who: &Identity,
        node: NodeId,
        project: &ProjectName,
        name: &str,
    ) -> Result<Vec<Lease>, Error>;
}
